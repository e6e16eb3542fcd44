//! Refuses definitions that need a higher level than the cluster has.

use super::ServiceError;
use platformd_core::domain::{Level, Pattern, RunSpec};
use platformd_core::state::ClusterState;

/// A definition that needs no more than the `stored` one is accepted, so that this one can still be scaled.
pub(super) fn check(
    state: &ClusterState,
    stored: Option<&RunSpec>,
    spec: &RunSpec,
) -> Result<(), ServiceError> {
    let needed = level(spec);
    if needed <= state.level() || stored.is_some_and(|stored| needed <= level(stored)) {
        return Ok(());
    }
    Err(ServiceError::NeedsLevel(needed))
}

/// Only masters evaluate patterns, so they are not among the capabilities that an agent needs.
fn level(spec: &RunSpec) -> Level {
    let patterns = spec.patterns().filter_map(|text| Some(Pattern::parse(text).ok()?.level()));
    let labels = spec.has_ingress_labels().then_some(Level::INGRESS);
    let labels = labels.into_iter().chain(spec.has_front_door_labels().then_some(Level::V0_3));
    let judging = spec.upgrade.options.max_error_percent.map(|_| Level::MEASUREMENTS);
    let judging = judging.into_iter().chain(spec.upgrade.options.min_requests().map(|_| Level::V0_3));
    let judging = judging.chain(spec.backup.as_ref().map(|_| Level::V0_3));
    let judging = judging.chain(spec.upgrade.options.has_safeguards().then_some(Level::V0_4));
    let judging = judging.chain((!spec.lifecycle.is_default()).then_some(Level::V0_4));
    patterns.chain(labels).chain(judging).fold(spec.needed_capabilities().level, Level::max)
}
