//! A hash of the whole state, equal on all masters at the same index.

use super::ClusterState;
use super::codec::encode;
use crate::domain::fingerprint;

/// For tests and the simulator: encodes the whole state.
pub fn digest(state: &ClusterState) -> u64 {
    fingerprint(encode(state))
}
