//! Changes of apps and groups as clients request them.

use std::collections::BTreeMap;

use crate::domain::{AppId, GroupDefinition, RunSpec, SpecVersion};

/// A change of one app.
#[derive(Clone, Debug)]
pub enum Edit {
    /// Creates the app. Fails if it exists.
    Create(Box<RunSpec>),
    /// Sets the definition, regardless of the current one. Creates the app if it does not exist.
    Put(Box<RunSpec>),
    /// Sets a definition that the caller derived from version `base`, or from nothing if the app did not
    /// exist. Fails with a version conflict if the app is at another version now.
    Update {
        spec: Box<RunSpec>,
        base: Option<SpecVersion>,
    },
    /// Restores the definition of an earlier version.
    Rollback(SpecVersion),
    /// A part of the rollback of a release: `version`, with the number of instances and the values that `spec` has.
    Restore {
        spec: Box<RunSpec>,
        version: SpecVersion,
    },
    /// Like `Put`, but runs the images that version `images_of` ran.
    PutBack {
        spec: Box<RunSpec>,
        images_of: SpecVersion,
    },
    /// Like `Put` or `PutBack`, but an existing app keeps the number of instances that it has when the change is recorded.
    Redefine {
        spec: Box<RunSpec>,
        images_of: Option<SpecVersion>,
    },
    /// Sets the number of instances.
    Scale(u32),
    /// Lowers the number of instances by this many.
    ScaleDown(u32),
    /// Replaces all instances.
    Restart,
    Remove,
}

impl Edit {
    /// The stored version to which it returns.
    pub fn restored_version(&self) -> Option<SpecVersion> {
        match self {
            Self::Rollback(version)
            | Self::Restore { version, .. }
            | Self::PutBack { images_of: version, .. } => Some(*version),
            Self::Redefine { images_of, .. } => *images_of,
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Definitions {
    /// Apps and pods, also those in groups.
    pub apps: Vec<(AppId, Edit)>,
    /// The settings of groups and subgroups, without their members.
    pub groups: Vec<GroupDefinition>,
    /// Where the request defines each app. Violations are reported below these paths.
    pub paths: BTreeMap<AppId, String>,
    /// Removes everything in `groups` that is not defined here.
    pub prune: bool,
    /// Apps that `prune` leaves as they are.
    pub keep: std::collections::BTreeSet<AppId>,
    /// By project. Recorded together with the deployment.
    pub directories: BTreeMap<AppId, crate::domain::ProjectDirectories>,
    /// Set together with the deployment.
    pub secrets: Vec<(String, crate::state::SecretChange)>,
    /// Those that have the requested value already. They are set only if another change comes between.
    pub unchanged_secrets: Vec<(String, crate::state::SecretChange)>,
    /// Jobs and policies that have been checked.
    pub extras: Vec<crate::state::DeploymentExtra>,
    pub commit: Option<String>,
    pub message: Option<String>,
}
