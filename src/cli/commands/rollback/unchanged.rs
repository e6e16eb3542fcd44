//! A project is back only when the services are up that its rollback has left alone, above all the database.

use std::time::Duration;

use crate::client::http::MasterClient;
use crate::commands::releases;
use crate::follow::awaited::{Subject, find, note_stopped};
use crate::output::print;
use crate::{ExitError, FollowFlags, follow};
use platformd_core::domain::AppId;

/// The apps of a release. Read them before the rollback, whose own release may push that one out of the list.
pub(super) async fn apps_of(
    master: &MasterClient,
    project: &AppId,
    number: u32,
) -> Result<Vec<AppId>, ExitError> {
    let releases = releases::read_project(master, project).await?.releases;
    let found = releases.into_iter().filter(|release| release.number == number);
    Ok(found.flat_map(|release| release.versions.into_keys()).collect())
}

/// Waits for those of the `released` apps that are down.
pub(super) async fn wait_until_up(
    master: &MasterClient,
    project: &AppId,
    released: Vec<AppId>,
    timeout: Duration,
) -> Result<(), ExitError> {
    let awaited = find(master, &Subject::Down(released), timeout).await?.unwrap_or_default();
    note_stopped(&awaited, project);
    if awaited.changes.is_empty() {
        return Ok(());
    }
    print(&format!("Waiting for the other services of {project}\n"))?;
    let end = follow::wait(master, &awaited.changes, &FollowFlags { detach: false, timeout }).await;
    end.map(drop).map_err(|error| {
        let text =
            format!("the rollback has nothing left to change, but {project} is not up: {}", error.message);
        ExitError::new(error.code, text)
    })
}
