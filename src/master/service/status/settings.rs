//! Settings that differ between masters or do not work on a machine, and agents at a wrong address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{KnownMaster, LeaderFacts};
use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::{AgentStatus, MasterReport, Setting};
use platformd_core::scheduler::agent_status;
use platformd_core::state::{AgentRow, ClusterState, InstanceRow};

/// Maximum number of problems of agents, of each kind.
const AGENT_PROBLEMS_MAX: usize = 20;

/// The messages have no values, which only admins may read.
pub(super) fn problems(state: &ClusterState, facts: &LeaderFacts) -> Vec<Problem> {
    let of_agent = |code, row: &AgentRow, message| Problem {
        agent_id: Some(row.info.id.to_string()),
        ..Problem::new(code, Subject::Agent(row.info.hostname.clone()), message)
    };
    let ready = || {
        state.agents.values().filter(|row| agent_status(row, &facts.ineligible_agents) == AgentStatus::Ready)
    };
    let failing = ready().flat_map(|row| {
        agent_failures(state, row)
            .into_iter()
            .map(move |message| of_agent(ProblemCode::SettingFailing, row, message))
    });
    let unreached = ready().filter_map(|row| {
        let message = format!(
            "is connected, but cannot be reached at {}, so requests to its tasks may fail, too; check its firewall, or \
             run 'platformd doctor' on its machine",
            facts.unreached_agents.get(&row.info.id)?
        );
        Some(of_agent(ProblemCode::AgentAddressUnreachable, row, message))
    });
    let open =
        ready().filter_map(|row| Some(of_agent(ProblemCode::PrivatePortOpen, row, open_ports(state, row)?)));
    let mut problems = master_problems(state, &facts.masters);
    problems.extend(open.take(AGENT_PROBLEMS_MAX));
    problems.extend(failing.take(AGENT_PROBLEMS_MAX).chain(unreached.take(AGENT_PROBLEMS_MAX)));
    problems
}

fn open_ports(state: &ClusterState, row: &AgentRow) -> Option<String> {
    let reason = row.info.firewall_problem.as_ref()?;
    let is_private = |row: &&InstanceRow| {
        state.app_version_of(row).is_some_and(|it| it.spec.private_host_ports().next().is_some())
    };
    let apps: BTreeSet<&str> =
        state.live_instances_on(&row.info.id).filter(is_private).map(|row| row.app.as_str()).collect();
    let more = if apps.len() > 1 { format!(" and {} more", apps.len() - 1) } else { String::new() };
    Some(format!("the private ports of {}{more} are open to all here: {reason}", apps.first()?))
}

fn failure(setting: &str, reason: &str) -> String {
    format!("{setting} does not work here: {reason}")
}

fn agent_failures(state: &ClusterState, row: &AgentRow) -> Vec<String> {
    let info = &row.info;
    let is_local =
        info.hostname == "localhost" || info.hostname.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    let reported =
        row.machine.iter().flat_map(|it| &it.problems).map(|(setting, reason)| failure(setting, reason));
    let no_proxy = (state.guards_ports() && !info.has_proxy && !is_local).then(|| {
        let reason = "the ports of its tasks are open to all; remove proxy = \"off\" from its settings";
        failure(Setting::AssignedPorts.name(), reason)
    });
    reported.chain(no_proxy).collect()
}

fn master_problems(state: &ClusterState, masters: &[KnownMaster]) -> Vec<Problem> {
    let reachable = masters.iter().filter(|known| known.is_reachable);
    let reports: BTreeMap<&str, &MasterReport> =
        reachable.filter_map(|known| Some((known.master.http.as_str(), known.report.as_deref()?))).collect();
    let mut problems = Vec::new();
    for (address, report) in &reports {
        let problem = |code, message| Problem::new(code, Subject::Master((*address).to_owned()), message);
        let failures = report.machine.problems.iter().map(|(setting, reason)| failure(setting, reason));
        problems.extend(failures.map(|message| problem(ProblemCode::SettingFailing, message)));
        let differences =
            Setting::ALL.into_iter().filter_map(|setting| difference(state, setting, report, &reports));
        problems.extend(differences.map(|message| problem(ProblemCode::SettingDiffers, message)));
    }
    problems
}

/// Why the setting would change if the master of `report` became the leader.
fn difference(
    state: &ClusterState,
    setting: Setting,
    report: &MasterReport,
    all: &BTreeMap<&str, &MasterReport>,
) -> Option<String> {
    let own = report.own_settings.get(setting.name());
    if let Some(shared) = state.setting(setting) {
        let advice = "remove it from the settings of this master, and restart it";
        let differs = *own? != setting.summary(shared);
        return differs
            .then(|| format!("has its own {setting}, which differs from that of the cluster; {advice}"));
    }
    let (address, theirs) =
        all.iter().find_map(|(address, it)| Some((address, it.own_settings.get(setting.name())?)))?;
    let advice = format!("set it for all with 'platformd settings set {setting} VALUE'");
    match own {
        None => Some(format!("has no {setting}, but master {address} has; {advice}")),
        Some(own) if own == theirs || setting.is_path() => None,
        Some(_) => Some(format!("has another {setting} than master {address}; {advice}")),
    }
}
