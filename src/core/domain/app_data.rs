//! Which data an app keeps. Guards, reports and advice ask [`RunSpec::data`]; `ClusterState::data_of` says where it is.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::RunSpec;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DataKind {
    /// Each instance has persistent volumes of its own.
    InstanceVolumes,
    /// The volume of the project. It also stands for the host paths that apps of the project write on its agent.
    ProjectVolume,
    /// Only writable host paths, outside a project.
    HostPaths,
}

impl DataKind {
    /// Whether the cluster keeps instances with this data. Guards refuse or ask only then, and otherwise warn.
    pub fn is_volume(self) -> bool {
        self != Self::HostPaths
    }
}

#[derive(Clone, Copy, Debug)]
pub struct AppData<'a> {
    pub kind: DataKind,
    spec: &'a RunSpec,
}

impl RunSpec {
    /// `None` if instances can be replaced anywhere without a loss.
    pub fn data(&self) -> Option<AppData<'_>> {
        let kind = if self.is_resident() {
            DataKind::InstanceVolumes
        } else if self.needs_project_volume() {
            DataKind::ProjectVolume
        } else {
            self.host_data().next().map(|_| DataKind::HostPaths)?
        };
        Some(AppData { kind, spec: self })
    }

    pub fn data_kind(&self) -> Option<DataKind> {
        self.data().map(|data| data.kind)
    }

    /// The directories of its project's volume and of the host that it writes.
    pub fn data_directories(&self) -> BTreeSet<&str> {
        self.data().into_iter().flat_map(AppData::shared_directories).collect()
    }
}

impl<'a> AppData<'a> {
    /// An app of any kind may have them. Neither a backup nor a move includes them.
    pub fn host_paths(self) -> impl Iterator<Item = &'a str> {
        self.spec.host_data()
    }

    /// False for an app of a project that only writes to the host, so that its agent has no directory for it.
    pub fn mounts_volume(self) -> bool {
        self.kind == DataKind::InstanceVolumes || self.spec.project_volumes().next().is_some()
    }

    /// Whether a new version can convert the data.
    pub fn is_written(self) -> bool {
        self.kind == DataKind::InstanceVolumes || self.shared_directory().is_some()
    }

    /// The directories to which all instances on one agent write.
    fn shared_directories(self) -> impl Iterator<Item = &'a str> {
        let written = self.spec.project_volumes().filter(|(_, volume)| !volume.read_only);
        written.map(|(name, _)| name).chain(self.host_paths())
    }

    fn shared_directory(self) -> Option<&'a str> {
        self.shared_directories().next()
    }

    /// For an operation after which an instance may start on another agent.
    pub fn move_warning(self) -> Option<String> {
        let can_move = !self.kind.is_volume() && !self.spec.is_on_every_agent();
        let path = self.host_paths().next().filter(|_| can_move)?;
        Some(format!("{path} stays on its host, so an instance on another agent starts without that data"))
    }

    pub fn restart_warning(self) -> Option<String> {
        if self.kind == DataKind::InstanceVolumes || self.spec.is_exclusive_writer() {
            return Some("an instance stops before it starts again with its data".to_owned());
        }
        self.move_warning()
    }

    /// Only for the step to several instances. An app that has them is taken to be made for that.
    pub fn scaling_warning(self, from: u32, to: u32) -> Option<String> {
        let directory = self.shared_directory().filter(|_| from <= 1 && to > 1)?;
        match self.kind {
            DataKind::ProjectVolume if self.spec.is_exclusive_writer() => Some(format!(
                "all instances write to the same directory '{directory}', which corrupts a database"
            )),
            DataKind::HostPaths if !self.spec.is_on_every_agent() => {
                Some(format!("instances on one agent share {directory}, and those on others have other data"))
            }
            _ => None,
        }
    }

    /// A wipe empties only the volumes of the instance.
    pub fn wipe_warning(self) -> Option<String> {
        let directory = self.shared_directory()?;
        Some(format!("wipe keeps the data in '{directory}', which does not belong to one instance"))
    }
}
