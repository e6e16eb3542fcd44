//! Reads what the conversion of a Compose project needs to know about the cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::client::http::{MasterClient, get, get_optional};
use crate::client::json::{Json, unexpected_response};
use crate::compose::convert::Cluster;
use crate::old_masters::needs_upgrade;
use crate::{ExitError, exit_code};
use platformd_core::api_types::access::Identity;
use platformd_core::api_types::agents::{Agent, AgentList};
use platformd_core::api_types::endpoints::EndpointList;
use platformd_core::api_types::error::Reference;
use platformd_core::api_types::quotas::QuotaList;
use platformd_core::api_types::volumes::VolumeList;
use platformd_core::domain::group::is_in_group;
use platformd_core::domain::{Access, AppId, Architecture, Level, RunSpec, VolumeStatus};
use platformd_wire::app::decode_app;

pub(super) async fn read(master: &MasterClient, group: &AppId) -> Result<Cluster, ExitError> {
    let identity: Option<Identity> = get_optional(master, "/v1/whoami").await?;
    let Identity { role, scope, .. } = identity.ok_or_else(|| needs_upgrade(master, "Compose files"))?;
    if let Some(scope) = scope.as_ref().filter(|scope| !scope.covers_path(group.as_str())) {
        let name = scope.as_str().trim_start_matches('/');
        let text = format!(
            "the project would be {group}, but your token covers only {scope}; pass --name {name} or --name {name}{group}"
        );
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    let apps = apps(master, group).await?;
    let mut instances_before_stop = BTreeMap::new();
    if apps.values().any(|spec| spec.instances == 0) {
        let members = crate::commands::releases::read_project(master, group).await?.apps;
        instances_before_stop
            .extend(members.into_iter().filter_map(|app| Some((app.id, app.instances_before_stop?))));
    }
    let EndpointList { services, reserved_ports, .. } = get(master, "/v1/endpoints").await?;
    let ports =
        services.into_iter().filter_map(|it| Some((it.service_port, AppId::parse(&it.app).ok()?))).collect();
    let QuotaList { quotas, .. } = get_optional(master, "/v1/quotas").await?.unwrap_or_default();
    let limits_group = |role: &str| format!("{group}/").starts_with(&format!("/{role}/"));
    let has_memory_quota =
        quotas.iter().any(|quota| quota.limits.contains_key("mem") && limits_group(&quota.role));
    let VolumeList { volumes, directories, .. } =
        get_optional(master, &format!("/v1/volumes?app={group}")).await?.unwrap_or_default();
    let data_hosts = volumes.iter().map(|volume| volume.agent.to_string()).collect();
    let can_record_directories = directories.is_some();
    let directories = directories.unwrap_or_else(|| {
        let stored = volumes.into_iter().filter(|it| it.app == *group && it.status != VolumeStatus::Purging);
        let mounted = apps.values().flat_map(RunSpec::project_volumes).map(|(name, _)| name.to_owned());
        mounted.chain(stored.flat_map(|volume| volume.directories)).map(|it| (it, None)).collect()
    });
    let AgentList { agents, .. } = get(master, "/v1/agents").await?;
    let engines = agents.iter().filter(|agent| agent.has_docker);
    let architectures =
        engines.filter_map(|agent| Architecture::parse(agent.architecture.as_ref()?)).collect();
    let outdated = match can_record_directories {
        true => outdated_agent(master, group, &apps, &agents, data_hosts).await?,
        false => Some("all masters run".to_owned()),
    };
    let machines = agents.into_iter().filter_map(|it| Some((it.hostname, it.machine?))).collect();
    Ok(Cluster {
        access: Access { role, scope },
        apps,
        instances_before_stop,
        ports,
        api_ports: BTreeSet::new(),
        reserved_ports,
        directories,
        can_record_directories,
        has_safeguards: Some(can_record_directories),
        outdated,
        has_memory_quota,
        machines,
        architectures,
    })
}

/// Looks at the agents with the project's tasks or data, or at all if it has none. `used` has the ids of the latter.
async fn outdated_agent(
    master: &MasterClient,
    group: &AppId,
    apps: &BTreeMap<AppId, RunSpec>,
    agents: &[Agent],
    mut used: BTreeSet<String>,
) -> Result<Option<String>, ExitError> {
    #[derive(Deserialize)]
    struct Tasks {
        tasks: Vec<Task>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Task {
        app_id: String,
        slave_id: Option<String>,
    }
    let mut old = agents.iter().filter(|agent| agent.has_docker && agent.level < Level::V0_4).peekable();
    // A project never goes back to the earlier meanings.
    let is_upgraded =
        |spec: &RunSpec| !spec.lifecycle.is_default() || spec.needed_capabilities().level >= Level::V0_4;
    if old.peek().is_none() || apps.values().any(is_upgraded) {
        return Ok(None);
    }
    let Tasks { tasks } = get(master, "/v2/tasks").await?;
    used.extend(
        tasks
            .into_iter()
            .filter(|task| is_in_group(&task.app_id, group.as_str()))
            .filter_map(|task| task.slave_id),
    );
    let found = old.find(|agent| used.is_empty() || used.contains(&agent.id));
    Ok(found.map(|agent| format!("the agent on {} runs", agent.hostname)))
}

/// The apps of `group`, without those of its subgroups.
pub(super) async fn apps(
    master: &MasterClient,
    group: &AppId,
) -> Result<BTreeMap<AppId, RunSpec>, ExitError> {
    #[derive(Deserialize)]
    struct Definitions {
        apps: Vec<Json>,
    }
    let Definitions { apps } = get(master, &format!("/v2/apps?id={group}/")).await?;
    let mut specs = BTreeMap::new();
    for app in apps {
        let Reference { id } = app.decode(master)?;
        let Some(id) = AppId::parse(&id).ok().filter(|id| id.parent() == group.as_str()) else { continue };
        let decoded =
            decode_app(&app.decode(master)?, group.as_str()).map_err(|_| unexpected_response(master))?;
        specs.insert(id, decoded.spec);
    }
    Ok(specs)
}
