//! `platformd status`: the cluster on one screen, or one app, group, agent or deployment.

mod history;
mod resources;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::history::VersionHistory;
use self::resources::Measured;
use super::brake;
use super::ps::{TASK_COLUMNS, format_group, format_instances};
use crate::apps::{self, AppWithSummary, parse_name};
use crate::client::http::{MasterClient, encode_segment, get, get_optional};
use crate::client::json::Json;
use crate::client::marathon::{OneApp, Task, Tasks};
use crate::client::without_leader::{FindLocalMaster, look};
use crate::documents::yaml;
use crate::follow::describe_pause;
use crate::groups::overview::{describe_projects, format_heading};
use crate::groups::{self, Group, Named};
use crate::images::{Images, describe_pull};
use crate::output::lists::{AGENT_ID_CHARS, format_agents, quorum_problem};
use crate::output::screen::Screen;
use crate::output::table::{count_of, format_table, join};
use crate::output::terminal::escape_line;
use crate::output::versions;
use crate::output::{now, print};
use crate::{ExitError, MasterAddress, OutputFormat, exit_code};
use platformd_core::api_types::agents::Agent;
use platformd_core::api_types::apps::AppSummaries;
use platformd_core::api_types::definitions::DefinitionList;
use platformd_core::api_types::deployments::{AppDeployment, Deployment, Upgrade};
use platformd_core::api_types::explain::Explanation;
use platformd_core::api_types::members::{Member, MemberList};
use platformd_core::api_types::status::{ClusterStatus, Problem, ProblemCode, Subject};
use platformd_core::api_types::volumes::VolumeList;
use platformd_core::domain::{AppId, Timestamp};

// Without doc comments on the variants clap prints a shorter help.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum StatusFormat {
    #[default]
    Table,
    Wide,
    Json,
    Yaml,
}

/// `GET /v1/agents`, with each agent as the master sent it.
#[derive(Deserialize)]
struct RawAgents {
    agents: Vec<Json>,
}

/// What `status -o json` prints.
#[derive(Serialize)]
struct RawCluster<'a> {
    masters: &'a Json,
    cluster: Option<&'a Json>,
}

pub(crate) async fn status(
    address: &MasterAddress,
    local: &FindLocalMaster,
    name: Option<&str>,
    format: StatusFormat,
) -> Result<(), ExitError> {
    let format = match format {
        StatusFormat::Table => OutputFormat::Table,
        StatusFormat::Wide => OutputFormat::Wide,
        StatusFormat::Json => OutputFormat::Json,
        StatusFormat::Yaml => return look(address, local, async |it| print_definition(it, name).await).await,
    };
    match name {
        Some(name) => look(address, local, async |it| named(it, name, format).await).await,
        None => cluster(look(address, local, fetch_cluster).await?, format).await,
    }
}

async fn named(master: &MasterClient, name: &str, format: OutputFormat) -> Result<(), ExitError> {
    let screen = Screen::stdout();
    // An app takes precedence over an agent with the same name.
    if name.starts_with('/') && parse_name(name).is_ok() {
        return app_or_group(master, groups::resolve(master, name).await?, format).await;
    }
    if let Ok(id) = parse_name(name)
        && apps::exists(master, &id).await?
    {
        return app_or_group(master, Named::App(id), format).await;
    }
    match get_optional::<Json>(master, &format!("/v1/deployments/{}", encode_segment(name))).await? {
        Some(found) if format == OutputFormat::Json => return found.print(),
        Some(found) => return print(&format_deployment(&found.decode(master)?)),
        None => {}
    }
    let RawAgents { agents: mut found } = get(master, "/v1/agents").await?;
    // Several agents have the same host name if one has lost its data directory.
    found.retain(|agent| is_named(&agent.decode_or_default(), name));
    if found.is_empty() {
        if let Some(named) = groups::find_unless_app(master, name).await? {
            return app_or_group(master, named, format).await;
        }
        if let Ok(id) = parse_name(name)
            && let Some(error) = apps::no_app(master, &id).await
        {
            return Err(error);
        }
        let text = format!(
            "no app, agent or recent deployment is called {name:?}; see 'platformd ps' and 'platformd agents list'"
        );
        return Err(ExitError::new(exit_code::FAILED, text));
    }
    for row in found {
        agent(master, &row, format, &screen).await?;
    }
    Ok(())
}

async fn app_or_group(master: &MasterClient, named: Named, format: OutputFormat) -> Result<(), ExitError> {
    let id = match named {
        Named::App(id) => id,
        Named::Group(found) if format == OutputFormat::Json => return found.print_json(master).await,
        Named::Group(found) => return group(master, &found, format).await,
    };
    app(master, &id, format, &Screen::stdout()).await?;
    if format == OutputFormat::Json {
        return Ok(());
    }
    print(&(crate::hosts::host_footer(master, Some(&id)).await + &problem_footer(master, &id).await))
}

async fn group(master: &MasterClient, group: &Group, format: OutputFormat) -> Result<(), ExitError> {
    let mut text = format_heading(group, "Deployment:   ".len());
    let deployments: BTreeSet<&str> = group.apps().filter_map(|it| it.app.running_deployment()).collect();
    text.extend((!deployments.is_empty()).then(|| format!("Deployment:   {}\n", join(deployments, ", "))));
    let volumes: VolumeList = get(master, &format!("/v1/volumes?app={}", group.id)).await.unwrap_or_default();
    text.extend(
        volumes.volumes.iter().map(|it| format!("Volume:       {}, {}\n", it.describe(), it.status.as_str())),
    );
    text.push_str(&format!("\n{}", format_group(master, group, format).await));
    let ClusterStatus { problems, .. } =
        get_optional(master, &format!("/v1/status?app={}", group.id)).await?.unwrap_or_default();
    let describe = |problem: &Problem| {
        let Some(Subject::App(app)) = &problem.subject else { return None };
        if app == group.id.as_str() {
            return Some(format!("  {}\n", escape_line(&problem.to_string())));
        }
        let member = group.apps().find(|it| it.app.id == *app)?;
        Some(format!("  {}: {}\n", group.name_of(member), escape_line(&problem.message)))
    };
    let lines: String = problems.iter().filter_map(describe).collect();
    text.extend((!lines.is_empty()).then(|| format!("\nNeeds attention:\n{lines}")));
    print(&text)
}

/// The problems of an app that its instances do not show.
async fn problem_footer(master: &MasterClient, app: &AppId) -> String {
    use ProblemCode::{AppErrors, AppOnOneHost, AppOutOfMemory, UpgradeErrors, UpgradeRolledBack};
    let ClusterStatus { mut problems, .. } =
        get(master, &format!("/v1/status?app={app}")).await.unwrap_or_default();
    problems.retain(|it| {
        it.subject == Some(Subject::App(app.to_string()))
            && [AppErrors, AppOnOneHost, AppOutOfMemory, UpgradeErrors, UpgradeRolledBack].contains(&it.code)
    });
    let lines: String = problems.iter().map(|it| format!("  {}\n", escape_line(&it.message))).collect();
    if lines.is_empty() { lines } else { format!("\nNeeds attention:\n{lines}") }
}

/// Prints what `platformd deploy` needs to create the app or pod again.
async fn print_definition(master: &MasterClient, name: Option<&str>) -> Result<(), ExitError> {
    let missing = || ExitError::new(exit_code::USAGE, "-o yaml prints the definition of an app; name one");
    let id = groups::resolve_app(master, name.ok_or_else(missing)?).await?;
    let Some(list) = get_optional::<DefinitionList>(master, &format!("/v1/definitions?app={id}")).await?
    else {
        return Err(apps::not_found(master, &id).await);
    };
    list.definitions.iter().try_for_each(|definition| print(&yaml::format(definition)))
}

/// The id may be shortened, as in `agents list`.
fn is_named(agent: &Agent, name: &str) -> bool {
    agent.id == name
        || agent.hostname == name
        || (name.chars().count() >= AGENT_ID_CHARS && agent.id.starts_with(name))
}

/// The masters, and the status unless the master has no state.
struct Fetched {
    master: MasterClient,
    masters: Json,
    response: Result<Json, ExitError>,
}

async fn fetch_cluster(master: &MasterClient) -> Result<Fetched, ExitError> {
    let masters: Json = get(master, "/v1/members").await?;
    let response = match masters.decode::<MemberList>(master)?.forming() {
        Some(forming) => Err(ExitError::new(exit_code::FAILED, forming)),
        None if master.reads_copy => get(master, "/v1/status").await,
        None => Ok(get(master, "/v1/status").await?),
    };
    Ok(Fetched { master: master.clone(), masters, response })
}

async fn cluster(
    Fetched { master, masters, response }: Fetched,
    format: OutputFormat,
) -> Result<(), ExitError> {
    let master = &master;
    let list: MemberList = masters.decode(master)?;
    if let Some(forming) = list.forming() {
        if format == OutputFormat::Json {
            Json::of(&RawCluster { masters: &masters, cluster: None }).print()?;
        }
        return Err(ExitError::new(exit_code::FAILED, forming));
    }
    let members = list.members;
    let cluster = response.as_ref().ok();
    if format == OutputFormat::Json {
        Json::of(&RawCluster { masters: &masters, cluster }).print()?;
    } else {
        let status: Option<ClusterStatus> = cluster.map(|it| it.decode(master)).transpose()?;
        let summaries: AppSummaries = match status {
            Some(_) => get(master, "/v1/apps").await.unwrap_or_default(),
            None => AppSummaries::default(),
        };
        let projects = describe_projects(&summaries.apps);
        let measured = if projects.is_empty() { None } else { Some(Measured::latest(master, None).await) };
        print(&format_cluster(&members, status.as_ref(), &projects, measured))?;
        if status.is_some_and(|status| status.lacks_recovery_key) {
            print(
                "\nBackups of the state are not encrypted until you create a key with 'platformd secret recovery-key'.\n",
            )?;
        }
        if cluster.is_some() {
            print(&crate::hosts::host_footer(master, None).await)?;
        }
    }
    match quorum_problem(&members) {
        Some(problem) => Err(ExitError::new(exit_code::FAILED, problem)),
        None => response.map(drop),
    }
}

/// `status` is `None` if the master has no state.
fn format_cluster(
    members: &[Member],
    status: Option<&ClusterStatus>,
    projects: &[String],
    measured: Option<Measured>,
) -> String {
    let unreachable = members.iter().filter(|member| !member.is_reachable);
    let mut problems: Vec<Problem> =
        unreachable.map(|it| Problem::unreachable_master(it.http.clone())).collect();
    let leader = members.iter().find(|member| member.is_leader).map_or("none", |member| &member.http);
    let mut lines = vec![format!(
        "Masters:      {} of {} reachable, leader {leader}",
        members.len() - problems.len(),
        members.len()
    )];
    lines.extend(status.into_iter().flat_map(describe_numbers));
    lines.extend(status.into_iter().flat_map(|status| resources::describe_cluster(status, measured)));
    lines.extend(
        (!projects.is_empty()).then(|| format!("Projects:     {}", projects.join("\n              "))),
    );
    let none = ClusterStatus::default();
    let status = status.unwrap_or(&none);
    lines.extend(versions::summary(members, &status.agent_versions).map(|it| format!("Versions:     {it}")));
    if let Some(brake) = &status.brake {
        lines.push(format!("Brake:        {}", brake::summary(brake)));
        problems.extend(brake.problems());
    }
    // The leader lists these, too, unless there is none.
    problems.retain(|problem| !status.problems.contains(problem));
    let repeats_kill = |problem: &Problem| {
        problem.code == ProblemCode::AppRecovering
            && status
                .problems
                .iter()
                .any(|it| it.code == ProblemCode::AppOutOfMemory && it.subject == problem.subject)
    };
    let mut problems: Vec<String> = problems
        .iter()
        .chain(&status.problems)
        .filter(|it| !repeats_kill(it))
        .map(ToString::to_string)
        .collect();
    problems.extend((status.problems_left_out > 0).then(|| format!("and {} more", status.problems_left_out)));
    lines.extend((!problems.is_empty()).then(|| "\nNeeds attention:".to_owned()));
    lines.extend(problems.into_iter().map(|problem| format!("  {}", escape_line(&problem))));
    lines.join("\n") + "\n"
}

fn describe_numbers(status: &ClusterStatus) -> [String; 3] {
    let ClusterStatus { apps, deployments, instances, .. } = status;
    let agents = join(status.agents.iter().map(|(status, count)| format!("{count} {status}")), ", ");
    let deployments =
        (*deployments > 0).then(|| format!(", {} running", count_of(deployments, "deployment")));
    let not_listening =
        |count: usize| if count > 0 { format!(", {count} running but not listening") } else { String::new() };
    [
        format!("Agents:       {}", if agents.is_empty() { "none" } else { &agents }),
        format!(
            "Apps:         {} of {apps} ready{}{}",
            apps.saturating_sub(status.apps_not_ready + status.apps_not_listening),
            not_listening(status.apps_not_listening),
            deployments.unwrap_or_default()
        ),
        format!(
            "Instances:    {} of {} ready{}",
            instances.ready.saturating_sub(instances.not_listening),
            instances.desired,
            not_listening(instances.not_listening)
        ),
    ]
}

async fn app(
    master: &MasterClient,
    id: &AppId,
    format: OutputFormat,
    screen: &Screen,
) -> Result<(), ExitError> {
    if format == OutputFormat::Json {
        return apps::get::<OneApp<Json>>(master, id, "").await?.app.print();
    }
    let found = apps::find_with_summary(master, id).await?;
    let mut deployments = Vec::new();
    for running in &found.app.deployments {
        let deployment = apps::deployment(master, &running.id).await;
        let state = deployment.app(id.as_str()).and_then(|it| it.upgrade.as_ref()).map(|upgrade| {
            let is_waiting = upgrade.paused_since.is_none() && upgrade.is_waiting_for_promotion();
            if is_waiting {
                format!(", waits for 'platformd promote {id}'")
            } else {
                format!(", {}", describe_phase(upgrade))
            }
        });
        deployments.push(format!("{}{}", running.id, state.unwrap_or_default()));
    }
    let explanation = apps::explain(master, id).await?;
    let history = VersionHistory::get(master, id, format).await?;
    let images = Images::get(master, id).await;
    let measured = Measured::latest(master, Some(id)).await;
    let text = format_app(
        (&found, measured),
        &explanation,
        (&history, &images),
        &deployments,
        now(),
        format,
        screen,
    );
    print(&(text + &super::autoscale::status_line(master, id).await))
}

fn format_app(
    (found, measured): (&AppWithSummary, Measured),
    explanation: &Explanation,
    (history, images): (&VersionHistory, &Images),
    deployments: &[String],
    now: Timestamp,
    format: OutputFormat,
    screen: &Screen,
) -> String {
    let AppWithSummary { app, summary } = found;
    let title = if app.image().is_some() { "Image:        " } else { "Command:      " };
    let mut lines =
        vec![format!("App:          {}", app.id), format!("{title}{}", escape_line(&app.image_or_command()))];
    lines.extend(images.describe_digests(&app.version).iter().map(|it| format!("Digest:       {it}")));
    lines.push(format!("Status:       {}", screen.color_status(summary.status.as_str())));
    lines.extend(resources::describe_app(app, measured));
    lines.extend((!app.ports.is_empty()).then(|| format!("Ports:        {}", join(found.ports(), ", "))));
    lines.extend((!deployments.is_empty()).then(|| format!("Deployment:   {}", deployments.join(", "))));
    let versions = history.lines(images, now, format);
    lines.push(format!("Versions:     {}", join(versions, "\n              ")));
    let notes = explanation
        .no_agent_fits()
        .into_iter()
        .flat_map(|it| std::iter::once(it.message).chain(it.suggestions));
    let notes = notes.chain(explanation.notes.iter().cloned()).chain(describe_pull(&images.0.pulls, true));
    lines.extend(notes.map(|note| format!("Note:         {}", escape_line(&note))));
    format!("{}\n\n{}", lines.join("\n"), format_instances(found, now, format, screen))
}

async fn agent(
    master: &MasterClient,
    agent: &Json,
    format: OutputFormat,
    screen: &Screen,
) -> Result<(), ExitError> {
    if format == OutputFormat::Json {
        return agent.print();
    }
    let (agent, Tasks { tasks }) = (agent.decode::<Agent>(master)?, get(master, "/v2/tasks").await?);
    let mut by_app: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.slave_id == agent.id) {
        by_app.entry(&task.app_id).or_default().push(task);
    }
    let mut output = format_agents(&[agent], now(), format, screen);
    for (app, tasks) in by_app {
        output.push_str(&format!("\n{app}\n{}", format_table(tasks, TASK_COLUMNS, now(), format, screen)));
    }
    print(&output)
}

/// Formats a running or recently ended deployment.
fn format_deployment(deployment: &Deployment) -> String {
    let reason = deployment.reason.as_ref().map(|reason| format!(", because {reason}")).unwrap_or_default();
    let mut lines = vec![
        format!("Deployment:   {}", deployment.id),
        format!("Apps:         {}", join(deployment.changed_apps(), ", ")),
        format!("Version:      {}", deployment.version),
        format!("Status:       {}{reason}", deployment.status.as_str()),
    ];
    let plan = deployment.plan.as_ref().filter(|plan| plan.total_steps > 1);
    lines.extend(plan.map(|plan| format!("Step:         {} of {}", plan.current_step, plan.total_steps)));
    for app in &deployment.apps {
        lines.push(String::new());
        lines.extend(describe_app(app));
    }
    lines.join("\n") + "\n"
}

/// The phase of an upgrade, and what it waits for.
fn describe_phase(upgrade: &Upgrade) -> String {
    let state = describe_pause(upgrade).unwrap_or_else(|| format!("waits for {}", upgrade.waits_for));
    format!("phase {}, {state}", upgrade.phase)
}

/// Describes a deployment's progress for one app.
fn describe_app(it: &AppDeployment) -> Vec<String> {
    let Some(upgrade) = &it.upgrade else { return vec![format!("{}: {}", it.app, it.action)] };
    let mut lines = vec![format!("{}: {}", it.app, describe_phase(upgrade))];
    lines.extend(upgrade.problem.as_ref().map(|problem| format!("  Note: {problem}")));
    let rates = it.error_rates().filter(|_| !upgrade.has_too_many_errors);
    lines.extend(rates.map(|rates| format!("  So far, {rates}")));
    for (name, side) in [("new", &it.new), ("old", &it.old)] {
        let (running, ready, share) = (side.running, side.ready, side.share * 100.0);
        let image = side.image.as_deref().or(side.version.as_deref()).unwrap_or_default();
        lines.push(format!("  {name}: {running} running, {ready} ready, {share:.0}% of requests  {image}"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::json::from;

    #[test]
    fn shows_progress_of_deployment() {
        let side = |ready: u32, share: f64, image: &str| json!({"running": 2, "ready": ready, "share": share, "image": image});
        let running = json!({
            "id": "d1", "version": "v2", "status": "running", "startedAt": "v2", "isRollback": false,
            "currentStep": 1, "totalSteps": 1, "changes": [{"app": "/web"}],
            "apps": [{"app": "/web", "phase": "canary", "waitsFor": "promotion", "problem": null,
                      "old": side(2, 0.9, "web:1"), "new": side(1, 0.1, "web:2")}],
        });
        let expected = "\
Deployment:   d1
Apps:         /web
Version:      v2
Status:       running

/web: phase canary, waits for promotion
  new: 2 running, 1 ready, 10% of requests  web:2
  old: 2 running, 2 ready, 90% of requests  web:1
";
        assert_eq!(format_deployment(&from(running)), expected);
        let paused = json!({"app": "/web", "phase": "bake", "waitsFor": "a user to resume it", "pausedBy": "ann",
                            "pausedSince": "2026-01-31T12:00:00.000Z"});
        let first = "/web: phase bake, paused by ann since 2026-01-31T12:00:00.000Z";
        assert_eq!(describe_app(&from(paused))[0], first);
        let ended = json!({"id": "d1", "status": "failed", "reason": "it crashed"});
        assert!(format_deployment(&from(ended)).ends_with("Status:       failed, because it crashed\n"));
    }

    #[test]
    fn shows_image_of_each_version() {
        let version = |version: &str, image: &str, is_unsuccessful| history::ListedVersion {
            version: version.to_owned(),
            definition: Json::of(&json!({"container": {"docker": {"image": image}}})),
            is_unsuccessful,
        };
        let listed = vec![
            version("2026-01-01T00:59:00.000Z", "web:2", true),
            version("2026-01-01T00:30:00.000Z", "web:1", false),
        ];
        let now = Timestamp::parse("2026-01-01T01:00:00Z").unwrap();
        let app = AppWithSummary { app: from(json!({"id": "/web"})), summary: from(json!({})) };
        let text = format_app(
            (&app, Measured::default()),
            &Explanation::default(),
            (&VersionHistory { listed, predecessor: None, left_out: 3 }, &Images::default()),
            &[],
            now,
            OutputFormat::Table,
            &Screen::default(),
        );
        let expected = "\
Versions:     2026-01-01T00:59:00.000Z (60s ago)  web:2  (changed: container)  (failed or cancelled)
              2026-01-01T00:30:00.000Z (30m ago)  web:1
              and 3 earlier; -o wide lists more
";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn finds_agents_by_short_id_and_all_with_the_same_host_name() {
        let agent = |id: &str, hostname: &str| json!({"id": id, "hostname": hostname});
        let agents: Vec<Agent> =
            from(json!([agent("2870b0b1-a", "h1"), agent("60fe0c17-b", "h1"), agent("a3", "h2")]));
        let cases: [(&str, &[&str]); 5] = [
            ("h1", &["2870b0b1-a", "60fe0c17-b"]),
            ("60fe0c17", &["60fe0c17-b"]),
            ("2870b0b1-a", &["2870b0b1-a"]),
            ("a3", &["a3"]),
            ("2870", &[]),
        ];
        for (name, expected) in cases {
            let found: Vec<&str> =
                agents.iter().filter(|it| is_named(it, name)).map(|it| it.id.as_str()).collect();
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn shows_cluster_with_everything_that_needs_attention() {
        let master = |http: &str, is_leader: bool, is_reachable: bool| json!({"http": http, "isLeader": is_leader, "isReachable": is_reachable});
        let members: Vec<Member> = from(json!([master("a:1", true, true), master("b:1", false, false)]));
        let status = json!({
            "agents": {"ready": 3, "silent": 1}, "apps": 5, "appsNotReady": 1, "deployments": 1,
            "instances": {"desired": 9, "ready": 7}, "totals": {"cpus": 8, "mem": 2048}, "used": {"cpus": 0.5, "mem": 512},
            "problems": [{"agent": "h4", "message": "is silent"}, {"app": "/web", "message": "3 desired, 2 pending"},
                {"code": "of_a_later_release", "planet": "mars", "message": "is far away"}],
        });
        let expected = "\
Masters:      1 of 2 reachable, leader a:1
Agents:       3 ready, 1 silent
Apps:         4 of 5 ready, 1 deployment running
Instances:    7 of 9 ready
CPUs:         0.5 of 8 in use
Memory:       0.5 of 2 GiB in use

Needs attention:
  master b:1: is unreachable
  agent h4: is silent
  /web: 3 desired, 2 pending
  is far away
";
        assert_eq!(format_cluster(&members, Some(&from(status)), &[], None), expected);
        let members: Vec<Member> = from(json!([master("a:1", false, true)]));
        assert_eq!(
            format_cluster(&members, None, &[], None),
            "Masters:      1 of 1 reachable, leader none\n"
        );
    }
}
