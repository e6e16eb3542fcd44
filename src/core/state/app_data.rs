//! Where apps have their data.

use super::{ClusterState, InstanceRow};
use crate::domain::{AgentId, AppId, DataKind, InstanceId};

/// Data of one app on one agent. The apps of a project each have an entry for the volume that they share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataLocation<'a> {
    pub app: &'a AppId,
    pub kind: DataKind,
    pub agent: &'a AgentId,
    /// `None` for [`DataKind::HostPaths`].
    pub volume: Option<&'a InstanceId>,
    /// How many instances depend on it. A stopped app counts as one.
    pub instances: usize,
}

impl ClusterState {
    /// The agent whose host paths an app has written, as long as the cluster has it.
    pub fn host_agent(&self, app: &AppId) -> Option<&AgentId> {
        let recorded = self.apps.get(app)?.host_agent.as_ref();
        recorded.filter(|agent| self.agents.contains(*agent))
    }

    /// Includes the data of stopped instances and apps. The host paths of an app that does not stay on its agent are known
    /// only where an instance runs.
    pub fn data_of<'a>(&'a self, app: &'a AppId) -> Vec<DataLocation<'a>> {
        let Some(spec) = self.current(app).map(|current| &current.spec) else { return Vec::new() };
        if let Some(agent) = self.host_agent(app).filter(|_| spec.lifecycle.stays_on_agent) {
            let instances = usize::try_from(spec.instances.max(1)).unwrap_or(usize::MAX);
            return vec![DataLocation { app, kind: DataKind::HostPaths, agent, volume: None, instances }];
        }
        let defined = spec.data_kind();
        let of_instance = |row: &'a InstanceRow| {
            let kind = match defined {
                _ if row.has_volumes => DataKind::InstanceVolumes,
                Some(DataKind::HostPaths) => DataKind::HostPaths,
                // Its first task may write before the leader learns that it runs.
                Some(DataKind::InstanceVolumes) if row.is_counted() && self.is_resident(row) => {
                    DataKind::InstanceVolumes
                }
                _ => return None,
            };
            let agent = &row.occupying_task().filter(|_| self.has_app(row))?.agent;
            Some(DataLocation { app, kind, agent, volume: kind.is_volume().then_some(&row.id), instances: 1 })
        };
        let of_project = self.project_volume_for(app).filter(|_| defined == Some(DataKind::ProjectVolume));
        let of_project = of_project.map(|row| DataLocation {
            app,
            kind: DataKind::ProjectVolume,
            agent: &row.agent,
            volume: Some(&row.volume),
            instances: usize::try_from(spec.instances.max(1)).unwrap_or(usize::MAX),
        });
        self.app_instances(app).filter_map(of_instance).chain(of_project).collect()
    }

    /// In the order of the apps. Reads all instances.
    pub fn all_data(&self) -> impl Iterator<Item = DataLocation<'_>> {
        self.apps.iter().flat_map(|(app, _)| self.data_of(app))
    }

    /// Whether its app waits for this data, rather than start on another agent.
    pub fn waits_for(&self, data: &DataLocation<'_>) -> bool {
        self.current(data.app).is_some_and(|it| it.spec.stays_with_data()) || data.kind.is_volume()
    }

    /// Whether an instance should run with this data, which may be from an earlier state.
    pub fn needs_data(&self, data: &DataLocation<'_>) -> bool {
        match data.volume.filter(|_| data.kind == DataKind::InstanceVolumes) {
            Some(id) => self.instances.get(id).is_some_and(|row| row.is_counted()),
            None => self
                .app_instances(data.app)
                .any(|row| row.is_counted() && !row.is_finished && !row.has_failed),
        }
    }
}
