//! The apps of projects and the peer keys that the leader has sent for the proxy.

use std::collections::{BTreeMap, BTreeSet};

use platformd_core::domain::AppId;
use platformd_core::protocol::{PeerKeys, ProjectApp, ProjectChanges};

/// The sum of all [`ProjectChanges`], and what the proxy lacks of it.
#[derive(Default)]
pub(super) struct ProjectState {
    /// Until a leader has sent all apps, the proxy keeps those from an earlier run of the agent.
    is_complete: bool,
    pub(super) apps: BTreeMap<AppId, ProjectApp>,
    keys: Option<PeerKeys>,
    unsent_apps: BTreeSet<AppId>,
    has_unsent_keys: bool,
    must_send_all: bool,
}

impl ProjectState {
    pub(super) fn merge(&mut self, changes: ProjectChanges) {
        if changes.full {
            self.apps.clear();
            (self.is_complete, self.must_send_all) = (true, true);
        }
        for app in changes.removed {
            self.apps.remove(&app);
            self.unsent_apps.insert(app);
        }
        for routes in changes.apps {
            self.unsent_apps.insert(routes.app.clone());
            self.apps.insert(routes.app.clone(), routes);
        }
        if changes.peer_keys.is_some() {
            (self.keys, self.has_unsent_keys) = (changes.peer_keys, true);
        }
    }

    pub(super) fn copy(&self) -> ProjectChanges {
        let apps = self.apps.values().cloned().collect();
        ProjectChanges { full: self.is_complete, apps, removed: Vec::new(), peer_keys: self.keys.clone() }
    }

    /// For a proxy that may have nothing.
    pub(super) fn send_again(&mut self) {
        self.must_send_all = true;
    }

    /// Empty when the proxy has everything.
    pub(super) fn next_changes(&mut self) -> ProjectChanges {
        let (unsent, has_keys) =
            (std::mem::take(&mut self.unsent_apps), std::mem::take(&mut self.has_unsent_keys));
        if std::mem::take(&mut self.must_send_all) {
            return self.copy();
        }
        ProjectChanges {
            full: false,
            apps: unsent.iter().filter_map(|app| self.apps.get(app)).cloned().collect(),
            removed: unsent.into_iter().filter(|app| !self.apps.contains_key(app)).collect(),
            peer_keys: self.keys.clone().filter(|_| has_keys),
        }
    }
}
