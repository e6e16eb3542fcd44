//! Tables of agents and masters, as `agents list` and `members list` print them.

use super::screen::Screen;
use super::table::{Column, Width, age, column, format_table, join, or_dash, rounded};
use super::versions::differences;
use platformd_core::api_types::agents::Agent;
use platformd_core::api_types::members::Member;
use platformd_core::domain::{Address, Timestamp, name_for_address};

// Without doc comments on the variants clap prints a shorter help.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    #[default]
    Table,
    Wide,
    Json,
}

/// Characters of an agent's id in the default table. Commands accept an id that is shortened to this length.
pub(crate) const AGENT_ID_CHARS: usize = 8;

/// Port ranges that are listed before "and N more".
const PORT_RANGES_MAX: usize = 3;

const AGENT_COLUMNS: &[Column<Agent>] = &[
    column("NAME", Width::Shrinks, |agent, _| agent.hostname.clone()),
    column("MACHINE", Width::UnlessEmpty, |agent, _| machine(agent.machine.as_deref(), &agent.hostname)),
    column("ID", Width::NarrowOnly, |agent, _| agent.id.chars().take(AGENT_ID_CHARS).collect()),
    column("STATUS", Width::Status, |agent, _| agent.status.clone()),
    column("DRAIN", Width::Status, drain),
    column("CPU", Width::Full, |agent, _| format!("{}/{}", agent.used.cpus, agent.totals.cpus)),
    column("MEM", Width::Full, |agent, _| mebibytes_of(agent.used.mem, agent.totals.mem)),
    column("TASKS", Width::Full, |agent, _| agent.tasks.to_string()),
    column("ATTRIBUTES", Width::Shrinks, |agent, _| {
        join(agent.attributes.iter().map(|(name, value)| format!("{name}:{}", or_dash(value))), ";")
    }),
    column("AGE", Width::Full, |agent, now| age(&agent.first_registered_at, now)),
    column("DISK", Width::WideOnly, |agent, _| mebibytes_of(agent.used.disk, agent.totals.disk)),
    column("GPU", Width::WideOnly, |agent, _| format!("{}/{}", agent.used.gpus, agent.totals.gpus)),
    column("PORTS", Width::WideOnly, |agent, _| shorten_port_ranges(&agent.totals.ports)),
    column("HTTP", Width::WideOnly, |agent, _| agent.http.clone()),
    column("VERSION", Width::WideOnly, |agent, _| agent.version.clone()),
    column("ID", Width::WideOnly, |agent, _| agent.id.clone()),
];

const MEMBER_COLUMNS: &[Column<Member>] = &[
    column("ID", Width::Full, |member, _| member.id.clone()),
    column("ROLE", Width::Full, |member, _| role(member).to_owned()),
    column("STATUS", Width::Status, |member, _| {
        if member.is_reachable { "reachable" } else { "unreachable" }.to_owned()
    }),
    column("CLUSTER", Width::Shrinks, |member, _| member.cluster.clone()),
    column("MACHINE", Width::UnlessEmpty, |member, _| {
        machine(member.machine.as_deref(), Address::parse(&member.cluster).as_ref().map_or("", Address::host))
    }),
    column("HTTP", Width::Shrinks, |member, _| {
        member.https.as_ref().map_or_else(|| member.http.clone(), |https| format!("https://{https}"))
    }),
    column("VERSION", Width::WideOnly, |member, _| member.version.clone().unwrap_or_default()),
];

/// Conditions, such as a full disk, follow the table.
pub(crate) fn format_agents(
    agents: &[Agent],
    now: Timestamp,
    format: OutputFormat,
    screen: &Screen,
) -> String {
    let mut rows: Vec<&Agent> = agents.iter().collect();
    rows.sort_by_key(|agent| (&agent.hostname, &agent.id));
    let mut output = format_table(rows, AGENT_COLUMNS, now, format, screen);
    for agent in agents {
        output.extend(agent.conditions.iter().map(|condition| format!("{}: {condition}\n", agent.hostname)));
    }
    output + &differences(agents.iter().map(|agent| (agent.hostname.as_str(), agent.version.as_str())))
}

pub(crate) fn format_members(members: &[Member], format: OutputFormat, screen: &Screen) -> String {
    let mut rows: Vec<&Member> = members.iter().collect();
    rows.sort_by_key(|member| &member.id);
    let versions =
        members.iter().filter_map(|member| Some((member.cluster.as_str(), member.version.as_deref()?)));
    format_table(rows, MEMBER_COLUMNS, Timestamp::default(), format, screen) + &differences(versions)
}

/// Why these masters cannot handle requests; `None` if they can.
pub(crate) fn quorum_problem(members: &[Member]) -> Option<String> {
    let voters = || members.iter().filter(|member| member.is_voter);
    let (reachable, all) = (voters().filter(|member| member.is_reachable).count(), voters().count());
    if 2 * reachable <= all {
        Some(format!(
            "no majority: {reachable} of {all} masters reachable; start the others with their data directories"
        ))
    } else if !voters().any(|member| member.is_leader) {
        Some("the masters have no leader yet; try again in a few seconds".to_owned())
    } else {
        None
    }
}

/// `512Mi/4Gi`
pub(crate) fn mebibytes_of(used: f64, total: f64) -> String {
    format!("{}/{}", mebibytes(used), mebibytes(total))
}

/// `512Mi` or `15.6Gi`, as kubectl writes memory.
pub(crate) fn mebibytes(amount: f64) -> String {
    const MIB_PER_GIB: f64 = 1024.0;
    if amount == 0.0 {
        "0".to_owned()
    } else if amount < MIB_PER_GIB {
        format!("{}Mi", amount.ceil())
    } else {
        format!("{}Gi", (amount / MIB_PER_GIB * 10.0).round() / 10.0)
    }
}

/// The name of a machine that others know by an IP address.
fn machine(name: Option<&str>, host: &str) -> String {
    name_for_address(name, host).unwrap_or_default().to_owned()
}

/// `draining`, `drained`, or the time until the remaining tasks are stopped.
fn drain(agent: &Agent, now: Timestamp) -> String {
    let Some(drain) = &agent.drain else { return String::new() };
    let status = drain.status.clone().unwrap_or_default();
    match drain.deadline.as_deref().and_then(Timestamp::parse).filter(|_| status == "draining") {
        Some(deadline) if deadline > now => format!("{} left", rounded(deadline.since(now))),
        Some(_) => "overdue".to_owned(),
        None => status,
    }
}

fn role(member: &Member) -> &'static str {
    match (member.is_leader, member.is_voter) {
        (true, _) => "leader",
        (false, true) => "follower",
        (false, false) => "non-voter",
    }
}

/// `[31000-31333,31400-31400,...]` as `31000-31333, 31400 and 12 more`.
fn shorten_port_ranges(ranges: &str) -> String {
    let ranges = ranges.trim_matches(['[', ']', '-']);
    if ranges.is_empty() {
        return "-".to_owned();
    }
    let ranges: Vec<&str> = ranges.split(',').collect();
    let single = |range: &&str| match range.split_once('-') {
        Some((from, to)) if from == to => from.to_owned(),
        _ => (*range).to_owned(),
    };
    let listed = ranges.iter().take(PORT_RANGES_MAX).map(single).collect::<Vec<_>>().join(", ");
    match ranges.len().saturating_sub(PORT_RANGES_MAX) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::json::from;

    fn agents(attributes: &str) -> Vec<Agent> {
        from(json!([{
            "id": "73665fec-3668-4d29-a10d-83ed9846eaf3",
            "hostname": "ip-10-0-12-34.eu-central-1.compute.internal",
            "http": "10.0.12.34:5051",
            "status": "disconnected",
            "drain": { "status": "draining", "deadline": "2026-01-01T01:30:10.000Z" },
            "totals": { "cpus": 16, "mem": 64_000, "disk": 900, "gpus": 0, "ports": "[1-2,4-4,6-7,9-9,11-20]" },
            "used": { "cpus": 12.25, "mem": 512, "disk": 0, "gpus": 0, "ports": "[]" },
            "tasks": 117,
            "attributes": { "rack": attributes, "zone": "a" },
            "conditions": ["the disk is full"],
            "version": "0.1.0",
            "firstRegisteredAt": "2026-01-01T00:00:00.000Z",
        }]))
    }

    fn now() -> Timestamp {
        Timestamp::parse("2026-01-01T00:45:10Z").unwrap()
    }

    #[test]
    fn lists_agents_with_usage_and_conditions() {
        let mut response = agents("r1");
        response[0].hostname = "web-1".to_owned();
        assert_eq!(
            format_agents(&response, now(), OutputFormat::Table, &Screen::default()),
            "NAME   ID        STATUS        DRAIN     CPU       MEM           TASKS  ATTRIBUTES      AGE\n\
             web-1  73665fec  disconnected  45m left  12.25/16  512Mi/62.5Gi  117    rack:r1;zone:a  45m\n\
             web-1: the disk is full\n"
        );
    }

    #[test]
    fn shortens_columns_to_fit_terminal() {
        let screen = Screen { width: Some(100), ..Screen::default() };
        let text =
            format_agents(&agents("a-rather-long-name-of-a-rack"), now(), OutputFormat::Table, &screen);
        let row = text.lines().nth(1).unwrap();
        assert_eq!(row.chars().count(), 100, "{text}");
        for part in ["ip-10-0-", "...  73665fec  disconnected  ", "rack:a-", "...  45m"] {
            assert!(row.contains(part), "{part} is missing in {text}");
        }
        let narrow = Screen { width: Some(50), ..Screen::default() };
        let text = format_agents(&agents("r1"), now(), OutputFormat::Table, &narrow);
        assert!(text.contains("\nip-10-0-"), "the name stays readable: {text}");
    }

    #[test]
    fn shows_every_column_when_wide() {
        let text = format_agents(&agents("r1"), now(), OutputFormat::Wide, &Screen::default());
        for part in
            ["rack:r1;zone:a", " 1-2, 4, 6-7 and 2 more ", "compute.internal", "73665fec", " 0/900Mi "]
        {
            assert!(text.contains(part), "{part} is missing in {text}");
        }
    }

    #[test]
    fn lists_members_with_role() {
        let member = |id: &str, is_voter: bool, is_leader: bool, is_reachable: bool| json!({ "id": id, "cluster": "a:5050", "http": "a:8080", "isVoter": is_voter, "isLeader": is_leader, "isReachable": is_reachable });
        let mut response: Vec<Member> = from(json!([
            member("7", true, true, true),
            member("8", true, false, false),
            member("9", false, false, true)
        ]));
        assert_eq!(
            format_members(&response, OutputFormat::Table, &Screen::default()),
            "ID  ROLE       STATUS       CLUSTER  HTTP\n\
             7   leader     reachable    a:5050   a:8080\n\
             8   follower   unreachable  a:5050   a:8080\n\
             9   non-voter  reachable    a:5050   a:8080\n"
        );
        assert!(quorum_problem(&response).unwrap().starts_with("no majority: 1 of 2 masters reachable"));
        response[1].is_reachable = true;
        assert_eq!(quorum_problem(&response), None);
        response[0].is_leader = false;
        assert!(quorum_problem(&response).unwrap().contains("no leader"));
    }

    #[test]
    fn shortens_long_lists_of_port_ranges() {
        assert_eq!(shorten_port_ranges("[31000-31333]"), "31000-31333");
        assert_eq!(shorten_port_ranges("[1-1,3-3,5-9]"), "1, 3, 5-9");
        assert_eq!(shorten_port_ranges("[1-1,3-3,5-9,11-11,13-13]"), "1, 3, 5-9 and 2 more");
        assert_eq!(shorten_port_ranges("[]"), "-");
        assert_eq!(shorten_port_ranges("-"), "-");
    }
}
