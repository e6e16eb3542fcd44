//! Stops, starts, restarts or deletes a group in one deployment. The master orders its apps by their dependencies.
//!
//! Apps that have finished are left alone, so that a migration does not run again.

use std::collections::BTreeSet;

use hyper::Method;

use crate::ExitError;
use crate::apps::{AppWithSummary, is_in_group};
use crate::client::http::{MasterClient, get, send_change};
use crate::client::json::Json;
use crate::client::marathon::Accepted;
use crate::commands::ps::outdated_footer;
use crate::compose::SECRETS_GROUP;
use crate::follow::accepted::{locked, started_changes};
use crate::follow::{Change, ChangeKind};
use crate::groups::Group;
use crate::output::table::{count_of, join};
use crate::output::{print, print_note};
use platformd_core::api_types::app_data::AppDataInfo;
use platformd_core::api_types::apps::AppStatus;
use platformd_core::api_types::definitions::DeployResponse;
use platformd_core::api_types::secrets::SecretList;
use platformd_core::api_types::status::ProblemCode;
use platformd_core::domain::AppId;

/// Maximum number of apps or secrets that a message names.
const NAMED_MAX: usize = 10;

fn list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    join(
        names.take(NAMED_MAX + 1).enumerate().map(|(at, name)| if at < NAMED_MAX { name } else { "..." }),
        ", ",
    )
}

/// Such as `the project /shop with 2 apps (db, web)`.
pub(super) fn describe(group: &Group) -> String {
    let kind = if group.is_project() { "project" } else { "group" };
    let names = list(group.apps().map(|it| group.name_of(it)));
    format!("the {kind} {} with {} ({names})", group.id, count_of(group.members.len(), "app"))
}

/// The members that have instances and have not finished.
fn active(group: &Group) -> impl Iterator<Item = &(AppId, AppWithSummary)> {
    group.members.iter().filter(|(_, it)| !it.app.is_stopped() && !it.has_finished())
}

pub(super) async fn stop(
    master: &MasterClient,
    group: &Group,
    force: bool,
) -> Result<Vec<Change>, ExitError> {
    if active(group).next().is_none() {
        print(&format!("{} is already stopped\n", group.id))?;
        return Ok(Vec::new());
    }
    change_project(master, group, Method::POST, &format!("/stop?force={force}")).await
}

pub(super) async fn start(
    master: &MasterClient,
    group: &Group,
    force: bool,
) -> Result<Vec<Change>, ExitError> {
    if !group.apps().any(|it| it.app.is_stopped()) {
        print(&format!("{} is not stopped\n", group.id))?;
        return Ok(Vec::new());
    }
    change_project(master, group, Method::POST, &format!("/start?force={force}")).await
}

pub(super) async fn restart(
    master: &MasterClient,
    group: &Group,
    force: bool,
) -> Result<Vec<Change>, ExitError> {
    for (id, app) in group.members.iter().filter(|(_, it)| it.has_finished()) {
        // After a rollback, a restart would run the version before the one that has failed.
        print(&if app.summary.status == AppStatus::Failed {
            AppDataInfo::describe_unrepeated(id) + "\n"
        } else {
            format!("{id} has finished, and does not run again; 'platformd restart {id}' runs it\n")
        })?;
    }
    // It has nothing to restart, and the leader would refuse the whole request.
    let is_blocked = |it: &AppWithSummary| {
        it.summary.problem == Some(ProblemCode::UpgradeCancelled) && it.summary.status == AppStatus::Pending
    };
    let (blocked, others): (Vec<_>, Vec<_>) = active(group).partition(|(_, it)| is_blocked(it));
    print(&outdated_footer(blocked.iter().map(|(_, it)| it)))?;
    let apps: Vec<AppId> = others.into_iter().map(|(id, _)| id.clone()).collect();
    if apps.is_empty() {
        if blocked.is_empty() && !group.apps().all(AppWithSummary::has_finished) {
            print(&format!("{0} is stopped; 'platformd start {0}' starts it\n", group.id))?;
        }
        return Ok(Vec::new());
    }
    let (path, body) = (format!("/v1/restart?force={force}"), Json::field("apps", &apps));
    let response = send_change(master, Method::POST, &path, Some(body)).await?;
    let locks = response.locks();
    if !locks.is_empty() {
        return Err(locked(master, &locks, &apps).await);
    }
    let Accepted { version, deployment_id, .. } = response.with_notes().into_result(master)?;
    let deployment = deployment_id.unwrap_or_default();
    let change = |app| Change::new(app, deployment.clone(), version.clone(), ChangeKind::Definition);
    Ok(apps.into_iter().map(change).collect())
}

/// Replaces running deployments, as the deletion of an app does.
pub(super) async fn delete(master: &MasterClient, group: &Group) -> Result<Vec<Change>, ExitError> {
    change_project(master, group, Method::DELETE, "?force=true").await
}

async fn change_project(
    master: &MasterClient,
    group: &Group,
    method: Method,
    suffix: &str,
) -> Result<Vec<Change>, ExitError> {
    let response = send_change(master, method, &format!("/v1/projects{}{suffix}", group.id), None).await?;
    let locks = response.locks();
    if !locks.is_empty() {
        let apps: Vec<AppId> = group.members.iter().map(|(id, _)| id.clone()).collect();
        return Err(locked(master, &locks, &apps).await);
    }
    let response: DeployResponse = response.into_result(master)?;
    response.warnings.iter().for_each(|warning| print_note(&warning.message));
    Ok(started_changes(response, ChangeKind::Scale))
}

/// The group and its subgroups that have apps. Each may have a volume and secrets.
pub(super) fn projects(group: &Group) -> impl Iterator<Item = AppId> {
    group.members.iter().filter_map(|(app, _)| app.project())
}

/// Names the secrets that `deploy` has made from the Compose files of these projects.
pub(super) async fn announce_secrets(
    master: &MasterClient,
    projects: &BTreeSet<AppId>,
) -> Result<(), ExitError> {
    if projects.is_empty() {
        return Ok(());
    }
    let folders =
        projects.iter().filter_map(|project| AppId::parse(&format!("{project}/{SECRETS_GROUP}")).ok());
    let folders: Vec<AppId> = folders.collect();
    let all: SecretList = get(master, "/v1/secrets").await?;
    let mut names: Vec<String> = all.secrets.into_iter().map(|secret| secret.name).collect();
    names.retain(|name| folders.iter().any(|folder| is_in_group(name, folder)));
    if !names.is_empty() {
        let (count, names) = (count_of(names.len(), "secret"), list(names.iter().map(String::as_str)));
        print_note(&format!("this deletes {count} made from Compose files: {names}"));
    }
    Ok(())
}
