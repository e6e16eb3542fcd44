//! Recognizes containers that the engine has stopped. A server exits with 0 then, and would count as finished.

use std::time::Duration;

use bollard::models::EventMessage;
use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::time::timeout;

use super::super::engine::{CallError, QUERY_TIMEOUT, within};
use super::DockerDriver;
use crate::driver::Ended;
use platformd_base::env::{Clock as _, SystemClock};
use platformd_core::domain::{Exit, Timestamp};

/// INT, QUIT, TERM and WINCH, which images have as their stop signals. Others make a program reload.
const STOP_SIGNALS: [i32; 4] = [2, 3, 15, 28];
/// How long before its end a container may have got the signal.
const SHUTDOWN_SECONDS_MAX: i64 = 300;
const EVENTS_TIMEOUT: Duration = Duration::from_secs(2);
/// Docker keeps 256 events, and omits those that are newer than the query. A longer list may lack earlier ones.
const COMPLETE_EVENTS_MAX: usize = 128;
/// Podman has lower version numbers, and may keep no events at all.
const DOCKER_VERSION_MIN: u32 = 17;
const DEFAULT_BRIDGE_OPTION: &str = "com.docker.network.bridge.default_bridge";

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
    pub(super) async fn may_have_stopped_for_restart(
        &self,
        id: &str,
        ended: &Ended,
    ) -> Result<bool, CallError> {
        let has_restarted = match self.engine_started_at().await {
            // A start in the future means that the clock was set back.
            Ok(started_at) => ended.at.zip(started_at).is_some_and(|(ended_at, started_at)| {
                ended_at < started_at && started_at.as_millis() <= SystemClock.now_millis()
            }),
            Err(CallError::NotFound(_)) => self.has_forgotten(id).await?,
            Err(error) => return Err(error),
        };
        Ok(has_restarted && self.engine.stops_containers_on_restart().await?)
    }

    /// For a container of a project or a job, which the agent has not stopped itself.
    pub(super) async fn check_stop_signal(&self, id: &str, ended: Ended) -> Ended {
        if ended.exit.code == Some(0)
            && let Some(ended_at) = ended.at
            && let Ok(signal @ Some(_)) = timeout(EVENTS_TIMEOUT, self.stop_signal(id, ended_at)).await
        {
            let message = "Container was stopped through Docker".to_owned();
            return Ended { exit: Exit { signal, ..Exit::default() }, message, ..ended };
        }
        ended
    }

    /// Docker creates its default network anew at each start. `None` for Podman, whose containers outlive its service.
    async fn engine_started_at(&self) -> Result<Option<Timestamp>, CallError> {
        let network = within(QUERY_TIMEOUT, self.engine.docker()?.inspect_network("bridge", None)).await?;
        let is_default = network.options.is_some_and(|options| options.contains_key(DEFAULT_BRIDGE_OPTION));
        Ok(network.created.as_deref().filter(|_| is_default).and_then(Timestamp::parse))
    }

    /// For an engine without a default network. Docker keeps its events in memory, so a restart forgets them.
    async fn has_forgotten(&self, id: &str) -> Result<bool, CallError> {
        if self.engine_info().await?.major_version < DOCKER_VERSION_MIN {
            return Ok(false);
        }
        let options = events_since(1).build();
        let events = self.engine.docker()?.events(Some(options)).take(COMPLETE_EVENTS_MAX + 1);
        let events: Vec<EventMessage> = within(QUERY_TIMEOUT, events.try_collect()).await?;
        let shows_it_run = |event: &EventMessage| {
            matches!(event.action.as_deref(), Some("start" | "die"))
                && event.actor.as_ref().is_some_and(|actor| actor.id.as_deref() == Some(id))
        };
        Ok(events.len() <= COMPLETE_EVENTS_MAX && !events.iter().any(shows_it_run))
    }

    async fn stop_signal(&self, id: &str, ended_at: Timestamp) -> Option<i32> {
        let since = ended_at.as_millis() / 1000 - SHUTDOWN_SECONDS_MAX;
        let filters = [("container", vec![id]), ("event", vec!["kill"])].into();
        let options = events_since(since).filters(&filters).build();
        let mut events = self.engine.docker().ok()?.events(Some(options));
        loop {
            let signal = events.next().await?.ok()?.actor?.attributes?.get("signal")?.parse().ok()?;
            if STOP_SIGNALS.contains(&signal) {
                return Some(signal);
            }
        }
    }
}

/// Past events only, so that the response ends.
fn events_since(unix_seconds: i64) -> EventsOptionsBuilder {
    let now = SystemClock.now_millis();
    let until = format!("{}.{:03}000000", now / 1000, now % 1000);
    EventsOptionsBuilder::default().since(&unix_seconds.to_string()).until(&until)
}
