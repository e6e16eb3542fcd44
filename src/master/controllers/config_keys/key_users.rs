//! Which apps use each key of the key/value store, and each secret.

use std::collections::{BTreeMap, BTreeSet};

use platformd_core::domain::{AppId, AppVersion, SpecVersion};
use platformd_core::state::{AppRow, ClusterState, KvEntry, SecretRow, Table};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Entry(String),
    Secret(String),
}

#[derive(Default)]
pub(super) struct KeyUsers {
    apps_by_key: BTreeMap<Key, BTreeSet<AppId>>,
    /// Keys in the current version of each app that has any.
    keys_by_app: BTreeMap<AppId, BTreeSet<Key>>,
    /// This and the following tables are those of the last update.
    entries: Table<String, KvEntry>,
    secrets: Table<String, SecretRow>,
    apps: Table<AppId, AppRow>,
    versions: Table<(AppId, SpecVersion), AppVersion>,
}

impl KeyUsers {
    /// Returns the apps that have changed since the last call and use or have used keys, and those whose keys have changed.
    pub(super) fn update(&mut self, state: &ClusterState) -> BTreeSet<AppId> {
        let of_versions =
            state.versions.changes_since(&self.versions).into_iter().map(|change| &change.key.0);
        let apps = state.apps.changes_since(&self.apps).into_iter();
        let apps = apps.filter(|it| it.before.map(|row| row.version) != it.after.map(|row| row.version));
        let mut changed: BTreeSet<AppId> =
            apps.map(|change| change.key).chain(of_versions).cloned().collect();
        changed.retain(|app| self.update_app(state, app));
        let entries = state.kv.entries.keys_changed_since(&self.entries).into_iter().map(Key::Entry);
        let secrets = state.secrets.keys_changed_since(&self.secrets).into_iter().map(Key::Secret);
        for key in entries.chain(secrets) {
            changed.extend(self.apps_by_key.get(&key).into_iter().flatten().cloned());
        }
        (self.entries, self.apps) = (state.kv.entries.clone(), state.apps.clone());
        (self.versions, self.secrets) = (state.versions.clone(), state.secrets.clone());
        changed
    }

    /// Returns whether the app uses keys, or has used some before.
    fn update_app(&mut self, state: &ClusterState, app: &AppId) -> bool {
        let before = self.keys_by_app.remove(app).unwrap_or_default();
        let mut keys = BTreeSet::new();
        if let Some(AppVersion { spec, .. }) = state.current(app) {
            keys.extend(spec.keys().map(|key| Key::Entry(key.to_owned())));
            keys.extend(spec.secret_names().into_iter().map(Key::Secret));
        }
        for key in before.difference(&keys) {
            let Some(apps) = self.apps_by_key.get_mut(key) else { continue };
            apps.remove(app);
            if apps.is_empty() {
                self.apps_by_key.remove(key);
            }
        }
        for key in keys.difference(&before) {
            self.apps_by_key.entry(key.clone()).or_default().insert(app.clone());
        }
        if keys.is_empty() {
            return !before.is_empty();
        }
        self.keys_by_app.insert(app.clone(), keys);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::domain::{DeploymentId, EnvKey};
    use platformd_core::state::{Command, KvOperation, KvWrite};
    use platformd_core::testkit::{TestCluster, an_app};

    fn set(cluster: &mut TestCluster, key: &str) {
        let write = KvWrite { key: key.into(), value: cluster.state.index.to_string().into(), flags: 0 };
        cluster.record(vec![Command::ChangeKeys { operations: vec![KvOperation::Set(write)] }]);
    }

    fn deploy(cluster: &mut TestCluster, app: &str, key: &str) {
        let id = DeploymentId::new(cluster.state.index.to_string());
        let Command::StartDeployment(mut start) = an_app(app).cmd(key).put(&cluster.state, id) else {
            panic!("not a deployment")
        };
        let source = EnvKey { key: key.to_owned(), value: Some(String::new()) };
        start.changes[0].content.as_mut().unwrap().spec.env_keys = [("DB".to_owned(), source)].into();
        start.force = true;
        assert_eq!(cluster.record(vec![Command::StartDeployment(start)]).refusals, []);
    }

    #[test]
    fn returns_only_apps_that_a_change_concerns() {
        let (mut cluster, mut users) = (TestCluster::with_agents(1), KeyUsers::default());
        let mut check = |cluster: &TestCluster, expected: &[&str]| {
            let found = users.update(&cluster.state);
            assert_eq!(found.iter().map(AppId::as_str).collect::<Vec<_>>(), expected);
        };
        cluster.put(&an_app("/plain"));
        deploy(&mut cluster, "/a", "one");
        deploy(&mut cluster, "/b", "two");
        check(&cluster, &["/a", "/b"]);
        set(&mut cluster, "unused");
        check(&cluster, &[]);
        set(&mut cluster, "one");
        check(&cluster, &["/a"]);
        deploy(&mut cluster, "/a", "two");
        check(&cluster, &["/a"]);
        set(&mut cluster, "one");
        check(&cluster, &[]);
        set(&mut cluster, "two");
        check(&cluster, &["/a", "/b"]);
    }
}
