//! Encodes deployments for `/v1/deployments`, with the progress of each upgrade.

use super::{rollback_target, rollout_progress, traffic_share_of_current_version};
use crate::api_types::deployments::{
    AppDeployment, DeployedInstance, DeployedVersion, Deployment, DeploymentPlan, DeploymentStatus, Upgrade,
    VersionChange,
};
use crate::domain::{Action, AppVersion, Goal, Timestamp};
use crate::state::{
    AppChangeRecord, ClusterState, DeploymentOutcome, DeploymentRow, EndedDeployment, InstanceRow,
};

/// Maximum number of instances that are listed per version.
const LISTED_MAX: usize = 200;

impl Deployment {
    pub fn running(state: &ClusterState, row: &DeploymentRow, now: Timestamp) -> Self {
        let target = row.plan.upgraded_apps().find_map(|app| rollback_target(state, row, app));
        Self {
            rolls_back_to: target.map(|version| version.to_string()),
            has_running_migration: row.remaining_apps().any(|app| state.has_running_migration(app)),
            apps: current_actions(row).map(|action| AppDeployment::of(state, row, action, now)).collect(),
            ..Self::of(row, DeploymentStatus::Running)
        }
    }

    pub fn ended(ended: &EndedDeployment) -> Self {
        let (status, reason) = status_and_reason(&ended.outcome);
        Self {
            ended_at: Some(ended.at.to_string()),
            reason,
            replaced_by: ended.replaced_by.as_ref().map(ToString::to_string),
            ..Self::of(&ended.deployment, status)
        }
    }

    fn of(row: &DeploymentRow, status: DeploymentStatus) -> Self {
        let total_steps = row.plan.steps.len();
        let change = |change: &AppChangeRecord| {
            let [from, to] = [change.before, change.after].map(|version| version.map(|it| it.to_string()));
            VersionChange { app: change.app.to_string(), from, to }
        };
        let plan = DeploymentPlan {
            started_at: row.started_at.to_string(),
            is_rollback: row.is_rollback,
            current_step: (row.steps_done as usize).saturating_add(1).min(total_steps),
            total_steps,
            changes: row.changes.iter().map(change).collect(),
        };
        Self {
            id: row.id.to_string(),
            version: row.version.to_string(),
            status,
            plan: Some(plan),
            ..Self::default()
        }
    }
}

pub fn status_and_reason(outcome: &DeploymentOutcome) -> (DeploymentStatus, Option<String>) {
    match outcome {
        DeploymentOutcome::Succeeded => (DeploymentStatus::Succeeded, None),
        DeploymentOutcome::Cancelled => (DeploymentStatus::Cancelled, None),
        DeploymentOutcome::Failed { reason } => (DeploymentStatus::Failed, Some(reason.clone())),
    }
}

pub fn current_actions(row: &DeploymentRow) -> impl Iterator<Item = &Action> {
    row.plan.steps.get(row.steps_done as usize).into_iter().flat_map(|step| &step.actions)
}

impl AppDeployment {
    pub fn of(state: &ClusterState, deployment: &DeploymentRow, action: &Action, now: Timestamp) -> Self {
        let app = &action.app;
        let (old, new): (Vec<&InstanceRow>, Vec<&InstanceRow>) =
            state.app_instances(app).filter(|row| !row.expunged).partition(|row| state.is_outdated(row));
        let before =
            deployment.changes.iter().find(|change| change.app == *app).and_then(|change| change.before);
        let before = before.and_then(|version| state.versions.get(&(app.clone(), version)));
        let share = traffic_share_of_current_version(state, app);
        let upgrade = rollout_progress(state, deployment, app, now).map(|progress| Upgrade {
            phase: progress.phase.as_str().to_owned(),
            is_blue_green: progress.is_blue_green,
            note: progress.note,
            paused_since: progress.paused.as_ref().map(|pause| pause.since.to_string()),
            paused_by: progress.paused.as_ref().and_then(|pause| pause.by.as_deref()).map(str::to_owned),
            waits_for: progress.waits_for,
            phase_ends_in_seconds: progress.phase_ends_in.map(|time| time.as_secs()),
            fails_in_seconds: progress.fails_in.map(|time| time.as_secs()),
            problem: progress.problem,
            failure_count: progress.failures,
            max_error_percent: None,
            has_too_many_errors: false,
            missing_requests: None,
        });
        Self {
            app: app.to_string(),
            action: action.kind.as_str().to_owned(),
            old: deployed_version(state, before.map(|it| &**it), &old, 1.0 - share),
            new: deployed_version(state, state.current(app), &new, share),
            upgrade,
        }
    }
}

fn deployed_version(
    state: &ClusterState,
    app_version: Option<&AppVersion>,
    rows: &[&InstanceRow],
    share: f64,
) -> DeployedVersion {
    let instances = rows.iter().filter_map(|row| {
        Some(DeployedInstance {
            id: row.id.to_string(),
            state: state.instance_state(row)?.as_str().to_owned(),
        })
    });
    DeployedVersion {
        version: app_version.map(|it| it.last_scaling.max(it.last_config_change).to_string()),
        image: app_version.and_then(|it| it.spec.image()).map(str::to_owned),
        desired: app_version.map(|it| it.spec.instances),
        running: rows.iter().filter(|row| row.goal == Goal::Running && row.is_live()).count(),
        ready: rows.iter().filter(|row| row.is_ready()).count(),
        share,
        requests: None,
        errors: None,
        abandoned: None,
        instances: instances.take(LISTED_MAX).collect(),
    }
}
