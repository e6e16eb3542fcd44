//! Measures what-if simulations, resilience reports and rebalance plans.
//!
//! `cargo bench --bench what_if` prints one table.

#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::cast_precision_loss,
    reason = "a benchmark may end at once"
)]

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use platformd::domain::{AgentId, DeploymentId, Strategy, Timestamp};
use platformd::scheduler::IneligibleAgents;
use platformd::state::{ClusterState, Command};
use platformd::testkit::{an_agent, an_app};
use platformd::what_if::{MoveLimits, Outcome, Simulation, rebalance, resilience_report};

/// The allocator of the binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SIZES: [usize; 2] = [1_000, 10_000];
const TASKS_EACH: usize = 10;
const APPS: usize = 100;
const ROUNDS: usize = 3;

/// Agents in 40 racks with ten tasks each. Every fifth of the 100 apps has a `GROUP_BY` over racks.
fn cluster(agents: usize) -> ClusterState {
    let mut simulation =
        Simulation::start(&ClusterState::default(), IneligibleAgents::new(), Timestamp::from_millis(1));
    let one = |at: usize| {
        an_agent(&format!("agent-{at:05}"))
            .cpus(16.0)
            .mem(65_536.0)
            .attribute("rack", &format!("r{}", at % 40))
            .register()
    };
    simulation.record((0..agents).map(one).collect());
    for at in 0..APPS {
        let each = u32::try_from(agents * TASKS_EACH / APPS).unwrap();
        let app = an_app(&format!("/app-{at:03}")).instances(each).cpus(1.0).mem(1_024.0);
        let app = if at % 5 == 0 { app.constraint("rack", "GROUP_BY", None) } else { app };
        let put = app.put(simulation.state(), DeploymentId::new(format!("d{at}")));
        simulation.record(vec![put]);
    }
    assert!(simulation.run(&mut || true));
    let running = simulation.state().instances.values().filter(|row| row.is_live()).count();
    assert_eq!(running, agents * TASKS_EACH);
    simulation.state().clone()
}

fn median(mut work: impl FnMut()) -> Duration {
    let mut times: Vec<Duration> = (0..ROUNDS)
        .map(|_| {
            let started_at = Instant::now();
            work();
            started_at.elapsed()
        })
        .collect();
    times.sort();
    times.get(ROUNDS / 2).copied().unwrap()
}

fn main() {
    println!("| {TASKS_EACH} tasks on each agent | agents | median of {ROUNDS} |");
    println!("|---|---|---|");
    for agents in SIZES {
        let state = cluster(agents);
        let none = IneligibleAgents::new();
        let print = |what: &str, took: Duration| {
            println!("| {what} | {agents} | {:.1} ms |", took.as_secs_f64() * 1e3);
        };
        let resilience = || {
            let report = resilience_report(&state, &BTreeSet::new(), Strategy::default(), &mut || true);
            assert_eq!(report.checked, agents);
        };
        print("resilience of all agents", median(resilience));
        let simulation = |state: &ClusterState| Simulation::start(state, none.clone(), state.now);
        let lose = || {
            let mut simulation = simulation(&state);
            let agent = AgentId::new("agent-00000");
            simulation.record(vec![Command::MarkAgentUnreachable { agent, run: 1, since: state.now }]);
            let is_complete = simulation.run(&mut || true);
            let outcome = Outcome::of(&state, &none, &simulation, is_complete);
            assert_eq!(outcome.changes.iter().map(|it| it.instances).sum::<usize>(), TASKS_EACH);
        };
        print("what-if: lose one agent", median(lose));
        let limits = MoveLimits { total: 10, per_app: 2 };
        let moves = |state: &ClusterState| rebalance(simulation(state), limits, &mut || true).moves.len();
        print("rebalance a balanced cluster", median(|| assert_eq!(moves(&state), 0)));
        let mut larger = simulation(&state);
        larger.record(vec![an_agent("new").cpus(16.0).mem(65_536.0).attribute("rack", "r0").register()]);
        print("rebalance to a new agent", median(|| assert!(moves(larger.state()) > 0)));
    }
}
