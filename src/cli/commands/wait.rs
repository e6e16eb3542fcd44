//! `platformd wait`: reports the outcome of the latest deployment of an app, or of each app of a group.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::releases;
use crate::client::http::{MasterClient, get, get_optional};
use crate::client::marathon::App;
use crate::follow::{Change, ChangeKind, Origin, follow_as};
use crate::groups::{self, Group, Named};
use crate::{ExitError, FollowFlags, apps, exit_code};
use platformd_core::api_types::deployments::{Deployment, DeploymentList, DeploymentStatus};
use platformd_core::api_types::explain::Explanation;
use platformd_core::api_types::projects::{ReleaseInfo, ReleaseResult};
use platformd_core::domain::AppId;

/// How often `wait` checks whether the deployment of a changed key has started.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A deployment that a changed key is about to start counts as the latest.
pub(crate) async fn wait(master: &MasterClient, name: &str, mut timeout: Duration) -> Result<(), ExitError> {
    let changes = match groups::resolve(master, name).await? {
        Named::App(id) => {
            timeout = wait_for_pending_keys(master, &id, timeout, timeout).await?;
            let app = apps::find(master, &id).await?;
            vec![latest_change(id, app, read_deployments(master).await?.iter())]
        }
        Named::Group(group) => {
            let limit = timeout;
            for (id, _) in &group.members {
                timeout = wait_for_pending_keys(master, id, timeout, limit).await?;
            }
            group.note_stopped(|_| true);
            changes_of_group(master, &group).await?
        }
    };
    follow_as(master, &changes, &FollowFlags { detach: false, timeout }, Origin::Earlier).await
}

/// Waits until the deployment for the changed keys of an app has started. Returns what is left of `rest`, which is a part of
/// the command's `limit`.
async fn wait_for_pending_keys(
    master: &MasterClient,
    id: &AppId,
    mut rest: Duration,
    limit: Duration,
) -> Result<Duration, ExitError> {
    let (started, timeout) = (Instant::now(), rest);
    let path = format!("{}/explain", apps::api_path(id));
    // The release may have pruned the app by now.
    while get_optional::<Explanation>(master, &path).await?.is_some_and(|it| it.has_pending_keys) {
        if rest.is_zero() {
            let text = format!(
                "not done after {} s: a changed key of {id} is not deployed yet; 'platformd status {id}' shows earlier deployments",
                limit.as_secs()
            );
            return Err(ExitError::new(exit_code::NOT_RUNNING, text));
        }
        tokio::time::sleep(KEY_POLL_INTERVAL).await;
        rest = timeout.saturating_sub(started.elapsed());
    }
    Ok(rest)
}

/// The running and the recently ended ones, apart from automatic rollbacks.
async fn read_deployments(master: &MasterClient) -> Result<Vec<Deployment>, ExitError> {
    let DeploymentList { mut deployments, .. } = get(master, "/v1/deployments").await?;
    let ended: DeploymentList = get(master, "/v1/deployments?ended=true").await?;
    let failed = ended.deployments.iter().filter(|it| it.status == DeploymentStatus::Failed);
    let automatic: BTreeSet<String> = failed.filter_map(|it| it.replaced_by.clone()).collect();
    deployments.extend(ended.deployments);
    deployments.retain(|it| !automatic.contains(&it.id));
    Ok(deployments)
}

fn latest_change<'a>(id: AppId, app: App, deployments: impl Iterator<Item = &'a Deployment>) -> Change {
    // A deployment that finishes a cancelled one replaces instances without changing their definition.
    let is_affected = |it: &&Deployment| {
        app.running_deployment() == Some(it.id.as_str()) || it.changed_apps().any(|app| app == id.as_str())
    };
    let latest =
        deployments.filter(is_affected).max_by_key(|it| it.plan.as_ref().map(|plan| &plan.started_at));
    // The running deployment may be the automatic rollback of the one that has failed.
    let has_failed = latest.is_some_and(|it| it.status == DeploymentStatus::Failed);
    let followed = app.running_deployment().filter(|_| !has_failed).or(latest.map(|it| it.id.as_str()));
    Change::new(id, followed.unwrap_or_default().to_owned(), app.version, ChangeKind::Definition)
}

/// The apps of the group `name` that no longer exist, and whose instances a deployment is still stopping.
fn deletions(name: &AppId, deployments: &[Deployment], existing: &[&str]) -> Vec<Change> {
    let mut changes = Vec::new();
    for deployment in deployments.iter().filter(|it| it.status == DeploymentStatus::Running) {
        let deleted = deployment.plan.iter().flat_map(|plan| &plan.changes).filter(|it| it.to.is_none());
        let current = deployment.apps.iter().map(|it| it.app.as_str());
        let mut ids: BTreeSet<&str> = deleted.map(|it| it.app.as_str()).chain(current).collect();
        ids.retain(|id| apps::is_in_group(id, name) && !existing.contains(id));
        let change =
            |id| Change::new(id, deployment.id.clone(), deployment.version.clone(), ChangeKind::Deletion);
        changes.extend(ids.into_iter().filter_map(|id| AppId::parse(id).ok()).map(change));
    }
    changes
}

/// Failures before the latest release do not count, since that may have made up for them without changing the same apps.
async fn changes_of_group(master: &MasterClient, group: &Group) -> Result<Vec<Change>, ExitError> {
    let mut latest: Vec<ReleaseInfo> = Vec::new();
    let projects = group.members.iter().filter_map(|(id, _)| id.project());
    for project in projects.chain([group.id.clone()]).collect::<BTreeSet<AppId>>() {
        latest.extend(releases::read_project(master, &project).await?.releases.into_iter().next());
    }
    // Read after the releases, so that one that has ended has deleted its pruned apps.
    let Some(Group { members, .. }) = Group::find(master, group.id.clone()).await? else {
        return Err(apps::not_found(master, &group.id).await);
    };
    let deployments = read_deployments(master).await?;
    let existing: Vec<&str> = members.iter().map(|(id, _)| id.as_str()).collect();
    let mut changes = deletions(&group.id, &deployments, &existing);
    for (id, member) in members {
        let names = |it: &&ReleaseInfo| it.versions.contains_key(&id) || it.changed.contains(&id);
        let release = latest.iter().filter(names).max_by_key(|it| &it.at);
        if let Some(release) = release.filter(|it| it.result == ReleaseResult::Deploying)
            && let Some(deployment) = &release.deployment_id
            && !release.versions.contains_key(&id)
        {
            changes.push(Change::new(id, deployment.clone(), release.at.clone(), ChangeKind::Deletion));
            continue;
        }
        let since = release.map_or("", |it| it.at.as_str());
        changes.push(latest_change(
            id,
            member.app,
            deployments.iter().filter(|it| it.version.as_str() >= since),
        ));
    }
    Ok(changes)
}
