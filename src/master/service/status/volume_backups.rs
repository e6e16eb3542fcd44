//! Data that lacks a recent backup.

use std::collections::BTreeSet;

use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::{AppId, ParsedSchedule, Timestamp};
use platformd_core::planner::volume_backups::is_backup_overdue;
use platformd_core::responses::volume_backups::OpenFinding;
use platformd_core::state::{BACKUP_STORE_KEY, BackupRecord, BackupSubject, ClusterState};

/// Maximum number of problems of each kind.
const PROBLEMS_MAX: usize = 20;

pub(super) fn problems(state: &ClusterState, only: Option<&AppId>, now: Timestamp) -> Vec<Problem> {
    let backups = &state.volume_backups;
    if !state.settings.contains(BACKUP_STORE_KEY) {
        return Vec::from_iter(missing_store(state));
    }
    let Some(schedule) = backups.writing_policy().and_then(|policy| policy.parse_schedule().ok()) else {
        return Vec::new();
    };
    let of_volumes = state.backed_up_volumes(None).into_iter().filter_map(|(volume, _)| {
        let (record, name) = (backups.of_volume(&volume.instance)?, volume.instance.short());
        let advice = format!("'platformd volumes backup {name}' makes one now");
        problem(
            record,
            &schedule,
            now,
            Subject::App(volume.app.to_string()),
            &format!("volume {name}"),
            &advice,
        )
    });
    let of_cluster = backups.records.get(&BackupSubject::Cluster).and_then(|record| {
        let advice = "'platformd volumes backup' makes one now";
        problem(
            record,
            &schedule,
            now,
            Subject::Cluster("backup-to".to_owned()),
            "the cluster's state",
            advice,
        )
    });
    let of_hosts = state.apps_at(only).filter_map(|app| {
        let spec = &state.current(app).filter(|current| current.spec.is_backed_up())?.spec;
        let message = format!(
            "{} of its host is in no backup; use a volume, or set backup.enabled to false if that is intended",
            spec.data()?.host_paths().next().filter(|_| spec.pod.is_none())?
        );
        Some(Problem::new(ProblemCode::HostDirectoryUnprotected, Subject::App(app.to_string()), message))
    });
    let without_restic =
        state.agents.values().filter(|row| row.machine.as_ref().is_some_and(|it| it.lacks_restic));
    let of_agents = without_restic.map(|row| {
        let message = "has no restic, so its volumes cannot be backed up; install it".to_owned();
        let problem =
            Problem::new(ProblemCode::ResticMissing, Subject::Agent(row.info.hostname.clone()), message);
        Problem { agent_id: Some(row.info.id.to_string()), ..problem }
    });
    let problems = of_volumes.take(PROBLEMS_MAX).chain(of_cluster).chain(of_agents.take(PROBLEMS_MAX));
    problems.chain(of_hosts.take(PROBLEMS_MAX)).chain(findings(state).take(PROBLEMS_MAX)).collect()
}

fn missing_store(state: &ClusterState) -> Option<Problem> {
    let owners: BTreeSet<_> =
        state.backed_up_volumes(None).into_iter().map(|(volume, _)| volume.app).collect();
    let first = owners.first()?;
    let others = if owners.len() > 1 { format!(" and {} more", owners.len() - 1) } else { String::new() };
    let message = format!(
        "the data of {first}{others} is in no backup; set a store with 'platformd volumes backup-to URL', or do without \
         backups with 'platformd volumes backup-to --off'"
    );
    Some(Problem::new(ProblemCode::VolumeUnprotected, Subject::Cluster("backup-to".to_owned()), message))
}

fn findings(state: &ClusterState) -> impl Iterator<Item = Problem> {
    // The view of a scope has the records of all volumes, but only its own apps.
    let is_visible =
        |subject: &BackupSubject| subject.app().is_none_or(|app| !state.apps_of_volume(&app).is_empty());
    let records = state.volume_backups.records.iter().filter(move |(subject, _)| is_visible(subject));
    records.flat_map(|(subject, record)| {
        record.last_report().into_iter().flat_map(OpenFinding::all_of).map(move |finding| {
            let subject = match subject.app() {
                Some(app) => Subject::App(app.to_string()),
                None => Subject::Cluster("backup-to".to_owned()),
            };
            Problem::new(finding.code, subject, finding.message())
        })
    })
}

fn problem(
    record: &BackupRecord,
    schedule: &ParsedSchedule,
    now: Timestamp,
    subject: Subject,
    what: &str,
    advice: &str,
) -> Option<Problem> {
    let is_overdue = is_backup_overdue(record, schedule, now);
    let hours = now.since(record.unprotected_since()).as_secs() / 3600;
    let latest = match &record.complete {
        Some(_) => format!("the last complete one is {hours} h old"),
        None => "there is no complete one".to_owned(),
    };
    let warning = record.complete.as_ref().and_then(|(_, completed)| completed.warning.as_ref());
    let message = match (&record.failure, warning) {
        (Some(failure), _) => {
            format!("the backup of {what} has failed: {}; {latest}; {advice}", failure.message)
        }
        _ if is_overdue => format!("the backup of {what} is overdue: {latest}; {advice}"),
        (None, Some(warning)) => {
            format!("the repository of {what} could not be cleaned or checked: {warning}")
        }
        (None, None) => return None,
    };
    let code = if is_overdue { ProblemCode::VolumeBackupOverdue } else { ProblemCode::VolumeBackupFailing };
    Some(Problem {
        since: Some(record.unprotected_since().to_string()),
        ..Problem::new(code, subject, message)
    })
}
