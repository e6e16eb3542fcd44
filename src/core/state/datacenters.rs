//! The name of this datacenter, and its links to others.

use serde::{Deserialize, Serialize};

use super::{Sealed, Table};
use crate::domain::{DatacenterName, Timestamp};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Datacenters {
    name: DatacenterName,
    links: Table<DatacenterName, LinkRow>,
}

/// How masters reach the API of another datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRow {
    pub urls: Vec<String>,
    /// A token of the other datacenter, sealed under [`LinkRow::token_name`]. Only a link over loopback may have none.
    #[serde(default)]
    pub token: Option<Sealed>,
    /// The certificates to trust, as PEM. `None` means those of the system.
    #[serde(default)]
    pub certificates: Option<String>,
    pub added_at: Timestamp,
    /// No request is sent to the other datacenter, and its requests are refused.
    #[serde(default)]
    pub is_disconnected: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatacenterChange {
    /// Names this datacenter. Ignored while it has links.
    Name,
    /// Adds or replaces a link.
    Link(Box<LinkRow>),
    Unlink,
    /// Ignored for an unknown link.
    SetDisconnected(bool),
    /// Ignored unless the link has the token `expected`.
    EncryptToken {
        expected: Sealed,
        token: Sealed,
    },
}

impl LinkRow {
    pub fn token_name(datacenter: &DatacenterName) -> String {
        format!("datacenter:{datacenter}")
    }
}

impl Datacenters {
    pub fn name(&self) -> &DatacenterName {
        &self.name
    }

    pub fn links(&self) -> &Table<DatacenterName, LinkRow> {
        &self.links
    }

    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn has_encrypted_values(&self) -> bool {
        self.links.values().any(|link| link.token.as_ref().is_some_and(|token| !token.is_clear()))
    }

    pub(super) fn apply(&mut self, name: &DatacenterName, change: &DatacenterChange) {
        match change {
            DatacenterChange::Name => {
                if self.links.is_empty() {
                    self.name = name.clone();
                }
            }
            DatacenterChange::Link(link) => drop(self.links.insert(name.clone(), LinkRow::clone(link))),
            DatacenterChange::Unlink => drop(self.links.remove(name)),
            DatacenterChange::SetDisconnected(is_disconnected) => {
                if let Some(link) = self.links.get_mut(name) {
                    link.is_disconnected = *is_disconnected;
                }
            }
            DatacenterChange::EncryptToken { expected, token } => {
                if let Some(link) = self.links.get_mut(name)
                    && link.token.as_ref() == Some(expected)
                {
                    link.token = Some(token.clone());
                }
            }
        }
    }
}
