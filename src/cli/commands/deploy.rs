//! `platformd deploy`: creates or updates the apps, pods and groups of files, and waits until they run.

mod preview;

use std::path::PathBuf;

use hyper::{Method, StatusCode};

use super::changes::locked;
use crate::client::http::{MasterClient, send_change};
use crate::client::json::Json;
use crate::documents::{Documents, Scope, print_warnings, warnings_in};
use crate::follow::{Change, ChangeKind, follow};
use crate::output::print;
use crate::{ExitError, FollowFlags, apps, exit_code, old_masters};
use platformd_core::api_types::apps::AppStatus;
use platformd_core::api_types::definitions::{DeployRequest, DeployResponse};
use platformd_core::api_types::progress::DETAILED_MAX;
use platformd_core::domain::AppId;
use platformd_core::domain::Sorting as _;

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct DeployFlags {
    /// Files to read; '-' is the standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Delete the apps, pods and subgroups that the files omit from their groups
    #[arg(long)]
    prune: bool,
}

pub(crate) async fn deploy(
    master: &MasterClient,
    flags: &DeployFlags,
    force: bool,
    follow_flags: &FollowFlags,
) -> Result<(), ExitError> {
    let documents = Documents::of_apps(&flags.files)?;
    print_warnings(&documents.warnings)?;
    let post = async |dry_run: bool, force: bool| {
        let request = DeployRequest {
            definitions: documents.values.clone(),
            dry_run,
            prune: flags.prune,
            ..DeployRequest::default()
        };
        send_change(master, Method::POST, &format!("/v1/definitions?force={force}"), Some(Json::of(&request)))
            .await
    };
    let mut response = post(flags.dry_run, force).await?;
    if response.status == StatusCode::NOT_FOUND {
        if flags.dry_run || flags.prune {
            return Err(needs_upgrade(master, "--dry-run and --prune"));
        }
        return follow(master, &old_masters::deploy::deploy(master, &documents, force).await?, follow_flags)
            .await;
    }
    if response.status == StatusCode::CONFLICT {
        let DeployResponse { apps, .. } = post(true, false).await?.into_result(master)?;
        let locks = response.locks();
        if !is_stuck(master, &locks, &apps).await {
            return Err(locked(master, &locks, &apps).await);
        }
        print("Replacing a deployment that fails, rolls back or has no room\n")?;
        response = post(false, true).await?;
    }
    print_warnings(&documents.describe_warnings(&warnings_in(&response.body), Scope::DEFINITIONS))?;
    if response.status == StatusCode::UNPROCESSABLE_ENTITY {
        return Err(documents.refusal(exit_code::USAGE, &response.body, Scope::DEFINITIONS));
    }
    let DeployResponse { apps, started, preview, .. } = response.into_result(master)?;
    let Some(started) = started else {
        return preview.map_or(Ok(()), |preview| print(&preview::format(&apps, &preview)));
    };
    started.deleted.iter().try_for_each(|app| print(&format!("Deleting {app}, which the files omit\n")))?;
    let defined = apps.into_iter().map(|app| (app, ChangeKind::Definition));
    let changes = defined.chain(started.deleted.into_iter().map(|app| (app, ChangeKind::Deletion)));
    let (deployment, version) = (started.deployment_id, started.version);
    let change = |(app, kind)| Change::new(app, deployment.clone(), version.clone(), kind);
    follow(master, &changes.map(change).collect::<Vec<_>>(), follow_flags).await
}

/// The error for a route that the leader does not have.
pub(crate) fn needs_upgrade(master: &MasterClient, what: &str) -> ExitError {
    let text = format!("master {} or its leader is too old for {what}; upgrade the masters", master.url);
    ExitError::new(exit_code::FAILED, text)
}

/// Whether there are `deployments`, and each rolls back, or has one of `ids` that fails or waits for an agent that fits.
pub(crate) async fn is_stuck(master: &MasterClient, deployments: &[String], ids: &[AppId]) -> bool {
    for id in deployments {
        let mut deployment = apps::deployment(master, id).await;
        deployment.apps.order_by_key(|it| it.new.ready >= it.new.desired.unwrap_or(0) as usize);
        let own = deployment.apps.iter().filter_map(|it| ids.iter().find(|id| id.as_str() == it.app));
        let mut is_stuck = deployment.is_rollback();
        for app in own.take(DETAILED_MAX).collect::<Vec<_>>() {
            is_stuck = is_stuck || is_app_stuck(master, app).await;
        }
        if !is_stuck {
            return false;
        }
    }
    !deployments.is_empty()
}

async fn is_app_stuck(master: &MasterClient, id: &AppId) -> bool {
    apps::find_with_summary(master, id).await.is_ok_and(|it| it.summary.status == AppStatus::Failing)
        || apps::explain(master, id).await.is_ok_and(|it| it.no_agent_fits().is_some())
}
