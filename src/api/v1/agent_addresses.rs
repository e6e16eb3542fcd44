//! Finds agents that are connected to the leader, but cannot be reached at the address that they have registered.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::http::{HeaderMap, Method};
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep};

use super::agent_client::{self, http_address};
use crate::context::{ApiState, Context};
use platformd_core::domain::{Address, AgentId, AgentInfo, Sorting as _};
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

/// Keeps [`ApiState::unreached_agents`] up to date while this master leads. Ends with the context.
pub async fn watch_agent_addresses(context: Weak<ApiState>) {
    let mut checks = BTreeMap::new();
    loop {
        sleep(PAUSE).await;
        let Some(context) = context.upgrade() else { return };
        if context.is_leader() {
            check_due_agents(&context, &mut checks).await;
        } else {
            checks.clear();
        }
        let failed = checks.iter().filter(|(_, check)| check.failures >= FAILURES_MIN);
        context
            .unreached_agents
            .send_replace(failed.map(|(id, it)| (id.clone(), http_address(&it.agent))).collect());
    }
}

async fn check_due_agents(context: &Context, checks: &mut BTreeMap<AgentId, Check>) {
    let mut due: Vec<Arc<AgentInfo>> = {
        let state = context.store().snapshot();
        checks.retain(|id, check| state.agents.get(id).is_some_and(|row| row.info == check.agent));
        let is_due = |check: &Check| check.failures > 0 || check.at.elapsed() >= CHECK_INTERVAL;
        // An agent that listens on loopback does not expect masters from other machines.
        let due = state.agents.values().filter(|row| {
            row.availability == AgentAvailability::Registered
                && checks.get(&row.info.id).is_none_or(is_due)
                && Address::parse(&row.info.http).is_some_and(|address| !address.is_loopback())
        });
        due.map(|row| Arc::clone(&row.info)).collect()
    };
    due.order_by_key(|agent| checks.get(&agent.id).map(|check| check.at));
    due.truncate(CHECKS_PER_ROUND_MAX);
    let mut results =
        stream::iter(due).map(|agent| ping(Arc::clone(context), agent)).buffer_unordered(CONCURRENT_CHECKS);
    while let Some((agent, is_reached)) = results.next().await {
        let failures =
            if is_reached { 0 } else { checks.get(&agent.id).map_or(0, |it| it.failures).saturating_add(1) };
        checks.insert(agent.id.clone(), Check { agent, at: Instant::now(), failures });
    }
}

/// Another agent that has taken over the address refuses the request.
async fn ping(context: Context, agent: Arc<AgentInfo>) -> (Arc<AgentInfo>, bool) {
    let response =
        agent_client::request(&context, &agent, Method::GET, "/ping", &HeaderMap::new(), None).await;
    (agent, response.is_ok())
}
