//! Client of the Docker engine. Every call has a timeout.

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::exec::{ResizeExecOptions, StartExecOptions, StartExecResults};
use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, ContainerSummary, ExecConfig, SystemVersion,
};
use bollard::query_parameters::{
    CreateContainerOptions, CreateContainerOptionsBuilder, KillContainerOptionsBuilder,
    ListContainersOptionsBuilder, LogsOptionsBuilder, RemoveContainerOptions, RemoveContainerOptionsBuilder,
    StatsOptionsBuilder, StopContainerOptionsBuilder, UploadToContainerOptionsBuilder,
    WaitContainerOptionsBuilder,
};
use bollard::{API_DEFAULT_VERSION, BollardRequest, Docker, body_full};
use futures_util::future::join;
use futures_util::{Stream, StreamExt as _};
use hyper::Uri;
use hyper::header::{HeaderName, HeaderValue};
use tokio::io::AsyncWrite;
use tokio::time::timeout;

use super::stall::Changes;
use crate::driver::output_lines::read_lines;
use crate::driver::{DriverError, OutputLine, OutputRange, OutputStream, Usage};
use platformd_core::domain::Timestamp;
use platformd_core::protocol::{ExecRequest, TerminalSize};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Queries usually take milliseconds.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Creating and starting a container usually take a fraction of a second, but far longer under load.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the engine to kill a container after its grace period.
const STOP_MARGIN: Duration = Duration::from_secs(30);
/// Interval at which waits are repeated, in case a response was lost.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const STATE_ATTEMPTS_MAX: u32 = 50;
const STATE_RETRY_DELAY: Duration = Duration::from_millis(200);
const STDERR_TIMEOUT: Duration = Duration::from_secs(1);
/// Messages from the engine or a task are shortened to this length.
const TEXT_CHARS_MAX: usize = 300;
const STALLED: &str =
    "it accepts requests to create or start containers, but does not complete them; restart it";
/// Header that carries registry credentials.
const REGISTRY_AUTH: HeaderName = HeaderName::from_static("x-registry-auth");

pub(super) type CommandInput = Pin<Box<dyn AsyncWrite + Send>>;
pub(super) type LogStream = Pin<Box<dyn Stream<Item = Result<LogOutput, Error>> + Send>>;

#[derive(Clone, Debug)]
pub(super) struct Engine {
    pub(super) socket: String,
    /// Set after the first response of the engine.
    docker: Arc<OnceLock<Docker>>,
    /// API version of requests. Each ping negotiates it, since the engine may have been upgraded.
    version: Arc<ArcSwapOption<String>>,
    changes: Arc<Changes>,
}

#[derive(Debug)]
pub(super) enum CallError {
    /// No such container or image.
    NotFound(String),
    /// The name is in use, or the state of the container does not permit the call.
    Conflict(String),
    Refused(String),
    /// The engine may have received the call.
    NoResponse(String),
    /// The engine has not received the call.
    NotConnected(String),
    /// The engine has not answered a create in time. The container may appear later, but nothing starts it.
    Stalled,
}

#[derive(Debug)]
pub(super) struct ContainerInfo {
    pub(super) id: String,
    pub(super) inspect: ContainerInspectResponse,
}

#[derive(Debug)]
pub(super) enum ExecResult {
    Exited(crate::driver::CheckExit),
    /// Contains the process id on the host, if known.
    TimedOut {
        pid: Option<i32>,
    },
}

fn create_client(socket: &str, version: &Arc<ArcSwapOption<String>>) -> Result<Docker, CallError> {
    let docker = Docker::connect_with_unix(socket, CHANGE_TIMEOUT.as_secs() + 1, API_DEFAULT_VERSION)?;
    let version = Arc::clone(version);
    Ok(docker.with_request_modifier(move |request| {
        with_version(with_url_safe_credentials(request), version.load().as_deref().map(String::as_str))
    }))
}

/// The latest API version that both sides know, or the oldest one that a much newer engine still accepts.
fn common_version(engine: &SystemVersion) -> Option<String> {
    let parse = |text: &Option<String>| {
        let (major, minor) = text.as_deref()?.split_once('.')?;
        Some((major.parse::<usize>().ok()?, minor.parse::<usize>().ok()?))
    };
    let own = (API_DEFAULT_VERSION.major_version, API_DEFAULT_VERSION.minor_version);
    let oldest = parse(&engine.min_api_version).unwrap_or_default();
    let (major, minor) = parse(&engine.api_version)?.min(own).max(oldest);
    Some(format!("{major}.{minor}"))
}

/// The client library drops the version from all paths, which the engine has deprecated. `/version` has none, so that
/// it works with every engine.
fn with_version(mut request: BollardRequest, version: Option<&str>) -> BollardRequest {
    let versioned = |uri: &Uri| {
        let version = version.filter(|_| uri.path() != "/version" && !uri.path().starts_with("/v1."))?;
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(format!("/v{version}{}", uri.path_and_query()?).parse().ok()?);
        Uri::from_parts(parts).ok()
    };
    if let Some(uri) = versioned(request.uri()) {
        *request.uri_mut() = uri;
    }
    request
}

impl Engine {
    /// Connects and negotiates the API version.
    pub(super) async fn connect(socket: &str) -> Result<Self, CallError> {
        let engine = Self::disconnected(socket);
        engine.ping().await?;
        Ok(engine)
    }

    /// Does not connect until [`Engine::ping`] is called. Other calls fail until one ping has succeeded.
    pub(super) fn disconnected(socket: &str) -> Self {
        Self {
            socket: socket.to_owned(),
            docker: Arc::default(),
            version: Arc::default(),
            changes: Arc::default(),
        }
    }

    pub(super) async fn ping(&self) -> Result<(), CallError> {
        let docker = match self.docker.get() {
            Some(docker) => docker.clone(),
            None => create_client(&self.socket, &self.version)?,
        };
        let version = match within(CONNECT_TIMEOUT, docker.version()).await {
            Err(CallError::NotConnected(reason)) => {
                return Err(CallError::NotConnected(format!("cannot connect to {}: {reason}", self.socket)));
            }
            response => common_version(&response?),
        };
        let version =
            version.ok_or_else(|| CallError::Refused("the engine has no API version".to_owned()))?;
        self.version.store(Some(Arc::new(version)));
        let _ = self.docker.set(docker);
        Ok(())
    }

    /// Fails while creates and starts get no response, although pings may.
    pub(super) async fn check_progress(&self) -> Result<(), CallError> {
        let stalled = || CallError::NoResponse(STALLED.to_owned());
        if self.changes.is_overdue() {
            return Err(stalled());
        }
        if self.changes.has_timed_out() {
            // A working engine refuses an empty container at once. `info` waits for the locks of its networks.
            let docker = self.docker()?;
            let empty =
                docker.create_container(None::<CreateContainerOptions>, ContainerCreateBody::default());
            timeout(CONNECT_TIMEOUT, join(empty, docker.info())).await.map(drop).map_err(|_| stalled())?;
            self.changes.forget_timeout();
        }
        Ok(())
    }

    pub(super) fn docker(&self) -> Result<&Docker, CallError> {
        let unavailable = || CallError::NotConnected(format!("no response from {} yet", self.socket));
        self.docker.get().ok_or_else(unavailable)
    }

    pub(super) async fn create(&self, name: &str, body: ContainerCreateBody) -> Result<String, CallError> {
        let options = CreateContainerOptionsBuilder::default().name(name).build();
        // Creates that have waited for their turn would each wait as long again.
        if self.changes.has_timed_out() {
            return Err(CallError::Stalled);
        }
        let created = self.changes.run(self.docker()?.create_container(Some(options), body)).await;
        match created.ok_or(CallError::Stalled)? {
            // Podman has no status of its own for a name that is in use.
            Err(CallError::Refused(reason)) => match self.inspect(name).await {
                Ok(_) => Err(CallError::Conflict(reason)),
                Err(CallError::NotFound(_) | CallError::Refused(_)) => Err(CallError::Refused(reason)),
                Err(error) => Err(error),
            },
            created => Ok(created?.id),
        }
    }

    /// Succeeds if the container already runs.
    pub(super) async fn start(&self, id: &str) -> Result<(), CallError> {
        let started = self.changes.run(self.docker()?.start_container(id, None)).await;
        started.unwrap_or_else(|| Err(CallError::NoResponse(STALLED.to_owned())))
    }

    pub(super) async fn inspect(&self, id_or_name: &str) -> Result<ContainerInfo, CallError> {
        let docker = self.docker()?;
        let inspect = with_known_states(|| docker.inspect_container(id_or_name, None)).await?;
        let id = inspect
            .id
            .clone()
            .ok_or_else(|| CallError::Refused("the engine returned a container without id".to_owned()))?;
        Ok(ContainerInfo { id, inspect })
    }

    /// Returns when the container has ended, or after [`WAIT_TIMEOUT`]. Callers must inspect the container to check.
    pub(super) async fn wait(&self, id: &str) -> Result<(), CallError> {
        let options = WaitContainerOptionsBuilder::default().condition("not-running").build();
        let mut responses = self.docker()?.wait_container(id, Some(options));
        match timeout(WAIT_TIMEOUT, responses.next()).await {
            // The client library reports exit codes other than 0 as errors.
            Ok(Some(Err(Error::DockerContainerWaitError { .. }) | Ok(_))) | Err(_) => Ok(()),
            Ok(Some(Err(error))) => Err(error.into()),
            Ok(None) => Err(CallError::NoResponse("the engine closed the connection".to_owned())),
        }
    }

    /// Whether live restore is disabled.
    pub(super) async fn stops_containers_on_restart(&self) -> Result<bool, CallError> {
        let info = within(QUERY_TIMEOUT, self.docker()?.info()).await?;
        Ok(info.live_restore_enabled != Some(true))
    }

    /// Sends the image's stop signal, and KILL after `grace`. Returns when the container has ended.
    pub(super) async fn stop(&self, id: &str, grace: Duration) -> Result<(), CallError> {
        let seconds = i32::try_from(grace.as_millis().div_ceil(1000)).unwrap_or(i32::MAX);
        let options = StopContainerOptionsBuilder::default().t(seconds).build();
        let limit = grace.saturating_add(STOP_MARGIN);
        let docker = self.docker()?.clone().with_timeout(limit);
        within(limit, docker.stop_container(id, Some(options))).await
    }

    /// Unpacks a tar archive in the root directory of a container that may not run yet.
    pub(super) async fn unpack(&self, id: &str, archive: Vec<u8>) -> Result<(), CallError> {
        let options =
            UploadToContainerOptionsBuilder::default().path("/").no_overwrite_dir_non_dir("1").build();
        let archive = body_full(archive.into());
        within(CHANGE_TIMEOUT, self.docker()?.upload_to_container(id, Some(options), archive)).await
    }

    /// Also ends a paused container, whose processes do not run again.
    pub(super) async fn kill(&self, id: &str) -> Result<(), CallError> {
        let options = KillContainerOptionsBuilder::default().signal("SIGKILL").build();
        within(CHANGE_TIMEOUT, self.docker()?.kill_container(id, Some(options))).await
    }

    /// Sends HUP to the main process of a container.
    pub(super) async fn reload(&self, id: &str) -> Result<(), CallError> {
        let options = KillContainerOptionsBuilder::default().signal("SIGHUP").build();
        within(QUERY_TIMEOUT, self.docker()?.kill_container(id, Some(options))).await
    }

    /// `None` if the engine reports no usage. Like `docker stats`, does not count file caches that the kernel can drop.
    pub(super) async fn usage(&self, id: &str) -> Result<Option<Usage>, CallError> {
        let options = StatsOptionsBuilder::default().stream(false).one_shot(true).build();
        let mut responses = self.docker()?.stats(id, Some(options));
        let response = async { responses.next().await.transpose() };
        let Some(stats) = within(QUERY_TIMEOUT, response).await? else { return Ok(None) };
        let throttled = stats.cpu_stats.as_ref().and_then(|cpu| cpu.throttling_data.as_ref()?.throttled_time);
        let throttled = Duration::from_nanos(throttled.unwrap_or(0));
        let cpu_nanos = stats.cpu_stats.and_then(|cpu| cpu.cpu_usage?.total_usage);
        let memory = stats.memory_stats.and_then(|memory| {
            let details = memory.stats.unwrap_or_default();
            let cache = details.get("inactive_file").or(details.get("total_inactive_file")).copied();
            Some(memory.usage?.saturating_sub(cache.unwrap_or(0)))
        });
        let usage =
            |(nanos, memory_bytes)| Usage { cpu_time: Duration::from_nanos(nanos), throttled, memory_bytes };
        Ok(cpu_nanos.zip(memory).map(usage))
    }

    /// Refuses to remove a running container, unless `force` is set.
    pub(super) async fn remove(&self, id: &str, force: bool) -> Result<(), CallError> {
        self.remove_with(id, RemoveContainerOptionsBuilder::default().v(true).force(force).build()).await
    }

    /// As [`Engine::remove`], but the container's anonymous volumes stay.
    pub(super) async fn remove_without_volumes(&self, id: &str, force: bool) -> Result<(), CallError> {
        self.remove_with(id, RemoveContainerOptionsBuilder::default().force(force).build()).await
    }

    async fn remove_with(&self, id: &str, options: RemoveContainerOptions) -> Result<(), CallError> {
        within(CHANGE_TIMEOUT, self.docker()?.remove_container(id, Some(options))).await
    }

    /// Lists running and ended containers with a label.
    pub(super) async fn list_labelled(&self, label: String) -> Result<Vec<ContainerSummary>, CallError> {
        let filters = [("label".to_owned(), vec![label])].into();
        let options = ListContainersOptionsBuilder::default().all(true).filters(&filters).build();
        let docker = self.docker()?;
        with_known_states(|| docker.list_containers(Some(options.clone()))).await
    }

    /// Runs a shell command in a container.
    pub(super) async fn execute(
        &self,
        id: &str,
        words: Vec<String>,
        limit: Duration,
    ) -> Result<ExecResult, CallError> {
        let config = ExecConfig {
            cmd: Some(words),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            ..ExecConfig::default()
        };
        let exec = within(QUERY_TIMEOUT, self.docker()?.create_exec(id, config)).await?.id;
        let mut printed = Vec::new();
        let run = async {
            let started = self.docker()?.start_exec(&exec, None::<StartExecOptions>).await?;
            if let StartExecResults::Attached { mut output, .. } = started {
                while let Some(part) = output.next().await {
                    let room = platformd_core::domain::evidence::RESPONSE_BYTES_MAX - printed.len();
                    printed.extend(part?.as_ref().iter().take(room));
                }
            }
            Ok::<(), CallError>(())
        };
        let in_time = timeout(limit, run).await.ok().transpose()?.is_some();
        // A busy engine may start the command only after the limit. It can be killed once it has a process.
        let mut found = self.inspect_command(&exec).await?;
        let until = tokio::time::Instant::now() + super::command::START_TIMEOUT;
        while !in_time && found == (None, None) && tokio::time::Instant::now() < until {
            tokio::time::sleep(super::command::POLL_INTERVAL).await;
            found = self.inspect_command(&exec).await?;
        }
        Ok(match found {
            (Some(code), _) if in_time => {
                let output = String::from_utf8_lossy(&printed).into_owned();
                ExecResult::Exited(crate::driver::CheckExit { code, output })
            }
            (_, pid) => ExecResult::TimedOut { pid },
        })
    }

    /// Starts a command in a running container. Returns its id, its input and its output.
    pub(super) async fn start_command(
        &self,
        container: &str,
        request: &ExecRequest,
    ) -> Result<(String, CommandInput, LogStream), CallError> {
        let has_terminal = request.terminal.is_some();
        let config = ExecConfig {
            cmd: Some(request.command.clone()),
            attach_stdin: Some(request.has_input),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            tty: Some(has_terminal),
            console_size: request.terminal.map(|size| vec![size.rows.into(), size.columns.into()]),
            ..ExecConfig::default()
        };
        let exec = within(QUERY_TIMEOUT, self.docker()?.create_exec(container, config)).await?.id;
        let options = StartExecOptions { detach: false, tty: has_terminal, output_capacity: None };
        match within(QUERY_TIMEOUT, self.docker()?.start_exec(&exec, Some(options))).await? {
            StartExecResults::Attached { output, input } => Ok((exec, input, output)),
            StartExecResults::Detached => Err(CallError::Refused("the command was detached".to_owned())),
        }
    }

    pub(super) async fn resize_command(&self, exec: &str, size: TerminalSize) -> Result<(), CallError> {
        let options = ResizeExecOptions { height: size.rows, width: size.columns };
        within(QUERY_TIMEOUT, self.docker()?.resize_exec(exec, options)).await
    }

    /// Returns the exit code of a command and its process id on the host, each if known.
    pub(super) async fn inspect_command(&self, exec: &str) -> Result<(Option<i32>, Option<i32>), CallError> {
        let found = within(QUERY_TIMEOUT, self.docker()?.inspect_exec(exec)).await?;
        let to_i32 = |number: Option<i64>| number.and_then(|number| i32::try_from(number).ok());
        let (code, pid) = (to_i32(found.exit_code), to_i32(found.pid).filter(|pid| *pid > 0));
        // Podman reports the exit code 0 until the command has ended.
        let is_starting = code == Some(0) && pid.is_none() && found.can_remove != Some(true);
        Ok((code.filter(|_| !is_starting && found.running != Some(true)), pid))
    }

    pub(super) fn output(&self, id: &str, range: OutputRange) -> Result<OutputStream, CallError> {
        let (docker, id) = (self.docker()?.clone(), id.to_owned());
        let lines = read_lines(move |range| output_parts(&docker, &id, range), range);
        Ok(futures_util::stream::once(lines).flatten().boxed())
    }

    /// Returns an empty string if there is none.
    pub(super) async fn last_stderr_line(&self, id: &str) -> String {
        let options = LogsOptionsBuilder::default().stderr(true).tail("1").build();
        let Ok(docker) = self.docker() else { return String::new() };
        let mut lines = docker.logs(id, Some(options));
        match timeout(STDERR_TIMEOUT, lines.next()).await {
            Ok(Some(Ok(LogOutput::StdErr { message } | LogOutput::Console { message }))) => {
                shorten(String::from_utf8_lossy(&message).trim())
            }
            _ => String::new(),
        }
    }
}

/// The output in the parts in which the engine stores it.
fn output_parts(docker: &Docker, id: &str, range: OutputRange) -> OutputStream {
    let since = range.since.map_or(0, |since| since.as_millis() / 1000);
    let options = LogsOptionsBuilder::default()
        .stdout(true)
        .stderr(true)
        .timestamps(true)
        .follow(range.follow)
        .since(i32::try_from(since).unwrap_or(i32::MAX))
        .tail(&range.tail.map_or_else(|| "all".to_owned(), |lines| lines.to_string()))
        .build();
    let lines = docker.logs(id, Some(options)).map(|part| part.map(output_line));
    // The engine's `since` has a resolution of seconds.
    let is_early = move |line: &OutputLine| line.at.is_some() && line.at < range.since;
    let parts = lines.map(move |line| match line {
        Ok(line) => Ok(Some(line).filter(|line| !is_early(line)).into_iter().collect()),
        Err(error) => Err(io::Error::other(error)),
    });
    parts.boxed()
}

/// Splits `2026-01-31T12:00:00.123456789Z text`.
fn output_line(part: LogOutput) -> OutputLine {
    let is_stderr = matches!(part, LogOutput::StdErr { .. });
    let text = part.into_bytes();
    let end = text.iter().position(|byte| *byte == b' ').unwrap_or(0);
    let at = text.get(..end).and_then(|at| Timestamp::parse(std::str::from_utf8(at).ok()?));
    let text = if at.is_some() { text.slice(end + 1..) } else { text };
    OutputLine { at, is_stderr, text }
}

/// The engine expects URL-safe base64 in this header, but the client library writes standard base64. The engine would
/// silently ignore credentials with `+` or `/`.
fn with_url_safe_credentials(mut request: BollardRequest) -> BollardRequest {
    let safe = request.headers().get(REGISTRY_AUTH).and_then(|value| {
        let text = value.to_str().ok()?.replace('+', "-").replace('/', "_");
        HeaderValue::from_str(&text).ok()
    });
    if let Some(safe) = safe {
        request.headers_mut().insert(REGISTRY_AUTH, safe);
    }
    request
}

/// Repeats a query whose response cannot be read. For a moment, containers of Podman have states such as `stopped`, which
/// Docker's API does not have.
async fn with_known_states<T, F: Future<Output = Result<T, Error>>>(
    query: impl Fn() -> F,
) -> Result<T, CallError> {
    let mut attempts = 1;
    loop {
        match timeout(QUERY_TIMEOUT, query()).await {
            Ok(Err(Error::JsonDataError { .. })) if attempts < STATE_ATTEMPTS_MAX => attempts += 1,
            Ok(result) => return Ok(result?),
            Err(_) => return Err(CallError::NoResponse(format!("no response within {QUERY_TIMEOUT:?}"))),
        }
        tokio::time::sleep(STATE_RETRY_DELAY).await;
    }
}

pub(super) async fn within<T, E: Into<CallError>>(
    limit: Duration,
    call: impl Future<Output = Result<T, E>>,
) -> Result<T, CallError> {
    match timeout(limit, call).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(CallError::NoResponse(format!("no response within {limit:?}"))),
    }
}

pub(super) fn shorten(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        match error {
            Error::DockerResponseServerError { status_code, message } => {
                let message = shorten(&message);
                match status_code {
                    404 => Self::NotFound(message),
                    409 => Self::Conflict(message),
                    _ => Self::Refused(message),
                }
            }
            Error::DockerStreamError { error } => Self::Refused(shorten(&error)),
            Error::JsonDataError { .. } | Error::JsonSerdeError { .. } | Error::APIVersionParseError {} => {
                Self::Refused(error_chain(&error))
            }
            // Every call has its own connection, so the engine has received nothing.
            Error::SocketNotFoundError(_) => Self::NotConnected(error_chain(&error)),
            Error::HyperLegacyError { ref err } if err.is_connect() => {
                // The outer errors only name the libraries.
                Self::NotConnected(error_chain(std::error::Error::source(err).unwrap_or(err)))
            }
            other => Self::NoResponse(error_chain(&other)),
        }
    }
}

/// Joins the messages of an error and its causes, which the client library omits.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.ends_with(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    shorten(&text)
}

impl CallError {
    /// `context` describes the failure, for example "cannot start the container".
    pub(super) fn into_driver_error(self, context: impl Display) -> DriverError {
        match self {
            Self::NotFound(reason) | Self::Conflict(reason) | Self::Refused(reason) => {
                DriverError::Failed(format!("{context}: {reason}"))
            }
            Self::NoResponse(reason) => unavailable(reason, false),
            Self::NotConnected(reason) => unavailable(reason, true),
            Self::Stalled => DriverError::Stalled(format!("docker does not answer: {STALLED}")),
        }
    }

    /// Like [`CallError::into_driver_error`], but for use after an earlier call that may have created the container.
    pub(super) fn into_driver_error_after_create(self, context: impl Display) -> DriverError {
        match self {
            Self::NotConnected(reason) => unavailable(reason, false),
            other => other.into_driver_error(context),
        }
    }
}

pub(super) fn unavailable(reason: String, had_no_effect: bool) -> DriverError {
    DriverError::Unavailable { driver_name: "docker", reason, had_no_effect }
}
