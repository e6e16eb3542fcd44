//! The apps that need attention for their failed requests.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::{
    AppId, ERRORS_MIN, ErrorRate, MAX_ERROR_PERCENT, RolloutPhase, SpecVersion, Timestamp, VersionErrorRates,
};
use platformd_core::responses::rollback_target;
use platformd_core::state::ClusterState;

/// Those with the most errors are listed.
const PROBLEMS_MAX: usize = 20;

/// For so long after the start of an upgrade, errors are compared with those of [`BASELINE`] before it.
const UPGRADE_AGE_MAX: Duration = Duration::from_secs(30 * 60);
const BASELINE: Duration = Duration::from_secs(5 * 60);

/// The failed requests that the proxies have reported.
pub struct RequestErrors {
    /// The apps that have failed requests in the last `period`.
    pub apps: Vec<AppErrors>,
    pub period: Duration,
    /// Of all upgrades that are being judged.
    pub by_version: BTreeMap<AppId, VersionErrorRates>,
}

pub struct AppErrors {
    pub app: AppId,
    pub recent: ErrorRate,
    /// In the [`periods_around_upgrade`], if there are any.
    pub around_upgrade: Option<[ErrorRate; 2]>,
}

/// The ages of the requests to compare, before and after a recent change of the app's configuration. `period` is that of
/// [`RequestErrors`].
pub fn periods_around_upgrade(
    state: &ClusterState,
    app: &AppId,
    period: Duration,
    now: Timestamp,
) -> Option<[Range<Duration>; 2]> {
    let age = now.since(state.current(app)?.last_config_change.0);
    (age < UPGRADE_AGE_MAX).then(|| [age..age + BASELINE, Duration::ZERO..age.min(period)])
}

pub(super) fn problems(state: &ClusterState, errors: &RequestErrors) -> Vec<Problem> {
    let mut apps: Vec<&AppErrors> = errors.apps.iter().collect();
    apps.sort_by_key(|it| std::cmp::Reverse(it.recent.with_abandoned().errors));
    let problem = |AppErrors { app, recent, around_upgrade }: &AppErrors| {
        // The proxies answer for a stopped app with 503.
        let current = state.current(app).filter(|current| current.spec.instances > 0)?;
        let (points, config) = (current.spec.upgrade.options.max_error_percent(), current.last_config_change);
        let subject = Subject::App(app.to_string());
        let mut periods =
            around_upgrade.iter().flat_map(|rates| [*rates, rates.map(ErrorRate::with_abandoned)]);
        if let Some([before, after]) = periods.find(|[before, after]| after.is_clearly_above(*before, points))
            && is_upgrade(state, app, config)
        {
            let message = format!(
                "errors rose after its upgrade, from {before} to {after}; 'platformd rollback {app}' restores the \
                 previous version"
            );
            let since = Some(config.to_string());
            return Some(Problem { since, ..Problem::new(ProblemCode::UpgradeErrors, subject, message) });
        }
        let seconds = errors.period.as_secs();
        if recent.abandoned > recent.errors && recent.with_abandoned().mostly_fails() {
            let message = format!(
                "clients gave up waiting for {} of {} requests in the last {seconds} s; it may hang or be overloaded, \
                 which 'platformd top {app}' shows",
                recent.abandoned, recent.requests
            );
            return Some(Problem::new(ProblemCode::AppErrors, subject, message));
        }
        let is_high =
            recent.errors >= ERRORS_MIN && recent.percent() > points.max(MAX_ERROR_PERCENT).to_f64();
        let message = format!("{recent} failed in the last {seconds} s; 'platformd logs {app}' may show why");
        is_high.then(|| Problem::new(ProblemCode::AppErrors, subject, message))
    };
    let held: BTreeMap<&AppId, &VersionErrorRates> =
        errors.by_version.iter().filter(|(app, rates)| is_upgrade_held(state, app, rates)).collect();
    apps.retain(|it| !held.contains_key(&it.app));
    let of_held = held.iter().map(|(app, rates)| {
        let message = format!(
            "its upgrade is held, because {rates}; 'platformd rollback {app}' restores the old version"
        );
        Problem::new(ProblemCode::UpgradeErrors, Subject::App(app.to_string()), message)
    });
    of_held.chain(apps.into_iter().filter_map(problem)).take(PROBLEMS_MAX).collect()
}

/// Whether an upgrade fails its requests, and is not about to be rolled back.
pub fn is_upgrade_held(state: &ClusterState, app: &AppId, rates: &VersionErrorRates) -> bool {
    state.current(app).is_some_and(|current| rates.is_failure(&current.spec.upgrade.options))
        && state.app_deployments(app).all(|row| rollback_target(state, row, app).is_none())
}

/// Whether the instances of `config` get requests, and a rollback would not return to a version that has failed.
fn is_upgrade(state: &ClusterState, app: &AppId, config: SpecVersion) -> bool {
    let ended = state.ended_deployments.values().map(|ended| &ended.deployment);
    let mut deployments = state.deployments.values().map(|row| &**row).chain(ended);
    let rollout = state.apps.get(app).and_then(|row| row.rollout.as_ref());
    rollout.is_none_or(|rollout| rollout.phase != RolloutPhase::Starting)
        && !deployments.any(|row| row.version == config && row.is_rollback)
}
