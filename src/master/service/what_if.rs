//! Simulates changes of the cluster on a copy of its state. Records nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{ClusterService, Definitions, Edit, ServiceError, find_agent};
use platformd_base::env;
use platformd_base::store::View;
use platformd_core::domain::agent_limits::attributes_error;
use platformd_core::domain::{
    AgentId, AgentInfo, Attributes, DeploymentId, Incarnation, PortRanges, Reserved, Resources, Timestamp,
    Violation,
};
use platformd_core::planner::next_version;
use platformd_core::requests::simulated_deployment;
use platformd_core::scheduler::IneligibleAgents;
use platformd_core::state::{ClusterState, Command, StartDeployment};
use platformd_core::what_if::{Outcome, ResilienceReport, Simulation, resilience_report};

/// Maximum number of concurrent simulations; each may keep a core busy.
pub const SIMULATIONS_MAX: usize = 2;

/// Maximum duration of a simulation, below the 10 s that the command line waits for a response.
const SIMULATION_TIMEOUT: Duration = Duration::from_secs(8);

/// Maximum number of agents that one simulation may add.
pub const ADDED_AGENTS_MAX: u32 = 10_000;

/// Maximum number of attributes and port ranges of all added agents together, and bytes of their attributes.
const ADDED_PARTS_MAX: u64 = 200_000;
const ADDED_ATTRIBUTE_BYTES_MAX: u64 = 4 << 20;

/// Changes to simulate, all at once.
#[derive(Default)]
pub struct WhatIf {
    /// Ids or host names of agents that are lost.
    pub lose: Vec<String>,
    /// Ids or host names of agents that are drained.
    pub drain: Vec<String>,
    pub add: Vec<AddedAgents>,
    /// Changes of apps, as one deployment.
    pub definitions: Definitions,
    /// Cancels conflicting deployments.
    pub force: bool,
}

/// Identical new agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddedAgents {
    pub count: u32,
    pub resources: Resources,
    pub attributes: Attributes,
}

impl ClusterService {
    /// Simulates `scenario`, starting from `view`. `ineligible_agents` get no new tasks.
    ///
    /// # Errors
    /// The errors that the real changes would cause, `NotFound` for an unknown agent, and `Unavailable` while
    /// [`SIMULATIONS_MAX`] others run.
    pub async fn what_if(
        &self,
        view: View,
        scenario: WhatIf,
        ineligible_agents: IneligibleAgents,
    ) -> Result<Outcome, ServiceError> {
        let mut simulation = self.simulation(&view, ineligible_agents.clone());
        let service_ports = self.service_ports();
        self.simulate(move |should_continue| {
            apply_scenario(&mut simulation, &scenario, service_ports)?;
            let is_complete = simulation.run(should_continue);
            Ok(Outcome::of(&view, &ineligible_agents, &simulation, is_complete))
        })
        .await?
    }

    /// Finds agents whose loss would leave instances pending. Complete reports are cached until the state
    /// changes.
    ///
    /// # Errors
    /// `Unavailable` while [`SIMULATIONS_MAX`] simulations run.
    pub async fn resilience(
        &self,
        view: View,
        ineligible_agents: IneligibleAgents,
    ) -> Result<Arc<ResilienceReport>, ServiceError> {
        let excluded: BTreeSet<AgentId> = ineligible_agents.into_keys().collect();
        let cached = self.resilience_report.lock().clone();
        if let Some((agents, report)) = cached
            && report.index == view.index
            && agents == excluded
        {
            return Ok(report);
        }
        let strategy = self.strategy;
        let work = move |should_continue: &mut dyn FnMut() -> bool| {
            let report = resilience_report(&view, &excluded, strategy, should_continue);
            (excluded, Arc::new(report))
        };
        let (excluded, report) = self.simulate(work).await?;
        if report.checked == report.agents {
            let latest = Some((excluded, Arc::clone(&report)));
            *self.resilience_report.lock() = latest;
        }
        Ok(report)
    }

    pub(super) fn simulation(&self, view: &View, ineligible_agents: IneligibleAgents) -> Simulation {
        let now = Timestamp::from_millis(self.clock.now_millis());
        Simulation::start(view, ineligible_agents, now).with_strategy(self.strategy)
    }

    /// Runs `work` on a blocking thread. `work` must end when the function that is passed to it returns
    /// false, which it does after [`SIMULATION_TIMEOUT`].
    pub(super) async fn simulate<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut dyn FnMut() -> bool) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let permit = Arc::clone(&self.simulations).try_acquire_owned().map_err(|_| {
            ServiceError::Unavailable(format!("{SIMULATIONS_MAX} simulations are already running"))
        })?;
        let result = env::blocking(move || {
            let until = Instant::now() + SIMULATION_TIMEOUT;
            let result = work(&mut || Instant::now() < until);
            drop(permit);
            result
        });
        Ok(result.await)
    }
}

fn apply_scenario(
    simulation: &mut Simulation,
    scenario: &WhatIf,
    service_ports: (u16, u16),
) -> Result<(), ServiceError> {
    let (state, now) = (simulation.state(), simulation.now());
    if let Some(problem) = excess_of_added(&scenario.add) {
        return Err(ServiceError::Violations(vec![Violation::new("/add", problem)]));
    }
    let mut commands = Vec::new();
    for name in &scenario.lose {
        let agent = find_agent(state, name)?;
        let run = state.agents.get(&agent).map_or(0, |row| row.info.incarnation.run);
        commands.push(Command::MarkAgentUnreachable { agent, run, since: now });
    }
    let drained: Result<Vec<AgentId>, ServiceError> =
        scenario.drain.iter().map(|name| find_agent(state, name)).collect();
    let drained = drained?;
    commands.extend(drained.iter().map(|agent| Command::DrainAgent { agent: agent.clone(), deadline: None }));
    commands.extend(registrations(state, &scenario.add));
    simulation.exclude_agents(drained);
    simulation.record(commands);
    // As with `platformd delete`. A release would delete only once its other apps run, which they may never do.
    let (removals, apps) =
        scenario.definitions.apps.iter().cloned().partition(|(_, edit)| matches!(edit, Edit::Remove));
    let deletions = Definitions { apps: removals, ..Definitions::default() };
    let others = Definitions { apps, ..scenario.definitions.clone() };
    let mut all = [deletions, others].into_iter().filter(|it| !it.apps.is_empty() || !it.groups.is_empty());
    all.try_for_each(|definitions| deploy(simulation, &definitions, service_ports, scenario.force))
}

fn deploy(
    simulation: &mut Simulation,
    definitions: &Definitions,
    service_ports: (u16, u16),
    force: bool,
) -> Result<(), ServiceError> {
    let version = next_version(simulation.state(), simulation.now());
    let start = simulated_deployment(simulation.state(), definitions, version, service_ports, force)?;
    let start = StartDeployment { id: DeploymentId::new(format!("what-if-{version}")), ..start };
    let applied = simulation.record(vec![Command::StartDeployment(Box::new(start))]);
    applied.refusals.into_iter().next().map_or(Ok(()), |(_, refusal)| Err(refusal.into()))
}

/// A message if the added agents exceed a limit. Each gets its own copy of the attributes and ports.
fn excess_of_added(added: &[AddedAgents]) -> Option<String> {
    let total = |each: fn(&AddedAgents) -> usize| {
        let all = added.iter().map(|added| u64::from(added.count).saturating_mul(each(added) as u64));
        all.fold(0, u64::saturating_add)
    };
    let agents = total(|_| 1);
    if agents > u64::from(ADDED_AGENTS_MAX) {
        return Some(format!("cannot add {agents} agents; add at most {ADDED_AGENTS_MAX}"));
    }
    if let Some(problem) = added.iter().find_map(|added| attributes_error(&added.attributes)) {
        return Some(format!("an added agent {problem}"));
    }
    let parts = total(|added| added.attributes.len() + added.resources.ports.ranges().len());
    let bytes =
        total(|added| added.attributes.iter().map(|(name, it)| name.len() + it.rendered().len()).sum());
    (parts > ADDED_PARTS_MAX || bytes > ADDED_ATTRIBUTE_BYTES_MAX).then(|| {
        format!(
            "all added agents together may have at most {ADDED_PARTS_MAX} attributes and port ranges, with {} MiB \
             of text; add fewer",
            ADDED_ATTRIBUTE_BYTES_MAX >> 20
        )
    })
}

/// Commands that register new agents under unused ids.
fn registrations(state: &ClusterState, added: &[AddedAgents]) -> Vec<Command> {
    let each = added.iter().flat_map(|added| (0..added.count).map(move |_| added));
    let ids = (1_u32..).map(|number| AgentId::new(format!("added-{number}")));
    let register = |(added, id): (&AddedAgents, AgentId)| {
        let incarnation = Incarnation {
            boot_id: id.to_string(),
            started: Timestamp::default(),
            run: 1,
            data_dir_id: String::new(),
        };
        let info = AgentInfo {
            hostname: id.to_string(),
            id,
            http: String::new(),
            ip_address: None,
            totals: added.resources.clone(),
            reserved: Reserved::default(),
            attributes: added.attributes.clone(),
            incarnation,
            has_docker: true,
            has_proxy: false,
            version: String::new(),
            level: platformd_core::domain::Level::LATEST,
            refuses_processes: false,
            firewall_problem: None,
            projects: Default::default(),
            architecture: None,
        };
        let held_ports = PortRanges::default();
        Command::RegisterAgent { info: Box::new(info), held_ports, identity_token: None }
    };
    each.zip(ids.filter(|id| !state.agents.contains(id))).map(register).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_base::env::{Clock, ManualClock};
    use platformd_base::store::in_memory::InMemoryStore;
    use platformd_core::domain::Strategy;
    use platformd_core::testkit::{TestCluster, an_app};

    fn service(strategy: Strategy) -> ClusterService {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::at(0));
        ClusterService::new(
            Arc::new(InMemoryStore::new(Arc::clone(&clock)).with_initial_state(TestCluster::default().state)),
            clock,
            strategy,
        )
    }

    #[tokio::test]
    async fn limits_concurrent_simulations() {
        let service = service(Strategy::default());
        let what_if =
            || service.what_if(service.store().snapshot(), WhatIf::default(), IneligibleAgents::new());
        let all = u32::try_from(SIMULATIONS_MAX).unwrap();
        let permits = service.simulations.try_acquire_many(all).unwrap();
        assert!(matches!(what_if().await, Err(ServiceError::Unavailable(_))));
        drop(permits);
        assert!(what_if().await.unwrap().all_placed());
        assert!(what_if().await.is_ok(), "the permit was returned");
    }

    #[tokio::test]
    async fn simulates_with_configured_placement_strategy() {
        let mut test_cluster = TestCluster::with_agents(2);
        test_cluster.put(&an_app("/web").instances(4).cpus(1.0));
        let view = Arc::new(test_cluster.state.clone());
        for (strategy, agents) in [(Strategy::Spread, 2), (Strategy::Binpack, 1)] {
            let service = service(strategy);
            let outcome = service.what_if(Arc::clone(&view), WhatIf::default(), IneligibleAgents::new());
            let changes = outcome.await.unwrap().changes;
            let started: usize = changes.iter().map(|it| it.instances).sum();
            assert_eq!((started, changes.len()), (4, agents), "{strategy:?}");
        }
    }

    #[tokio::test]
    async fn caches_resilience_report_until_state_or_agents_change() {
        let service = service(Strategy::default());
        let mut test_cluster = TestCluster::with_agents(2);
        let view = Arc::new(test_cluster.state.clone());
        let none = IneligibleAgents::new;
        let first = service.resilience(Arc::clone(&view), none()).await.unwrap();
        assert!(Arc::ptr_eq(&first, &service.resilience(Arc::clone(&view), none()).await.unwrap()));
        let silent =
            [(AgentId::new("a1"), platformd_core::scheduler::IneligibleReason::NotReconnected)].into();
        assert!(!Arc::ptr_eq(&first, &service.resilience(view, silent).await.unwrap()));
        test_cluster.register("a3");
        let later = service.resilience(Arc::new(test_cluster.state.clone()), none()).await.unwrap();
        assert_eq!((first.agents, later.agents), (2, 3));
    }
}
