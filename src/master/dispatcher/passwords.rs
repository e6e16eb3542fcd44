//! Adds the hashes of passwords to the routes of protected ports.
//!
//! Proxies get the current value of a secret, so a change restarts nothing, and no rollback brings a user back.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::keyring::Keyring;
use platformd_base::store::View;
use platformd_core::domain::{FileContent, parse_password_file};
use platformd_core::endpoints::{RoutingTable, ServiceRoutes};

/// By the name of their secret. One that cannot be used is missing, so that its ports admit nobody.
pub(super) type PasswordFiles = Arc<BTreeMap<String, FileContent>>;

#[derive(Default)]
pub(super) struct ServedPasswords {
    /// What the rest was derived from.
    view: View,
    table: RoutingTable,
    is_locked: bool,
    /// By service port.
    secrets: BTreeMap<u16, String>,
    pub(super) files: PasswordFiles,
    pub(super) problems: Arc<BTreeMap<String, String>>,
}

impl ServedPasswords {
    /// Returns whether proxies must be told.
    pub(super) fn update(&mut self, view: &View, table: &RoutingTable, keyring: &Keyring) -> bool {
        let changes = table.changes_since(&std::mem::replace(&mut self.table, table.clone()));
        let earlier = std::mem::replace(&mut self.view, View::clone(view));
        let mut has_other_secrets = false;
        let changed = changes.services.iter().map(|routes| (routes.service_port, secret(routes)));
        for (port, secret) in changed.chain(changes.removed.iter().map(|port| (*port, None))) {
            has_other_secrets |= self.secrets.remove(&port).as_ref() != secret;
            self.secrets.extend(secret.map(|secret| (port, secret.clone())));
        }
        let is_locked = !self.secrets.is_empty() && keyring.is_locked(view);
        let has_same_key = std::mem::replace(&mut self.is_locked, is_locked) == is_locked
            && view.data_key() == earlier.data_key();
        if !has_other_secrets && has_same_key && view.secrets.changes_since(&earlier.secrets).is_empty() {
            return false;
        }
        let (mut files, mut problems) = (BTreeMap::new(), BTreeMap::new());
        for name in self.secrets.values() {
            match open(view, keyring, name) {
                Ok(file) => drop(files.insert(name.clone(), file)),
                Err(problem) => drop(problems.insert(name.clone(), problem)),
            }
        }
        self.problems = Arc::new(problems);
        let is_changed = files != *self.files;
        if is_changed {
            self.files = Arc::new(files);
        }
        is_changed
    }
}

fn open(state: &View, keyring: &Keyring, name: &str) -> Result<FileContent, String> {
    let sealed = state.secrets.get(name).and_then(|row| state.secret_value(name, row.revision));
    let sealed = sealed
        .ok_or_else(|| format!("it does not exist; run 'htpasswd -nB USER | platformd secret set {name}'"))?;
    let value = keyring.open_secret(state, name, sealed).map_err(|error| error.to_string())?;
    let users = parse_password_file(value.expose()).map_err(|error| error.to_string())?;
    // Comments stay here.
    let lines: Vec<String> = users.into_iter().map(|(user, hash)| format!("{user}:{hash}")).collect();
    Ok(FileContent::new(lines.join("\n").as_bytes()))
}

pub(super) fn secret(routes: &ServiceRoutes) -> Option<&String> {
    routes.exposure.protection.as_ref()?.secret()
}

/// Returns the size of what was added.
pub(super) fn add_file(routes: &mut ServiceRoutes, files: &PasswordFiles) -> usize {
    let Some(file) = secret(routes).and_then(|name| files.get(name)) else { return 0 };
    if let Some(passwords) = routes.exposure.protection.as_mut().and_then(|it| it.passwords.as_mut()) {
        passwords.file = Some(file.clone());
    }
    file.as_bytes().len()
}
