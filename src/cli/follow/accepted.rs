//! Turns the response to a change into what there is to follow, or into an error.

use std::collections::BTreeSet;

use hyper::StatusCode;

use super::{Change, ChangeKind};
use crate::apps::{self, not_found};
use crate::client::http::{MasterClient, Response};
use crate::client::marathon::Accepted;
use crate::{ExitError, exit_code};
use platformd_core::api_types::definitions::DeployResponse;
use platformd_core::domain::AppId;

/// The change that a response reports.
///
/// # Errors
/// If the change was refused.
pub(crate) async fn accepted(
    master: &MasterClient,
    app: AppId,
    response: Response,
    kind: ChangeKind,
) -> Result<Change, ExitError> {
    if response.status == StatusCode::NOT_FOUND {
        return Err(not_found(master, &app).await);
    }
    let locks = response.locks();
    if !locks.is_empty() {
        return Err(locked(master, &locks, &[app]).await);
    }
    let Accepted { version, deployment_id, deployments } = response.with_notes().into_result(master)?;
    let deployment = deployment_id.or(deployments.into_iter().next().map(|it| it.id)).unwrap_or_default();
    Ok(Change::new(app, deployment, version, kind))
}

/// The error for a change of `apps` that running `deployments` prevent.
pub(crate) async fn locked(master: &MasterClient, deployments: &[String], apps: &[AppId]) -> ExitError {
    let (mut paused, mut changed) = (None, None);
    for id in deployments {
        let deployment = apps::deployment(master, id).await;
        let upgrade =
            deployment.apps.iter().find(|it| it.upgrade.as_ref().is_some_and(|it| it.paused_since.is_some()));
        paused = paused.or(upgrade.map(|it| it.app.clone()));
        // The apps of earlier steps are done.
        let mut names: BTreeSet<&str> = deployment.apps.iter().map(|it| it.app.as_str()).collect();
        if !apps.iter().any(|app| names.contains(app.as_str())) {
            names = deployment.changed_apps().collect();
        }
        // With `--prune`, the change also concerns apps that are not named.
        let named = apps.iter().map(AppId::as_str).find(|app| apps.len() == 1 || names.contains(app));
        changed = changed.or(named.or(names.first().copied()).map(str::to_owned));
    }
    let app = changed.or(apps.first().map(AppId::to_string)).unwrap_or_default();
    let next = match paused {
        Some(paused) => format!("it is paused; continue it with 'platformd resume {paused}'"),
        None => format!("wait for it with 'platformd wait {app}'"),
    };
    let ids = deployments.join(", ");
    let text = format!("{app} is being changed by deployment {ids}; {next}, or pass --force to replace it");
    ExitError::new(exit_code::FAILED, text)
}

/// `kind` is that of the apps that are not deleted.
pub(crate) fn started_changes(response: DeployResponse, kind: ChangeKind) -> Vec<Change> {
    let Some(started) = response.started else { return Vec::new() };
    let defined = response.apps.into_iter().map(|app| (app, kind));
    let changes = defined.chain(started.deleted.into_iter().map(|app| (app, ChangeKind::Deletion)));
    let (deployment, version) = (started.deployment_id, started.version);
    let change = |(app, kind)| Change::new(app, deployment.clone(), version.clone(), kind);
    changes.map(change).collect()
}
