//! The state of the cluster in numbers, and everything that needs attention.
//!
//! This module is pure: what is not in the state comes in [`LeaderFacts`].
//!
//! A new kind of problem needs a [`ProblemCode`] and a line in [`other_problems`]. Clients show codes that they do not know.

mod absent_data;
mod closed_ports;
mod error_rates;
mod image_volumes;
mod kept_volumes;
mod machines;
mod masters;
mod memory_kills;
mod notices;
mod removed_agents;
mod settings;
mod stored_images;
mod udp_ports;
mod volume_backups;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::closed_ports::closed_port_notes;
pub use self::closed_ports::{ClosedPorts, by_port, closed_port_note, hostname};
pub use self::error_rates::{AppErrors, RequestErrors, is_upgrade_held, periods_around_upgrade};
pub use self::machines::machine_infos;
pub use self::masters::KnownMaster;
pub use self::stored_images::LackingBlobs;
use super::app_health::health_from_tallies;
use super::{AppHealth, InstanceTallies};
use platformd_base::store::View;
use platformd_core::api_types::brake::BrakeStatus;
use platformd_core::api_types::datacenters::DatacenterInfo;
use platformd_core::api_types::status::{ClusterStatus, Problem, ProblemCode, Subject};
use platformd_core::api_types::usage::CpusAndMemory;
use platformd_core::domain::group::is_in_group;
use platformd_core::domain::machine_usage::MachineUsage;
use platformd_core::domain::{AgentId, AgentStatus, AppId, Scalar, Strategy, Timestamp, name_for_address};
use platformd_core::endpoints::{ClosedPort, Ingresses};
use platformd_core::planner::unready_reason;
use platformd_core::policy::gate::Gate;
pub use platformd_core::responses::agents::summarize_hostnames;
use platformd_core::scheduler::{Explanation, IneligibleAgents, agent_status, drain_status, explain};
use platformd_core::state::{AgentAvailability, AgentRow, ClusterState, DeploymentRow};

/// Maximum number of apps whose problem is explained. Each explanation takes a pass over all agents.
const EXPLAINED_APPS_MAX: usize = 20;
/// Maximum number of agents that are listed with their problem.
const AGENT_PROBLEMS_MAX: usize = 20;
/// Maximum number of closed service ports that are listed.
const CLOSED_PORTS_MAX: usize = 20;

/// Computes the status of the whole cluster from its state, as this master sees it now. May take long.
pub type StatusSource = Arc<dyn Fn(&ClusterState, &mut InstanceTallies) -> ClusterStatus + Send + Sync>;

/// What a master knows besides the state that the caller may see. A standby knows only a part of it.
pub struct LeaderFacts {
    /// The state of all scopes. Certificates and secrets are checked in it.
    pub whole_state: View,
    /// The address of this master's API.
    pub local_master: String,
    /// Placement strategy of apps that do not set one.
    pub strategy: Strategy,
    pub ineligible_agents: IneligibleAgents,
    /// Service ports on which the proxies of agents do not listen.
    pub closed_ports: Vec<(AgentId, ClosedPort)>,
    /// `None` on a standby.
    pub ingresses: Option<Ingresses>,
    pub request_errors: RequestErrors,
    pub masters: Vec<KnownMaster>,
    pub agent_usage: BTreeMap<AgentId, Arc<MachineUsage>>,
    pub lacking_blobs: Vec<LackingBlobs>,
    /// The address of the API and the current time of each master whose clock is known.
    pub clocks: Vec<(String, Timestamp)>,
    pub linked_datacenters: Vec<DatacenterInfo>,
    /// Why the scheduled backups of this master need attention.
    pub backup_problem: Option<String>,
    /// Whether this master cannot decrypt the secrets of `whole_state`.
    pub is_keyring_locked: bool,
    /// The agents that this master cannot reach, each with the address that it has tried.
    pub unreached_agents: BTreeMap<AgentId, String>,
    /// The keys with which removed agents have recently called.
    pub revoked_keys_in_use: Vec<String>,
    /// The receivers of notifications that this master cannot reach, each with the reason.
    pub failing_receivers: Vec<(String, String)>,
}

/// For a token with a scope, `state` has only that scope. `now` is the time of this master's clock.
pub fn cluster_status(
    state: &ClusterState,
    tallies: &mut InstanceTallies,
    facts: &LeaderFacts,
    now: Timestamp,
) -> ClusterStatus {
    status(state, None, tallies, facts, now, EXPLAINED_APPS_MAX).0
}

/// As [`cluster_status`], with the numbers of apps, instances and deployments and the problems of one app or group. The limits of the lists
/// then count only its apps.
pub fn status_of_apps(
    state: &ClusterState,
    id: &AppId,
    facts: &LeaderFacts,
    now: Timestamp,
) -> ClusterStatus {
    let (mut status, _) =
        status(state, Some(id), &mut InstanceTallies::default(), facts, now, EXPLAINED_APPS_MAX);
    let is_own = |app: &str| app == id.as_str() || is_in_group(app, id.as_str());
    let has_own = |row: &&Arc<DeploymentRow>| {
        let mut apps = row.plan.steps.iter().flat_map(|step| &step.actions).map(|action| &action.app);
        apps.any(|app| is_own(app.as_str()) && state.apps.get(app).is_some())
    };
    status.deployments = state.deployments.values().filter(has_own).count();
    status.problems.retain(|it| matches!(&it.subject, Some(Subject::App(app)) if is_own(app)));
    status
}

/// The number of problems with each code, including the agents and apps that [`cluster_status`] leaves out.
pub fn problem_counts(
    state: &ClusterState,
    tallies: &mut InstanceTallies,
    facts: &LeaderFacts,
    now: Timestamp,
) -> BTreeMap<ProblemCode, u64> {
    let (status, left_out) = status(state, None, tallies, facts, now, 0);
    let mut counts: BTreeMap<ProblemCode, u64> = ProblemCode::ALL.iter().map(|code| (*code, 0)).collect();
    for code in status.problems.iter().map(|problem| problem.code).chain(left_out) {
        *counts.entry(code).or_default() += 1;
    }
    counts
}

/// Also returns the codes of the agents and apps that are not listed.
fn status(
    state: &ClusterState,
    only: Option<&AppId>,
    tallies: &mut InstanceTallies,
    facts: &LeaderFacts,
    local_time: Timestamp,
    explained_max: usize,
) -> (ClusterStatus, Vec<ProblemCode>) {
    let (ineligible_agents, now) = (&facts.ineligible_agents, local_time.max(state.now));
    let mut status = ClusterStatus {
        index: state.index,
        apps: state.apps_at(only).count(),
        deployments: state.deployments.len(),
        brake: BrakeStatus::of(state),
        lacks_recovery_key: state.data_key().is_some() && !state.has_recovery_key(),
        ..ClusterStatus::default()
    };
    status.problems.extend(status.brake.iter().flat_map(BrakeStatus::problems));
    status.problems.extend(facts.masters.iter().filter_map(KnownMaster::problem));
    let mut left_out = add_agents(&mut status, state, ineligible_agents);
    status.problems.extend(absent_data::problems(state, now));
    let mut apps = health_from_tallies(state, tallies, only, now);
    status.placeholder_cpus = placeholder_cpus(state, only, tallies);
    for app in &apps {
        status.instances.desired += app.desired;
        status.instances.ready += app.ready;
        status.apps_not_ready += usize::from(app.ready < app.desired);
        let not_listening = app.not_listening.len().min(app.ready);
        status.instances.not_listening += not_listening;
        status.apps_not_listening += usize::from(app.ready == app.desired && not_listening > 0);
    }
    apps.retain(|app| app.problem.is_some());
    apps.sort_by_key(|app| app.problem);
    status.problems_left_out = if only.is_none() { left_out.len() } else { 0 };
    for code in apps.iter().skip(explained_max).filter_map(|app| app.problem) {
        status.problems_left_out += usize::from(code.is_urgent_for_app());
        left_out.push(code);
    }
    status.problems.extend(apps.iter().take(explained_max).filter_map(|app| {
        app_problem(state, app, &explain(state, app.app, ineligible_agents, now, facts.strategy)?, now)
    }));
    status.problems.extend(notices::rolled_back_upgrades(state, now));
    status.problems.extend(memory_kills::problems(state, now));
    status.problems.extend(notices::long_data_work(state, only, now));
    status.problems.extend(notices::failing_jobs(state, now));
    status.problems.extend(notices::agents_failing_starts(state, now));
    status.problems.extend(other_problems(state, only, facts, local_time));
    status.problems.extend(notices::apps_on_one_host(state, only, ineligible_agents, facts.strategy, now));
    for problem in &mut status.problems {
        let agent = problem.agent_id.as_deref().and_then(|id| state.agents.get(&AgentId::new(id)));
        let name = agent.and_then(|row| name_for_address(row.machine_name(), &row.info.hostname));
        problem.machine = name.map(str::to_owned);
    }
    (status, left_out)
}

fn placeholder_cpus(
    state: &ClusterState,
    only: Option<&AppId>,
    tallies: &mut InstanceTallies,
) -> Option<f64> {
    let services =
        state.apps_at(only).filter(|app| state.current(app).is_some_and(|it| it.spec.has_placeholder_cpus()));
    services.filter_map(|app| tallies.of_app(app).cpus).reduce(Scalar::plus).map(Scalar::to_f64)
}

/// Returns the codes of the agents that are not listed.
fn add_agents(
    status: &mut ClusterStatus,
    state: &ClusterState,
    ineligible_agents: &IneligibleAgents,
) -> Vec<ProblemCode> {
    let (mut left_out, listed_max) = (Vec::new(), status.problems.len() + AGENT_PROBLEMS_MAX);
    let (mut totals, mut used) = ([Scalar::default(); 2], [Scalar::default(); 2]);
    for row in state.agents.values() {
        let (connection, drain) = (agent_status(row, ineligible_agents), drain_status(state, &row.info.id));
        let is_ready = connection == AgentStatus::Ready;
        *status
            .agents
            .entry(drain.filter(|_| is_ready).unwrap_or(connection.as_str()).to_owned())
            .or_default() += 1;
        if connection != AgentStatus::Unreachable {
            *status.agent_versions.entry(row.info.version.clone()).or_default() += 1;
            for (sum, amounts) in [(&mut totals, &row.info.totals), (&mut used, &row.used)] {
                *sum = [sum[0].plus(amounts.cpus), sum[1].plus(amounts.mem)];
            }
        }
        // A drained agent may be switched off.
        let is_missing = !is_ready && drain != Some("drained");
        let absence = is_missing.then(|| format!("is {connection}"));
        let mut messages: Vec<String> =
            absence.into_iter().chain(row.conditions.messages().cloned()).collect();
        messages.extend((is_ready && !row.info.is_supported()).then(|| {
            format!(
                "runs {}, which is too old; it keeps its tasks, but gets no new ones and no routes until you upgrade it",
                row.info.version
            )
        }));
        messages.extend(notices::volume_notes(state, &row.info.id, row.conditions.disk_pressure.is_some()));
        if messages.is_empty() {
            continue;
        }
        let code = if is_missing { ProblemCode::AgentUnavailable } else { ProblemCode::AgentCondition };
        if status.problems.len() >= listed_max {
            left_out.push(code);
            continue;
        }
        status.problems.push(Problem {
            since: unreachable_since(row).filter(|_| is_missing),
            agent_id: Some(row.info.id.to_string()),
            ..Problem::new(code, Subject::Agent(row.info.hostname.clone()), messages.join("; "))
        });
    }
    [status.totals, status.used] =
        [totals, used].map(|[cpus, mem]| CpusAndMemory { cpus: cpus.to_f64(), mem: mem.to_f64() });
    left_out
}

/// Describes an app's problem in one line: missing instances, failing tasks or an unfinished upgrade.
fn app_problem(
    state: &ClusterState,
    health: &AppHealth<'_>,
    explanation: &Explanation,
    now: Timestamp,
) -> Option<Problem> {
    let (app, counts) = (health.app, &explanation.instances);
    let pending = counts.pending + counts.replacements;
    let states = [
        (pending, "pending"),
        (counts.starting, "starting"),
        (counts.unhealthy, "not healthy"),
        (counts.unreachable, "unreachable"),
    ];
    let states =
        states.iter().filter(|(count, _)| *count > 0).map(|(count, state)| format!(", {count} {state}"));
    let mut message = format!("{} desired{}", counts.desired, states.collect::<String>());
    let gate = Gate::new(state, now);
    let failed_run = "its last run failed or was aborted, and may have changed data";
    let down_since = health.since.filter(|_| health.problem == Some(ProblemCode::AppDown));
    let causes = [
        down_since.map(|at| {
            let why = unready_reason(state, app, now).map(|why| format!(": {why}")).unwrap_or_default();
            let minutes = now.since(at).as_secs() / 60;
            format!("is down, since its upgrade has had no ready instance for {minutes} min{why}; see 'platformd logs {app}'")
        }),
        state.is_paused(app).then(|| format!("its upgrade is paused; 'platformd resume {app}' continues it")),
        (health.problem == Some(ProblemCode::UpgradeCancelled) && state.has_outdated_instances(app)).then(|| {
            format!(
                "its upgrade was cancelled, and instances still have an earlier definition; repeat the change to finish it, \
                 or undo it with 'platformd rollback {app}'"
            )
        }),
        (health.failure.is_none() && gate.has_failed_last_run(app)).then(|| failed_run.to_owned()),
        gate.may_change(app).describe(state, app).map(|text| format!("it {text}")),
        explanation.why_no_agent_fits().filter(|_| pending > 0),
        health.failure.map(|it| {
            let host = state.label_or(&it.agent, &it.hostname);
            format!("last failure {} s ago on {host}: {}", now.since(it.at).as_secs(), it.message)
        }),
    ];
    let cause = causes.into_iter().flatten().reduce(|all, next| format!("{all}; {next}"));
    message.extend(cause.as_ref().map(|cause| format!("; {cause}")));
    let since = health.since.map(|at| at.to_string());
    Some(Problem { cause, since, ..Problem::new(health.problem?, Subject::App(app.to_string()), message) })
}

/// Each source limits the number of its problems. For a token with a scope, `state` has only that scope.
fn other_problems(
    state: &ClusterState,
    only: Option<&AppId>,
    facts: &LeaderFacts,
    now: Timestamp,
) -> Vec<Problem> {
    let closed_ports = closed_port_notes(state, facts.closed_ports.clone()).into_iter();
    let closed_ports = closed_ports
        .map(|(app, note)| Problem::new(ProblemCode::ServicePortClosed, Subject::App(app.to_string()), note));
    let of_master = |code, message| Problem::new(code, Subject::Master(facts.local_master.clone()), message);
    let mut problems: Vec<Problem> = closed_ports.take(CLOSED_PORTS_MAX).collect();
    let hosts =
        facts.ingresses.as_ref().map(|it| notices::unserved_hosts(state, only, it)).unwrap_or_default();
    let of_host = |(app, note): (AppId, String)| {
        Problem::new(ProblemCode::HostNotServed, Subject::App(app.to_string()), note)
    };
    problems.extend(hosts.into_iter().map(of_host));
    problems.extend(machines::problems(state, &facts.agent_usage, &facts.masters));
    problems.extend(udp_ports::problems(state, only));
    problems.extend(error_rates::problems(state, &facts.request_errors));
    problems.extend(notices::certificates(&facts.whole_state, state, only, now));
    problems.extend(notices::wrong_clocks(facts.clocks.clone()));
    problems.extend(notices::unreachable_datacenters(&facts.linked_datacenters));
    problems.extend(notices::unreachable_runs(state));
    problems.extend(notices::unused_keys(state, &facts.masters));
    problems.extend(removed_agents::problems(state, &facts.revoked_keys_in_use));
    problems.extend(settings::problems(state, facts));
    problems.extend(image_volumes::problems(state, &facts.whole_state));
    problems.extend(stored_images::problems(state, &facts.lacking_blobs, now));
    problems.extend(volume_backups::problems(state, only, now));
    problems.extend(kept_volumes::problems(state));
    problems
        .extend(facts.backup_problem.clone().map(|message| of_master(ProblemCode::BackupFailing, message)));
    problems.extend(facts.failing_receivers.iter().map(|(receiver, reason)| {
        let message = format!("{reason}; 'platformd notify test' tries again");
        Problem::new(ProblemCode::ReceiverFailing, Subject::Cluster(receiver.clone()), message)
    }));
    let unreadable = notices::unreadable_secrets(&facts.whole_state, facts.is_keyring_locked);
    problems.extend(unreadable.map(|message| of_master(ProblemCode::SecretsUnreadable, message)));
    problems
}

pub fn unreachable_since(row: &AgentRow) -> Option<String> {
    match row.availability {
        AgentAvailability::Registered => None,
        AgentAvailability::Unreachable { since } => Some(since.to_string()),
    }
}
