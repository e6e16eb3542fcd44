//! What the proxies of all hosts have reported: which routing table they use, and their open requests.
//!
//! Kept in the leader's memory. A new leader waits for the report of every agent that has a proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::watch;

use platformd_core::domain::{AgentId, TaskId};
use platformd_core::endpoints::AppHosts;
use platformd_core::protocol::{ClosedPort, Fence, IngressReport, RoutesApplied};
use platformd_core::state::certificates::HostScope;
use platformd_core::state::{AgentRow, ClusterState, Table};

/// Maximum number of closed ports (service ports on which a proxy cannot listen) that are stored per agent.
const CLOSED_PORTS_MAX: usize = 1_000;

const REASON_CHARS_MAX: usize = 300;

/// Maximum number of problems of an ingress that are stored per agent.
const INGRESS_PROBLEMS_MAX: usize = 4;

/// The latest report of each proxy.
pub struct Proxies {
    reports: Mutex<Reports>,
    /// Counts reports.
    changes: watch::Sender<u64>,
    app_hosts: OnceLock<AppHosts>,
}

#[derive(Default)]
struct Reports {
    proxies: BTreeMap<AgentId, Proxy>,
    /// State index that each proxy with [`Proxy::is_awaited`] has applied, lowest first.
    applied: BTreeSet<(u64, AgentId)>,
    /// For each task that was removed from routing tables, the number of awaited proxies with open requests to it.
    busy: BTreeMap<TaskId, usize>,
    /// The agents table as it was when `Proxy::is_awaited` was last updated.
    agents: Table<AgentId, AgentRow>,
    /// Each `--ingress-group` that was ever reported.
    groups: BTreeSet<String>,
    password_problems: Arc<BTreeMap<String, String>>,
}

#[derive(Default)]
struct Proxy {
    /// Whether a draining instance must wait for this proxy before it stops. True while the proxy gets routes.
    is_awaited: bool,
    /// State index of the routing table that the proxy has applied; 0 before the first report.
    applied: u64,
    busy: Vec<TaskId>,
    closed_ports: Vec<ClosedPort>,
    ingress: IngressReport,
    has_reported: bool,
}

impl Default for Proxies {
    fn default() -> Self {
        Self { reports: Mutex::default(), changes: watch::channel(0).0, app_hosts: OnceLock::new() }
    }
}

impl Proxies {
    /// Changes with every report.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Replaces the previous report of an agent. Ignores tables of another cluster or from before a recovery.
    pub fn record(&self, agent: &AgentId, report: RoutesApplied, view: &ClusterState) {
        let is_known =
            |fence: &Fence| view.cluster.as_ref() == Some(&fence.cluster) && view.epoch == fence.epoch;
        let fence = report.fence.filter(is_known);
        let mut closed_ports = report.closed_ports;
        closed_ports.truncate(CLOSED_PORTS_MAX);
        for port in &mut closed_ports {
            port.reason = port.reason.chars().take(REASON_CHARS_MAX).collect();
        }
        let mut ingress = report.ingress;
        ingress.problems.truncate(INGRESS_PROBLEMS_MAX);
        for text in ingress.problems.iter_mut().chain(&mut ingress.group) {
            *text = text.chars().take(REASON_CHARS_MAX).collect();
        }
        let mut reports = self.reports.lock();
        if reports.groups.len() < HostScope::GROUPS_MAX {
            reports.groups.extend(ingress.group.clone());
        }
        reports.update(agent, |proxy| {
            // A proxy never returns to an older table, so this report is from an earlier connection.
            if fence.as_ref().is_some_and(|fence| fence.index < proxy.applied) {
                return;
            }
            proxy.applied = fence.map_or(0, |fence| fence.index);
            proxy.has_reported = true;
            (proxy.busy, proxy.closed_ports, proxy.ingress) = (report.busy, closed_ports, ingress);
        });
        drop(reports);
        self.changes.send_modify(|count| *count += 1);
    }

    /// The lowest state index applied by the proxies of reachable agents; [`u64::MAX`] if there is no such proxy.
    pub fn applied_index(&self, view: &ClusterState) -> u64 {
        let mut reports = self.reports.lock();
        reports.update_awaited(&view.agents);
        reports.applied.first().map_or(u64::MAX, |(index, _)| *index)
    }

    /// Whether a proxy has open requests to a task that was removed from its table. Ignores proxies of agents that
    /// were unreachable at the last call of [`Proxies::applied_index`].
    pub fn is_busy(&self, task: &TaskId) -> bool {
        self.reports.lock().busy.contains_key(task)
    }

    /// Reachable agents whose proxies have not yet applied the routing table of state index `index`.
    pub fn agents_behind(&self, view: &ClusterState, index: u64) -> Vec<AgentId> {
        let mut reports = self.reports.lock();
        reports.update_awaited(&view.agents);
        let behind = reports.applied.iter().take_while(|(applied, _)| *applied < index);
        behind.map(|(_, agent)| agent.clone()).collect()
    }

    /// The reports of reachable agents that serve host names, or should.
    pub fn ingresses(&self, view: &ClusterState) -> Vec<(AgentId, IngressReport)> {
        let reports = self.reports.lock();
        let with_ingress = reports.proxies.iter().filter(|(agent, proxy)| {
            proxy.ingress != IngressReport::default()
                && view.agents.get(*agent).is_some_and(|row| gets_routes(row))
        });
        with_ingress.map(|(agent, proxy)| (agent.clone(), proxy.ingress.clone())).collect()
    }

    /// Why the proxies get no passwords from a secret, by its name.
    pub fn password_problems(&self) -> Arc<BTreeMap<String, String>> {
        Arc::clone(&self.reports.lock().password_problems)
    }

    pub(super) fn set_password_problems(&self, problems: Arc<BTreeMap<String, String>>) {
        self.reports.lock().password_problems = problems;
    }

    /// The host names that the proxies serve for an app.
    pub fn app_hosts(&self) -> AppHosts {
        *self.app_hosts.get_or_init(AppHosts::default)
    }

    /// Has no effect once the dispatcher has started.
    pub fn set_app_hosts(&self, hosts: AppHosts) {
        self.app_hosts.get_or_init(|| hosts);
    }

    /// Which host names the proxies serve besides those of `PLATFORMD_{n}_HOST`. Keeps the groups of `stored`, whose
    /// proxies may not have reported to this leader yet.
    pub fn host_scope(&self, stored: &HostScope) -> HostScope {
        let reports = self.reports.lock();
        let new = reports.groups.difference(&stored.groups);
        HostScope {
            has_localhost: self.app_hosts() == AppHosts::WithLocalhost,
            groups: stored.groups.iter().chain(new).take(HostScope::GROUPS_MAX).cloned().collect(),
        }
    }

    /// Whether the proxy of any reachable agent answers ACME challenges.
    pub fn can_serve_challenges(&self, view: &ClusterState) -> bool {
        let mut reports = self.reports.lock();
        reports.update_awaited(&view.agents);
        reports.proxies.values().any(|proxy| proxy.is_awaited && proxy.ingress.http.is_some())
    }

    /// Like [`Proxies::agents_behind`], without the proxies that are known to answer no ACME challenges.
    pub fn agents_without_challenge(&self, view: &ClusterState, index: u64) -> Vec<AgentId> {
        let mut behind = self.agents_behind(view, index);
        let reports = self.reports.lock();
        let may_serve = |proxy: &Proxy| !proxy.has_reported || proxy.ingress.http.is_some();
        behind.retain(|agent| reports.proxies.get(agent).is_none_or(may_serve));
        behind
    }

    /// Service ports on which proxies do not listen.
    pub fn closed_ports(&self) -> Vec<(AgentId, ClosedPort)> {
        let reports = self.reports.lock();
        let ports = reports
            .proxies
            .iter()
            .flat_map(|(agent, proxy)| proxy.closed_ports.iter().map(|port| (agent.clone(), port.clone())));
        ports.collect()
    }
}

fn gets_routes(row: &AgentRow) -> bool {
    row.has_reachable_proxy() && row.info.is_supported()
}

impl Reports {
    fn update(&mut self, agent: &AgentId, change: impl FnOnce(&mut Proxy)) {
        let proxy = self.proxies.entry(agent.clone()).or_default();
        if proxy.is_awaited {
            self.applied.remove(&(proxy.applied, agent.clone()));
            for task in &proxy.busy {
                if let Some(count) = self.busy.get_mut(task) {
                    *count -= 1;
                    if *count == 0 {
                        self.busy.remove(task);
                    }
                }
            }
        }
        change(proxy);
        if proxy.is_awaited {
            self.applied.insert((proxy.applied, agent.clone()));
            for task in &proxy.busy {
                *self.busy.entry(task.clone()).or_default() += 1;
            }
        }
    }

    fn update_awaited(&mut self, agents: &Table<AgentId, AgentRow>) {
        let previous = std::mem::replace(&mut self.agents, agents.clone());
        for change in agents.changes_since(&previous) {
            let is_awaited_now = change.after.is_some_and(|row| gets_routes(row));
            if is_awaited_now != change.before.is_some_and(|row| gets_routes(row)) {
                self.update(change.key, |proxy| proxy.is_awaited = is_awaited_now);
            }
        }
    }
}
