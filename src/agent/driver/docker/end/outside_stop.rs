//! Recognizes containers that the engine has stopped. A server exits with 0 then, and would count as finished.

use std::path::Path;
use std::time::Duration;

use bollard::models::EventMessage;
use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::{Stream, TryStreamExt as _};

use super::super::engine::{CallError, QUERY_TIMEOUT, within};
use super::{DockerDriver, podman, signal_mark};
use crate::driver::Ended;
use crate::past_lines::modified_at;
use platformd_base::env::{Clock as _, SystemClock};
use platformd_core::domain::{Exit, Timestamp};

/// The names of Linux's signals, from number 1 on.
const SIGNAL_NAMES: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP \
    TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";
const REAL_TIME_SIGNALS: [(&str, i32); 2] = [("RTMIN", 34), ("RTMAX", 64)];
/// INT and TERM. Others make a program reload or print its threads, unless one is the stop signal of its container.
const STOP_SIGNALS: [i32; 2] = [2, TERM];
const TERM: i32 = 15;
/// How long before its end a container may have got the signal.
const SHUTDOWN_SECONDS_MAX: i64 = 300;
/// How long after the end the engine may log the signal or the stop.
const EVENT_DELAY_MAX: Duration = Duration::from_secs(5);
/// After a crash, the next engine writes its pid file first, and then stops the containers that still run.
const ENGINE_START_MAX: Duration = Duration::from_secs(60);
const DEFAULT_BRIDGE_OPTION: &str = "com.docker.network.bridge.default_bridge";

enum OutsideStop {
    Docker { signal: i32 },
    UnknownSignal { program: &'static str },
}

/// For an end that no agent has seen, before a restart of the engine. Nothing tells whether the work was complete.
pub(super) fn without_success(ended: Ended) -> Ended {
    if ended.exit.code != Some(0) {
        return ended;
    }
    let message = format!("{}, but a restart of the Docker engine may have stopped it", ended.message);
    Ended { exit: Exit::default(), message, ..ended }
}

impl DockerDriver {
    /// A restart need not fail any call: systemd holds the connections to `docker.socket` for the next engine.
    pub(super) async fn may_have_stopped_for_restart(&self, ended: &Ended) -> Result<bool, CallError> {
        // A time in the future means that the clock was set back.
        let Some(ended_at) = ended.at.filter(|at| *at <= now()) else { return Ok(false) };
        let has_restarted = match self.engine_started_at().await {
            Ok(started_at) => started_at.is_some_and(|at| ended_at < at && at <= now()),
            Err(CallError::NotFound(_)) => self.may_have_started_after(ended_at).await?,
            Err(error) => return Err(error),
        };
        Ok(has_restarted && self.engine.stops_containers_on_restart().await?)
    }

    /// For a container of a project or a job, which the agent has not stopped itself.
    /// Fails if the engine must be asked again.
    pub(super) async fn check_stop_signal(
        &self,
        id: &str,
        own_signal: Option<&str>,
        ended: Ended,
    ) -> Result<Ended, CallError> {
        let Some(ended_at) = ended.at.filter(|_| ended.exit.code == Some(0)) else { return Ok(ended) };
        match self.find_stop(id, own_signal.and_then(signal_number), ended_at).await {
            Ok(Some(OutsideStop::Docker { signal })) => {
                let message = "Container was stopped through Docker".to_owned();
                Ok(Ended { exit: Exit { signal: Some(signal), ..Exit::default() }, message, ..ended })
            }
            Ok(Some(OutsideStop::UnknownSignal { program })) => {
                let message =
                    format!("{}, but '{program} stop' or '{program} kill' was used on it", ended.message);
                Ok(Ended { exit: Exit::default(), message, ..ended })
            }
            Err(error @ (CallError::NoResponse(_) | CallError::NotConnected(_))) => Err(error),
            Ok(None) | Err(_) => Ok(ended),
        }
    }

    /// Docker creates its default network anew at each start. `None` for Podman, whose containers outlive its service.
    async fn engine_started_at(&self) -> Result<Option<Timestamp>, CallError> {
        let network = within(QUERY_TIMEOUT, self.engine.docker()?.inspect_network("bridge", None)).await?;
        let is_default = network.options.is_some_and(|options| options.contains_key(DEFAULT_BRIDGE_OPTION));
        Ok(network.created.as_deref().filter(|_| is_default).and_then(Timestamp::parse))
    }

    /// For an engine without a default network. True unless something shows that it already ran at that time.
    async fn may_have_started_after(&self, ended_at: Timestamp) -> Result<bool, CallError> {
        if self.is_podman().await? {
            return Ok(false);
        }
        // Docker keeps its last 256 events in memory, so none is older than its start.
        let mut events = self.engine.docker()?.events(Some(events_between(1, now()).build()));
        let oldest = within(QUERY_TIMEOUT, events.try_next()).await?;
        let oldest_at = oldest.and_then(|event| Some(Timestamp::from_millis(event.time_nano? / 1_000_000)));
        if oldest_at.is_some_and(|at| at < ended_at) {
            return Ok(false);
        }
        // By default, `docker.pid` is beside `docker.sock`, also without root.
        let started_at = modified_at(&Path::new(&self.engine.socket).with_extension("pid"));
        Ok(started_at.is_none_or(|at| ended_at < at.plus(ENGINE_START_MAX)))
    }

    async fn find_stop(
        &self,
        id: &str,
        own_signal: Option<i32>,
        ended_at: Timestamp,
    ) -> Result<Option<OutsideStop>, CallError> {
        if self.is_podman().await? {
            let was_stopped = podman::was_stopped(&self.engine.socket, id, ended_at).await?;
            return Ok(was_stopped.then_some(OutsideStop::UnknownSignal { program: "podman" }));
        }
        let was_signalled = match self.engine_info().await?.root_dir {
            Some(root_dir) => signal_mark::is_set(&root_dir, id).await,
            None => false,
        };
        let since = ended_at.as_millis() / 1000 - SHUTDOWN_SECONDS_MAX;
        let until = if was_signalled {
            now().plus(EVENT_DELAY_MAX)
        } else {
            // The clock of an engine in a virtual machine may be far behind.
            now().min(ended_at.plus(EVENT_DELAY_MAX))
        };
        let filters = [("container", vec![id]), ("event", vec!["kill", "stop", "die"])].into();
        let options = events_between(since, until).filters(&filters).build();
        let events = self.engine.docker()?.events(Some(options));
        within(QUERY_TIMEOUT, stop_in_events(events, own_signal, was_signalled)).await
    }
}

async fn stop_in_events<E>(
    mut events: impl Stream<Item = Result<EventMessage, E>> + Unpin,
    own_signal: Option<i32>,
    was_signalled: bool,
) -> Result<Option<OutsideStop>, E> {
    let is_stop_signal = |signal: &i32| STOP_SIGNALS.contains(signal) || own_signal == Some(*signal);
    let mut includes_end = false;
    while let Some(event) = events.try_next().await? {
        let sent = event.actor.and_then(|actor| actor.attributes?.get("signal")?.parse().ok());
        match (event.action.as_deref(), sent.filter(is_stop_signal)) {
            (Some("kill"), Some(signal)) => return Ok(Some(OutsideStop::Docker { signal })),
            // Logged after the end, so it is there even if the shutdown has outlasted the event of its signal.
            (Some("stop"), _) => return Ok(Some(OutsideStop::Docker { signal: own_signal.unwrap_or(TERM) })),
            (Some("die"), _) => includes_end = true,
            _ => {}
        }
    }
    Ok((was_signalled && !includes_end).then_some(OutsideStop::UnknownSignal { program: "docker" }))
}

fn now() -> Timestamp {
    Timestamp::from_millis(SystemClock.now_millis())
}

/// The response ends when the clock of the engine has reached `until`.
fn events_between(since_unix_seconds: i64, until: Timestamp) -> EventsOptionsBuilder {
    let until = format!("{}.{:03}000000", until.as_millis() / 1000, until.as_millis() % 1000);
    EventsOptionsBuilder::default().since(&since_unix_seconds.to_string()).until(&until)
}

/// Docker keeps the stop signal as it was written, but its events have numbers.
fn signal_number(written: &str) -> Option<i32> {
    let written = written.to_uppercase();
    let name = written.trim_start_matches("SIG");
    for (base_name, base) in REAL_TIME_SIGNALS {
        if let Some(offset) = name.strip_prefix(base_name) {
            return base.checked_add(offset.parse().unwrap_or(0));
        }
    }
    let known = SIGNAL_NAMES.split_whitespace().zip(1..).find(|(known, _)| *known == name);
    known.map(|(_, number)| number).or_else(|| name.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::signal_number;

    #[test]
    fn reads_stop_signals_as_docker_does() {
        let written = ["SIGQUIT", "usr1", "SIGWINCH", "SIGPWR", "12", "SIGRTMIN+3", "RTMAX-1", "RTMIN"];
        assert_eq!(written.map(signal_number), [3, 10, 28, 30, 12, 37, 63, 34].map(Some));
        assert_eq!(["", "SIGNAL"].map(signal_number), [None, None]);
    }
}
