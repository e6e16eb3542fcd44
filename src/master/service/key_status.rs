//! Reports changes in the key/value store that have not reached an app's instances yet.

use std::collections::BTreeSet;

use platformd_core::domain::AppId;
use platformd_core::planner::changed_keys;
use platformd_core::state::ClusterState;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStatus {
    /// Whether a key has changed and its deployment has not started yet.
    pub is_pending: bool,
    /// Why the app cannot use the new values of keys.
    pub errors: BTreeSet<String>,
}

pub fn key_status(state: &ClusterState, app: &AppId) -> KeyStatus {
    let changed = state.current(app).map_or_else(Vec::new, |current| changed_keys(state, current));
    let is_pending = changed.iter().any(|(_, usable)| usable.is_ok());
    KeyStatus { is_pending, errors: changed.into_iter().filter_map(|(_, usable)| usable.err()).collect() }
}
