//! Stops containers, waits for them to exit, and determines the cause.

mod outside_stop;
mod podman;
mod signal_mark;

use std::time::Duration;

use bollard::models::{ContainerInspectResponse, ContainerState};
use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::StreamExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::{
    CallError, ContainerInfo, DockerDriver, Engine, RETRY_DELAY, RETRY_DELAY_MAX, UNSET_TIME, console,
    has_ended, has_run,
};
use crate::driver::{DriverError, Ended, TaskHandle};
use platformd_core::domain::{AppId, Exit, Owner, TaskId, Timestamp};

/// A busy engine may report an out-of-memory kill after the end of the container, and then only as an event.
const OOM_EVENT_DELAY: Duration = Duration::from_secs(1);
/// Exit status after KILL, which is the signal that the kernel sends for lack of memory.
const KILLED: i64 = 128 + 9;
/// How long before the end of a container the engine may have sent KILL.
const KILL_EVENT_SECONDS_MAX: i64 = 2;
const STOP_RETRY_DELAY_MAX: Duration = Duration::from_secs(15);
const INIT_HINT: &str = r#"; if the image must run as process 1, add {"key": "init", "value": "false"} to container.docker.parameters"#;

/// Who has sent KILL to a container.
enum Killer {
    /// After a grace period, or for `docker kill`.
    Engine,
    /// For lack of memory.
    Kernel,
}

/// What this agent has seen while it waited for a container.
struct Watch {
    saw_it_run: bool,
    /// Whether the engine was unavailable since then.
    was_down: bool,
}

enum Cause {
    Exit(Ended),
    EngineRestart,
}

impl DockerDriver {
    /// Keeps waiting while the engine is unavailable, since containers may keep running without it.
    pub(super) async fn wait_for_end(&self, handle: &TaskHandle) -> Result<Ended, DriverError> {
        let (mut delay, mut last_client) = (RETRY_DELAY, Instant::now());
        // During its shutdown, the engine refuses connections before it stops its containers.
        let (mut was_running, mut was_down) = (false, false);
        // The engine may stop before the first inspection. A container of an earlier agent may have finished long before.
        let was_started_here = self.started.lock().contains(&handle.task);
        loop {
            let result = match self.find(handle).await {
                Ok(found) if has_ended(&found.inspect) => {
                    self.started.lock().remove(&handle.task);
                    let watch = Watch { saw_it_run: was_running || was_started_here, was_down };
                    match self.explain_end(handle, found, watch).await {
                        Ok(Cause::Exit(ended)) => return Ok(ended),
                        Ok(Cause::EngineRestart) => {
                            return Err(DriverError::Interrupted("the Docker engine was restarted"));
                        }
                        Err(error) => Err(error),
                    }
                }
                Ok(found) if has_run(&found.inspect) => {
                    self.record_namespace(&handle.task, &found.inspect);
                    let result = match console::has_console(&found) {
                        true => console::wait(&self.engine, &found.id, &mut last_client).await,
                        false => self.engine.wait(&found.id).await,
                    };
                    was_running = true;
                    was_down = matches!(result, Err(CallError::NoResponse(_) | CallError::NotConnected(_)));
                    result
                }
                Ok(_) | Err(DriverError::Missing) => return Err(DriverError::Missing),
                Err(DriverError::Unavailable { reason, had_no_effect, .. }) => {
                    was_down |= (was_running || was_started_here) && had_no_effect;
                    Err(CallError::NoResponse(reason))
                }
                Err(other) => return Err(other),
            };
            match result {
                Ok(()) => delay = RETRY_DELAY,
                Err(error) => {
                    tracing::debug!(task = %handle.task, ?error, ?delay, "failed to wait for container; retrying");
                    sleep(delay).await;
                    delay = (delay * 2).min(RETRY_DELAY_MAX);
                }
            }
        }
    }

    /// Fails if the engine must be asked again.
    async fn explain_end(
        &self,
        handle: &TaskHandle,
        found: ContainerInfo,
        watch: Watch,
    ) -> Result<Cause, CallError> {
        let label = |name: &str| found.inspect.config.as_ref()?.labels.as_ref()?.get(name);
        let is_in_project = label(super::project_network::LABEL_NETWORK).is_some();
        let is_job = label(super::LABEL_APP)
            .is_some_and(|app| matches!(AppId::from_label(app).owner(), Owner::Run(_)));
        let stop_signal = found.inspect.config.as_ref().and_then(|config| config.stop_signal.clone());
        let id = found.id.clone();
        let ended = self.describe_end(handle, found).await;
        if ended.exit.out_of_memory {
            return Ok(Cause::Exit(ended));
        }
        let is_unexpected = !self.kill_deadlines.contains(&handle.task);
        let was_restarted = match (watch.was_down, is_unexpected) {
            (true, _) => self.engine.stops_containers_on_restart().await,
            (false, true) => self.may_have_stopped_for_restart(&ended).await,
            (false, false) => Ok(false),
        };
        match was_restarted {
            Ok(true) if watch.saw_it_run || is_in_project => Ok(Cause::EngineRestart),
            Ok(true) => Ok(Cause::Exit(outside_stop::without_success(ended))),
            // Only a success waits for the answer, so that an engine that hangs hides no crash.
            Err(error @ (CallError::NoResponse(_) | CallError::NotConnected(_)))
                if is_unexpected && ended.exit.code == Some(0) =>
            {
                Err(error)
            }
            _ if (is_in_project || is_job) && is_unexpected => {
                self.check_stop_signal(&id, stop_signal.as_deref(), ended).await.map(Cause::Exit)
            }
            _ => Ok(Cause::Exit(ended)),
        }
    }

    async fn describe_end(&self, handle: &TaskHandle, found: ContainerInfo) -> Ended {
        let mut state = found.inspect.state.unwrap_or_default();
        if state.exit_code == Some(KILLED) && state.oom_killed != Some(true) {
            let killer = timeout(OOM_EVENT_DELAY, self.find_killer(&found.id, &state)).await;
            if let Ok(ContainerInfo {
                inspect: ContainerInspectResponse { state: Some(later), .. }, ..
            }) = self.find(handle).await
            {
                state = later;
            }
            if matches!(killer, Ok(Killer::Kernel)) {
                state.oom_killed = Some(true);
            }
        }
        let last_stderr_line = match state.exit_code {
            Some(0) => String::new(),
            _ => self.engine.last_stderr_line(&found.id).await,
        };
        let mut ended = ended(&state, &last_stderr_line);
        let has_init = found.inspect.host_config.is_some_and(|host| host.init == Some(true));
        if has_init && mentions_process_1(&last_stderr_line) {
            ended.message.push_str(INIT_HINT);
        }
        ended
    }

    /// Completes only if an event of the engine tells.
    async fn find_killer(&self, id: &str, state: &ContainerState) -> Killer {
        let ended_at = state.finished_at.as_deref().and_then(Timestamp::parse);
        if let Some((docker, ended_at)) = self.engine.docker().ok().zip(ended_at) {
            let since = (ended_at.as_millis() / 1000 - KILL_EVENT_SECONDS_MAX).to_string();
            let filters = [("container", vec![id])].into();
            let options = EventsOptionsBuilder::default().since(&since).filters(&filters).build();
            let mut events = docker.events(Some(options));
            while let Some(Ok(event)) = events.next().await {
                let attributes = event.actor.and_then(|actor| actor.attributes).unwrap_or_default();
                match (event.action.as_deref(), attributes.get("signal").map(String::as_str)) {
                    (Some("kill"), Some("9")) => return Killer::Engine,
                    (Some("oom"), _) => return Killer::Kernel,
                    _ => {}
                }
            }
        }
        std::future::pending().await
    }
}

/// Repeats a failed stop, each time with the whole grace period, since the container may not have received TERM.
pub(super) async fn stop_until_ended(engine: Engine, task: TaskId, id: String, grace: Duration) {
    let mut delay = RETRY_DELAY;
    loop {
        match engine.stop(&id, grace).await {
            Ok(()) | Err(CallError::NotFound(_)) => return,
            Err(error) => tracing::warn!(%task, ?error, ?delay, "failed to stop container; retrying"),
        }
        sleep(delay).await;
        delay = (delay * 2).min(STOP_RETRY_DELAY_MAX);
    }
}

fn ended(state: &ContainerState, last_stderr_line: &str) -> Ended {
    let code = state.exit_code.and_then(|code| i32::try_from(code).ok());
    // The engine sets the flag if the kernel has killed any process of the container at any time.
    let had_oom_kill = state.oom_killed == Some(true);
    let out_of_memory = had_oom_kill && state.exit_code == Some(KILLED);
    let detail = state.error.as_deref().filter(|text| !text.is_empty()).unwrap_or(last_stderr_line);
    let detail = if detail.is_empty() { String::new() } else { format!(": {detail}") };
    let message = match code {
        _ if out_of_memory => "Killed by the kernel: used more memory than the app's 'mem' allows".to_owned(),
        Some(code) if had_oom_kill => format!(
            "Container exited with status {code}{detail}; earlier, the kernel killed one of its processes for using more \
             memory than the app's 'mem' allows"
        ),
        Some(code) => format!("Container exited with status {code}{detail}"),
        None => format!("Container ended{detail}"),
    };
    let at = state.finished_at.as_deref().filter(|at| *at != UNSET_TIME).and_then(Timestamp::parse);
    Ended { exit: Exit { code, signal: None, out_of_memory }, at, message }
}

/// s6-overlay, for example, ends with "can only run as pid 1". No exit status has this meaning.
fn mentions_process_1(line: &str) -> bool {
    let line = line.to_lowercase();
    let words: Vec<&str> = line.split(|letter: char| !letter.is_alphanumeric()).collect();
    words.windows(2).any(|pair| matches!(pair, ["pid" | "process", "1"]))
}
