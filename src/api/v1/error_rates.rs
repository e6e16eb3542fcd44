//! Failed requests: the apps that need attention for them, and the numbers per version of an upgrade.

use std::time::Duration;

use tokio::time::Instant;

use crate::context::Context;
use platformd_core::api_types::deployments::AppDeployment;
use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::{
    AppId, ERRORS_MIN, ErrorRate, MAX_ERROR_PERCENT, RolloutPhase, SpecVersion, VersionErrorRates,
};
use platformd_core::state::ClusterState;
use platformd_master::service::rollback_target;

/// Those with the most errors are listed.
const PROBLEMS_MAX: usize = 20;

/// For so long after the start of an upgrade, errors are compared with those of [`BASELINE`] before it.
const UPGRADE_AGE_MAX: Duration = Duration::from_secs(30 * 60);
const BASELINE: Duration = Duration::from_secs(5 * 60);

pub(super) fn problems(context: &Context, state: &ClusterState) -> Vec<Problem> {
    let now = Instant::now();
    let (mut apps, period) = context.measurements.recent_errors(now);
    apps.sort_by_key(|(_, rate)| std::cmp::Reverse(rate.errors));
    let problem = |(app, recent): (AppId, ErrorRate)| {
        // The proxies answer for a stopped app with 503.
        let current = state.current(&app).filter(|current| current.spec.instances > 0)?;
        let (points, config) = (current.spec.upgrade.options.max_error_percent(), current.last_config_change);
        let (subject, age) = (Subject::App(app.to_string()), context.now().since(config.0));
        let rate = |ages| context.measurements.error_rate(&app, ages, now);
        let (before, after) = (rate(age..age + BASELINE), rate(Duration::ZERO..age.min(period)));
        if age < UPGRADE_AGE_MAX && after.is_clearly_above(before, points) && is_upgrade(state, &app, config)
        {
            let message = format!(
                "errors rose after its upgrade, from {before} to {after}; 'platformd rollback {app}' restores the \
                 previous version"
            );
            let since = Some(config.to_string());
            return Some(Problem { since, ..Problem::new(ProblemCode::UpgradeErrors, subject, message) });
        }
        let is_high =
            recent.errors >= ERRORS_MIN && recent.percent() > points.max(MAX_ERROR_PERCENT).to_f64();
        let seconds = period.as_secs();
        let message = format!("{recent} failed in the last {seconds} s; 'platformd logs {app}' may show why");
        is_high.then(|| Problem::new(ProblemCode::AppErrors, subject, message))
    };
    let mut held = context.measurements.all_version_errors(state, now);
    held.retain(|app, rates| is_held(state, app, rates));
    apps.retain(|(app, _)| !held.contains_key(app));
    let of_held = held.iter().map(|(app, rates)| {
        let message = format!(
            "its upgrade is held, because {rates}; 'platformd rollback {app}' restores the old version"
        );
        Problem::new(ProblemCode::UpgradeErrors, Subject::App(app.to_string()), message)
    });
    of_held.chain(apps.into_iter().filter_map(problem)).take(PROBLEMS_MAX).collect()
}

/// Whether an upgrade fails its requests, and is not about to be rolled back.
fn is_held(state: &ClusterState, app: &AppId, rates: &VersionErrorRates) -> bool {
    state.current(app).is_some_and(|current| rates.is_failure(&current.spec.upgrade.options))
        && state.app_deployments(app).all(|row| rollback_target(state, row).is_none())
}

/// Whether the instances of `config` get requests, and a rollback would not return to a version that has failed.
fn is_upgrade(state: &ClusterState, app: &AppId, config: SpecVersion) -> bool {
    let ended = state.ended_deployments.values().map(|ended| &ended.deployment);
    let mut deployments = state.deployments.values().map(|row| &**row).chain(ended);
    let rollout = state.apps.get(app).and_then(|row| row.rollout.as_ref());
    rollout.is_none_or(|rollout| rollout.phase != RolloutPhase::Starting)
        && !deployments.any(|row| row.version == config && row.is_rollback)
}

/// Adds the requests of both versions, if the upgrade is being judged.
pub(super) fn add_version_errors(context: &Context, state: &ClusterState, deployment: &mut AppDeployment) {
    let Some(upgrade) = &mut deployment.upgrade else { return };
    let Some(current) = state.apps.get(deployment.app.as_str()).and_then(|row| state.current(&row.id)) else {
        return;
    };
    let Some(rates) = context.measurements.version_errors(&current.app, state, Instant::now()) else {
        return;
    };
    for (version, rate) in [(&mut deployment.old, rates.old), (&mut deployment.new, rates.new)] {
        (version.requests, version.errors) = (Some(rate.requests), Some(rate.errors));
    }
    upgrade.max_error_percent = Some(current.spec.upgrade.options.max_error_percent().to_f64());
    if is_held(state, &current.app, &rates) {
        upgrade.has_too_many_errors = true;
        (upgrade.problem, upgrade.phase_ends_in_seconds) = (Some(rates.to_string()), None);
        "a rollback, a promotion or fewer errors".clone_into(&mut upgrade.waits_for);
    }
}
