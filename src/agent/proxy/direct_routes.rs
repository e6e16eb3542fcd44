//! Decides which connections between the containers of this host the kernel makes without the proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::time::Instant;

use crate::ProjectTasks;
use platformd_core::domain::{AppId, TaskId};
use platformd_core::protocol::{AppScale, ContainerNetwork, ProjectApp, ProjectTask};

/// For how long clients wait for a new instance to listen. The proxy waits as long.
const START_TIME: Duration = Duration::from_secs(30);

pub(super) type DirectRoutes = BTreeMap<AppId, DirectRoute>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectRoute {
    pub(super) bridge: String,
    pub(super) tcp: TcpPath,
    /// Gets all other protocols.
    pub(super) target: Option<Target>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TcpPath {
    Target,
    Proxy,
    /// The first packet is dropped, and the client's kernel repeats it.
    Wait,
    Refuse,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) task: TaskId,
    pub(super) address: Ipv4Addr,
    /// Until then, its refusals are dropped.
    pub(super) starting_until: Instant,
}

/// `networks` has the bridge and the addresses of each project on this host.
pub(super) fn plan(
    apps: &[ProjectApp],
    networks: &BTreeMap<String, (String, ContainerNetwork)>,
    local: &ProjectTasks,
    previous: &DirectRoutes,
    now: Instant,
) -> DirectRoutes {
    let own = apps.iter().flat_map(|app| &app.tasks).filter(|task| local.contains_key(&task.task));
    let own_hosts: BTreeSet<_> = own.map(|task| (&task.host, task.peer_port)).collect();
    let route = |app: &ProjectApp| {
        let (bridge, network) = networks.get(app.app.parent())?;
        let previous = previous.get(&app.app).and_then(|route| route.target.as_ref());
        let target = |task: &ProjectTask| {
            let address = local.get(&task.task)?.filter(|address| network.contains((*address).into()))?;
            let known = previous.filter(|it| it.task == task.task).map(|it| it.starting_until);
            Some(Target {
                task: task.task.clone(),
                address,
                starting_until: known.unwrap_or(now + START_TIME),
            })
        };
        // Weight 0 is a backup.
        let best = app.tasks.iter().filter_map(|task| task.weight).max().map(|weight| weight.min(1));
        let serving = || app.tasks.iter().filter(|task| task.weight.is_some() && task.weight >= best);
        // An instance keeps its clients for as long as it may, so that its successor has time to listen.
        let target = serving().filter_map(target).min_by_key(|it| it.starting_until);
        // The leader may not know yet that a container of this host has ended.
        let is_elsewhere = serving().any(|task| !own_hosts.contains(&(&task.host, task.peer_port)));
        let tcp = match app.scale {
            AppScale::Single if target.is_some() => TcpPath::Target,
            AppScale::Single if !is_elsewhere => TcpPath::Wait,
            AppScale::Stopped if best.is_none() => TcpPath::Refuse,
            _ => TcpPath::Proxy,
        };
        Some((app.app.clone(), DirectRoute { bridge: bridge.clone(), tcp, target }))
    };
    apps.iter().filter_map(route).collect()
}
