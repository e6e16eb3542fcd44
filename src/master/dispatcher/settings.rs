//! Decrypts the settings that one agent needs.

use std::collections::BTreeSet;

use crate::keyring::{Keyring, KeyringError};
use platformd_core::domain::{FileContent, RegistryLogin, Setting};
use platformd_core::protocol::{Assignment, SharedSettings};
use platformd_core::state::{ClusterState, SettingRow, Table};

#[derive(Default)]
pub(super) struct SentSettings {
    /// Of the images that this session has assigned.
    registries: BTreeSet<String>,
    /// With the rows from which they were made.
    sent: Option<(SharedSettings, Table<String, SettingRow>)>,
}

impl SentSettings {
    /// What the agent must get before `assignments`; `None` if it has that already.
    pub(super) fn next(
        &mut self,
        keyring: &Keyring,
        state: &ClusterState,
        assignments: &[Assignment],
    ) -> Option<SharedSettings> {
        let known = self.registries.len();
        for assignment in assignments {
            if let Assignment::Run(launch) = assignment {
                self.registries.extend(launch.registries());
            }
        }
        let is_current =
            self.sent.as_ref().is_some_and(|(_, rows)| state.settings.changes_since(rows).is_empty());
        if is_current && self.registries.len() == known {
            return None;
        }
        // While this master cannot open the data key, the agent keeps what it has.
        let settings = self.open(keyring, state).ok()?;
        let earlier = self.sent.replace((settings.clone(), state.settings.clone()));
        earlier.is_none_or(|(earlier, _)| earlier != settings).then_some(settings)
    }

    /// Omits what was lost with an earlier data key.
    fn open(&self, keyring: &Keyring, state: &ClusterState) -> Result<SharedSettings, KeyringError> {
        let open = |key: &str| {
            let sealed = state.settings.get(key).and_then(|row| row.secret.as_ref());
            let sealed = sealed.filter(|sealed| !state.has_lost_key_of(sealed));
            let opened = sealed.map(|sealed| keyring.open(state, &SettingRow::sealed_name(key), sealed));
            Ok::<_, KeyringError>(opened.transpose()?.map(|value| FileContent::new(value.expose())))
        };
        let mut settings =
            SharedSettings { log_sink: open(Setting::LogSink.name())?, ..SharedSettings::default() };
        for (registry, row) in
            state.registry_logins().filter(|(registry, _)| self.registries.contains(*registry))
        {
            if let Some(password) = open(&SettingRow::login_key(registry))? {
                settings
                    .logins
                    .insert(registry.to_owned(), RegistryLogin { username: row.text.clone(), password });
            }
        }
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::state::{Command, Sealed, SettingChange};
    use platformd_core::testkit::{TestCluster, an_agent, an_app};

    fn change(registry: &str, password: Option<&str>) -> Vec<Command> {
        let set = |password: &str| {
            let secret = Some(Sealed::Clear(FileContent::new(password.as_bytes())));
            SettingChange::Set { text: "ci".to_owned(), secret }
        };
        let change = password.map_or(SettingChange::Unset, set);
        vec![Command::ChangeSetting { key: SettingRow::login_key(registry), change }]
    }

    #[test]
    fn sends_a_login_only_with_an_image_of_its_registry() {
        let mut cluster = TestCluster::default();
        cluster.record(vec![an_agent("a1").register()]);
        cluster.deploy(&an_app("/web").bridged("one.example/web:1", &[0]));
        cluster.settle();
        let row = cluster.state.instances.values().next().unwrap();
        let launch =
            super::super::launch::launch_of(&cluster.state, row, row.task.as_ref().unwrap()).unwrap();
        let run = [Assignment::Run(Box::new(launch))];
        cluster.record([change("one.example", Some("1")), change("two.example", Some("2"))].concat());

        let (mut sent, keyring) = (SentSettings::default(), Keyring::default());
        let mut next = |state: &ClusterState, assignments: &[Assignment]| {
            sent.next(&keyring, state, assignments).map(|it| it.logins.into_keys().collect::<Vec<_>>())
        };
        assert_eq!(next(&cluster.state, &[]), Some(Vec::new()));
        assert_eq!(next(&cluster.state, &run), Some(vec!["one.example".to_owned()]));
        cluster.record(change("two.example", Some("3")));
        assert_eq!(next(&cluster.state, &run), None);
        cluster.record(change("one.example", None));
        assert_eq!(next(&cluster.state, &[]), Some(Vec::new()));
    }
}
