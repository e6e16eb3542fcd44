//! What needs attention besides missing agents and instances.

use std::collections::BTreeMap;
use std::time::Duration;

use super::KnownMaster;
use crate::keyring::KeyringError;
use crate::service::{host_statuses, secret_storage, unregistered_agents};
use platformd_core::api_types::datacenters::DatacenterInfo;
use platformd_core::api_types::secrets::SecretStorage;
use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::{
    AgentId, AppId, CLOCK_TOLERANCE, Strategy, Timestamp, VolumeStatus, format_size,
};
use platformd_core::endpoints::{HostProblemCode, Ingresses};
use platformd_core::policy::gate::Gate;
use platformd_core::responses::jobs::waiting_for_agent;
use platformd_core::scheduler::{IneligibleAgents, fits_on_other_host, only_host};
use platformd_core::state::{
    ClusterState, DeploymentOutcome, EndedDeployment, FailedStarts, JobRow, RecoveryPhase, SettingRow,
    VolumeRow,
};

/// Maximum number of notices of one kind.
const NOTICES_MAX: usize = 20;

/// How long a failure is listed that nothing will repeat: that of an upgrade, or of a job without a schedule.
const FAILURE_SHOWN_FOR: Duration = Duration::from_secs(24 * 3600);

/// A run that is retried needs attention from this many failures on, until a retry has lasted for [`RETRY_SHOWN_FOR`].
const RETRIES_MIN: u32 = 3;
const RETRY_SHOWN_FOR: Duration = Duration::from_secs(10 * 60);

/// Maximum number of agents that are checked, for all apps on one host together.
const AGENT_CHECKS_MAX: usize = 100_000;

/// Maximum number of apps that the notice about an agent names.
const NAMED_APPS_MAX: usize = 3;

/// Maximum number of unclaimed volumes that the status names per agent.
const NAMED_VOLUMES_MAX: usize = 3;

/// Maximum number of apps that are listed for a host name that does not answer.
const HOSTS_MAX: usize = 10;

/// The masters whose clocks differ from the median. Of two masters, either may be wrong, so the message names both.
pub(super) fn wrong_clocks(mut clocks: Vec<(String, Timestamp)>) -> Vec<Problem> {
    clocks.sort_by_key(|(_, time)| *time);
    let Some((reference, median)) = clocks.get(clocks.len() / 2).cloned() else { return Vec::new() };
    let notice = |(master, time): (String, Timestamp)| {
        let (difference, direction) =
            if time > median { (time.since(median), "ahead of") } else { (median.since(time), "behind") };
        let seconds = difference.as_secs_f64();
        let message = format!(
            "its clock is {seconds:.0} s {direction} that of {reference}; synchronize the clocks of all masters"
        );
        (difference > CLOCK_TOLERANCE)
            .then(|| Problem::new(ProblemCode::ClockSkew, Subject::Master(master), message))
    };
    clocks.into_iter().filter_map(notice).collect()
}

pub(super) fn unreachable_runs(state: &ClusterState) -> Vec<Problem> {
    let notices = state.runs.values().filter_map(|run| {
        let message = format!("run {}: {}", run.id, waiting_for_agent(state, run)?);
        Some(Problem::new(ProblemCode::RunUnreachable, Subject::Job(run.job.to_string()), message))
    });
    notices.take(NOTICES_MAX).collect()
}

/// The machine of a master gets a key even if it runs no agent.
pub(super) fn unused_keys(state: &ClusterState, masters: &[KnownMaster]) -> Vec<Problem> {
    let notice = |(id, hostname): (_, &str)| {
        let message =
            format!("has joined but never registered; start it, or run 'platformd agents remove {id}'");
        Problem::new(ProblemCode::AgentUnregistered, Subject::Agent(hostname.to_owned()), message)
    };
    let is_master = |hostname: &str| masters.iter().any(|known| known.master.host() == hostname);
    unregistered_agents(state)
        .filter(|(_, hostname)| !is_master(hostname))
        .take(NOTICES_MAX)
        .map(notice)
        .collect()
}

pub(super) fn failing_jobs(state: &ClusterState, now: Timestamp) -> Vec<Problem> {
    let notices = state.jobs.values().filter_map(|job| {
        let like = job
            .definition
            .spec
            .like
            .as_ref()
            .filter(|_| job.schedules.iter().any(|row| row.schedule.enabled));
        if let Some(like) = like.filter(|like| state.current(&like.app).is_none()) {
            let message =
                format!("cannot run, because its app {} does not exist; change or delete the job", like.app);
            return Some(Problem::new(ProblemCode::JobFailing, Subject::Job(job.id.to_string()), message));
        }
        let (what, since) = failed_runs(state, job, now).or_else(|| retrying_run(state, job, now))?;
        let message = format!("{what}; 'platformd job logs {}' shows its output", job.id);
        let problem = Problem::new(ProblemCode::JobFailing, Subject::Job(job.id.to_string()), message);
        Some(Problem { since: Some(since.to_string()), ..problem })
    });
    notices.take(NOTICES_MAX).collect()
}

fn failed_runs(state: &ClusterState, job: &JobRow, now: Timestamp) -> Option<(String, Timestamp)> {
    let repeats = job.schedules.iter().any(|row| row.schedule.enabled);
    let mut runs = state.latest_failed_runs(job);
    let latest = runs.next().filter(|run| repeats || now.since(run.ended_at) <= FAILURE_SHOWN_FOR)?;
    let (count, first) = runs.fold((1, latest), |(count, _), run| (count + 1, run));
    let runs = if count == 1 { "its last run".to_owned() } else { format!("its last {count} runs") };
    Some((format!("{runs} failed: {}", latest.failure.as_deref()?), first.ended_at))
}

/// With the restart policy `ON_FAILURE`, a run may never end.
fn retrying_run(state: &ClusterState, job: &JobRow, now: Timestamp) -> Option<(String, Timestamp)> {
    let run = state.active_runs(&job.id).find(|run| {
        run.failures >= RETRIES_MIN && run.delay.is_some_and(|it| now.since(it.until()) < RETRY_SHOWN_FOR)
    })?;
    let message = format!(
        "run {} has failed {} times, and is retried: {}",
        run.id,
        run.failures,
        run.tasks.back()?.message
    );
    Some((message, run.created_at))
}

/// Apps that still have the configuration to which an automatic rollback has returned them, the latest first.
pub(super) fn rolled_back_upgrades(state: &ClusterState, now: Timestamp) -> Vec<Problem> {
    let notice = |ended: &EndedDeployment| {
        let DeploymentOutcome::Failed { reason } = &ended.outcome else { return None };
        let id = ended.replaced_by.as_ref()?;
        let has_ended = || state.ended_deployments.values().map(|it| &it.deployment).find(|it| it.id == *id);
        let rollback = state.deployments.get(id).map(|row| &**row).or_else(has_ended)?;
        // A migration without an earlier version ends its deployment, and is then listed as failing.
        let app = state.restored_apps(rollback).next()?;
        if state.current(app)?.last_config_change > rollback.version
            || now.since(ended.at) > FAILURE_SHOWN_FOR
        {
            return None;
        }
        let message = format!("its upgrade was rolled back, because {reason}");
        let problem = Problem::new(ProblemCode::UpgradeRolledBack, Subject::App(app.to_string()), message);
        Some(Problem { cause: Some(reason.clone()), since: Some(ended.at.to_string()), ..problem })
    };
    let notices: Vec<Problem> = state.ended_deployments.values().filter_map(|ended| notice(ended)).collect();
    let mut notices: Vec<Problem> = notices.into_iter().rev().take(NOTICES_MAX).collect();
    // A user's rollback leaves no failed deployment, and the data stays as it is after a day, too.
    let gate = Gate::new(state, state.now);
    for (app, _) in state.order.runs.iter().filter(|(app, _)| gate.has_hidden_failed_run(app)) {
        let subject = Subject::App(app.to_string());
        if notices.len() < NOTICES_MAX
            && notices.iter().all(|notice| notice.subject.as_ref() != Some(&subject))
        {
            let message = "its last run failed or was aborted; check the data that it may have changed before the next deploy";
            notices.push(Problem::new(ProblemCode::UpgradeRolledBack, subject, message.to_owned()));
        }
    }
    notices
}

pub(super) fn long_data_work(state: &ClusterState, only: Option<&AppId>, now: Timestamp) -> Vec<Problem> {
    let notices = state.apps_at(only).filter_map(|app| {
        let message = state.describe_long_work(app, now)?;
        let problem = Problem::new(ProblemCode::LongDataWork, Subject::App(app.to_string()), message);
        Some(Problem { since: state.data_work_since(app).map(|at| at.to_string()), ..problem })
    });
    notices.take(NOTICES_MAX).collect()
}

pub(super) fn apps_on_one_host(
    state: &ClusterState,
    only: Option<&AppId>,
    ineligible_agents: &IneligibleAgents,
    strategy: Strategy,
    now: Timestamp,
) -> Vec<Problem> {
    let apps = state.apps_at(only).filter_map(|app| Some((app, only_host(state, app, strategy)?)));
    let checked = apps.take((AGENT_CHECKS_MAX / state.agents.len().max(1)).max(NOTICES_MAX));
    let movable = checked.filter(|(app, host)| fits_on_other_host(state, app, host, ineligible_agents, now));
    let notices = movable.map(|(app, host)| {
        let message = format!("all its instances are on {host}; 'platformd rebalance --apply' spreads them");
        Problem::new(ProblemCode::AppOnOneHost, Subject::App(app.to_string()), message)
    });
    notices.take(NOTICES_MAX).collect()
}

/// Agents on which at least two apps fail to start that run on others.
pub(super) fn agents_failing_starts(state: &ClusterState, now: Timestamp) -> Vec<Problem> {
    let mut by_agent: BTreeMap<&AgentId, Vec<(&AppId, &FailedStarts)>> = BTreeMap::new();
    for row in state.apps.values() {
        let failed = row.failed_starts.iter().filter(|it| it.is_avoided(now));
        for failed in failed.filter(|it| state.runs_elsewhere(&row.id, &it.agent, now)) {
            by_agent.entry(&failed.agent).or_default().push((&row.id, failed));
        }
    }
    let notices = by_agent.into_iter().filter(|(_, apps)| apps.len() >= 2).filter_map(|(agent, apps)| {
        let row = state.agents.get(agent).filter(|_| !state.drains.contains(agent))?;
        let (app, latest) = apps.iter().max_by_key(|(_, failed)| failed.at)?;
        let names: Vec<&str> = apps.iter().take(NAMED_APPS_MAX).map(|(app, _)| app.as_str()).collect();
        let (names, host) = (names.join(", "), &row.info.hostname);
        let message = format!(
            "{} apps fail to start here and run elsewhere, such as {names}; last failure of {app}: {}; repair it, or run \
             'platformd agents drain {host}'",
            apps.len(),
            latest.message
        );
        let problem = Problem::new(ProblemCode::AgentFailingStarts, Subject::Agent(host.clone()), message);
        Some(Problem { agent_id: Some(agent.to_string()), since: Some(latest.at.to_string()), ..problem })
    });
    notices.take(NOTICES_MAX).collect()
}

/// What the status says about the volumes of an agent.
pub(super) fn volume_notes(state: &ClusterState, agent: &AgentId, has_disk_pressure: bool) -> Vec<String> {
    let status = |row: &VolumeRow| state.volume_status(agent, &row.instance);
    let mut problems = Vec::new();
    let unused = state.volumes_on(agent).filter(|row| has_disk_pressure && status(row).is_restorable());
    let bytes = unused.fold(0_u64, |sum, row| sum.saturating_add(row.bytes()));
    problems.extend((bytes > 0).then(|| {
        format!(
            "purging deleted and unclaimed volumes would free {} (platformd volumes list)",
            format_size(bytes)
        )
    }));
    let mut unclaimed: Vec<_> =
        state.volumes_on(agent).filter(|row| status(row) == VolumeStatus::Unclaimed).collect();
    unclaimed.retain(|row| state.recoveries.running_for(&row.instance).is_none());
    let project_of = |row: &VolumeRow| {
        let project = row.instance.parse_app()?;
        (state.project_volumes.get(&project)?.volume == row.instance).then_some(project)
    };
    problems.extend(
        unclaimed
            .iter()
            .filter_map(|row| project_of(row))
            .take(NAMED_VOLUMES_MAX)
            .map(|project| format!("has an unclaimed volume of {project}, which uses it once you deploy it")),
    );
    unclaimed.retain(|row| project_of(row).is_none());
    let was_given_up = |row: &mut &VolumeRow| {
        let mut switched = state.recoveries.ended.values().filter(|it| it.phase == RecoveryPhase::Switched);
        switched.any(|it| it.was_absent && it.replaced.as_ref() == Some(&row.instance))
    };
    let given_up: Vec<&VolumeRow> = unclaimed.extract_if(.., was_given_up).collect();
    let returned = given_up.into_iter().filter(|row| state.absence(agent, &row.instance).is_none());
    problems.extend(returned.take(NAMED_VOLUMES_MAX).filter_map(|row| {
        let (name, owner) = (row.instance.short(), row.instance.parse_app()?);
        if row.has_unknown_task {
            return Some(format!("is back, and is stopping the tasks that use the replaced volume {name} of {owner}"));
        }
        Some(format!(
            "is back with the replaced volume {name} of {owner}, which may have newer data than the backup; save it with \
             'platformd volumes export {name} FILE', or delete it with 'platformd volumes purge {name}'"
        ))
    }));
    let name = |row: &&VolumeRow| Some(format!("{} of {}", row.instance.short(), row.instance.parse_app()?));
    let mut names: Vec<String> = unclaimed.iter().take(NAMED_VOLUMES_MAX).filter_map(name).collect();
    names.extend(
        (unclaimed.len() > NAMED_VOLUMES_MAX)
            .then(|| format!("{} more", unclaimed.len() - NAMED_VOLUMES_MAX)),
    );
    // Under the brake, these commands are refused, and its release may give the volumes to their apps.
    let advice =
        if state.is_braked_after_restore() { "" } else { "; use 'platformd volumes restore' or 'purge'" };
    problems
        .extend((!names.is_empty()).then(|| format!("has unclaimed volumes: {}{advice}", names.join(", "))));
    problems
}

/// Apps with a host name that does not answer although instances may be ready.
pub(super) fn unserved_hosts(
    state: &ClusterState,
    only: Option<&AppId>,
    ingresses: &Ingresses,
) -> Vec<(AppId, String)> {
    let problem = |app: &AppId| {
        ingresses.hosts_of(state, app).into_iter().filter(|host| host.is_from_label).find_map(|host| {
            let problem = host.problem.filter(|problem| {
                ![HostProblemCode::NoInstance, HostProblemCode::Braked].contains(&problem.code)
            })?;
            Some((app.clone(), format!("host {}{} {}", host.host, host.path, problem.message)))
        })
    };
    state.apps_at(only).filter_map(problem).take(HOSTS_MAX).collect()
}

/// The certificates in `state` for the hosts of the apps in `visible`.
pub(super) fn certificates(
    state: &ClusterState,
    visible: &ClusterState,
    only: Option<&AppId>,
    now: Timestamp,
) -> Vec<Problem> {
    let hosts = host_statuses(state, visible.apps_at(only), now);
    let problems = hosts.iter().filter(|status| status.needs_attention()).filter_map(|status| {
        let code = if status.expires_soon {
            ProblemCode::CertificateExpiring
        } else {
            ProblemCode::CertificateOrderFailed
        };
        Some(Problem::new(code, Subject::App(status.apps.first()?.to_string()), status.note()?))
    });
    problems.take(NOTICES_MAX).collect()
}

pub(super) fn unreadable_secrets(state: &ClusterState, is_locked: bool) -> Option<String> {
    if is_locked {
        return Some(format!("tasks that need a secret cannot start: {}", KeyringError::Locked));
    }
    let is_lost = |name: &&String| secret_storage(state, name, false) == SecretStorage::Unreadable;
    let lost = state.secrets.iter().map(|(name, _)| name).filter(is_lost).count();
    let is_lost = |row: &SettingRow| row.secret.as_ref().is_some_and(|it| state.has_lost_key_of(it));
    if lost == 0 && state.settings.values().any(|row| is_lost(row)) {
        return Some(
            "log-sink, backup-to or a registry login was lost with an earlier data key; set them again"
                .to_owned(),
        );
    }
    (lost > 0).then(|| {
        format!("secrets were lost with an earlier data key ({lost}); set those that 'platformd secret list' shows as unreadable")
    })
}

/// The links that are down.
pub(super) fn unreachable_datacenters(links: &[DatacenterInfo]) -> Vec<Problem> {
    let problem = |info: DatacenterInfo| {
        let (code, subject) = (ProblemCode::DatacenterUnreachable, Subject::Datacenter(info.name));
        Some(Problem { since: info.last_contact_at, ..Problem::new(code, subject, info.problem?) })
    };
    links.iter().cloned().filter_map(problem).collect()
}
