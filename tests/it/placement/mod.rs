//! Planner, scheduler and state together, with agents that the tests control.

mod data;
mod failed_starts;
mod firewalls;
mod projects;
mod quotas;
mod skew;

use platformd::domain::{AppId, Level};
use platformd::state::Command;
use platformd::testkit::TestCluster;

/// With the agents `a1` to `a<agents>`, at the latest level.
fn cluster(agents: usize) -> TestCluster {
    let mut cluster = TestCluster::with_agents(agents);
    cluster.record(vec![Command::RaiseLevel { level: Level::LATEST }]);
    cluster
}

/// The number of live tasks of an app on each agent.
fn by_agent(cluster: &TestCluster, app: &str) -> Vec<usize> {
    let (state, app) = (&cluster.state, AppId::parse(app).unwrap());
    let count = |agent| state.live_instances_on(agent).filter(|row| row.app == app).count();
    state.agents.iter().map(|(agent, _)| count(agent)).collect()
}
