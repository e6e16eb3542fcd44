//! Pauses tasks for a limited time.
//!
//! A process of its own, `platformd pause-tasks FILE`, pauses them, holds the pause and resumes them. It resumes at the
//! limit, or when its input closes, so an agent that dies or hangs leaves nothing paused. The file exists until all tasks
//! run again. So if that process dies, the agent resumes them, at the latest when it starts.
//!
//! Processes get `SIGSTOP`. Unlike the freezer of cgroups, that works on every machine and without root.

use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::docker::pause::{self as docker, Activity, Container};
use super::{TaskDriver, TaskHandle};
use crate::shim::records::{self, RunRecord};
use platformd_base::env;
use platformd_base::env::process_identity::{ProcessIdentity, descendants_of, is_stopped};

/// The first argument of the process that holds a pause.
pub const PAUSE_COMMAND: &str = "pause-tasks";

/// In the data directory.
const PAUSES_DIR: &str = "backup-pauses";

/// The agent resumes the tasks itself this long after the limit.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
const RESUME_RETRY_DELAY: Duration = Duration::from_millis(500);

/// After this time without an answer of the engine, only the agent keeps trying to resume.
const RESUME_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Target {
    Container {
        socket: String,
        id: String,
    },
    /// All processes below a shim, which adopts the orphans of its task.
    Processes(ProcessIdentity),
}

#[derive(Serialize, Deserialize)]
struct Plan {
    targets: Vec<Target>,
    limit: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PauseError {
    Exceeded,
    Failed(String),
}

/// A line of the output. All but the first are sent after the tasks were resumed.
#[derive(Serialize, Deserialize)]
enum Report {
    Paused,
    /// No task has run between `Paused` and the agent's request to resume.
    Held(Duration),
    Broken(PauseError),
}

impl Target {
    pub(crate) fn of(driver: &dyn TaskDriver, tasks_dir: &Path, handle: &TaskHandle) -> Result<Self, String> {
        let target = if handle.container.is_some() {
            driver
                .engine_socket()
                .map(|socket| Self::Container { socket: socket.to_owned(), id: docker::reference(handle) })
        } else {
            let run = records::read::<RunRecord>(&tasks_dir.join(handle.task.as_str()), records::RUN);
            run.map(|run| Self::Processes(run.shim))
        };
        target.ok_or_else(|| format!("cannot find task {} to pause it", handle.task))
    }

    /// Returns whether it runs. What somebody else has paused could be resumed at any time.
    async fn check(&self) -> Result<bool, String> {
        match self {
            Self::Container { socket, id } => {
                let container = Container::connect(socket, id).await?;
                container.wait_for_starting_commands().await;
                match container.activity().await? {
                    Activity::Running => Ok(true),
                    Activity::Ended => Ok(false),
                    Activity::Paused => Err(format!("container {id:.12} is paused already; resume it")),
                    Activity::Missing => Err(format!("container {id:.12} has just ended")),
                }
            }
            Self::Processes(shim) if shim.exists() => Ok(true),
            Self::Processes(_) => Err("a task has just ended".to_owned()),
        }
    }

    /// Returns the processes that it has stopped.
    async fn pause(&self) -> Result<Vec<i32>, String> {
        let shim = match self {
            Self::Container { socket, id } => {
                return Container::connect(socket, id).await?.pause().await.map(|()| Vec::new());
            }
            Self::Processes(shim) => shim,
        };
        let (deadline, mut stopped) = (Instant::now() + STOP_TIMEOUT, None);
        // A process may fork until it has stopped.
        while Instant::now() < deadline {
            let all = descendants_of(shim.pid);
            let running: Vec<i32> = all.iter().copied().filter(|pid| !is_stopped(*pid)).collect();
            if running.is_empty() && stopped.as_ref() == Some(&all) {
                return Ok(all);
            }
            stopped = running.is_empty().then_some(all);
            send(running, Signal::STOP);
            sleep(STOP_POLL_INTERVAL).await;
        }
        Err("cannot stop the processes of a task".to_owned())
    }

    async fn is_paused(&self, stopped: &[i32]) -> Result<bool, String> {
        match self {
            Self::Container { socket, id } => {
                Ok(Container::connect(socket, id).await?.activity().await? == Activity::Paused)
            }
            Self::Processes(_) => Ok(stopped.iter().all(|pid| is_stopped(*pid))),
        }
    }

    async fn resume(&self) -> Result<(), String> {
        match self {
            Self::Container { socket, id } => Container::connect(socket, id).await?.resume().await,
            Self::Processes(shim) => {
                // Children first, so that no parent finds a stopped child.
                let all = if shim.exists() { descendants_of(shim.pid) } else { Vec::new() };
                send(all.into_iter().rev(), Signal::CONT);
                Ok(())
            }
        }
    }
}

fn send(pids: impl IntoIterator<Item = i32>, signal: Signal) {
    for pid in pids.into_iter().filter_map(Pid::from_raw) {
        let _may_have_ended = kill_process(pid, signal);
    }
}

/// Returns once all of them run, and then deletes `file`.
async fn resume_all(targets: &[Target], file: &Path) {
    let resume = async |target: &Target| {
        while target.resume().await.is_err() {
            sleep(RESUME_RETRY_DELAY).await;
        }
    };
    join_all(targets.iter().map(resume)).await;
    let _may_be_gone = std::fs::remove_file(file);
}

fn read_plan(file: &Path) -> Option<Plan> {
    serde_json::from_slice(&std::fs::read(file).ok()?).ok()
}

async fn resume_recorded(file: PathBuf) {
    if let Some(plan) = read_plan(&file) {
        resume_all(&plan.targets, &file).await;
        tracing::warn!(tasks = plan.targets.len(), "resumed tasks after an interrupted pause");
    }
}

/// Resumes what an earlier run of the agent has left paused. Call it before a backup can start.
pub(crate) fn resume_leftovers(data_dir: &Path) {
    for entry in std::fs::read_dir(data_dir.join(PAUSES_DIR)).into_iter().flatten().flatten() {
        env::spawn(resume_recorded(entry.path()));
    }
}

/// Runs `work` while the targets are paused, and returns the length of the pause with its result. After an error, the
/// targets may have run during a part of it.
pub(crate) async fn while_paused<T>(
    data_dir: &Path,
    targets: Vec<Target>,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Result<(T, Duration), PauseError> {
    let failed = |error: io::Error| PauseError::Failed(format!("cannot pause the tasks: {error}"));
    let dir = std::path::absolute(data_dir.join(PAUSES_DIR)).map_err(failed)?;
    let file = dir.join(format!("{:016x}", env::random_u64()));
    let plan = serde_json::to_vec(&Plan { targets, limit }).map_err(|error| failed(error.into()))?;
    // No pause outlasts a crash of the machine, so the file needs no sync.
    env::fs::create_private_dir(&dir).and_then(|()| std::fs::write(&file, plan)).map_err(failed)?;

    // This path works also after an upgrade has replaced the binary.
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0("platformd").arg(PAUSE_COMMAND).arg(&file).env_clear();
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let pipes = spawned.and_then(|mut child| {
        child.stdin.take().zip(child.stdout.take()).ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    });
    let (mut input, output) = pipes.inspect_err(|_| drop(std::fs::remove_file(&file))).map_err(failed)?;
    let mut lines = BufReader::new(output).lines();

    // Dropped last, so that the tasks do not wait for the end of its programs.
    let mut work = pin!(work);
    let exchange = async {
        let parse = |line: io::Result<Option<String>>| serde_json::from_str::<Report>(&line.ok()??).ok();
        let (mut report, mut result) = (parse(lines.next_line().await), None);
        if matches!(report, Some(Report::Paused)) {
            report = parse(tokio::select! {
                line = lines.next_line() => line,
                done = &mut work => {
                    result = Some(done);
                    let _reported_below = input.write_all(b"\n").await;
                    lines.next_line().await
                }
            });
        }
        match (report, result) {
            (Some(Report::Held(length)), Some(result)) => Ok((result, length)),
            (Some(Report::Broken(error)), _) => Err(error),
            _ => Err(PauseError::Failed("the process that holds the pause has ended".to_owned())),
        }
    };
    let result = timeout(limit + REPORT_TIMEOUT, exchange).await.unwrap_or(Err(PauseError::Exceeded));
    drop(input);
    // It goes on in the background while the engine does not answer.
    let _ = timeout(STOP_TIMEOUT, env::spawn(resume_recorded(file))).await;
    result
}

/// `platformd pause-tasks FILE`. Returns the exit code. Must be called before the process has other threads or open files.
pub fn hold_pause(file: &Path) -> i32 {
    env::process::detach(c"platformd-pause");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (Ok(runtime), Some(plan)) = (runtime, read_plan(file)) else { return 1 };
    let (sender, request) = oneshot::channel();
    std::thread::spawn(move || sender.send(io::stdin().read(&mut [0]).is_ok_and(|count| count > 0)));
    runtime.block_on(async {
        let Ok(mut terminate) = signal(SignalKind::terminate()) else { return 1 };
        let (started_at, mut touched) = (Instant::now(), Vec::new());
        let held = tokio::select! {
            biased;
            () = sleep(plan.limit) => Err(PauseError::Exceeded),
            _ = terminate.recv() => Err(PauseError::Failed("a signal has ended the pause".to_owned())),
            held = hold(&plan.targets, &mut touched, request) => held.map_err(PauseError::Failed),
        };
        let is_resumed = timeout(RESUME_TIMEOUT, resume_all(&touched, file)).await.is_ok();
        report(&held.map_or_else(Report::Broken, |()| Report::Held(started_at.elapsed())));
        i32::from(!is_resumed)
    })
}

/// Adds each target to `touched` before it pauses it.
async fn hold(
    targets: &[Target],
    touched: &mut Vec<Target>,
    request: oneshot::Receiver<bool>,
) -> Result<(), String> {
    let checked = join_all(targets.iter().map(Target::check)).await;
    for (target, runs) in targets.iter().zip(checked) {
        touched.extend(runs?.then(|| target.clone()));
    }
    let stopped: Result<Vec<Vec<i32>>, String> =
        join_all(touched.iter().map(Target::pause)).await.into_iter().collect();
    let stopped = stopped?;
    report(&Report::Paused);
    if request.await != Ok(true) {
        return Err("the agent has ended".to_owned());
    }
    for (target, stopped) in touched.iter().zip(&stopped) {
        if !target.is_paused(stopped).await? {
            return Err("a task was resumed or has ended during the pause".to_owned());
        }
    }
    Ok(())
}

fn report(report: &Report) {
    let _agent_may_be_gone = writeln!(io::stdout(), "{}", serde_json::to_string(report).unwrap_or_default());
}
