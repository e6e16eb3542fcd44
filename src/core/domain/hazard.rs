//! What a request would do that its sender must accept by name.

use std::collections::BTreeSet;

use super::AppId;

/// The kinds that a request accepts.
pub type Accepted = BTreeSet<HazardKind>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HazardKind {
    /// An app goes on without data that it has written.
    StartsEmpty,
    /// Several instances open a directory that is meant for one.
    SecondWriter,
    /// A port loses its protection.
    OpensPort,
    /// A migration cannot finish what it has begun.
    InterruptsMigration,
    /// A backup replaces data that is there.
    RevertsData,
    /// An app starts on data that a later version of it may have converted.
    OlderVersion,
}

impl HazardKind {
    pub const ALL: &[Self] = &[
        Self::StartsEmpty,
        Self::SecondWriter,
        Self::OpensPort,
        Self::InterruptsMigration,
        Self::RevertsData,
        Self::OlderVersion,
    ];

    /// As in the parameter `accept`.
    pub fn name(self) -> &'static str {
        match self {
            Self::StartsEmpty => "startsEmpty",
            Self::SecondWriter => "secondWriter",
            Self::OpensPort => "opensPort",
            Self::InterruptsMigration => "interruptsMigration",
            Self::RevertsData => "revertsData",
            Self::OlderVersion => "olderVersion",
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    pub fn of(self, app: &AppId, message: String) -> Hazard {
        Hazard { kind: self, app: app.clone(), message }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hazard {
    pub kind: HazardKind,
    pub app: AppId,
    /// What would happen. It names the app, and has no full stop.
    pub message: String,
}
