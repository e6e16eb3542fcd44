//! Stops, starts, restarts or deletes a group in one deployment. The master orders its apps by their dependencies.
//!
//! Apps that have finished are left alone, so that a migration does not run again. The client chooses the apps only for
//! masters before 0.4.0.

use std::collections::BTreeSet;

use hyper::{Method, StatusCode};
use serde::Serialize;

use super::{releases, version_before_stop};
use crate::apps::{AppWithSummary, is_in_group};
use crate::client::http::{MasterClient, get_optional, send_change};
use crate::client::json::Json;
use crate::client::marathon::Accepted;
use crate::compose::SECRETS_GROUP;
use crate::follow::accepted::{locked, started_changes};
use crate::follow::{Change, ChangeKind};
use crate::groups::Group;
use crate::output::table::{count_of, join};
use crate::output::{print, print_note};
use crate::{ExitError, exit_code};
use platformd_core::api_types::app_data::AppDataInfo;
use platformd_core::api_types::apps::AppStatus;
use platformd_core::api_types::definitions::DeployResponse;
use platformd_core::api_types::secrets::SecretList;
use platformd_core::domain::AppId;

/// Maximum number of apps or secrets that a message names.
const NAMED_MAX: usize = 10;

/// An item of `PATCH /v2/apps`.
#[derive(Serialize)]
struct Scaling<'a> {
    id: &'a AppId,
    instances: usize,
    /// Only for an app that runs on every agent, since it has no number of instances while it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    placement: Option<Json>,
}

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
    if active(group).next().is_some() && releases::are_supported(master).await? {
        return change_project(master, group, Method::POST, &format!("/stop?force={force}")).await;
    }
    let mut scalings = Vec::new();
    for (id, it) in active(group) {
        let placement = it.app.placement.every_agent.then(|| Json::field("everyAgent", false));
        scalings.push(Scaling { id, instances: 0, placement });
    }
    if scalings.is_empty() {
        print(&format!("{} is already stopped\n", group.id))?;
    }
    scale(master, &scalings, force).await
}

pub(super) async fn start(
    master: &MasterClient,
    group: &Group,
    force: bool,
) -> Result<Vec<Change>, ExitError> {
    if !group.apps().any(|it| it.app.is_stopped()) {
        print(&format!("{} is not stopped\n", group.id))?;
    } else if releases::are_supported(master).await? {
        return change_project(master, group, Method::POST, &format!("/start?force={force}")).await;
    }
    let mut scalings = Vec::new();
    for (id, _) in group.members.iter().filter(|(_, it)| it.app.is_stopped()) {
        let Some(earlier) = version_before_stop(master, id).await? else {
            print(&format!("{id} had no instances, and stays stopped; 'platformd start {id}' starts one\n"))?;
            continue;
        };
        let placement = earlier.placement.every_agent.then(|| Json::field("everyAgent", true));
        scalings.push(Scaling { id, instances: earlier.instances, placement });
    }
    scale(master, &scalings, force).await
}

async fn scale(
    master: &MasterClient,
    scalings: &[Scaling<'_>],
    force: bool,
) -> Result<Vec<Change>, ExitError> {
    let request = (Method::PATCH, format!("/v2/apps?force={force}"), Some(Json::of(&scalings)));
    send(master, request, scalings.iter().map(|it| it.id.clone()).collect(), ChangeKind::Scale).await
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
    let apps: Vec<AppId> = active(group).map(|(id, _)| id.clone()).collect();
    if apps.is_empty() && !group.apps().all(AppWithSummary::has_finished) {
        print(&format!("{0} is stopped; 'platformd start {0}' starts it\n", group.id))?;
    }
    let request = (Method::POST, format!("/v1/restart?force={force}"), Some(Json::field("apps", &apps)));
    send(master, request, apps, ChangeKind::Definition).await
}

/// Replaces running deployments, as the deletion of an app does.
pub(super) async fn delete(
    master: &MasterClient,
    group: &Group,
    with_secrets: bool,
) -> Result<Vec<Change>, ExitError> {
    if with_secrets {
        return change_project(master, group, Method::DELETE, "?force=true").await;
    }
    let request = (Method::DELETE, format!("/v2/groups{}?force=true", group.id), None);
    send(master, request, group.members.iter().map(|(id, _)| id.clone()).collect(), ChangeKind::Deletion)
        .await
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

/// Starts the deployment that changes `apps`, unless there are none.
async fn send(
    master: &MasterClient,
    (method, path, body): (Method, String, Option<Json>),
    apps: Vec<AppId>,
    kind: ChangeKind,
) -> Result<Vec<Change>, ExitError> {
    if apps.is_empty() {
        return Ok(Vec::new());
    }
    let response = send_change(master, method, &path, body).await?;
    let locks = response.locks();
    if !locks.is_empty() {
        return Err(locked(master, &locks, &apps).await);
    }
    let Accepted { version, deployment_id, .. } = response.with_notes().into_result(master)?;
    let deployment = deployment_id.unwrap_or_default();
    Ok(apps.into_iter().map(|app| Change::new(app, deployment.clone(), version.clone(), kind)).collect())
}

/// The group and its subgroups that have apps. Each may have a volume and secrets.
pub(super) fn projects(group: &Group) -> impl Iterator<Item = AppId> {
    group.members.iter().filter_map(|(app, _)| app.project())
}

/// Names the secrets that `deploy` has made from the Compose files of these projects, and returns them.
pub(super) async fn compose_secrets(
    master: &MasterClient,
    projects: &BTreeSet<AppId>,
) -> Result<Vec<String>, ExitError> {
    if projects.is_empty() {
        return Ok(Vec::new());
    }
    let folders =
        projects.iter().filter_map(|project| AppId::parse(&format!("{project}/{SECRETS_GROUP}")).ok());
    let folders: Vec<AppId> = folders.collect();
    // Older masters lack the route, and have no secrets.
    let all =
        get_optional::<SecretList>(master, "/v1/secrets").await?.into_iter().flat_map(|list| list.secrets);
    let mut names: Vec<String> = all.map(|secret| secret.name).collect();
    names.retain(|name| folders.iter().any(|folder| is_in_group(name, folder)));
    if !names.is_empty() {
        let (count, names) = (count_of(names.len(), "secret"), list(names.iter().map(String::as_str)));
        print_note(&format!("this deletes {count} made from Compose files: {names}"));
    }
    Ok(names)
}

/// Keeps those that other apps or jobs use.
pub(super) async fn delete_secrets(master: &MasterClient, names: &[String]) -> Result<(), ExitError> {
    let failed = |name: &str, error: ExitError| {
        let text = format!(
            "the apps are deleted, but secret {name} is not: {error}; 'platformd secret list' shows those that are left"
        );
        ExitError::new(exit_code::FAILED, text)
    };
    for name in names {
        let response = send_change(master, Method::DELETE, &format!("/v1/secrets{name}"), None).await;
        let response = response.map_err(|error| failed(name, error))?;
        match response.status {
            StatusCode::CONFLICT => {
                print_note(&format!("secret {name} stays, because another app or a job uses it"));
            }
            StatusCode::NOT_FOUND => {}
            _ => response.check(master).map_err(|error| failed(name, error))?,
        }
    }
    Ok(())
}
