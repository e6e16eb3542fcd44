//! A project is back only when the services are up that its rollback has left alone, above all the database.

use std::time::Duration;

use crate::apps::AppWithSummary;
use crate::client::http::MasterClient;
use crate::commands::releases;
use crate::follow::{self, Change, ChangeKind};
use crate::groups::Group;
use crate::output::print;
use crate::{ExitError, FollowFlags};
use platformd_core::api_types::apps::AppStatus;
use platformd_core::api_types::status::ProblemCode;
use platformd_core::domain::AppId;

/// Waits for the services of release `target` that are down.
pub(super) async fn wait_until_up(
    master: &MasterClient,
    project: &AppId,
    target: u32,
    timeout: Duration,
) -> Result<(), ExitError> {
    let info = releases::read_project(master, project).await?;
    let release = info.releases.iter().find(|release| release.number == target);
    let is_released = |id: &AppId| release.is_some_and(|release| release.versions.contains_key(id));
    let Some(group) = Group::find(master, project.clone()).await? else { return Ok(()) };
    group.note_stopped(is_released);
    let mut changes = Vec::new();
    for (id, member) in group.members {
        let is_writer = info.apps.iter().any(|app| app.id == id && app.is_writer);
        if is_released(&id) && is_down(&member, is_writer) {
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

fn is_down(member: &AppWithSummary, is_writer: bool) -> bool {
    match member.summary.status {
        _ if member.has_finished() => false,
        AppStatus::Failing | AppStatus::Deploying | AppStatus::Unhealthy | AppStatus::Pending => true,
        // A migration stays failed after its rollback.
        AppStatus::Failed => is_writer,
        _ => matches!(member.summary.problem, Some(ProblemCode::AppStarting | ProblemCode::AppUnreachable)),
    }
}
