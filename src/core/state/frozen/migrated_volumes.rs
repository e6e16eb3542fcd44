//! Which migrations must run again because the volume of an app or a project is gone.

use std::collections::BTreeSet;

use crate::domain::{AppId, AppVersion};
use crate::state::{AppChange, ClusterState};

impl AppVersion {
    /// The app or project whose volume the app needs.
    pub fn volume_owner(&self) -> Option<AppId> {
        if self.spec.needs_project_volume() {
            return self.app.project();
        }
        self.spec.is_resident().then(|| self.app.clone())
    }
}

impl ClusterState {
    /// Each migration whose volume is gone, with the owner of that volume, if one of the changes lets a service need it again.
    pub(in crate::state) fn migrations_on_new_volumes(&self, changes: &[AppChange]) -> Vec<(&AppId, &AppId)> {
        let services = changes.iter().filter_map(|it| it.content.as_deref()).filter(|it| !it.is_migration());
        let owners: BTreeSet<AppId> = services.filter_map(AppVersion::volume_owner).collect();
        // Most deployments end here, without a scan of all apps.
        if owners.is_empty() {
            return Vec::new();
        }
        let rows = self.apps.values();
        let emptied = rows.flat_map(|row| row.moves.emptied.iter().map(|owner| (&row.id, owner)));
        emptied.filter(|(_, owner)| owners.contains(*owner)).collect()
    }
}
