//! A project is back only when the services are up that its rollback has left alone, above all the database.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::apps::AppWithSummary;
use crate::client::http::MasterClient;
use crate::client::marathon::Completion;
use crate::commands::releases;
use crate::follow::{self, Change, ChangeKind};
use crate::groups::Group;
use crate::output::print;
use crate::{ExitError, FollowFlags};
use platformd_core::api_types::apps::AppStatus;
use platformd_core::api_types::status::ProblemCode;
use platformd_core::domain::AppId;

/// The apps of a release. Read them before the rollback, whose own release may push that one out of the list.
pub(super) async fn apps_of(
    master: &MasterClient,
    project: &AppId,
    number: u32,
) -> Result<BTreeSet<AppId>, ExitError> {
    let releases = releases::read_project(master, project).await?.releases;
    let found = releases.into_iter().filter(|release| release.number == number);
    Ok(found.flat_map(|release| release.versions.into_keys()).collect())
}

/// Waits for those of the `released` apps that are down.
pub(super) async fn wait_until_up(
    master: &MasterClient,
    project: &AppId,
    released: &BTreeSet<AppId>,
    timeout: Duration,
) -> Result<(), ExitError> {
    let Some(group) = Group::find(master, project.clone()).await? else { return Ok(()) };
    group.note_stopped(|id| released.contains(id));
    let mut changes = Vec::new();
    for (id, member) in group.members {
        if released.contains(&id) && is_down(&member) {
            let deployment = member.app.running_deployment().unwrap_or_default().to_owned();
            // Unlike a definition, this accepts instances of any version.
            changes.push(Change::new(id, deployment, member.app.version, ChangeKind::Scale));
        }
    }
    if changes.is_empty() {
        return Ok(());
    }
    print(&format!("Waiting for the other services of {project}\n"))?;
    let end = follow::wait(master, &changes, &FollowFlags { detach: false, timeout }).await;
    end.map(drop).map_err(|error| {
        let text =
            format!("the rollback has nothing left to change, but {project} is not up: {}", error.message);
        ExitError::new(error.code, text)
    })
}

fn is_down(member: &AppWithSummary) -> bool {
    match member.summary.status {
        _ if member.has_finished() => false,
        AppStatus::Failing | AppStatus::Deploying | AppStatus::Unhealthy | AppStatus::Pending => true,
        // A migration stays failed after its rollback.
        AppStatus::Failed => member.app.completion != Some(Completion::Required),
        _ => matches!(member.summary.problem, Some(ProblemCode::AppStarting | ProblemCode::AppUnreachable)),
    }
}
