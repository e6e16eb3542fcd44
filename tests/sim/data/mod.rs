//! A project with a database and a migration, and an app with a volume of its own, are released, backed up and moved under
//! faults. The data has one writer, no write is lost, its last copy is never deleted, and nothing stays paused or stopped.

mod agent;
mod client;
mod ledger;
pub mod loss;
pub mod releases;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use platformd::env::SystemClock;

pub use self::agent::{Disk, HTTP_PORT, serve};
use self::client::{OWNERS, Operator};
use self::ledger::Ledger;
use crate::delays::Delays;
use crate::faults::{Faults, Step};
use crate::oracle::Oracle;
use crate::simulation::{self, LONG_OUTAGE, Machine, SHORT_OUTAGE, SeededRng};

/// So short that a volume which wrongly counts as deleted is gone within the run.
pub const RETENTION: Duration = Duration::from_secs(3);

const FAULTS_FOR: Step = 45_000;

/// Longest time before the faults, and after them.
const SETTLE_MAX: Step = 180_000;

/// Steps between two writes of a task.
const WRITE_EVERY: Step = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    SetUp,
    Faults,
    Healed,
    Finished,
}

/// Three masters, and three agents that share a store for backups.
fn start_cluster(
    seed: u64,
    oracle: &Oracle,
    duration_max: Duration,
) -> (turmoil::Sim<'static>, Vec<String>, Vec<Arc<Machine>>) {
    let mut sim = simulation::build_for(seed, duration_max);
    let (masters, agents) = (simulation::names("master", 3), simulation::names("agent", 3));
    for (n, name) in masters.iter().enumerate() {
        simulation::add_master(&mut sim, seed, n, name, &masters, oracle, Arc::new(SystemClock));
    }
    let store = Arc::default();
    let machines: Vec<Arc<Machine>> =
        agents.iter().map(|name| Machine::with_disk(name, Some(Arc::new(Disk::new(&store))))).collect();
    for (n, machine) in machines.iter().enumerate() {
        simulation::add_agent(&mut sim, seed, n, machine, &masters, Arc::new(SystemClock));
    }
    Delays::of(seed).apply(&sim, &masters, &agents);
    (sim, masters, machines)
}

/// Returns a summary, or the first violation.
pub fn run(seed: u64, oracle: &Oracle) -> Result<String, String> {
    let (mut sim, masters, machines) = start_cluster(seed, oracle, simulation::DURATION_MAX);
    let agents = machines.iter().map(|machine| machine.name.clone()).collect();
    let phase = Rc::new(Cell::new(Phase::SetUp));
    let operator = Operator::new(masters.clone(), oracle.clone());
    sim.client("client", SeededRng::scope(seed, operate(operator, Rc::clone(&phase))));

    let outage = if seed % 2 == 1 { LONG_OUTAGE } else { SHORT_OUTAGE };
    let mut faults = Faults::new(seed, masters, agents, outage);
    faults.always_retransmits = true;
    let (mut ledger, mut settling_since, mut faults_since) = (Ledger::default(), 0, None);
    for step in 0.. {
        sim.step().map_err(|error| error.to_string())?;
        oracle.set_time(sim.elapsed());
        if phase.get() == Phase::Faults {
            let may_begin = step < *faults_since.get_or_insert(step) + FAULTS_FOR;
            faults.step(&mut sim, step, may_begin, oracle);
            settling_since = step;
            if !may_begin {
                oracle.note("healed");
                phase.set(Phase::Healed);
            }
        }
        if step % WRITE_EVERY != 0 {
            continue;
        }
        let state = oracle.state();
        ledger.step(&machines, sim.elapsed())?;
        ledger.check_records(&state)?;
        simulation::check_running(oracle, &machines);
        if let Some(failure) = oracle.failure() {
            return Err(failure);
        }
        let is_late = step > settling_since + SETTLE_MAX;
        if phase.get() == Phase::Finished || is_late {
            let unfinished = ledger.unfinished(&state, &machines, sim.elapsed());
            if is_late {
                let last = oracle.history().pop().unwrap_or_default();
                return Err(format!(
                    "not at rest in phase {:?}: {unfinished:?}; last event: {last}",
                    phase.get()
                ));
            }
            if unfinished.is_none() {
                break;
            }
        }
    }
    let state = oracle.state();
    let moves = state.volume_moves.rows.values().filter(|row| row.result == Some(Ok(()))).count();
    Ok(format!(
        "{:?} writes, {moves} moves, {} backups, {} migrations, {} crashes, {} partitions, {}",
        OWNERS.map(|owner| ledger.writes(owner)),
        ledger.backups.len(),
        ledger.migrated.len(),
        faults.crashes,
        faults.partitions,
        oracle.summary()
    ))
}

async fn operate(mut operator: Operator, phase: Rc<Cell<Phase>>) -> turmoil::Result {
    operator.set_up().await;
    phase.set(Phase::Faults);
    while phase.get() == Phase::Faults {
        operator.change_something().await;
    }
    operator.finish().await?;
    phase.set(Phase::Finished);
    Ok(())
}
