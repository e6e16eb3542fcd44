//! `platformd frameworks`: lists, explains and tears down frameworks. Also finds their tasks for other commands.

use clap::Subcommand;
use hyper::Method;

use crate::apps::parse_name;
use crate::client::http::{MasterClient, encode_segment, get, send_request};
use crate::client::json::Json;
use crate::output::screen::{Screen, confirm};
use crate::output::table::{Column, Width, age, column, count_of, format_table, join, rounded};
use crate::output::terminal::escape_line;
use crate::output::{now, print};
use crate::{ExitError, MasterAddress, OutputFormat, exit_code};
use platformd_core::api_types::frameworks::{
    Executor, Framework, FrameworkDetails, FrameworkExplanation, FrameworkList, FrameworkStatus,
    FrameworkTask, RoleExplanation,
};
use platformd_core::domain::{ResourceKind, Timestamp};

const PATH: &str = "/v1/frameworks";

/// Number of ended tasks that `status` shows without `-o wide`.
const ENDED_SHOWN_MAX: usize = 10;

const COLUMNS: &[Column<Framework>] = &[
    column("FRAMEWORK", Width::Shrinks, |it, _| it.name.clone()),
    column("STATUS", Width::Status, |it, _| it.status.as_str().to_owned()),
    column("ROLES", Width::Shrinks, |it, _| join(&it.roles, ",")),
    column("TASKS", Width::Full, |it, _| it.active_tasks.to_string()),
    column("CPU", Width::Full, |it, _| it.used.cpus.to_string()),
    column("MEM", Width::Full, |it, _| it.used.mem.to_string()),
    column("OFFERS", Width::Full, |it, _| it.offers.to_string()),
    column("AGE", Width::Full, |it, now| age(&it.subscribed_at, now)),
    column("ID", Width::Full, |it, _| it.id.clone()),
    column("PRINCIPAL", Width::WideOnly, |it, _| it.principal.clone().unwrap_or_default()),
    column("EXECUTORS", Width::WideOnly, |it, _| it.executors.to_string()),
];

const TASK_COLUMNS: &[Column<FrameworkTask>] = &[
    column("TASK", Width::Shrinks, |it, _| it.id.clone()),
    column("NAME", Width::Shrinks, |it, _| it.name.clone()),
    column("STATE", Width::Status, |it, _| it.state.trim_start_matches("TASK_").to_ascii_lowercase()),
    column("AGENT", Width::Shrinks, |it, _| it.host.clone()),
    column("CPU", Width::Full, |it, _| it.resources.cpus.to_string()),
    column("MEM", Width::Full, |it, _| it.resources.mem.to_string()),
    column("AGE", Width::Full, |it, now| age(&it.launched_at, now)),
    column("MESSAGE", Width::Shrinks, |it, _| it.message.clone()),
    column("ROLE", Width::WideOnly, |it, _| it.role.clone()),
    column("EXECUTOR", Width::WideOnly, |it, _| it.executor_id.clone().unwrap_or_default()),
    column("ID", Width::WideOnly, |it, _| it.task.clone()),
];

const EXECUTOR_COLUMNS: &[Column<Executor>] = &[
    column("EXECUTOR", Width::Shrinks, |it, _| it.id.clone()),
    column("AGENT", Width::Shrinks, |it, _| it.host.clone()),
    column("CPU", Width::Full, |it, _| it.resources.cpus.to_string()),
    column("MEM", Width::Full, |it, _| it.resources.mem.to_string()),
    column("ID", Width::WideOnly, |it, _| it.task.clone()),
];

#[derive(Clone, Debug, PartialEq, clap::Args)]
pub struct FrameworkFlags {
    #[command(flatten)]
    master: MasterAddress,
    /// Id of a framework, or its name
    framework: String,
}

#[derive(Clone, Debug, PartialEq, Subcommand)]
pub enum FrameworksCommand {
    /// List frameworks with their tasks and offers
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format; 'wide' adds columns
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Show a framework with its tasks and executors
    Status {
        #[command(flatten)]
        flags: FrameworkFlags,
        /// Output format; 'wide' adds columns and more ended tasks
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Explain why a framework gets no offers from some agents
    Explain {
        #[command(flatten)]
        flags: FrameworkFlags,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Remove a framework, and stop all its tasks and executors
    Teardown {
        #[command(flatten)]
        flags: FrameworkFlags,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

pub async fn run(command: FrameworksCommand) -> Result<(), ExitError> {
    match command {
        FrameworksCommand::List { master, output } => list(&master.connect()?, output).await,
        FrameworksCommand::Status { flags, output } => {
            status(&flags.master.connect()?, &flags.framework, output).await
        }
        FrameworksCommand::Explain { flags, output } => {
            let master = flags.master.connect()?;
            let response: Json = get(&master, &format!("{}/explain", path(&flags.framework))).await?;
            if output == OutputFormat::Json {
                response.print()
            } else {
                print(&format_explanation(&response.decode(&master)?))
            }
        }
        FrameworksCommand::Teardown { flags, yes } => {
            tear_down(&flags.master.connect()?, &flags.framework, yes).await
        }
    }
}

fn path(framework: &str) -> String {
    format!("{PATH}/{}", encode_segment(framework))
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response: Json = get(master, PATH).await?;
    if format == OutputFormat::Json {
        return response.print();
    }
    let FrameworkList { frameworks } = response.decode(master)?;
    if frameworks.is_empty() {
        return print(
            "No frameworks. A scheduler for Mesos subscribes at /api/v1/scheduler of any master.\n",
        );
    }
    print(&format_table(&frameworks, COLUMNS, now(), format, &Screen::stdout()))
}

pub(crate) async fn status(
    master: &MasterClient,
    framework: &str,
    format: OutputFormat,
) -> Result<(), ExitError> {
    let response: Json = get(master, &path(framework)).await?;
    if format == OutputFormat::Json {
        return response.print();
    }
    print(&format_status(&response.decode(master)?, now(), format, &Screen::stdout()))
}

fn format_status(
    details: &FrameworkDetails,
    now: Timestamp,
    format: OutputFormat,
    screen: &Screen,
) -> String {
    let framework = &details.framework;
    let failover_at = framework.failover_at.as_deref().and_then(Timestamp::parse);
    let status = match (framework.status, failover_at, &framework.removed_by) {
        (FrameworkStatus::Disconnected, Some(at), _) => {
            format!("disconnected; its tasks stop in {} unless it subscribes again", rounded(at.since(now)))
        }
        (FrameworkStatus::Removed, _, Some(cause)) => format!("removed by {cause}"),
        (status, ..) => status.as_str().to_owned(),
    };
    let role = |role: &String| {
        if framework.suppressed_roles.contains(role) { format!("{role} (suppressed)") } else { role.clone() }
    };
    let lines = [
        ("Framework", format!("{} ({})", framework.name, framework.id)),
        ("Status", status),
        ("Roles", join(framework.roles.iter().map(role), ", ")),
        ("Principal", framework.principal.clone().unwrap_or_default()),
        ("Web UI", framework.webui_url.clone().unwrap_or_default()),
        ("Uses", format!("{} CPUs, {} MiB", framework.used.cpus, framework.used.mem)),
        ("Offers", framework.offers.to_string()),
    ];
    let lines = lines.into_iter().filter(|(_, text)| !text.is_empty());
    let mut output: String =
        lines.map(|(name, text)| format!("{:11}{}\n", format!("{name}:"), escape_line(&text))).collect();
    let hidden = if format == OutputFormat::Wide {
        0
    } else {
        details.ended_tasks.len().saturating_sub(ENDED_SHOWN_MAX)
    };
    let tasks: Vec<&FrameworkTask> = details.ended_tasks.iter().skip(hidden).chain(&details.tasks).collect();
    if !tasks.is_empty() {
        output += &format!("\n{}", format_table(tasks, TASK_COLUMNS, now, format, screen));
    }
    if details.tasks_left_out > 0 {
        output += &format!("and {} more\n", details.tasks_left_out);
    }
    if !details.executors.is_empty() {
        output += &format!("\n{}", format_table(&details.executors, EXECUTOR_COLUMNS, now, format, screen));
    }
    output
}

fn format_explanation(explanation: &FrameworkExplanation) -> String {
    let mut lines = vec![format!("{} ({})", explanation.name, explanation.id)];
    if explanation.roles.is_empty() {
        lines.push("It has no roles, so it gets no offers.".to_owned());
    }
    for RoleExplanation { role, share, weight, place, limits, reasons } in &explanation.roles {
        let limits = limits.iter().map(|(name, limit)| format!(", at most {limit} {}", unit_of(name)));
        let limits: String = limits.collect();
        let percent = (share * 1000.0).round() / 10.0;
        lines.extend([
            String::new(),
            format!(
                "Role {role}: share {percent}%, weight {weight}, place {place} in the order of offers{limits}"
            ),
        ]);
        if reasons.is_empty() {
            lines.push("  The cluster has no agents.".to_owned());
        }
        for reason in reasons {
            let more = if reason.agents > reason.hosts.len() { ", ..." } else { "" };
            let agents =
                format!("{} ({}{more})", count_of(reason.agents, "agent"), join(&reason.hosts, ", "));
            lines.push(format!("  {agents}: {}", reason.message));
            lines.extend((!reason.suggestion.is_empty()).then(|| format!("    {}", reason.suggestion)));
        }
    }
    lines.iter().map(|line| escape_line(line) + "\n").collect()
}

/// A resource of a later release keeps its name.
fn unit_of(resource: &str) -> &str {
    ResourceKind::ALL.into_iter().find(|kind| kind.as_str() == resource).map_or(resource, |kind| kind.unit())
}

async fn tear_down(master: &MasterClient, name: &str, is_confirmed: bool) -> Result<(), ExitError> {
    let FrameworkDetails { framework, .. } = get(master, &path(name)).await?;
    let tasks = count_of(framework.active_tasks, "task");
    if !is_confirmed {
        confirm(&format!("Remove framework {} ({}) and stop {tasks}?", framework.name, framework.id))?;
    }
    send_request::<Framework>(master, Method::DELETE, &path(&framework.id), None).await?;
    print(&(escape_line(&format!("removed framework {}; stopping {tasks}", framework.name)) + "\n"))
}

/// For the end of `ps`. Empty if there are no frameworks, or if the master does not know the route.
pub(crate) async fn footer(master: &MasterClient, format: OutputFormat) -> String {
    let FrameworkList { mut frameworks } = get(master, PATH).await.unwrap_or_default();
    frameworks.retain(|framework| framework.status != FrameworkStatus::Removed);
    if frameworks.is_empty() {
        return String::new();
    }
    format!("\n{}", format_table(&frameworks, COLUMNS, now(), format, &Screen::stdout()))
}

/// The framework with this id or name, unless an app has that name.
pub(crate) async fn find_unless_app(
    master: &MasterClient,
    name: &str,
) -> Result<Option<FrameworkDetails>, ExitError> {
    if let Ok(app) = parse_name(name)
        && crate::apps::exists(master, &app).await?
    {
        return Ok(None);
    }
    Ok(find(master, name).await)
}

/// After an error, the caller reports that it has found no app.
async fn find(master: &MasterClient, name: &str) -> Option<FrameworkDetails> {
    get(master, &path(name)).await.ok()
}

/// Finds `FRAMEWORK/ID`, where the id is that of a task or an executor. Returns platformd's id of the task that has the
/// process, or `None` if there is no such framework.
pub(crate) async fn find_task(master: &MasterClient, name: &str) -> Result<Option<String>, ExitError> {
    let Some((framework, id)) = name.rsplit_once('/').filter(|(framework, _)| !framework.is_empty()) else {
        return match find(master, name).await {
            Some(_) => Err(ExitError::new(
                exit_code::USAGE,
                format!("{name} is a framework; name one of its tasks: {name}/TASK"),
            )),
            None => Ok(None),
        };
    };
    let Some(details) = find(master, framework).await else { return Ok(None) };
    let executors =
        |id: &str| details.executors.iter().filter(|executor| executor.id == id).collect::<Vec<_>>();
    if let Some(task) =
        details.tasks.iter().chain(details.ended_tasks.iter().rev()).find(|task| task.id == id)
    {
        let Some(executor) = &task.executor_id else { return Ok(Some(task.task.clone())) };
        let running = executors(executor).into_iter().find(|executor| executor.agent_id == task.agent_id);
        return Ok(Some(running.map_or(&task.task, |executor| &executor.task).clone()));
    }
    let problem = match executors(id).as_slice() {
        [executor] => return Ok(Some(executor.task.clone())),
        [] => format!("framework {framework} has no task or executor {id:?}"),
        _ => format!("executor {id:?} runs on several agents"),
    };
    let advice = format!("'platformd frameworks status {framework} -o wide' lists the IDs to use instead");
    Err(ExitError::new(exit_code::FAILED, format!("{problem}; {advice}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explains_place_and_limits_of_a_role_with_their_units() {
        let limits = [("cpus".to_owned(), 2.0), ("mem".to_owned(), 512.0), ("tpus".to_owned(), 1.0)].into();
        let role =
            RoleExplanation { role: "batch".into(), weight: 1.0, place: 2, limits, ..Default::default() };
        let text = format_explanation(&FrameworkExplanation { roles: vec![role], ..Default::default() });
        let expected = "Role batch: share 0%, weight 1, place 2 in the order of offers, at most 2 CPUs, \
                        at most 512 MiB of memory, at most 1 tpus\n";
        assert!(text.contains(expected), "{text}");
    }
}
