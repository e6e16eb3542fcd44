//! Runs tasks as plain processes, each with a shim as its parent that survives the agent.
//!
//! Agent and shim communicate through files in the task's directory (`shim::records`). A restarted agent reads them to
//! find its tasks.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::cgroup::Cgroups;
use super::command::RunningCommand;
use super::kill_deadlines::{KillDeadlines, StopRequest};
use super::limits::Limits;
use super::task_dir::{self, SANDBOX, create_task_dir, create_tasks_dir, task_dir};
use super::{
    DriverError, Ended, OutputRange, OutputStream, Started, TaskDriver, TaskHandle, Usage, process_command,
    process_output, process_usage,
};
use crate::driver::CheckExit;
use crate::shim::leftovers::kill_failed_start;
use crate::shim::output::OUTPUT_BYTES_MAX;
use crate::shim::records::{self, ExitRecord, LaunchRecord, RunRecord};
use crate::shim::running::{AGENT_VARIABLE, find_shims};
use platformd_base::env;
use platformd_base::env::process_identity;
use platformd_core::domain::{self, AgentId, CheckCommand, Process, TaskId, TaskLaunch, Timestamp};
use platformd_core::protocol::ExecRequest;

/// Maximum time for a shim to start its task or report an error.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Polling interval while a shim of an earlier agent run starts its task.
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
const SHIM_ERROR_BYTES_MAX: u64 = 4096;

#[derive(Clone, Debug)]
pub struct ProcessSettings {
    pub agent: AgentId,
    /// Parent directory of the tasks' directories.
    pub tasks: PathBuf,
    /// The platformd binary, which is run as `platformd shim DIR`.
    pub shim: PathBuf,
    pub cgroups: Cgroups,
    /// Size at which output files are rotated.
    pub output_bytes_max: u64,
}

impl ProcessSettings {
    /// # Errors
    /// If the path of this binary cannot be determined.
    pub fn with_defaults(agent: AgentId, tasks: PathBuf) -> io::Result<Self> {
        let shim = std::env::current_exe()?;
        Ok(Self { agent, tasks, shim, cgroups: Cgroups::detect(), output_bytes_max: OUTPUT_BYTES_MAX })
    }
}

#[derive(Debug)]
pub struct ProcessDriver {
    settings: ProcessSettings,
    kill_deadlines: KillDeadlines,
}

impl ProcessDriver {
    /// Creates `settings.tasks` if it is missing.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub fn new(mut settings: ProcessSettings) -> io::Result<Self> {
        settings.tasks = create_tasks_dir(&settings.tasks)?;
        Ok(Self { settings, kill_deadlines: KillDeadlines::default() })
    }

    fn task_dir(&self, task: &TaskId) -> Result<PathBuf, DriverError> {
        task_dir(&self.settings.tasks, task)
    }

    async fn start_task(&self, launch: &TaskLaunch) -> Result<Started, DriverError> {
        let dir = self.task_dir(&launch.task)?;
        if let Some(result) = start_result(&launch.task, &dir) {
            return result;
        }
        let record = self.launch_record(launch, &dir)?;
        if !is_locked(&dir) {
            let task_dir = dir.clone();
            blocking(move || prepare(&task_dir, &record)).await?;
        }
        let result = self.start_with_shim(&launch.task, &dir).await;
        // A shim that refuses the start has run nothing.
        if matches!(result, Err(DriverError::Failed(_))) {
            env::blocking(move || kill_failed_start(&dir)).await;
        }
        result
    }

    async fn start_with_shim(&self, task: &TaskId, dir: &Path) -> Result<Started, DriverError> {
        let shim_error = self.spawn_shim(dir).await?;
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            match start_result(task, dir) {
                Some(result) => return result,
                None if !shim_error.is_empty() => {
                    return Err(DriverError::Failed(format!("cannot start the task: {shim_error}")));
                }
                // Another shim is starting the task, spawned by an earlier run of the agent.
                None if is_locked(dir) && Instant::now() < deadline => sleep(START_POLL_INTERVAL).await,
                None => {
                    let error = "cannot start the task: its shim exited without an error message";
                    let result = start_result(task, dir);
                    return result.unwrap_or_else(|| Err(DriverError::Failed(error.to_owned())));
                }
            }
        }
    }

    fn launch_record(&self, launch: &TaskLaunch, dir: &Path) -> Result<LaunchRecord, DriverError> {
        let argv = match &launch.process {
            Process::Shell(line) => vec!["/bin/sh".to_owned(), "-c".to_owned(), line.clone()],
            Process::Args(argv) if !argv.is_empty() => argv.clone(),
            Process::Args(_) | Process::Image => {
                return Err(DriverError::Refused(
                    "the app has neither an image nor a command; set 'cmd', 'args' or 'container'".to_owned(),
                ));
            }
        };
        let limits = Limits::of(&launch.resources, launch.limits);
        let cgroups = self.settings.cgroups.create(&launch.task, &limits).unwrap_or_else(|error| {
            tracing::warn!(task = %launch.task, %error, "failed to create cgroup; the task runs without limits");
            Default::default()
        });
        let read_only = launch.volumes.iter().filter(|volume| volume.read_only);
        if read_only.clone().next().is_some() && !rustix::process::geteuid().is_root() {
            tracing::warn!(task = %launch.task, "the task can write to its volumes of mode RO, because the agent does not run as root");
        }
        let mut env = launch.env.clone();
        env.insert("MESOS_SANDBOX".to_owned(), dir.join(SANDBOX).display().to_string());
        Ok(LaunchRecord {
            task: launch.task.clone(),
            argv,
            env,
            user: launch.user.clone(),
            cgroups,
            output_bytes_max: self.settings.output_bytes_max,
            open_files_max: env::open_files::limit_for_tasks(),
            read_only: read_only.map(|volume| PathBuf::from(&volume.host_path)).collect(),
        })
    }

    /// Waits until the shim closes its pipe, and returns the error message that it wrote there, if any.
    async fn spawn_shim(&self, dir: &Path) -> Result<String, DriverError> {
        let mut command = Command::new(&self.settings.shim);
        command.arg("shim").arg(dir).env_clear().env(AGENT_VARIABLE, self.settings.agent.as_str());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut shim = command.spawn().map_err(|error| {
            DriverError::Failed(format!("cannot run {}: {error}", self.settings.shim.display()))
        })?;
        let mut message = Vec::new();
        if let Some(pipe) = shim.stdout.take() {
            let mut pipe = pipe.take(SHIM_ERROR_BYTES_MAX);
            let read = timeout(START_TIMEOUT, pipe.read_to_end(&mut message)).await.map_err(io::Error::from);
            read.and_then(|result| result)
                .map_err(|error| DriverError::Failed(format!("no response from the task's shim: {error}")))?;
        }
        Ok(String::from_utf8_lossy(&message).into_owned())
    }

    /// The processes of a running task. Searches for its shim if the task's directory was deleted.
    async fn find_run(&self, task: &TaskId, dir: &Path) -> Option<RunRecord> {
        if dir.join(records::LAUNCH).exists() {
            return wait_for_run_record(dir).await;
        }
        let (tasks, task) = (self.settings.tasks.clone(), task.clone());
        let find = move || Ok(find_shims(&tasks, &|other| *other == task).into_iter().next());
        Some(blocking(find).await.ok()??.run)
    }

    async fn wait_for_end(&self, task: &TaskId) -> Result<Ended, DriverError> {
        let dir = self.task_dir(task)?;
        if let Some(exit) = records::read::<ExitRecord>(&dir, records::EXIT) {
            return Ok(exit.ended);
        }
        let run = self.find_run(task, &dir).await.ok_or(DriverError::Missing)?;
        run.shim.wait().await;
        if let Some(exit) = records::read::<ExitRecord>(&dir, records::EXIT) {
            return Ok(exit.ended);
        }
        blocking(move || finalize_lost_task(&dir, &run)).await
    }

    async fn stop_task(&self, task: &TaskId, grace: Duration) -> Result<(), DriverError> {
        let dir = self.task_dir(task)?;
        if dir.join(records::EXIT).exists() {
            return Ok(());
        }
        let Some(run) = self.find_run(task, &dir).await else { return Ok(()) };
        let deadline = Instant::now() + grace;
        match self.kill_deadlines.set(task, deadline) {
            StopRequest::First => {
                // Without this file, the shim kills all processes when the first one ends.
                if let Err(error) = std::fs::File::create(dir.join(records::STOPPING)) {
                    tracing::warn!(%task, %error, "failed to record the stop; only the task's first process gets the grace period");
                }
                signal_group(&run, Signal::TERM);
            }
            StopRequest::Earlier => {}
            StopRequest::Redundant => return Ok(()),
        }
        let task = task.clone();
        env::spawn(async move {
            if timeout_at(deadline, run.shim.wait()).await.is_err() {
                tracing::info!(%task, ?grace, "killing task that did not end after TERM");
                let _may_be_missing = std::fs::remove_file(dir.join(records::STOPPING));
                signal_group(&run, Signal::KILL);
                if let Some(launch) = records::read::<LaunchRecord>(&dir, records::LAUNCH) {
                    launch.cgroups.kill_all();
                }
            }
        });
        Ok(())
    }

    /// The directory of a task whose first process runs.
    fn running_task_dir(&self, task: &TaskId) -> Result<PathBuf, DriverError> {
        let dir = self.task_dir(task)?;
        let run: RunRecord = records::read(&dir, records::RUN).ok_or(DriverError::Missing)?;
        if !run.task.exists() || dir.join(records::EXIT).exists() {
            return Err(DriverError::Missing);
        }
        Ok(dir)
    }

    async fn remove_task(&self, task: &TaskId) -> Result<(), DriverError> {
        let dir = self.task_dir(task)?;
        if !dir.join(records::LAUNCH).exists() {
            return Ok(()); // The directory belongs to a container.
        }
        let run: Option<RunRecord> = records::read(&dir, records::RUN);
        if run.is_some_and(|run| run.task.exists() || is_locked(&dir)) && !dir.join(records::EXIT).exists() {
            return Err(DriverError::Failed(format!("cannot remove task {task}: it still runs")));
        }
        self.kill_deadlines.remove(task);
        blocking(move || {
            if let Some(launch) = records::read::<LaunchRecord>(&dir, records::LAUNCH) {
                launch.cgroups.remove();
            }
            // Tells readers of the output that files may be missing from now on.
            let _may_be_missing = std::fs::remove_file(dir.join(records::LOCK));
            task_dir::remove(&dir)
        })
        .await
    }
}

impl TaskDriver for ProcessDriver {
    fn name(&self) -> &'static str {
        "process"
    }

    /// Ignores the cancellation, since a start takes only milliseconds.
    fn start<'a>(
        &'a self,
        launch: &'a TaskLaunch,
        _cancellation: CancellationToken,
    ) -> BoxFuture<'a, Result<Started, DriverError>> {
        self.start_task(launch).boxed()
    }

    fn wait<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<Ended, DriverError>> {
        self.wait_for_end(&handle.task).boxed()
    }

    fn stop<'a>(&'a self, handle: &'a TaskHandle, grace: Duration) -> BoxFuture<'a, Result<(), DriverError>> {
        self.stop_task(&handle.task, grace).boxed()
    }

    fn reload<'a>(
        &'a self,
        handle: &'a TaskHandle,
        launch: &'a TaskLaunch,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        async move {
            let run: RunRecord =
                records::read(&self.task_dir(&handle.task)?, records::RUN).ok_or(DriverError::Missing)?;
            if !run.task.exists() {
                return Err(DriverError::Missing);
            }
            // The shell of `cmd` does not pass the signal on, but ends.
            let (first, has_shell) = (run.task.pid, matches!(launch.process, Process::Shell(_)));
            let find = move || has_shell.then(|| process_identity::nearest_handlers(first, Signal::HUP));
            let handlers = env::blocking(find).await.filter(|handlers| !handlers.is_empty());
            let mut pids = handlers.unwrap_or_else(|| vec![first]).into_iter().filter_map(Pid::from_raw);
            pids.try_for_each(|pid| kill_process(pid, Signal::HUP))
                .map_err(|error| DriverError::Failed(format!("cannot signal: {error}")))
        }
        .boxed()
    }

    fn run_check<'a>(
        &'a self,
        handle: &'a TaskHandle,
        command: CheckCommand<'a>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<CheckExit, DriverError>> {
        async move {
            let dir = self.running_task_dir(&handle.task)?;
            let CheckCommand::Shell(line) = command else {
                return Err(DriverError::Refused("the check of a process needs command.value".to_owned()));
            };
            Ok(CheckExit { code: process_command::check(&dir, line, timeout).await?, output: String::new() })
        }
        .boxed()
    }

    fn output<'a>(
        &'a self,
        handle: &'a TaskHandle,
        range: OutputRange,
    ) -> BoxFuture<'a, Result<OutputStream, DriverError>> {
        async move {
            let dir = self.task_dir(&handle.task)?;
            let read = process_output::read(dir.clone(), range).await;
            // Checked after the files are open, since a removal that has begun may have left only some of them.
            if !dir.join(records::LOCK).exists() {
                return Err(DriverError::Missing);
            }
            read.map_err(|error| DriverError::Failed(format!("cannot read the output: {error}")))
        }
        .boxed()
    }

    fn output_kept_since<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Option<Timestamp>> {
        let dir = self.task_dir(&handle.task).ok();
        env::blocking(move || {
            let dir = dir?;
            let started_at = super::rotation::created_at(&dir.join(records::RUN))?;
            ["stdout", "stderr"]
                .into_iter()
                .filter_map(|name| super::rotation::kept_since(&dir.join(name), started_at))
                .max()
        })
        .boxed()
    }

    fn usage<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Option<Usage>> {
        let (task, pid) = (handle.task.clone(), handle.pid);
        env::blocking(move || process_usage::of_task(&task, pid?)).boxed()
    }

    fn run_command<'a>(
        &'a self,
        handle: &'a TaskHandle,
        request: &'a ExecRequest,
    ) -> BoxFuture<'a, Result<RunningCommand, DriverError>> {
        async move {
            if request.image.is_some() {
                return Err(DriverError::Refused("the task is no container; omit --image".to_owned()));
            }
            let dir = self.running_task_dir(&handle.task)?;
            process_command::start(&self.settings.shim, &dir, request)
        }
        .boxed()
    }

    fn remove<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<(), DriverError>> {
        self.remove_task(&handle.task).boxed()
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<TaskHandle>, DriverError>> {
        let (tasks, agent) = (self.settings.tasks.clone(), self.settings.agent.clone());
        blocking(move || list(&tasks, &agent)).boxed()
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DriverError> + Send + 'static,
) -> Result<T, DriverError> {
    let work: Box<dyn FnOnce() -> _ + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|error| Err(DriverError::Failed(format!("file operation failed: {error}"))))
}

/// Reads the result of a start from the task's files. `None` if there is no result yet.
fn start_result(task: &TaskId, dir: &Path) -> Option<Result<Started, DriverError>> {
    let exit: Option<ExitRecord> = records::read(dir, records::EXIT);
    if let Some(ExitRecord { started: false, ended }) = exit {
        return Some(Err(DriverError::Refused(ended.message)));
    }
    let run: RunRecord = records::read(dir, records::RUN)?;
    Some(Ok(Started { handle: handle(task, Some(&run)), ip_addresses: Vec::new() }))
}

fn handle(task: &TaskId, run: Option<&RunRecord>) -> TaskHandle {
    TaskHandle {
        pid: run.map(|run| run.task.pid),
        pid_started: run.map(|run| run.task.started),
        ..TaskHandle::new(task.clone())
    }
}

/// Creates the task's directory and launch file. The file is private, since it contains the environment.
fn prepare(dir: &Path, launch: &LaunchRecord) -> Result<(), DriverError> {
    let write = || -> io::Result<()> {
        create_task_dir(dir)?;
        let path = dir.join(records::LAUNCH);
        let temporary = dir.join(format!(".launch-{:016x}.tmp", env::random_u64()));
        let file =
            std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        serde_json::to_writer(io::BufWriter::new(file), launch)?;
        std::fs::rename(temporary, path)
    };
    write().map_err(|error| DriverError::Failed(format!("cannot prepare {}: {error}", dir.display())))
}

/// Reads the record of a running task. Waits while a shim is starting it.
async fn wait_for_run_record(dir: &Path) -> Option<RunRecord> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        if let Some(run) = records::read(dir, records::RUN) {
            return Some(run);
        }
        if !is_locked(dir) || Instant::now() >= deadline {
            return records::read(dir, records::RUN);
        }
        sleep(START_POLL_INTERVAL).await;
    }
}

fn is_locked(dir: &Path) -> bool {
    let Ok(file) = std::fs::File::open(dir.join(records::LOCK)) else { return false };
    rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockShared).is_err()
}

fn signal_group(run: &RunRecord, signal: Signal) {
    if run.task.exists() {
        process_identity::signal_group(run.task.pid, signal);
    }
}

/// Kills the remaining processes of a task whose shim ended without an exit record, and writes the record.
fn finalize_lost_task(dir: &Path, run: &RunRecord) -> Result<Ended, DriverError> {
    run.task.kill_session();
    if let Some(launch) = records::read::<LaunchRecord>(dir, records::LAUNCH) {
        launch.cgroups.kill_all();
        launch.cgroups.remove();
    }
    let was_rebooted = run.shim.boot != process_identity::boot_id();
    let message = if was_rebooted {
        "The host was rebooted while the task ran"
    } else {
        "The task was killed because its shim was killed; its exit status is unknown"
    };
    let ended = Ended { exit: domain::Exit::default(), at: None, message: message.to_owned() };
    // If this fails, the next call returns the same result.
    let _optional = records::write(dir, records::EXIT, &ExitRecord { started: true, ended: ended.clone() });
    Ok(ended)
}

fn list(tasks: &Path, agent: &AgentId) -> Result<Vec<TaskHandle>, DriverError> {
    let entries = std::fs::read_dir(tasks)
        .map_err(|error| DriverError::Failed(format!("cannot list {}: {error}", tasks.display())))?;
    let mut found: Vec<TaskHandle> = entries
        .filter_map(|entry| {
            let entry = entry.ok()?;
            let task = TaskId::new(entry.file_name().to_str()?);
            entry.path().join(records::LAUNCH).exists().then(|| {
                let run: Option<RunRecord> = records::read(&entry.path(), records::RUN);
                handle(&task, run.as_ref())
            })
        })
        .collect();
    let known: BTreeSet<TaskId> = found.iter().map(|handle| handle.task.clone()).collect();
    for shim in find_shims(tasks, &|task| !known.contains(task)) {
        if found.iter().all(|handle| handle.task != shim.task) {
            let previous_agent = (shim.agent != *agent).then_some(shim.agent);
            found.push(TaskHandle { previous_agent, ..handle(&shim.task, Some(&shim.run)) });
        }
    }
    found.sort_by(|a, b| a.task.cmp(&b.task));
    Ok(found)
}
