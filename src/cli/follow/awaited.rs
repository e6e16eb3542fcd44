//! Asks the leader which changes to follow, for commands whose request does not start the deployment itself.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use tokio::time::{Instant, sleep};

use super::{Change, RETRY_INTERVAL, RETRY_TIMEOUT, read};
use crate::client::http::{AWAITED_PATH, MasterClient, send};
use crate::client::json::Json;
use crate::output::print_note;
use crate::{ExitError, FollowFlags, exit_code};
use platformd_core::api_types::awaited::AwaitedChanges;
pub(crate) use platformd_core::api_types::awaited::Subject;
use platformd_core::api_types::error::ErrorCode;
use platformd_core::api_types::progress::{Cursor, Outcome};
use platformd_core::domain::AppId;

/// How often a command checks whether the deployment of a changed key or secret has started.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits for the work that the command's change of `subject` causes. Prints nothing if there is none.
///
/// # Errors
/// [`exit_code::NOT_RUNNING`] if it fails or is blocked.
pub(crate) async fn follow_work(
    master: &MasterClient,
    subject: &Subject,
    flags: &FollowFlags,
) -> Result<(), ExitError> {
    if flags.detach {
        return Ok(());
    }
    let (started, timeout) = (Instant::now(), flags.timeout);
    let awaited = find(master, subject, timeout).await.map_err(|error| match error.code {
        exit_code::NOT_RUNNING => error,
        code => ExitError::new(code, format!("the change was made, but cannot be followed: {error}")),
    });
    let changes = awaited?.unwrap_or_default().changes;
    if changes.is_empty() {
        return Ok(());
    }
    super::wait(master, &changes, &FollowFlags { detach: false, timeout: time_left(timeout, started) })
        .await?;
    Ok(())
}

/// In whole seconds, so that a limit stays the one that the user has given unless the search took long.
pub(crate) fn time_left(timeout: Duration, started: Instant) -> Duration {
    timeout.saturating_sub(Duration::from_secs(started.elapsed().as_secs()))
}

/// Returns when the deployments of changed keys and secrets have started. `None` if `subject` names no app and no group.
///
/// # Errors
/// [`exit_code::NOT_RUNNING`] if the leader already knows that the work has failed or is blocked.
pub(crate) async fn find(
    master: &MasterClient,
    subject: &Subject,
    timeout: Duration,
) -> Result<Option<AwaitedChanges>, ExitError> {
    let (started, mut cursors) = (Instant::now(), BTreeMap::new());
    let (mut heard_at, mut has_master) = (started, !matches!(subject, Subject::Id(_)));
    loop {
        let response = send(master, Method::POST, AWAITED_PATH, Some(Json::of(subject))).await;
        // `wait` has had no response yet, so its URL may be wrong.
        has_master |= response.is_ok();
        let is_temporary = response.as_ref().map_or(has_master, |it| it.status.is_server_error());
        if is_temporary && heard_at.elapsed() < RETRY_TIMEOUT.min(timeout) {
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        let response = response?;
        if response.code == ErrorCode::AppNotFound {
            return Ok(None);
        }
        let awaited: AwaitedChanges = response.into_result(master)?;
        heard_at = Instant::now();
        let Some(id) = awaited.pending.first() else {
            return match awaited.failure {
                Some(failure) => Err(ExitError::new(exit_code::NOT_RUNNING, failure)),
                None => Ok(Some(awaited)),
            };
        };
        check_earlier(master, awaited.earlier, &mut cursors).await?;
        if started.elapsed() >= timeout {
            let text = format!(
                "not done after {} s: a changed key or secret of {id} is not deployed yet; 'platformd status {id}' shows earlier deployments",
                timeout.as_secs()
            );
            return Err(ExitError::new(exit_code::NOT_RUNNING, text));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Fails if one of the changes that a new value waits for will not end by itself.
async fn check_earlier(
    master: &MasterClient,
    mut changes: Vec<Change>,
    cursors: &mut BTreeMap<AppId, Cursor>,
) -> Result<(), ExitError> {
    if changes.is_empty() {
        return Ok(());
    }
    for change in &mut changes {
        change.cursor = cursors.remove(&change.app).unwrap_or_default();
    }
    // The next round tries again.
    let response = read(master, changes.iter(), None, 0).await.unwrap_or_default();
    for (Change { app, .. }, progress) in changes.into_iter().zip(response.changes) {
        if progress.outcome == Outcome::DoesNotStart {
            let why = progress.reason.unwrap_or_else(|| {
                format!("its tasks keep failing; 'platformd restart {app} --force' tries the new value")
            });
            let text = format!("{app} does not get a changed key or secret while it does not start: {why}");
            return Err(ExitError::new(exit_code::NOT_RUNNING, text));
        }
        cursors.insert(app, progress.cursor);
    }
    Ok(())
}

/// Stopped apps count as ready, which must not hide that a part of `group` does not run.
pub(crate) fn note_stopped(awaited: &AwaitedChanges, group: &AppId) {
    match awaited.stopped.as_slice() {
        [] => {}
        [id] => print_note(&format!("{id} is stopped; 'platformd start {id}' starts it")),
        [id, others @ ..] => print_note(&format!(
            "{id} and {} more are stopped; 'platformd start {group}' starts them",
            others.len()
        )),
    }
}
