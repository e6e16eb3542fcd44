//! The machine or the disk of a database is lost, and an operator recovers it under faults. No app starts without its data
//! unless the operator has asked for that, the right backup comes back, and the returning machine stops writing.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use platformd::domain::{AppId, InstanceId};
use platformd::policy::gate::{Blocked, Gate};
use platformd::state::{ClusterState, RecoveryPhase};
use serde_json::json;
use turmoil::Sim;

use super::client::{MIGRATE, OWNERS, Operator, WEB, draw, project, volume_of};
use super::ledger::{disk, owner, written_volume};
use super::{WRITE_EVERY, start_cluster};
use crate::client::pause;
use crate::faults::{Faults, Step};
use crate::oracle::Oracle;
use crate::simulation::{self, Machine, SHORT_OUTAGE, SeededRng};

/// The counter of a volume with the real data starts here, and that of an empty one at 0.
const REAL_DATA: u64 = 1 << 32;

/// A directory that is in no backup.
const UPLOADS: &str = "uploads";

const FAULTS_FOR: Step = 30_000;
const STEPS_MAX: Step = 400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disaster {
    /// Its tasks keep writing.
    CutOff,
    /// As `CutOff`, and the operator removes the agent before recovering.
    Removed,
    PowerOff,
    /// The machine reboots without its volumes.
    DiskLost,
    /// The machine works, and the data is wrong.
    BadWrite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    SetUp,
    Disaster,
    Recovered,
}

struct Progress {
    phase: Cell<Phase>,
}

fn id(name: &str) -> AppId {
    AppId::parse(name).expect("an id")
}

/// Returns a summary, or the first violation.
pub fn run(seed: u64, oracle: &Oracle) -> Result<String, String> {
    use Disaster::{BadWrite, CutOff, DiskLost, PowerOff, Removed};
    let disaster = [CutOff, Removed, PowerOff, DiskLost, BadWrite][(seed % 5) as usize];
    let hit = OWNERS[(seed % 2) as usize];
    let (mut sim, masters, machines) = start_cluster(seed, oracle, simulation::DURATION_MAX);
    let progress = Rc::new(Progress { phase: Cell::new(Phase::SetUp) });
    let operator = Operator::new(masters.clone(), oracle.clone());
    sim.client("client", SeededRng::scope(seed, operate(operator, disaster, hit, Rc::clone(&progress))));

    let mut steps = 0..STEPS_MAX;
    let mut advance = |sim: &mut Sim<'_>, awaited: &str| -> Result<Step, String> {
        let late = || format!("{disaster:?} of {hit}: {awaited}; last event: {:?}", oracle.history().pop());
        let step = steps.next().ok_or_else(late)?;
        sim.step().map_err(|error| error.to_string())?;
        oracle.set_time(sim.elapsed());
        if step % WRITE_EVERY == 0 {
            write(&machines, &progress)?;
            simulation::check_running(oracle, &machines);
        }
        oracle.failure().map_or(Ok(step), Err)
    };
    while progress.phase.get() == Phase::SetUp {
        advance(&mut sim, "not set up")?;
    }

    let old = volume_of(&oracle.state(), hit).expect("a volume").instance;
    let victim = machines.iter().find(|it| it.tasks.volumes().contains(&old)).expect("its machine");
    oracle.note(&format!("{disaster:?} on {}", victim.name));
    strike(&mut sim, disaster, victim, &old, &masters);
    let stays_up = matches!(disaster, DiskLost | BadWrite);
    let agents = machines.iter().map(|it| it.name.clone()).filter(|name| stays_up || *name != victim.name);
    let mut faults = Faults::new(seed, masters.clone(), agents.collect(), SHORT_OUTAGE);
    faults.always_retransmits = true;
    let faults_until = advance(&mut sim, "not set up")? + FAULTS_FOR;
    while progress.phase.get() == Phase::Disaster {
        let step = advance(&mut sim, "not recovered")?;
        faults.step(&mut sim, step, step < faults_until && progress.phase.get() == Phase::Disaster, oracle);
    }

    oracle.note("the machine returns");
    masters.iter().for_each(|master| sim.release(victim.name.as_str(), master.as_str()));
    if disaster == PowerOff {
        sim.bounce(victim.name.as_str());
    }
    // Long enough for the agent to delete a volume that wrongly counts as deleted.
    let rest_from = sim.elapsed() + Duration::from_secs(if stays_up { 0 } else { 25 });
    loop {
        let unfinished = unfinished(&oracle.state(), &machines);
        if unfinished.is_none() && sim.elapsed() >= rest_from {
            break;
        }
        for _ in 0..100 {
            advance(&mut sim, unfinished.as_deref().unwrap_or_default())?;
        }
    }
    let new = volume_of(&oracle.state(), hit).expect("a volume").instance;
    let has_uploads =
        victim.tasks.volume_content(&new).is_some_and(|it| it.paths.iter().any(|name| name == UPLOADS));
    if (disaster == BadWrite && !has_uploads) || !(stays_up || victim.tasks.volumes().contains(&old)) {
        return Err(format!("{disaster:?}: files of {old} that are in no backup are gone"));
    }
    Ok(format!(
        "{disaster:?} of {hit}, {} recoveries, {}",
        oracle.state().recoveries.ended.len(),
        oracle.summary()
    ))
}

fn strike(sim: &mut Sim<'_>, disaster: Disaster, victim: &Machine, volume: &InstanceId, masters: &[String]) {
    let host = victim.name.as_str();
    if matches!(disaster, Disaster::CutOff | Disaster::Removed | Disaster::PowerOff) {
        masters.iter().for_each(|master| sim.hold(host, master.as_str()));
    }
    if matches!(disaster, Disaster::PowerOff | Disaster::DiskLost) {
        sim.crash(host);
        victim.tasks.reboot();
    }
    if disaster == Disaster::DiskLost {
        victim.tasks.volumes().iter().for_each(|volume| victim.tasks.lose_volume(volume));
        disk(victim).writes.clear();
        sim.bounce(host);
    }
    if disaster == Disaster::BadWrite {
        let mut content = victim.tasks.volume_content(volume).expect("the volume");
        content.paths.push(UPLOADS.to_owned());
        victim.tasks.add_volume(volume.clone(), content);
    }
}

fn writers(machines: &[Arc<Machine>]) -> impl Iterator<Item = (&Machine, InstanceId)> {
    machines.iter().flat_map(|machine| {
        machine
            .tasks
            .running()
            .into_iter()
            .filter_map(move |launch| Some((&**machine, written_volume(&launch)?)))
    })
}

/// Each writer that runs writes once.
fn write(machines: &[Arc<Machine>], progress: &Progress) -> Result<(), String> {
    for (machine, volume) in writers(machines) {
        let mut disk = disk(machine);
        let initial = if progress.phase.get() == Phase::SetUp { REAL_DATA } else { 0 };
        let writes = disk.writes.entry(volume.clone()).or_insert(initial);
        if *writes < REAL_DATA {
            return Err(format!("started empty: {volume} on {}", machine.name));
        }
        *writes += 1;
    }
    Ok(())
}

fn switched_at(state: &ClusterState, name: &str) -> Vec<platformd::domain::Timestamp> {
    let own = state.recoveries.ended.values().filter(|row| row.owner.as_str() == name);
    own.filter(|row| row.phase == RecoveryPhase::Switched).map(|row| row.phase_since).collect()
}

fn unfinished(state: &ClusterState, machines: &[Arc<Machine>]) -> Option<String> {
    for name in OWNERS {
        let own = writers(machines).filter(|(_, volume)| owner(volume) == name);
        let writes: Vec<Option<u64>> =
            own.map(|(machine, volume)| disk(machine).writes.get(&volume).copied()).collect();
        if !matches!(writes[..], [Some(REAL_DATA..)]) {
            return Some(format!("the writers of {name} have {writes:?}"));
        }
        if switched_at(state, name).len() > 1 {
            return Some(format!("a repeated request has set {name} back again"));
        }
    }
    let restored_at = switched_at(state, OWNERS[0]).pop();
    for app in [MIGRATE, WEB].map(id) {
        let mut serving = state.app_instances(&app).filter(|row| state.serves(row));
        if !serving.any(|row| row.task.as_ref().map(|task| task.staged_at) >= restored_at) {
            return Some(format!("{app} has not run on the restored data"));
        }
    }
    let recoveries = &state.recoveries;
    let is_at_rest = recoveries.running.is_empty() && recoveries.lost.is_empty();
    (!is_at_rest).then(|| format!("not at rest: {recoveries:?}"))
}

async fn operate(
    mut operator: Operator,
    disaster: Disaster,
    hit: &str,
    progress: Rc<Progress>,
) -> turmoil::Result {
    operator.set_up().await;
    // A scheduled backup of the recovered volume would turn a repeated request into a new one.
    operator.insist("PUT", "/v1/backup-target", Some(&json!({"schedule": "0 3 29 2 *"}))).await;
    operator.back_up_both().await;
    let agent = volume_of(&operator.oracle.state(), hit).expect("a volume").agent;
    let is_affected =
        |name: &&str| volume_of(&operator.oracle.state(), name).is_some_and(|it| it.agent == agent);
    let affected: Vec<&str> = OWNERS.into_iter().filter(is_affected).collect();
    progress.phase.set(Phase::Disaster);
    if disaster != Disaster::BadWrite {
        operator
            .wait_until("the loss is known", |state| !state.volumes_to_recover(&id(hit)).is_empty())
            .await;
    }
    try_the_usual(&operator).await;
    if disaster == Disaster::Removed {
        while operator.oracle.state().agents.contains(&agent) {
            operator.try_once("DELETE", &format!("/v1/agents/{agent}?force=true"), None).await;
            pause(1_000).await;
        }
        // The app must not start in this time.
        pause(5_000).await;
        operator.try_once("POST", "/v1/volume-backups", Some(&json!({}))).await;
        pause(8_000).await;
    }
    for name in affected {
        let request = json!({"name": name});
        while switched_at(&operator.oracle.state(), name).is_empty() {
            operator.try_once("POST", "/v1/volume-recoveries?accept=revertsData", Some(&request)).await;
            pause(2_000).await;
            if draw(8) == 0 {
                operator.try_once("DELETE", &format!("/v1/volume-recoveries?name={name}"), None).await;
            }
        }
        operator.try_once("POST", "/v1/volume-recoveries?accept=revertsData", Some(&request)).await;
    }
    // A migration whose release was cancelled does not run by itself, not even on restored data.
    let is_unasked = |state: &ClusterState| {
        Gate::new(state, state.now).verdict(&id(MIGRATE)) == Blocked::NotAsked(id(MIGRATE)).into()
    };
    while is_unasked(&operator.oracle.state()) {
        operator.try_once("POST", "/v1/definitions?force=true", Some(&project(4, 0))).await;
        pause(1_000).await;
    }
    progress.phase.set(Phase::Recovered);
    Ok(())
}

/// None of this asks for an empty volume.
async fn try_the_usual(operator: &Operator) {
    for app in ["/db", "/shop/db"] {
        match draw(4) {
            0 => drop(operator.try_once("POST", &format!("/v2/apps{app}/restart?force=true"), None).await),
            1 => drop(operator.try_once("POST", "/v1/definitions", Some(&project(4, 0))).await),
            _ => {
                for instances in [0, 1] {
                    let path = format!("/v2/apps{app}?force=true");
                    operator.insist("PUT", &path, Some(&json!({"instances": instances}))).await;
                    pause(1_500).await;
                }
            }
        }
    }
}
