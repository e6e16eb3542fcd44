//! Encodes the data of apps.

use crate::api_types::app_data::{AppDataInfo, AppDataList};
use crate::api_types::volumes::VolumeInfo;
use crate::domain::{AgentId, AppId};
use crate::state::ClusterState;

/// Maximum number of apps in a list. The rest are only counted.
const LISTED_MAX: usize = 20_000;

impl AppDataList {
    /// The apps that have data. With `agent`, only those with data there, and only their volumes there.
    pub fn of(state: &ClusterState, app: Option<&AppId>, agent: Option<&AgentId>) -> Self {
        let ids = state.apps.iter().map(|(id, _)| id).filter(|id| app.is_none_or(|app| app == *id));
        let mut all = ids.filter_map(|id| describe(state, id, agent));
        let apps = all.by_ref().take(LISTED_MAX).collect();
        Self { apps, apps_omitted: all.count() }
    }
}

fn describe(state: &ClusterState, app: &AppId, agent: Option<&AgentId>) -> Option<AppDataInfo> {
    let spec = &state.current(app)?.spec;
    let data = spec.data()?;
    let mut locations = state.data_of(app);
    if let Some(agent) = agent {
        locations.retain(|it| it.agent == agent);
        locations.first()?;
    }
    let volumes = locations.iter().filter_map(|it| state.persistent_volume(it.agent, it.volume?));
    Some(AppDataInfo {
        app: app.clone(),
        kind: data.kind,
        volumes: volumes.map(|volume| VolumeInfo::of(state, &volume)).collect(),
        host_paths: data.host_paths().map(str::to_owned).collect(),
        running: state.app_instances(app).filter(|row| row.is_live()).count(),
    })
}
