//! Refuses definitions that need a higher level than the cluster has.

use super::ServiceError;
use crate::domain::RunSpec;
use crate::state::ClusterState;

/// A definition that needs no more than the `stored` one is accepted, so that this one can still be scaled.
pub(super) fn check(
    state: &ClusterState,
    stored: Option<&RunSpec>,
    spec: &RunSpec,
) -> Result<(), ServiceError> {
    let level = |spec: &RunSpec| spec.needed_capabilities().level;
    let needed = level(spec);
    if needed <= state.level() || stored.is_some_and(|stored| needed <= level(stored)) {
        return Ok(());
    }
    Err(ServiceError::NeedsLevel(needed))
}
