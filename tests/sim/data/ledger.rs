//! Lets the tasks write to their volumes, and checks that no write is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use platformd::domain::{InstanceId, Process, TaskId, TaskLaunch};
use platformd::state::{BackupSubject, ClusterState};

use super::agent::DiskState;
use super::client::{MIGRATE, MIGRATION_TIME, OWNERS, WEB};
use crate::simulation::Machine;

/// Longer than a pause of the simulated agents.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Tasks are seen only now and then, so one that runs to its end is seen for a shorter time.
const OBSERVATION_MARGIN: Duration = Duration::from_millis(60);

#[derive(Default)]
pub struct Ledger {
    /// The number of writes to the data of each app or project, and the time of the latest.
    acknowledged: BTreeMap<String, (u64, Duration)>,
    /// By host.
    paused_since: BTreeMap<String, Duration>,
    /// The ids of the backups that were made.
    pub backups: BTreeSet<String>,
    migrations_since: BTreeMap<TaskId, Duration>,
    /// The releases whose migration has succeeded.
    pub migrated: BTreeSet<String>,
}

pub fn disk(machine: &Machine) -> MutexGuard<'_, DiskState> {
    machine.disk.as_ref().expect("a disk").lock()
}

pub fn owner(volume: &InstanceId) -> String {
    volume.parse_app().expect("the id of a volume").to_string()
}

pub fn written_volume(launch: &TaskLaunch) -> Option<InstanceId> {
    match launch.project_mounts().next() {
        Some((volume, _, is_written)) => is_written.then(|| volume.clone()),
        None if launch.has_persistent_volumes() => launch.task.parts().map(|(instance, _)| instance),
        None => None,
    }
}

/// The tag of its image.
fn release(launch: &TaskLaunch) -> String {
    let image = &launch.container.as_ref().expect("a container").image;
    image.rsplit_once(':').expect("a tag").1.to_owned()
}

impl Ledger {
    pub fn writes(&self, owner: &str) -> u64 {
        self.acknowledged.get(owner).map_or(0, |(writes, _)| *writes)
    }

    /// Each writer that runs writes once. Returns the first violation.
    pub fn step(&mut self, machines: &[Arc<Machine>], now: Duration) -> Result<(), String> {
        let mut writers: BTreeMap<String, (&Machine, TaskId, InstanceId)> = BTreeMap::new();
        for machine in machines {
            self.check_disk(machine, now)?;
            for launch in machine.tasks.running() {
                self.check_migration(&launch, now)?;
                let Some(volume) = written_volume(&launch) else { continue };
                let writer = (&**machine, launch.task.clone(), volume.clone());
                if let Some((other, task, _)) = writers.insert(owner(&volume), writer) {
                    let (first, second) = (&other.name, &machine.name);
                    return Err(format!("two writers: {task} on {first}, and {} on {second}", launch.task));
                }
            }
        }
        for (owner, (machine, _, volume)) in writers {
            let (expected, mut disk) = (self.writes(&owner), disk(machine));
            if disk.paused.as_ref() == Some(&volume) {
                continue;
            }
            let found = disk.writes.entry(volume.clone()).or_default();
            if *found != expected {
                return Err(format!(
                    "writes are lost: {volume} on {} has {found} of {expected}",
                    machine.name
                ));
            }
            *found += 1;
            self.acknowledged.insert(owner, (expected + 1, now));
        }
        self.check_last_copies(machines)
    }

    fn check_disk(&mut self, machine: &Machine, now: Duration) -> Result<(), String> {
        let (volumes, mut disk) = (machine.tasks.volumes(), disk(machine));
        disk.writes.retain(|volume, _| volumes.contains(volume));
        for (backup, writes) in std::mem::take(&mut disk.new_backups) {
            let expected = self.writes(&owner(&backup.volume));
            if writes != expected {
                return Err(format!("a backup of {} has {writes} of {expected} writes", backup.volume));
            }
            self.backups.insert(backup.id);
            self.paused_since.remove(&machine.name);
        }
        match &disk.paused {
            None => drop(self.paused_since.remove(&machine.name)),
            Some(volume) => {
                if now - *self.paused_since.entry(machine.name.clone()).or_insert(now) > PAUSE_MAX {
                    return Err(format!("{volume} stays paused on {}", machine.name));
                }
            }
        }
        Ok(())
    }

    fn check_last_copies(&self, machines: &[Arc<Machine>]) -> Result<(), String> {
        for (name, (expected, _)) in &self.acknowledged {
            let is_whole =
                |(volume, writes): (&InstanceId, &u64)| writes == expected && owner(volume) == *name;
            if !machines.iter().any(|machine| disk(machine).writes.iter().any(is_whole)) {
                return Err(format!("the last copy of the data of {name} is deleted"));
            }
        }
        Ok(())
    }

    /// No release serves before its migration has succeeded.
    fn check_migration(&mut self, launch: &TaskLaunch, now: Duration) -> Result<(), String> {
        if launch.app == MIGRATE {
            let since = *self.migrations_since.entry(launch.task.clone()).or_insert(now);
            let succeeds = matches!(&launch.process, Process::Shell(line) if line.ends_with("exit 0"));
            if succeeds && now - since + OBSERVATION_MARGIN >= MIGRATION_TIME {
                self.migrated.insert(release(launch));
            }
        } else if launch.app == WEB && !self.migrated.contains(&release(launch)) {
            return Err(format!("{} runs release {}, which is not migrated", launch.task, release(launch)));
        }
        Ok(())
    }

    /// A backup that the state calls complete was made.
    pub fn check_records(&self, state: &ClusterState) -> Result<(), String> {
        for (subject, record) in state.volume_backups.records.iter() {
            if let (BackupSubject::Volume(volume), Some((_, complete))) = (subject, &record.complete)
                && !self.backups.contains(&complete.backup.id)
            {
                return Err(format!("the state has a backup of {volume} that was never made"));
            }
        }
        Ok(())
    }

    /// What still keeps the cluster from being at rest: all jobs have ended, all writers write, and only their copies are left.
    pub fn unfinished(
        &self,
        state: &ClusterState,
        machines: &[Arc<Machine>],
        now: Duration,
    ) -> Option<String> {
        if let Some(row) = state.volume_moves.running().next() {
            return Some(format!("a move runs: {row:?}"));
        }
        if let Some((subject, _)) = state.volume_backups.records.iter().find(|(_, row)| row.running.is_some())
        {
            return Some(format!("the backup of {subject:?} runs"));
        }
        let is_writing = |owner: &&str| self.acknowledged.get(*owner).is_some_and(|(_, at)| *at == now);
        if let Some(owner) = OWNERS.iter().find(|owner| !is_writing(owner)) {
            return Some(format!("{owner} is stopped or paused"));
        }
        let volumes: Vec<InstanceId> = machines.iter().flat_map(|machine| machine.tasks.volumes()).collect();
        (volumes.len() != OWNERS.len()).then(|| format!("copies are left: {volumes:?}"))
    }
}
