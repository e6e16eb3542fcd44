//! Commands for jobs.

mod console;
pub(super) mod definition;
mod logs;
mod run;

use std::path::PathBuf;
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;

use self::console::Console;
use self::definition::{ScheduleChange, create, deploy, schedule_job};
use self::logs::logs;
use self::run::start;
use super::exec::check_terminal;
use super::tokens::new_job_name;
use crate::args::task_flags::{check_not_command, parse_cpus, parse_mem};
use crate::client::http::{MasterClient, Response, encode_segment, get, send};
use crate::client::json::Json;
use crate::client::metronome::{History, Job, Run, RunStatus, Schedule};
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, age, column, format_table, rounded};
use crate::output::{now, print};
use crate::{ExitError, LogRange, MasterAddress, OutputFormat, exit_code};
use platformd_core::api_types::error::{ErrorCode, Reference};
use platformd_core::api_types::explain::JobExplanation;
use platformd_core::domain::Timestamp;
use platformd_core::domain::parse_duration;
use platformd_core::domain::schedule::ParsedSchedule;

/// Interval at which a run is checked.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of skipped times that `history` prints. `-o json` has more.
const SKIPPED_MAX: usize = 10;

const JOB_COLUMNS: &[Column<Job>] = &[
    column("JOB", Width::Shrinks, |job, _| job.id.clone()),
    column("SCHEDULE", Width::Full, |job, _| {
        job.schedules.first().map(|it| it.cron.clone()).unwrap_or_default()
    }),
    column("TIMEZONE", Width::Full, |job, _| {
        job.schedules.first().map(|it| it.timezone.clone()).unwrap_or_default()
    }),
    column("NEXT RUN", Width::Full, |job, now| {
        job.schedules.first().and_then(|it| next_run(it, now)).unwrap_or_default()
    }),
    column("RUNNING", Width::Full, |job, _| job.active_runs.len().to_string()),
    column("LAST RUN", Width::Full, last_run),
    column("SUCCEEDED", Width::Full, |Job { history_summary: it, .. }, _| {
        format!("{}/{}", it.success_count, it.success_count + it.failure_count)
    }),
];

const RUN_COLUMNS: &[Column<Run>] = &[
    column("RUN", Width::Full, |run, _| run.id.clone()),
    column("STATUS", Width::Status, |run, _| status(run).to_owned()),
    column("STARTED", Width::Full, |run, now| format!("{} ago", age(&run.created_at, now))),
    column("DURATION", Width::Full, |run, now| {
        age(&run.created_at, run.ended_at.as_deref().and_then(Timestamp::parse).unwrap_or(now))
    }),
    column("EXIT", Width::Full, |run, _| run.exit_code.map(|code| code.to_string()).unwrap_or_default()),
    column("HOST", Width::Full, |run, _| {
        run.tasks.last().map(|task| &task.host).or(run.host.as_ref()).cloned().unwrap_or_default()
    }),
    column("REASON", Width::Shrinks, |run, _| run.reason().to_owned()),
    column("TASK", Width::WideOnly, |run, _| {
        run.tasks.last().map(|task| task.id.clone()).unwrap_or_default()
    }),
];

// Each variant has the address of the master, so that `--help` of each command lists these flags.
#[derive(Clone, Debug, PartialEq, clap::Subcommand)]
pub enum JobCommand {
    /// Run a command or an image once, print its output and exit with its exit code
    ///
    /// Ctrl-C or SIGTERM stops the run. Without a name, the job is deleted when it has ended.
    #[command(after_help = "Examples:\n  platformd job run -- 'tar czf /backup/db.tgz /var/lib/db'\n  \
                            platformd job run --image alpine:3 -- uname -a\n  \
                            platformd job run --like shop/web -- ./manage.py migrate\n  \
                            platformd job run --like shop/web -it -- sh\n  \
                            platformd job run backup")]
    Run {
        #[command(flatten)]
        master: MasterAddress,
        /// Name of the job; without a command or image, of an existing one
        name: Option<String>,
        #[command(flatten)]
        flags: TaskFlags,
        /// Start another task after a failure, until this much time has passed, such as 1h
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        retry: Option<Duration>,
        /// Print the id of the run and return at once; the job stays
        #[arg(short, long)]
        detach: bool,
        /// Pass the standard input to the command; agents need --allow exec
        #[arg(short, long, conflicts_with_all = ["name", "retry", "detach"])]
        interactive: bool,
        /// Run the command in a terminal
        #[arg(short, long = "tty", requires = "interactive")]
        terminal: bool,
    },
    /// List jobs with their schedules and last runs
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// List the runs of a job, the latest first
    History {
        #[command(flatten)]
        master: MasterAddress,
        /// Name of the job
        name: String,
        /// Output format; 'wide' adds the ids of tasks, for 'platformd logs'
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Print the output of the latest run of a job, or of another one
    Logs {
        #[command(flatten)]
        master: MasterAddress,
        /// Name of the job
        name: String,
        /// Id of the run, as 'platformd job history' lists it [default: the latest]
        run: Option<String>,
        #[command(flatten)]
        range: LogRange,
    },
    /// Run a job at certain times: minute, hour, day of month, month, day of week
    ///
    /// Creates the job if it does not exist. Otherwise changes its schedule, and what the flags name.
    #[command(
        after_help = "Examples:\n  platformd job schedule backup '0 3 * * *' --timezone Europe/Vienna\n  \
                            platformd job schedule cleanup @hourly -- 'rm -rf /var/tmp/cache'"
    )]
    Schedule {
        #[command(flatten)]
        master: MasterAddress,
        /// Name of the job
        name: String,
        /// Cron expression, such as '0 3 * * *' for each night at 3, or @hourly, @daily, @weekly, @monthly, @yearly
        #[arg(required_unless_present_any = ["remove", "enable", "disable"], value_parser = parse_cron)]
        cron: Option<String>,
        /// Time zone of the cron expression [default: unchanged, or UTC]
        #[arg(long, value_name = "ZONE")]
        timezone: Option<String>,
        /// What to do if an earlier run has not ended: run both, skip the new one, or stop the old one [default:
        /// unchanged, or allow]
        #[arg(long, value_name = "POLICY", value_parser = ["allow", "forbid", "replace"])]
        concurrency: Option<String>,
        /// Enable a disabled schedule
        #[arg(long)]
        enable: bool,
        /// Keep the schedule, but start no runs
        #[arg(long, conflicts_with = "enable")]
        disable: bool,
        /// Remove the schedule; the job stays
        #[arg(long, conflicts_with_all = ["cron", "image", "command", "enable", "disable"])]
        remove: bool,
        #[command(flatten)]
        flags: TaskFlags,
    },
    /// Create or update jobs from JSON or YAML files in the format of Metronome
    Deploy {
        #[command(flatten)]
        master: MasterAddress,
        /// Files with a job or a list of jobs; '-' is the standard input
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Stop runs of a job; they count as failed
    Stop {
        #[command(flatten)]
        master: MasterAddress,
        /// Name of the job
        name: String,
        /// Id of one run [default: all]
        run: Option<String>,
    },
    /// Delete jobs with their history, and stop their runs
    Delete {
        #[command(flatten)]
        master: MasterAddress,
        /// Names of the jobs
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

/// What a new job runs.
#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
pub struct TaskFlags {
    /// Use the image, variables, secrets and network that this app has when a run starts
    #[arg(long, value_name = "APP", conflicts_with_all = ["image", "local_image", "network"])]
    pub like: Option<String>,
    /// Image of the container; without it the command runs as a plain process
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// Image that is sent to the cluster from your docker or podman
    #[arg(long, value_name = "IMAGE", conflicts_with = "image")]
    pub local_image: Option<String>,
    /// Network of the container: 'bridge', 'host', or the name of one of Docker [default: host for admins, else bridge]
    #[arg(long, value_name = "NETWORK")]
    pub network: Option<String>,
    /// Environment variable
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// Environment variable with the value of a secret
    #[arg(long, value_name = "NAME=PATH")]
    pub secret: Vec<String>,
    /// CPUs [default: 0.1, or those of --like]
    #[arg(long, value_name = "COUNT", value_parser = parse_cpus)]
    pub cpus: Option<f64>,
    /// Memory in MiB, at least 32, or with a unit: 1G [default: 128, or that of --like]
    #[arg(long, alias = "memory", value_name = "MIB", value_parser = parse_mem)]
    pub mem: Option<u32>,
    /// Command and its arguments, after '--'; a single argument with several words is a shell command
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// Parses a cron expression, or a name such as `@daily`.
fn parse_cron(text: &str) -> Result<String, String> {
    let cron = match text.trim() {
        "@hourly" => "0 * * * *",
        "@daily" | "@midnight" => "0 0 * * *",
        "@weekly" => "0 0 * * 0",
        "@monthly" => "0 0 1 * *",
        "@yearly" | "@annually" => "0 0 1 1 *",
        cron => cron,
    };
    ParsedSchedule::parse(cron, "UTC").map(|_| cron.to_owned()).map_err(|error| error.to_string())
}

/// Runs a command. `connect` reads the credentials.
pub async fn run(command: JobCommand) -> Result<(), ExitError> {
    match command {
        JobCommand::Run { master, name, flags, retry, detach, interactive, terminal } => {
            check_terminal(terminal)?;
            let console = interactive.then_some(if terminal { Console::Terminal } else { Console::Input });
            if let Some(name) = &name {
                check_run(name, &flags, retry)?;
            }
            let master = master.connect()?;
            let flags = flags.resolved(&master).await?;
            if !flags.has_image_or_command() {
                let missing = || {
                    ExitError::new(exit_code::USAGE, "missing command, --image, --like or the name of a job")
                };
                return start(&master, &name.ok_or_else(missing)?, detach, None).await;
            }
            let is_temporary = name.is_none() && !detach;
            let name = if let Some(name) = name { name } else { new_job_name(&master).await };
            create(&master, &name, &flags, retry, console).await?;
            let result = start(&master, &name, detach, console).await;
            if is_temporary {
                // An interrupted run may not have ended yet.
                delete(&master, &name).await?;
            }
            result
        }
        JobCommand::Ls { master, output } => list(&master.connect()?, output).await,
        JobCommand::History { master, name, output } => history(&master.connect()?, &name, output).await,
        JobCommand::Logs { master, name, run, range } => {
            logs(&master.connect()?, &name, run.as_deref(), &range).await
        }
        JobCommand::Schedule { master, name, remove: true, .. } => {
            remove_schedule(&master.connect()?, &name).await
        }
        JobCommand::Schedule {
            master, name, cron, timezone, concurrency, enable, disable, flags, ..
        } => {
            let (enabled, concurrency_policy) =
                ((enable || disable).then_some(enable), concurrency.map(|it| it.to_uppercase()));
            let schedule = ScheduleChange { cron, timezone, enabled, concurrency_policy };
            let master = master.connect()?;
            schedule_job(&master, &name, &flags.resolved(&master).await?, &schedule).await
        }
        JobCommand::Deploy { master, files } => {
            let master = master.connect()?;
            for file in &files {
                deploy(&master, file).await?;
            }
            Ok(())
        }
        JobCommand::Stop { master, name, run } => stop(&master.connect()?, &name, run).await,
        JobCommand::Delete { master, names } => {
            let master = master.connect()?;
            for name in &names {
                delete(&master, name).await?;
                print(&format!("{name}: deleted\n"))?;
            }
            Ok(())
        }
    }
}

/// Refuses flags that would have no effect on an existing job, and a command in place of its name.
fn check_run(name: &str, flags: &TaskFlags, retry: Option<Duration>) -> Result<(), ExitError> {
    check_not_command(name, "the name of a job", "job run")?;
    if flags.has_image_or_command() || (retry.is_none() && *flags == TaskFlags::default()) {
        return Ok(());
    }
    let change = how_to_change(name);
    let text = format!("--secret, --env, --cpus, --mem and --retry are only for new jobs; {change}");
    Err(ExitError::new(exit_code::USAGE, text))
}

fn how_to_change(job: &str) -> String {
    format!("change job {job} with 'platformd job schedule {job} CRON' or 'platformd job deploy FILE'")
}

pub(crate) fn path(job: &str, rest: &str) -> String {
    format!("/v1/jobs/{}{rest}", encode_segment(job))
}

/// Sends a request about a job.
pub(crate) async fn send_job_request<T: DeserializeOwned>(
    master: &MasterClient,
    method: Method,
    job: &str,
    rest: &str,
) -> Result<T, ExitError> {
    result_of(master, job, send(master, method, &path(job, rest), None).await?)
}

pub(crate) fn result_of<T: DeserializeOwned>(
    master: &MasterClient,
    job: &str,
    response: Response,
) -> Result<T, ExitError> {
    if response.code == ErrorCode::JobNotFound { Err(not_found(job)) } else { response.into_result(master) }
}

fn not_found(job: &str) -> ExitError {
    ExitError::new(exit_code::FAILED, format!("job {job} not found; 'platformd job ls' lists all jobs"))
}

/// Why runs of a job wait; `None` if there is no such job.
pub(crate) async fn explanation(
    master: &MasterClient,
    job: &str,
) -> Result<Option<JobExplanation>, ExitError> {
    let response = send(master, Method::GET, &path(job, "/explain"), None).await?;
    // Status 400 means that the name is invalid, so there is no such job.
    if [StatusCode::NOT_FOUND, StatusCode::BAD_REQUEST].contains(&response.status) {
        return Ok(None);
    }
    response.into_result(master).map(Some)
}

async fn delete(master: &MasterClient, name: &str) -> Result<(), ExitError> {
    send_job_request::<Json>(master, Method::DELETE, name, "?stopCurrentJobRuns=true").await.map(drop)
}

async fn list(master: &MasterClient, output: OutputFormat) -> Result<(), ExitError> {
    let jobs: Json = get(master, "/v1/jobs?embed=activeRuns,historySummary").await?;
    if output == OutputFormat::Json {
        return jobs.print();
    }
    print(&format_table(&jobs.decode::<Vec<Job>>(master)?, JOB_COLUMNS, now(), output, &Screen::stdout()))
}

fn next_run(schedule: &Schedule, now: Timestamp) -> Option<String> {
    if !schedule.enabled {
        return Some("disabled".to_owned());
    }
    Some(format!("in {}", rounded(Timestamp::parse(schedule.next_run_at.as_ref()?)?.since(now))))
}

fn last_run(job: &Job, now: Timestamp) -> String {
    let (success, failure) = (&job.history_summary.last_success_at, &job.history_summary.last_failure_at);
    // Both times have the same format, so they can be compared as strings.
    let outcome = if failure >= success { "failed" } else { "succeeded" };
    success.max(failure).as_ref().map(|last| format!("{outcome} {} ago", age(last, now))).unwrap_or_default()
}

async fn history(master: &MasterClient, name: &str, output: OutputFormat) -> Result<(), ExitError> {
    let history: Json = send_job_request(master, Method::GET, name, "/history").await?;
    if output == OutputFormat::Json {
        return history.print();
    }
    let History { runs, skipped } = history.decode(master)?;
    let mut text = format_table(&runs, RUN_COLUMNS, now(), output, &Screen::stdout());
    text.extend((!skipped.is_empty()).then_some("\nSkipped:\n"));
    text.extend(
        skipped.iter().take(SKIPPED_MAX).map(|it| format!("  {}: {}\n", it.scheduled_for, it.reason)),
    );
    text.extend((skipped.len() > SKIPPED_MAX).then_some("  '-o json' lists earlier ones\n"));
    print(&text)
}

fn status(run: &Run) -> &'static str {
    match run.status {
        RunStatus::Success => "succeeded",
        RunStatus::Failed => "failed",
        RunStatus::Starting => "waiting",
        RunStatus::Active => "running",
    }
}

async fn remove_schedule(master: &MasterClient, name: &str) -> Result<(), ExitError> {
    let existing: Vec<Schedule> = send_job_request(master, Method::GET, name, "/schedules").await?;
    for schedule in existing {
        let path = format!("/schedules/{}", encode_segment(&schedule.id));
        send_job_request::<Json>(master, Method::DELETE, name, &path).await?;
    }
    print(&format!("{name}: runs on request only\n"))
}

async fn stop(master: &MasterClient, name: &str, run: Option<String>) -> Result<(), ExitError> {
    let runs = match run {
        Some(run) => vec![run],
        None => {
            let active: Vec<Reference> = send_job_request(master, Method::GET, name, "/runs").await?;
            active.into_iter().map(|run| run.id).collect()
        }
    };
    if runs.is_empty() {
        return print(&format!("{name}: no run to stop\n"));
    }
    for run in runs {
        let path = format!("/runs/{}/actions/stop", encode_segment(&run));
        send_job_request::<Json>(master, Method::POST, name, &path).await?;
        print(&format!("{name}: run {run} stopped\n"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_flags_without_effect_on_existing_job() {
        let check = |name: &str, flags: &TaskFlags, retry| {
            check_run(name, flags, retry).map_err(|error| error.message)
        };
        let (none, large) = (TaskFlags::default(), TaskFlags { mem: Some(512), ..TaskFlags::default() });
        let new = TaskFlags { command: vec!["x".to_owned()], ..large.clone() };
        assert_eq!([&none, &new].map(|flags| check("backup", flags, None)), [Ok(()), Ok(())]);
        for error in [check("backup", &large, None), check("backup", &none, Some(Duration::from_secs(9)))] {
            assert!(error.unwrap_err().contains("platformd job schedule backup"));
        }
        let error = check("echo hi there", &none, None).unwrap_err();
        assert!(error.ends_with("platformd job run -- 'echo hi there'"), "{error}");
    }

    #[test]
    fn accepts_names_of_usual_schedules() {
        for (text, expected) in
            [("@daily", "0 0 * * *"), ("@hourly", "0 * * * *"), ("0 3 * * *", "0 3 * * *")]
        {
            assert_eq!(parse_cron(text).as_deref(), Ok(expected));
        }
        for name in ["@weekly", "@monthly", "@yearly"] {
            assert!(parse_cron(name).is_ok(), "{name}");
        }
        assert!(parse_cron("@never").unwrap_err().contains("@never"));
    }
}
