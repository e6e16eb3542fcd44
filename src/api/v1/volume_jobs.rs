//! The leader's loop for the backups and moves of volumes.
//!
//! It works like a controller: pure rules decide, the state records each step, and the next leader goes on from there. It
//! is in this crate because it reaches agents over HTTP.

pub(super) mod client;
mod moves;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

pub(super) use self::moves::check_space;
use crate::context::{ApiState, Context};
use platformd_base::env::{self, random_uuid};
use platformd_base::store::View;
use platformd_core::domain::{AgentId, CompletedBackup, FileContent, InstanceId, VolumeFailure};
use platformd_core::protocol::volume_jobs::{BackupJob, BackupSource, VolumeJob, VolumeJobOutput};
use platformd_core::state::{BackupChange, BackupSubject, ClusterState, Command, MoveChange, VolumeMove};
use platformd_master::service::{is_maintenance_due, next_drain_move, plan_backups};

const PASS_INTERVAL: Duration = Duration::from_millis(500);

/// While the state does not change, only every so many passes look at the clock.
const IDLE_PASSES: u32 = 10;

/// This master in one term of its leadership.
#[derive(Clone)]
struct Leader {
    context: Context,
    term: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    /// With the id of the job.
    Backup(String),
    Move(InstanceId, u64),
    Drain,
}

/// Dropping it ends the work of this master, but no job of an agent.
type Running = BTreeMap<Work, AbortOnDropHandle<()>>;

/// Runs while the context exists.
pub async fn run_volume_jobs(context: Weak<ApiState>) {
    let (mut running, mut term, mut seen_index) = (Running::new(), 0, 0);
    for pass in (0..IDLE_PASSES).cycle() {
        sleep(PASS_INTERVAL).await;
        let Some(context) = context.upgrade() else { return };
        let leadership = context.leadership();
        let is_same_term = std::mem::replace(&mut term, leadership.term) == leadership.term;
        running.retain(|_, task| leadership.is_leader && is_same_term && !task.is_finished());
        let state = context.store().snapshot();
        let has_work = !state.volume_backups.is_off() || !state.volume_moves.is_empty();
        let is_due = std::mem::replace(&mut seen_index, state.index) != state.index || pass == 0;
        if leadership.is_leader && has_work && is_due && !state.is_braked_after_restore() {
            Leader { context, term }.reconcile(state, &mut running).await;
        }
    }
}

impl Leader {
    fn state(&self) -> View {
        self.context.store().snapshot()
    }

    /// Returns whether all commands were accepted. After a failure, a later pass sees what the state has.
    async fn propose(&self, commands: Vec<Command>) -> bool {
        let proposed = self.context.store().propose(commands, Some(self.term)).await;
        proposed.is_ok_and(|applied| applied.refusal().is_none())
    }

    async fn change_move(&self, change: MoveChange) -> bool {
        self.propose(vec![Command::MoveVolume(Box::new(change))]).await
    }

    async fn reconcile(&self, state: View, running: &mut Running) {
        for (subject, record) in state.volume_backups.records.iter() {
            let Some((agent, job)) = record.running.clone() else { continue };
            let work = Work::Backup(job.clone());
            let backing_up = self.clone().follow_backup(subject.clone(), agent, job);
            running.entry(work).or_insert_with(|| AbortOnDropHandle::new(env::spawn(backing_up)));
        }
        for row in state.volume_moves.running() {
            let start = || AbortOnDropHandle::new(env::spawn(moves::carry_out(self.clone(), row.clone())));
            running.entry(Work::Move(row.volume.clone(), row.index)).or_insert_with(start);
        }
        let now = self.context.now().max(state.now);
        let (commands, drain_move) = env::blocking(move || {
            let backups = plan_backups(&state, now, &mut || random_uuid().simple().to_string());
            let copies = state.volume_moves.abandoned.iter().map(|(key, _)| key.clone());
            let copies = copies.filter(|(agent, copy)| state.can_purge_copy(agent, copy));
            let purges = copies
                .map(|(agent, copy)| Command::MoveVolume(Box::new(MoveChange::PurgeCopy { agent, copy })));
            let backups = backups.into_iter().map(|change| Command::ChangeBackups(Box::new(change)));
            (backups.chain(purges).collect::<Vec<_>>(), next_drain_move(&state))
        })
        .await;
        if let Some(row) = drain_move {
            let start = || AbortOnDropHandle::new(env::spawn(self.clone().start_drain_move(row)));
            running.entry(Work::Drain).or_insert_with(start);
        }
        if !commands.is_empty() {
            self.propose(commands).await;
        }
    }

    async fn start_drain_move(self, row: VolumeMove) {
        let checked = check_space(&self.context, &row).await;
        // The drain may have ended meanwhile.
        if next_drain_move(&self.state()).is_some_and(|next| next.volume == row.volume) {
            let row = match checked {
                Ok(bytes) => VolumeMove { bytes, ..row },
                Err(reason) => VolumeMove { result: Some(Err(reason)), ..row },
            };
            self.change_move(MoveChange::Start(row)).await;
        }
    }

    async fn follow_backup(self, subject: BackupSubject, agent: AgentId, job: String) {
        let result = self.back_up(&subject, &agent, &job).await;
        match &result {
            Ok(CompletedBackup { backup, pause, .. }) => {
                tracing::info!(volume = %backup.volume, id = backup.short_id(), ?pause, "backup completed");
            }
            Err(failure) => tracing::warn!(?subject, reason = failure.message, "backup failed"),
        }
        self.propose(vec![Command::ChangeBackups(Box::new(BackupChange::End { subject, job, result }))])
            .await;
    }

    async fn back_up(
        &self,
        subject: &BackupSubject,
        agent: &AgentId,
        id: &str,
    ) -> Result<CompletedBackup, VolumeFailure> {
        let job = VolumeJob::BackUp(Box::new(self.backup_job(subject, agent).await?));
        match client::run(&self.context, agent, id, job, client::BACKGROUND_PATIENCE).await? {
            VolumeJobOutput::BackedUp(completed) => Ok(completed),
            _ => Err(client::unexpected()),
        }
    }

    async fn backup_job(&self, subject: &BackupSubject, agent: &AgentId) -> Result<BackupJob, String> {
        let (state, now) = (self.state(), self.context.now());
        let store = self.context.service.backup_store(&state).map_err(|error| error.to_string())?;
        let keep = state.volume_backups.policy.as_ref().map(|policy| policy.keep).ok_or("backups are off")?;
        let maintain =
            state.volume_backups.records.get(subject).is_some_and(|record| is_maintenance_due(record, now));
        let (volume, source, existing) = match subject {
            BackupSubject::Volume(id) => {
                let volume = state.persistent_volume(agent, id).ok_or("the volume does not exist")?;
                let plan = state.backup_plan(&volume).ok_or("no app has the volume")?;
                let existing =
                    state.persistent_volumes(Some(&volume.app)).into_iter().map(|it| it.instance).collect();
                (id.clone(), BackupSource::Volume { app: volume.app, plan }, existing)
            }
            BackupSubject::Cluster => {
                // A rehearsal of a restore has another epoch, so it displaces no backup of the real cluster.
                let cluster = state.cluster.as_ref().ok_or("the cluster has no state yet")?;
                let series = InstanceId::new(format!("{cluster}-{}", state.epoch));
                // Otherwise each restored cluster would report this backup as interrupted.
                let mut saved = ClusterState::clone(&state);
                saved.volume_backups.records.get_mut(subject).into_iter().for_each(|it| it.running = None);
                let bytes =
                    self.context.backups.encode(Arc::new(saved)).await.map_err(|error| error.to_string())?;
                (series, BackupSource::Cluster(FileContent::new(&bytes)), Vec::new())
            }
        };
        Ok(BackupJob { store, volume, source, keep, existing, now, maintain })
    }
}
