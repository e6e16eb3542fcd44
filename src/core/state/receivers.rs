//! The receivers of notifications. They are rows of the settings, whose secret is the URL.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ClusterState, SettingRow};
use crate::domain::ReceiverKind;

/// What a webhook has been told. The next leader continues from here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notified {
    /// Announced, and not yet announced as resolved.
    pub problems: BTreeSet<ProblemKey>,
    /// Log index up to which the ends of deployments were announced.
    pub index: u64,
}

/// What stays the same while a problem lasts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProblemKey {
    pub subject: String,
    /// Text, so that a release can keep the codes of a later one.
    pub code: String,
}

#[derive(Clone, Copy, Debug)]
pub struct Receiver<'a> {
    pub name: &'a str,
    pub kind: ReceiverKind,
    pub row: &'a SettingRow,
}

impl Receiver<'_> {
    pub fn key(&self) -> String {
        self.kind.key(self.name)
    }

    /// Its name in problems and messages.
    pub fn subject(&self) -> String {
        format!("{} {}", self.kind.as_str(), self.name)
    }
}

impl ClusterState {
    pub fn receivers(&self) -> impl Iterator<Item = Receiver<'_>> {
        self.settings.iter().filter_map(|(key, row)| {
            let (prefix, name) = key.split_once(':')?;
            let kind = ReceiverKind::ALL.into_iter().find(|kind| kind.as_str() == prefix)?;
            Some(Receiver { name, kind, row })
        })
    }
}
