//! In-memory tasks for tests and the simulator.
//!
//! A [`FakeMachine`] keeps its tasks while no agent runs. Commands may consist of `sleep 5`, `exit 7` and
//! `trap '' TERM`, joined by `;`. Any other command runs until it is stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{DriverError, Ended, Started, TaskDriver, TaskHandle};
use crate::driver::CheckExit;
use platformd_base::env::{Clock, SystemClock};
use platformd_core::domain::{
    CheckCommand, Exit, InstanceId, Process, TaskId, TaskLaunch, VolumeContent, VolumeSource,
};

const FIRST_PID: i32 = 1000;
const SIGTERM: i32 = 15;
const SIGKILL: i32 = 9;
const VOLUME_BYTES: u64 = 10 << 20;

/// Shared by all runs of an agent on this machine.
#[derive(Debug)]
pub struct FakeMachine {
    inner: Mutex<Inner>,
    #[cfg(not(feature = "sim"))]
    booted_at: tokio::time::Instant,
}

#[derive(Debug, Default)]
struct Inner {
    tasks: BTreeMap<TaskId, FakeTask>,
    /// Persistent volumes. Each has [`VOLUME_BYTES`] of data.
    volumes: BTreeMap<InstanceId, VolumeContent>,
    /// Number of starts per task.
    starts: BTreeMap<TaskId, u32>,
    /// See [`FakeMachine::take_stopped`].
    stopped: Vec<TaskId>,
    missing_images: BTreeSet<String>,
    check_results: BTreeMap<String, i32>,
    last_pid: i32,
    start_duration: Duration,
    is_unavailable: bool,
}

#[derive(Debug)]
struct FakeTask {
    launch: TaskLaunch,
    pid: i32,
    ignores_term: bool,
    /// Time and result of the task's end, unless it is stopped earlier.
    scheduled_end: Option<(Duration, Ended)>,
    ended: Option<Ended>,
    changed: Arc<Notify>,
}

/// Driver for the tasks on a [`FakeMachine`].
#[derive(Clone, Debug)]
pub struct FakeDriver {
    machine: Arc<FakeMachine>,
}

impl FakeMachine {
    /// Must be called within a Tokio runtime.
    #[allow(clippy::new_ret_no_self, reason = "only useful when shared")]
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            inner: Mutex::default(),
            #[cfg(not(feature = "sim"))]
            booted_at: tokio::time::Instant::now(),
        })
    }

    pub fn driver(self: &Arc<Self>) -> FakeDriver {
        FakeDriver { machine: Arc::clone(self) }
    }

    /// Simulates the exit of a running task.
    pub fn end(&self, task: &TaskId, exit: Exit, message: &str) {
        let ended = self.ended(exit, message);
        if let Some(task) = self.inner.lock().tasks.get_mut(task) {
            task.end(ended);
        }
    }

    /// Running tasks that the agent has stopped since the last call.
    pub fn take_stopped(&self) -> Vec<TaskId> {
        std::mem::take(&mut self.inner.lock().stopped)
    }

    /// Removes all tasks, as if the machine had rebooted.
    pub fn reboot(&self) {
        let gone = std::mem::take(&mut self.inner.lock().tasks);
        gone.values().for_each(|task| task.changed.notify_waiters());
    }

    /// Refuses all later launches with this image.
    pub fn remove_image(&self, image: &str) {
        self.inner.lock().missing_images.insert(image.to_owned());
    }

    /// While unavailable, every call fails with [`DriverError::Unavailable`]. Tasks keep running.
    pub fn set_unavailable(&self, is_unavailable: bool) {
        self.inner.lock().is_unavailable = is_unavailable;
    }

    /// Sets the duration of later starts.
    pub fn set_start_duration(&self, duration: Duration) {
        self.inner.lock().start_duration = duration;
    }

    /// Sets the exit code of COMMAND checks of an app's tasks. The default is 0.
    pub fn set_check_result(&self, app: &str, code: i32) {
        self.inner.lock().check_results.insert(app.to_owned(), code);
    }

    /// Launches of all running tasks in the order of their ids.
    pub fn running(&self) -> Vec<TaskLaunch> {
        let inner = self.lock_current();
        inner.tasks.values().filter(|task| task.ended.is_none()).map(|task| task.launch.clone()).collect()
    }

    /// Instances with persistent volumes, in the order of their ids. Volumes survive a reboot.
    pub fn volumes(&self) -> Vec<InstanceId> {
        self.inner.lock().volumes.keys().cloned().collect()
    }

    /// `None` if the volume does not exist.
    pub fn volume_content(&self, volume: &InstanceId) -> Option<VolumeContent> {
        self.inner.lock().volumes.get(volume).cloned()
    }

    /// Creates a volume, as an import does.
    pub fn add_volume(&self, volume: InstanceId, content: VolumeContent) {
        self.inner.lock().volumes.insert(volume, content);
    }

    /// As the failure of a disk does.
    pub fn lose_volume(&self, volume: &InstanceId) {
        self.inner.lock().volumes.remove(volume);
    }

    /// Number of starts. More than one is a bug in the agent.
    pub fn starts(&self, task: &TaskId) -> u32 {
        self.inner.lock().starts.get(task).copied().unwrap_or(0)
    }

    /// Locks the state after ending all tasks whose scheduled end has passed.
    fn lock_current(&self) -> MutexGuard<'_, Inner> {
        let now = self.now();
        let mut inner = self.inner.lock();
        inner.tasks.values_mut().for_each(|task| task.update(now));
        inner
    }

    /// Number of starts of all tasks of an app.
    pub fn starts_of_app(&self, app: &str) -> u32 {
        let prefix = format!("{}.instance-", app.trim_start_matches('/').replace('/', "_"));
        let inner = self.inner.lock();
        inner
            .starts
            .iter()
            .filter(|(task, _)| task.as_str().starts_with(&prefix))
            .map(|(_, starts)| starts)
            .sum()
    }

    /// Time since the creation of the machine.
    fn now(&self) -> Duration {
        #[cfg(not(feature = "sim"))]
        return self.booted_at.elapsed();
        #[cfg(feature = "sim")]
        return turmoil::sim_elapsed().unwrap_or_default();
    }

    fn ended(&self, exit: Exit, message: &str) -> Ended {
        let at = platformd_core::domain::Timestamp::from_millis(SystemClock.now_millis());
        Ended { exit, at: Some(at), message: message.to_owned() }
    }

    fn start(&self, launch: &TaskLaunch) -> Result<Started, DriverError> {
        let script = Script::of(&launch.process);
        let now = self.now();
        let mut inner = self.inner.lock();
        if let Some(found) = inner.tasks.get(&launch.task) {
            return Ok(found.started());
        }
        if let Some(missing) = launch.container.as_ref().filter(|c| inner.missing_images.contains(&c.image)) {
            return Err(DriverError::Refused(format!("image '{}' does not exist", missing.image)));
        }
        if let Some(volume) = launch.required_volume.as_ref().filter(|it| !inner.volumes.contains_key(*it)) {
            return Err(DriverError::Refused(format!("volume {volume} is not on the disk")));
        }
        for (volume, directory, _) in launch.project_mounts() {
            let content = inner.volumes.entry(volume.clone()).or_default();
            content.bytes = VOLUME_BYTES;
            if let Err(at) = content.paths.binary_search_by(|path| path.as_str().cmp(directory)) {
                content.paths.insert(at, directory.to_owned());
            }
        }
        // An app cannot have both kinds of volumes.
        let has_own_volume = launch.has_persistent_volumes() && launch.project_mounts().next().is_none();
        if has_own_volume && let Some((instance, _)) = launch.task.parts() {
            let persistent = launch.agent_volumes.iter().filter(|it| it.source == VolumeSource::Persistent);
            let paths = persistent.map(|volume| volume.container_path.clone()).collect();
            inner.volumes.entry(instance).or_insert(VolumeContent { paths, bytes: 0 }).bytes = VOLUME_BYTES;
        }
        inner.last_pid += 1;
        *inner.starts.entry(launch.task.clone()).or_default() += 1;
        let scheduled_end = script.end.map(|(after, code)| {
            let exit = Exit { code: Some(code), ..Exit::default() };
            (now + after, self.ended(exit, &format!("Command exited with status {code}")))
        });
        let task = FakeTask {
            launch: launch.clone(),
            pid: FIRST_PID + inner.last_pid,
            ignores_term: script.ignores_term,
            scheduled_end,
            ended: None,
            changed: Arc::default(),
        };
        let started = task.started();
        inner.tasks.insert(launch.task.clone(), task);
        Ok(started)
    }

    async fn wait_for_end(&self, task: &TaskId) -> Result<Ended, DriverError> {
        loop {
            let (changed, due) = {
                let now = self.now();
                let mut inner = self.inner.lock();
                inner.check_available()?;
                let task = inner.tasks.get_mut(task).ok_or(DriverError::Missing)?;
                task.update(now);
                if let Some(ended) = &task.ended {
                    return Ok(ended.clone());
                }
                // Created under the lock, so that no notification is missed.
                let changed = Arc::clone(&task.changed).notified_owned();
                (changed, task.scheduled_end.as_ref().map(|(at, _)| at.saturating_sub(now)))
            };
            match due {
                Some(left) => drop(tokio::time::timeout(left, changed).await),
                None => changed.await,
            }
        }
    }

    fn stop(&self, task: &TaskId, grace: Duration) -> Result<(), DriverError> {
        let now = self.now();
        let signalled = |signal: i32| {
            let exit = Exit { signal: Some(signal), ..Exit::default() };
            self.ended(exit, &format!("Command terminated with signal {signal}"))
        };
        let mut inner = self.inner.lock();
        inner.check_available()?;
        let Inner { tasks, stopped, .. } = &mut *inner;
        let Some(task) = tasks.get_mut(task) else { return Ok(()) };
        task.update(now);
        if task.ended.is_some() {
            return Ok(());
        }
        stopped.push(task.launch.task.clone());
        if !task.ignores_term {
            task.end(signalled(SIGTERM));
            return Ok(());
        }
        let at = now + grace;
        if task.scheduled_end.as_ref().is_none_or(|(due, _)| at < *due) {
            task.scheduled_end = Some((at, signalled(SIGKILL)));
            task.changed.notify_waiters();
        }
        Ok(())
    }
}

impl Inner {
    fn check_available(&self) -> Result<(), DriverError> {
        if self.is_unavailable {
            let reason = "set unavailable by the test".to_owned();
            return Err(DriverError::Unavailable { driver_name: "fake", reason, had_no_effect: true });
        }
        Ok(())
    }
}

impl FakeTask {
    fn started(&self) -> Started {
        Started { handle: self.handle(), ip_addresses: Vec::new() }
    }

    fn handle(&self) -> TaskHandle {
        TaskHandle {
            container: self.launch.container.as_ref().map(|_| format!("fake-{}", self.pid)),
            pid: Some(self.pid),
            pid_started: Some(self.pid.unsigned_abs().into()),
            ..TaskHandle::new(self.launch.task.clone())
        }
    }

    fn update(&mut self, now: Duration) {
        if self.scheduled_end.as_ref().is_some_and(|(at, _)| *at <= now)
            && let Some((_, ended)) = self.scheduled_end.take()
        {
            self.end(ended);
        }
    }

    fn end(&mut self, ended: Ended) {
        self.ended.get_or_insert(ended);
        self.changed.notify_waiters();
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Script {
    ignores_term: bool,
    /// Duration and exit code. `None` if the command runs until it is stopped.
    end: Option<(Duration, i32)>,
}

impl Script {
    fn of(process: &Process) -> Self {
        let Process::Shell(line) = process else { return Self::default() };
        let mut script = Self::default();
        let mut elapsed = Duration::ZERO;
        for step in line.split(';').map(str::trim) {
            match step.split_whitespace().collect::<Vec<_>>().as_slice() {
                ["trap", "''", "TERM"] => script.ignores_term = true,
                ["sleep", seconds] => {
                    match seconds.parse().ok().and_then(|s| Duration::try_from_secs_f64(s).ok()) {
                        Some(duration) => elapsed += duration,
                        None => return script,
                    }
                }
                ["exit", code] => {
                    script.end = code.parse().ok().map(|code| (elapsed, code));
                    return script;
                }
                _ => return script,
            }
        }
        script.end = Some((elapsed, 0));
        script
    }
}

impl TaskDriver for FakeDriver {
    fn name(&self) -> &'static str {
        "fake"
    }

    fn check_available(&self) -> BoxFuture<'_, Result<(), DriverError>> {
        async move { self.machine.inner.lock().check_available() }.boxed()
    }

    fn start<'a>(
        &'a self,
        launch: &'a TaskLaunch,
        _cancellation: CancellationToken,
    ) -> BoxFuture<'a, Result<Started, DriverError>> {
        async move {
            let duration = {
                let inner = self.machine.inner.lock();
                inner.check_available()?;
                inner.start_duration
            };
            if !duration.is_zero() {
                tokio::time::sleep(duration).await;
            }
            self.machine.start(launch)
        }
        .boxed()
    }

    fn wait<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<Ended, DriverError>> {
        self.machine.wait_for_end(&handle.task).boxed()
    }

    fn stop<'a>(&'a self, handle: &'a TaskHandle, grace: Duration) -> BoxFuture<'a, Result<(), DriverError>> {
        async move { self.machine.stop(&handle.task, grace) }.boxed()
    }

    fn run_check<'a>(
        &'a self,
        handle: &'a TaskHandle,
        _command: CheckCommand<'a>,
        _timeout: Duration,
    ) -> BoxFuture<'a, Result<CheckExit, DriverError>> {
        async move {
            let inner = self.machine.lock_current();
            inner.check_available()?;
            let task = inner.tasks.get(&handle.task).filter(|task| task.ended.is_none());
            let task = task.ok_or(DriverError::Missing)?;
            Ok(CheckExit {
                code: inner.check_results.get(&task.launch.app).copied().unwrap_or(0),
                output: String::new(),
            })
        }
        .boxed()
    }

    fn list_volumes(&self) -> BoxFuture<'_, Vec<InstanceId>> {
        async move { self.machine.volumes() }.boxed()
    }

    fn measure_volumes<'a>(&'a self, instance: &'a InstanceId) -> BoxFuture<'a, VolumeContent> {
        async move { self.machine.inner.lock().volumes.get(instance).cloned().unwrap_or_default() }.boxed()
    }

    fn rename_volumes<'a>(
        &'a self,
        from: &'a InstanceId,
        to: &'a InstanceId,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        async move {
            let volumes = &mut self.machine.inner.lock().volumes;
            let content = volumes.remove(from).ok_or(DriverError::Missing)?;
            volumes.insert(to.clone(), content);
            Ok(())
        }
        .boxed()
    }

    fn remove_volumes<'a>(&'a self, instance: &'a InstanceId) -> BoxFuture<'a, Result<(), DriverError>> {
        async move {
            self.machine.inner.lock().volumes.remove(instance);
            Ok(())
        }
        .boxed()
    }

    fn remove<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<(), DriverError>> {
        async move {
            let mut inner = self.machine.lock_current();
            inner.check_available()?;
            if inner.tasks.get(&handle.task).is_some_and(|task| task.ended.is_none()) {
                return Err(DriverError::Failed(format!(
                    "cannot remove task {}: it still runs",
                    handle.task
                )));
            }
            inner.tasks.remove(&handle.task);
            Ok(())
        }
        .boxed()
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<TaskHandle>, DriverError>> {
        async move {
            let inner = self.machine.lock_current();
            inner.check_available()?;
            Ok(inner.tasks.values().map(FakeTask::handle).collect())
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(line: &str, ignores_term: bool, end: Option<(u64, i32)>) {
        let end = end.map(|(seconds, code)| (Duration::from_secs(seconds), code));
        assert_eq!(Script::of(&Process::Shell(line.to_owned())), Script { ignores_term, end });
    }

    #[test]
    fn simulates_sleep_exit_and_trap_commands() {
        check("exit 7", false, Some((0, 7)));
        check("sleep 2; sleep 3; exit 1", false, Some((5, 1)));
        check("trap '' TERM; sleep 60", true, Some((60, 0)));
        check("python3 -m http.server $PORT0", false, None);
        check("sleep 2; serve", false, None);
    }
}
