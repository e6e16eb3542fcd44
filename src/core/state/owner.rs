//! What each kind of [`Owner`] wants of its instances: which definition, how many, and when.

use super::{ClusterState, InstanceRow, LaunchDelay};
use crate::domain::{AppId, AppVersion, Goal, Owner, SpecVersion};

impl InstanceRow {
    pub fn owner(&self) -> Owner<'_> {
        self.app.owner()
    }
}

impl ClusterState {
    /// The version that new instances get. `None` if the owner no longer exists.
    pub fn version_to_launch(&self, owner: &AppId) -> Option<SpecVersion> {
        match owner.owner() {
            Owner::App(app) => self.apps.get(app).map(|row| row.version),
            Owner::Run(run) => self.runs.get(run).map(|row| row.version),
            Owner::Framework(_) => None,
        }
    }

    /// The priority of all instances of an owner, also of outdated ones.
    pub fn priority_of(&self, owner: &AppId) -> i32 {
        let version = self.version_to_launch(owner).and_then(|at| self.versions.get(&(owner.clone(), at)));
        version.map_or(0, |version| version.spec.lifecycle.priority)
    }

    /// The definition that an instance runs.
    pub fn app_version_of(&self, instance: &InstanceRow) -> Option<&AppVersion> {
        let version = match instance.owner() {
            Owner::App(id) | Owner::Run(id) => self.versions.get(&(id.clone(), instance.version)),
            // Each of its tasks has its own.
            Owner::Framework(_) => return self.frameworks.version_of(&instance.id),
        };
        version.map(|version| &**version)
    }

    /// The number of instances at which the planner keeps an owner: 0 for a removed app. `None` if the planner must
    /// neither create nor stop its instances.
    pub fn target_count(&self, owner: &AppId) -> Option<u32> {
        match owner.owner() {
            Owner::App(app) => Some(self.current(app).map_or(0, |current| current.spec.instances)),
            // It gets its instance when it starts, and loses it when it ends.
            Owner::Run(_) | Owner::Framework(_) => None,
        }
    }

    /// The backoff before the next launch of an instance with this version. A new configuration that fails does not delay
    /// the instances that it replaces.
    pub fn launch_delay(&self, owner: &AppId, version: SpecVersion) -> Option<LaunchDelay> {
        match owner.owner() {
            Owner::App(app) => {
                let row = self.apps.get(app)?;
                row.delay.or(row.old_delay)?;
                let is_old = self.current(app).is_some_and(|current| version < current.last_config_change);
                if is_old { row.old_delay } else { row.delay }
            }
            Owner::Run(run) => self.runs.get(run)?.delay,
            Owner::Framework(_) => None,
        }
    }

    /// Whether an instance was created before the latest configuration change of its app. Scaling does not
    /// count as one.
    pub fn is_outdated(&self, instance: &InstanceRow) -> bool {
        // Upgrades ask this for every instance, so the common case comes first.
        if let Some(current) = self.current(&instance.app) {
            return instance.version < current.last_config_change;
        }
        match instance.owner() {
            // It was removed.
            Owner::App(_) => true,
            // It keeps the definition with which it was created.
            Owner::Run(_) | Owner::Framework(_) => false,
        }
    }

    /// Whether the app has outdated instances that stay until a deployment replaces them.
    pub fn has_outdated_instances(&self, app: &AppId) -> bool {
        self.outdated_instances(app).any(|row| row.goal == Goal::Running && !row.expunged)
    }

    /// Those that are [outdated](Self::is_outdated). Looks the app up once, which is most of the cost of asking each.
    fn outdated_instances<'a>(&'a self, app: &'a AppId) -> impl Iterator<Item = &'a InstanceRow> {
        let config = self.current(app).map(|current| current.last_config_change);
        let is_outdated =
            move |row: &&InstanceRow| config.map_or_else(|| self.is_outdated(row), |it| row.version < it);
        self.app_instances(app).filter(is_outdated)
    }
}
