//! Finds agents that are connected to the leader, but cannot be reached at the address that they have registered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use tokio::sync::watch;
use tokio::time::Instant;

use super::interval::Interval;
use super::{Controller, ControllerError, LeaderStore};
use crate::agent_client::{AgentClient, http_address};
use platformd_core::domain::{Address, AgentId, AgentInfo};
use platformd_core::state::AgentAvailability;

const PAUSE: Duration = Duration::from_secs(5);
/// How long a successful check counts, unless the agent restarts.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
const CHECKS_PER_ROUND_MAX: usize = 256;
const CONCURRENT_CHECKS: usize = 32;
/// One failure may be a restart.
const FAILURES_MIN: u32 = 2;

struct Check {
    agent: Arc<AgentInfo>,
    at: Instant,
    /// In a row.
    failures: u32,
}

pub(super) struct AgentAddresses {
    store: LeaderStore,
    agents: AgentClient,
    unreached: watch::Sender<BTreeMap<AgentId, String>>,
    rounds: Interval,
    checks: BTreeMap<AgentId, Check>,
}

impl AgentAddresses {
    pub(super) fn new(
        store: LeaderStore,
        agents: AgentClient,
        unreached: watch::Sender<BTreeMap<AgentId, String>>,
    ) -> Self {
        Self { store, agents, unreached, rounds: Interval::due_later(PAUSE), checks: BTreeMap::new() }
    }

    async fn check_due_agents(&mut self) {
        let checks = &mut self.checks;
        let mut due: Vec<Arc<AgentInfo>> = {
            let (state, _) = self.store.snapshot();
            checks.retain(|id, check| state.agents.get(id).is_some_and(|row| row.info == check.agent));
            let is_due = |check: &Check| check.failures > 0 || check.at.elapsed() >= CHECK_INTERVAL;
            // An agent that listens on loopback does not expect masters from other machines.
            let due = state.agents.values().filter(|row| {
                row.availability == AgentAvailability::Registered
                    && row.info.is_supported()
                    && checks.get(&row.info.id).is_none_or(is_due)
                    && Address::parse(&row.info.http).is_some_and(|address| !address.is_loopback())
            });
            due.map(|row| Arc::clone(&row.info)).collect()
        };
        due.sort_by_key(|agent| checks.get(&agent.id).map(|check| check.at));
        due.truncate(CHECKS_PER_ROUND_MAX);
        let client = self.agents.clone();
        let pings = stream::iter(due).map(move |agent| ping(client.clone(), agent));
        let mut results = pings.buffer_unordered(CONCURRENT_CHECKS);
        while let Some((agent, is_reached)) = results.next().await {
            let earlier_failures = checks.get(&agent.id).map_or(0, |check| check.failures);
            let failures = if is_reached { 0 } else { earlier_failures.saturating_add(1) };
            checks.insert(agent.id.clone(), Check { agent, at: Instant::now(), failures });
        }
        let failed = checks.iter().filter(|(_, check)| check.failures >= FAILURES_MIN);
        self.unreached
            .send_replace(failed.map(|(id, check)| (id.clone(), http_address(&check.agent))).collect());
    }
}

/// Another agent that has taken over the address refuses the request.
async fn ping(client: AgentClient, agent: Arc<AgentInfo>) -> (Arc<AgentInfo>, bool) {
    let is_reached = client.get(&agent, "/ping").await.is_ok();
    (agent, is_reached)
}

impl Drop for AgentAddresses {
    fn drop(&mut self) {
        self.unreached.send_replace(BTreeMap::new());
    }
}

impl Controller for AgentAddresses {
    fn name(&self) -> &'static str {
        "agent_addresses"
    }

    /// Its passes wait for the network, which is no reason to throttle them.
    fn scans_everything(&self) -> bool {
        false
    }

    fn runs_after_restore(&self) -> bool {
        true
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(async {
            if self.rounds.is_due() {
                self.check_due_agents().await;
                self.rounds.restart();
            }
            Ok(Some(self.rounds.due_at()))
        })
    }
}
