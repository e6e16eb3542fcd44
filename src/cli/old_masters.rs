//! Stands in for the routes that the leader of an earlier release lacks: that of `a0f98b4`, unless another is named.

use std::time::Duration;

use serde::de::IgnoredAny;
use tokio::time::sleep;

use super::args::host_flags::HostFlags;
use super::client::http::{MasterClient, get, get_optional};
use super::client::marathon::{App, OneApp, api_path};
use super::{ExitError, exit_code};
use crate::images::Images;
use crate::output::now;
use platformd_core::api_types::app_data::{AppDataInfo, DataWarnings};
use platformd_core::api_types::apps::{AppStatus, AppSummary};
use platformd_core::api_types::deployments::Deployment;
use platformd_core::api_types::explain::Explanation;
use platformd_core::api_types::outcome::{self, AppFacts, Facts, PENDING_NOTE_DELAY, UNREADY_NOTE_DELAY};
use platformd_core::api_types::progress::{
    Change, ChangeProgress, DETAILED_MAX, Outcome, Progress, ProgressRequest,
};
use platformd_core::api_types::volumes::{VolumeInfo, VolumeList};
use platformd_core::domain::{AppId, DataKind, MIN_READY, Timestamp, VolumeStatus};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The tag after which the next request waits for [`POLL_INTERVAL`].
const POLLED: &str = "polled";

/// Such a leader would store the labels of ports and ignore them, which leaves a private port open.
pub(super) async fn check_host_flags(master: &MasterClient, flags: &HostFlags) -> Result<(), ExitError> {
    if flags.adds_labels() && get_optional::<IgnoredAny>(master, "/v1/apps").await?.is_none() {
        return Err(needs_upgrade(master, "--host, --private and the other flags of ports"));
    }
    Ok(())
}

/// `GET /v1/app-data` up to 0.3.0, only with the volumes of instances.
pub(super) async fn data_of_apps(
    master: &MasterClient,
    apps: &[(AppId, App)],
) -> Result<Vec<AppDataInfo>, ExitError> {
    let mut data = Vec::new();
    for (id, _) in apps.iter().filter(|(_, app)| app.has_persistent_volumes()) {
        let VolumeList { volumes, .. } = get(master, &format!("/v1/volumes?app={id}")).await?;
        data.extend(data_in(volumes));
    }
    Ok(data)
}

/// `GET /v1/app-data?agent=` up to 0.3.0, with an entry for each volume. A project stands for its apps.
pub(super) async fn data_on_agent(master: &MasterClient, agent: &str) -> Result<Vec<AppDataInfo>, ExitError> {
    let VolumeList { volumes, .. } = get(master, "/v1/volumes").await?;
    Ok(volumes
        .into_iter()
        .filter(|it| it.agent.as_str() == agent)
        .filter_map(|it| data_in(vec![it]))
        .collect())
}

fn data_in(mut volumes: Vec<VolumeInfo>) -> Option<AppDataInfo> {
    volumes.retain(|volume| matches!(volume.status, VolumeStatus::InUse | VolumeStatus::Stopped));
    let first = volumes.first()?;
    Some(AppDataInfo {
        running_migration: None,
        app: first.app.clone(),
        kind: first.reserved_bytes.map_or(DataKind::ProjectVolume, |_| DataKind::InstanceVolumes),
        running: volumes.iter().filter(|volume| volume.status == VolumeStatus::InUse).count(),
        volumes,
        host_paths: Vec::new(),
        warnings: DataWarnings::default(),
    })
}

/// An element of `GET /v1/apps`, as the command line of that release derives it.
pub(super) fn summary(app: &App) -> AppSummary {
    let (is_deploying, is_short) = (!app.deployments.is_empty(), app.tasks_running < app.instances);
    let status = match () {
        () if app.failure().is_some() && (is_deploying || is_short) => AppStatus::Failing,
        () if is_deploying => AppStatus::Deploying,
        () if app.instances == 0 && app.tasks_running == 0 => AppStatus::Stopped,
        () if app.tasks_unhealthy > 0 => AppStatus::Unhealthy,
        () if is_short => AppStatus::Pending,
        () => AppStatus::Running,
    };
    AppSummary { id: app.id.clone(), status, ..AppSummary::default() }
}

/// `POST /v1/progress`, for the first [`DETAILED_MAX`] changes.
pub(super) async fn progress(
    master: &MasterClient,
    request: &ProgressRequest,
) -> Result<Progress, ExitError> {
    if request.after.as_deref() == Some(POLLED) {
        sleep(POLL_INTERVAL).await;
    }
    let mut changes = Vec::new();
    for change in request.changes.iter().take(DETAILED_MAX) {
        changes.push(progress_of(master, change.clone()).await?);
    }
    let has_room =
        request.changes.len() > DETAILED_MAX && changes.iter().any(|it| it.outcome == Outcome::Succeeded);
    Ok(Progress { tag: if has_room { "" } else { POLLED }.to_owned(), changes })
}

async fn progress_of(master: &MasterClient, mut change: Change) -> Result<ChangeProgress, ExitError> {
    let (id, path) = (change.app.clone(), api_path(&change.app));
    let app = get_optional::<OneApp<App>>(master, &path).await?.map(|it| it.app);
    if let Some(app) = &app {
        outcome::follow_running(&mut change, &app.version, app.running_deployment());
    }
    let explanation: Option<Explanation> = get_optional(master, &format!("{path}/explain")).await?;
    // Read last: if the version of the app is that of a rollback, the deployment has failed by now.
    let deployment: Deployment =
        get_optional(master, &format!("/v1/deployments/{}", change.deployment)).await?.unwrap_or_default();
    let now = now();
    let age = |at: &str| Timestamp::parse(at).map_or(Duration::ZERO, |at| now.since(at));
    let upgrade = deployment.app(id.as_str()).cloned();
    let mut notes = outcome::upgrade_notes(upgrade.as_ref(), age(&change.version) >= UNREADY_NOTE_DELAY);
    let is_waiting =
        |it: &&Explanation| it.pending_since.as_deref().is_some_and(|at| age(at) >= PENDING_NOTE_DELAY);
    notes.extend(explanation.as_ref().filter(is_waiting).and_then(Explanation::no_agent_fits));
    let app = app.zip(explanation).map(|(app, explanation)| {
        let has_checks = !app.health_checks.is_empty() || !app.readiness_checks.is_empty();
        let min_ready = app.upgrade_strategy.min_ready_seconds.map_or(MIN_READY, Duration::from_secs);
        AppFacts {
            is_deploying: app.deployments.iter().any(|it| it.id == change.deployment),
            instances: explanation.instances,
            failure: explanation.last_failure.or_else(|| app.failure().cloned().map(Into::into)),
            fails_on_one_agent: false,
            has_attempts_left: false,
            must_end: false,
            is_skipped: false,
            shortest_run: app.tasks.iter().map(|task| age(&task.started_at)).min().unwrap_or(Duration::MAX),
            min_run: if has_checks { Duration::ZERO } else { min_ready },
            version: app.version,
        }
    });
    let facts = Facts {
        status: deployment.status,
        reason: deployment.reason,
        last_failure: deployment.failures.and_then(|mut all| all.pop()),
        rolled_back: Vec::new(),
        can_roll_back: deployment.rolls_back_to.is_some(),
        app,
    };
    let progress = outcome::progress(change, facts, now);
    let pulls =
        if progress.instances.starting > 0 { Images::get(master, &id).await.0.pulls } else { Vec::new() };
    Ok(ChangeProgress { notes, upgrade, pulls, ..progress })
}

/// The error for a route that the leader does not have.
pub(crate) fn needs_upgrade(master: &MasterClient, what: &str) -> ExitError {
    let text = format!("master {} or its leader is too old for {what}; upgrade the masters", master.url);
    ExitError::new(exit_code::FAILED, text)
}
