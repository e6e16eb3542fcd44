//! Adds the apps of projects and the peer keys to the routes of proxies.

use std::time::Duration;

use crate::keyring::Keyring;
use platformd_core::endpoints::ProjectTable;
use platformd_core::protocol::{PeerKeys, ProjectChanges};
use platformd_core::state::ClusterState;

/// For how long after the removal of an agent a proxy that has no contact to the leader still reaches the others.
const PREVIOUS_KEY_TIME: Duration = Duration::from_secs(600);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct ServedProjects {
    table: ProjectTable,
    /// `None` without projects.
    keys: Option<PeerKeys>,
}

impl ServedProjects {
    /// Returns whether proxies must be told.
    pub(super) fn update(&mut self, old: &ClusterState, new: &ClusterState, keyring: &Keyring) -> bool {
        let is_changed = self.table.update(old, new);
        let keys = if self.table.is_empty() { None } else { peer_keys(new, keyring) };
        let has_new_keys = keys != self.keys;
        self.keys = keys;
        is_changed || has_new_keys
    }

    pub(super) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Everything without `sent`.
    pub(super) fn changes_since(&self, sent: Option<&Self>) -> ProjectChanges {
        let peer_keys = self.keys.clone().filter(|_| sent.is_none_or(|sent| sent.keys != self.keys));
        ProjectChanges { peer_keys, ..self.table.changes_since(sent.map(|sent| &sent.table)) }
    }
}

/// Every master derives the same keys, so a new leader changes nothing.
fn peer_keys(state: &ClusterState, keyring: &Keyring) -> Option<PeerKeys> {
    let current = keyring.peer_key(state, state.agent_removals.map_or(0, |(count, _)| count))?;
    let previous = state.agent_removals.and_then(|(count, at)| {
        Some((keyring.peer_key(state, count.checked_sub(1)?)?, at.plus(PREVIOUS_KEY_TIME)))
    });
    Some(PeerKeys { current, previous })
}
