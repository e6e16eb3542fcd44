//! Decides which backups start, and on which agents.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::domain::volume_backup::{BackupContext, SAMPLES};
use crate::domain::{AgentId, ParsedSchedule, Retention, Timestamp};
use crate::state::{BackupChange, BackupRecord, BackupSubject, ClusterState};

/// A failed backup is repeated after this time, until it has failed [`ATTEMPTS_MAX`] times in a row. Further attempts would
/// pause apps far from the time that their users have chosen.
const RETRY_DELAY: Duration = Duration::from_secs(3600);
const ATTEMPTS_MAX: u32 = 3;

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);

/// Below a week, so that the seventh night counts also if its backup starts earlier.
const VERIFY_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600 - 6 * 3600);

/// Maximum number of apps and projects that a backup of the state names in its tags.
const NAMED_APPS_MAX: usize = 200;

/// Maximum number of backups at a time, in the whole cluster.
const RUNNING_MAX: usize = 32;

/// At most one backup runs on each agent, and in each repository.
pub fn plan_backups(
    state: &ClusterState,
    now: Timestamp,
    new_job: &mut dyn FnMut() -> String,
) -> Vec<BackupChange> {
    let backups = &state.volume_backups;
    let Some(schedule) = backups.policy.as_ref().and_then(|policy| policy.parse_schedule().ok()) else {
        return Vec::new();
    };
    let volumes = state.backed_up_volumes(None).into_iter();
    let mut subjects: BTreeMap<BackupSubject, Option<AgentId>> =
        volumes.map(|(volume, _)| (BackupSubject::Volume(volume.instance), Some(volume.agent))).collect();
    subjects.insert(BackupSubject::Cluster, state.store_agents().first().map(|row| row.info.id.clone()));
    if backups.writing_policy().is_none() {
        subjects.clear();
    }

    let added: Vec<BackupSubject> =
        subjects.keys().filter(|it| !backups.records.contains(*it)).cloned().collect();
    // The volume that a recovery brings inherits the report of a lost one.
    let is_lost = |it: &BackupSubject| matches!(it, BackupSubject::Volume(volume) if state.recoveries.lost.contains(volume));
    // The record is what lets a deleted volume expire.
    let expiring = state
        .volumes
        .values()
        .filter(|it| state.retention(&it.agent, &it.instance) == Some(Retention::BackedUp));
    let expiring: BTreeSet<_> = expiring.map(|row| BackupSubject::Volume(row.instance.clone())).collect();
    let gone = backups.records.iter().filter(|(it, record)| {
        !subjects.contains_key(it) && record.running.is_none() && !is_lost(it) && !expiring.contains(it)
    });
    let removed: Vec<BackupSubject> = gone.map(|(subject, _)| subject.clone()).collect();
    let mut changes = Vec::new();
    if !added.is_empty() || !removed.is_empty() {
        changes.push(BackupChange::Track { added, removed });
    }

    let running =
        backups.records.iter().filter_map(|(it, record)| Some((record.running.clone()?.0, it.app())));
    let (mut agents, mut repositories): (BTreeSet<_>, BTreeSet<_>) = running.unzip();
    for (subject, agent) in subjects {
        let Some((agent, record)) = agent.zip(backups.records.get(&subject)) else { continue };
        let is_moving = matches!(&subject, BackupSubject::Volume(volume) if state.is_moving(volume));
        let is_recovered = subject.app().is_some_and(|owner| state.recoveries.running.contains(&owner));
        let is_free = agents.len() < RUNNING_MAX && !agents.contains(&agent) && !is_moving && !is_recovered;
        let is_wanted = || record.is_requested || is_due(record, &schedule, now);
        if is_free && is_wanted() && repositories.insert(subject.app()) {
            agents.insert(agent.clone());
            changes.push(BackupChange::Start { subject, agent, job: new_job() });
        }
    }
    changes
}

fn is_due(record: &BackupRecord, schedule: &ParsedSchedule, now: Timestamp) -> bool {
    let latest = record.started_at.unwrap_or(record.since);
    let is_retry = (1..ATTEMPTS_MAX).contains(&record.failures) && now.since(latest) >= RETRY_DELAY;
    is_retry || schedule.next_after(latest).is_some_and(|due| due <= now)
}

/// Whether the second scheduled time has come since the latest complete backup.
pub fn is_backup_overdue(record: &BackupRecord, schedule: &ParsedSchedule, now: Timestamp) -> bool {
    let first = schedule.next_after(record.unprotected_since());
    first.and_then(|at| schedule.next_after(at)).is_some_and(|second| second <= now)
}

pub fn is_maintenance_due(record: &BackupRecord, now: Timestamp) -> bool {
    now.since(record.maintained_at.unwrap_or(record.since)) >= MAINTENANCE_INTERVAL
}

pub fn backup_context(state: &ClusterState, subject: &BackupSubject, now: Timestamp) -> BackupContext {
    let backups = &state.volume_backups;
    let record = backups.records.get(subject);
    let adoption = backups.policy.as_ref().and_then(|policy| policy.options.adoption);
    let verified_at = record.and_then(|it| it.verified_at()).filter(|at| *at <= now);
    // This time moves only after a check has passed, so a damaged part is read again until it is repaired.
    let checked_at = record.map_or(now, |it| it.maintained_at.unwrap_or(it.since));
    let apps: BTreeSet<_> = match subject {
        BackupSubject::Cluster => backups.records.iter().filter_map(|(it, _)| it.app()).collect(),
        BackupSubject::Volume(_) => BTreeSet::new(),
    };
    BackupContext {
        cluster: state.backup_identity(),
        adopted_at: adoption.filter(|(epoch, _)| *epoch == state.epoch).map(|(_, at)| at),
        previous: record.and_then(|it| it.last_report()).cloned(),
        is_recovered: record.is_some_and(|it| it.inherited.is_some()),
        verify: backups.is_verifying() && verified_at.is_none_or(|at| now.since(at) >= VERIFY_INTERVAL),
        sample: checked_at.since(Timestamp::default()).as_secs() / MAINTENANCE_INTERVAL.as_secs() % SAMPLES,
        apps: apps.into_iter().take(NAMED_APPS_MAX).collect(),
    }
}
