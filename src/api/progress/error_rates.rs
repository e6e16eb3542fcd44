//! Adds the numbers of failed requests per version to an upgrade.

use tokio::time::Instant;

use crate::context::Context;
use platformd_core::api_types::deployments::AppDeployment;
use platformd_core::domain::RolloutPhase;
use platformd_core::state::ClusterState;
use platformd_master::service::status::is_upgrade_held;

/// Adds the requests of both versions, if the upgrade is being judged.
pub(crate) fn add_version_errors(context: &Context, state: &ClusterState, deployment: &mut AppDeployment) {
    let Some(upgrade) = &mut deployment.upgrade else { return };
    let Some(current) = state.apps.get(deployment.app.as_str()).and_then(|row| state.current(&row.id)) else {
        return;
    };
    let Some(rates) = context.measurements.version_errors(&current.app, state, Instant::now()) else {
        return;
    };
    for (version, rate) in [(&mut deployment.old, rates.old), (&mut deployment.new, rates.new)] {
        (version.requests, version.errors) = (Some(rate.requests), Some(rate.errors));
        version.abandoned = Some(rate.abandoned);
    }
    upgrade.max_error_percent = Some(current.spec.upgrade.options.max_error_percent().to_f64());
    let missing = rates.missing_requests(&current.spec.upgrade.options);
    if missing > 0 && upgrade.phase == RolloutPhase::Canary.as_str() && upgrade.paused_since.is_none() {
        upgrade.missing_requests = Some(missing);
        upgrade.waits_for = format!("{missing} more requests to the new version");
    }
    if is_upgrade_held(state, &current.app, &rates) {
        upgrade.has_too_many_errors = true;
        (upgrade.problem, upgrade.phase_ends_in_seconds) = (Some(rates.to_string()), None);
        "a rollback, a promotion or fewer errors".clone_into(&mut upgrade.waits_for);
    }
}
