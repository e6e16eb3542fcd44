//! The secrets of the cluster. Each value is a revision, which stays while a version of an app or a run refers to it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ClusterState, Sealed};
use crate::domain::{AppVersion, RunSpec, Timestamp};

/// Stands for the log index of a deployment that sets secrets, which is not known while it is planned.
pub(super) const PLANNED_INDEX: u64 = u64::MAX;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRow {
    /// Of the current value: the log index at which it was first stored.
    pub revision: u64,
    /// Log index of the latest change.
    pub index: u64,
    pub changed_at: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_by: Option<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretChange {
    /// Refused unless `value` is encrypted with the current data key, or in the clear.
    Set {
        value: Sealed,
        /// An earlier revision with the same value. If it is still stored, instances that have it are kept.
        same_as: Option<u64>,
    },
    /// Versions that refer to a revision keep it.
    Delete,
    /// Encrypts a revision that was stored in the clear. Ignored for others.
    Encrypt { revision: u64, value: Sealed },
}

impl ClusterState {
    /// The state on which a deployment that sets these secrets is planned. Its versions then refer to the new values by a
    /// placeholder, which `StartDeployment` replaces with its log index.
    pub fn with_secrets(&self, secrets: &[(String, SecretChange)]) -> Cow<'_, Self> {
        let mut state = Cow::Borrowed(self);
        for (name, change) in secrets {
            if let SecretChange::Set { value, same_as } = change {
                state.to_mut().set_secret(name, value, *same_as, PLANNED_INDEX, None);
            }
        }
        state
    }

    pub(super) fn set_secret(
        &mut self,
        name: &str,
        value: &Sealed,
        same_as: Option<u64>,
        index: u64,
        user: Option<Arc<str>>,
    ) {
        let earlier = same_as.filter(|revision| self.secret_value(name, *revision).is_some());
        if earlier.is_none() {
            self.secret_values.insert((name.to_owned(), index), value.clone());
        }
        let row =
            SecretRow { revision: earlier.unwrap_or(index), index, changed_at: self.now, changed_by: user };
        self.secrets.insert(name.to_owned(), row);
    }

    pub fn secret_value(&self, name: &str, revision: u64) -> Option<&Sealed> {
        self.secret_values.get(&(name.to_owned(), revision)).map(|value| &**value)
    }

    /// The stored values of a secret by revision, oldest first.
    pub fn secret_revisions<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (u64, &'a Sealed)> {
        let rows = self.secret_values.range_from(&(name.to_owned(), 0));
        rows.take_while(move |((owner, _), _)| owner == name)
            .map(|((_, revision), value)| (*revision, &**value))
    }

    /// The current revisions of those secrets of a definition that the cluster has.
    pub fn current_secrets(&self, spec: &RunSpec) -> BTreeMap<String, u64> {
        let revision = |name: String| self.secrets.get(&name).map(|row| (name, row.revision));
        spec.secret_names().into_iter().filter_map(revision).collect()
    }

    /// Log index of the latest change of any secret of a definition, or 0.
    pub fn index_of_secrets(&self, spec: &RunSpec) -> u64 {
        spec.secret_names().iter().filter_map(|name| Some(self.secrets.get(name)?.index)).max().unwrap_or(0)
    }

    /// Whether a rollback has left a version with another value than the secret has, so that no upgrade is pending.
    pub fn keeps_earlier_secret(&self, version: &AppVersion, name: &str) -> bool {
        let revision = version.spec.secret_revisions.get(name);
        self.secrets
            .get(name)
            .is_some_and(|row| row.index <= version.keys_index && revision != Some(&row.revision))
    }

    /// Whether values are stored that are not current.
    pub fn has_earlier_secret_values(&self) -> bool {
        self.secret_values.len() > self.secrets.len()
    }

    /// A secret of which the definition has a revision that is not stored.
    pub(super) fn missing_secret<'a>(&self, spec: &'a RunSpec) -> Option<&'a str> {
        let mut revisions = spec.secret_revisions.iter();
        let missing = revisions.find(|(name, revision)| self.secret_value(name, **revision).is_none());
        missing.map(|(name, _)| name.as_str())
    }

    /// Deletes the values that are not current, and that no version refers to.
    pub(super) fn drop_unused_secret_values(&mut self) {
        if !self.has_earlier_secret_values() {
            return;
        }
        let of_versions = self.versions.values().flat_map(|version| &version.spec.secret_revisions);
        let current = self.secrets.iter().map(|(name, row)| (name, &row.revision));
        let used: BTreeSet<(&String, &u64)> = of_versions.chain(current).collect();
        let stored = self.secret_values.iter().map(|(key, _)| key);
        let unused: Vec<(String, u64)> =
            stored.filter(|(name, revision)| !used.contains(&(name, revision))).cloned().collect();
        for key in unused {
            self.secret_values.remove(&key);
        }
    }

    pub(super) fn broken_secret_invariants(&self) -> Vec<String> {
        let current =
            self.secrets.iter().filter(|(name, row)| self.secret_value(name, row.revision).is_none());
        let of_versions = self.versions.iter().filter_map(|((app, version), content)| {
            let name = self.missing_secret(&content.spec)?;
            Some(format!("{app} has no value for secret {name} in version {version}"))
        });
        current.map(|(name, _)| format!("secret {name} has no value")).chain(of_versions).collect()
    }
}
