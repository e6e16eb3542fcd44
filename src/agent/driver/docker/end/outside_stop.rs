//! Recognizes containers of projects that the engine has stopped. A server exits with 0 then, and would count as finished.

use std::time::Duration;

use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::StreamExt as _;
use tokio::time::timeout;

use super::super::engine::{QUERY_TIMEOUT, within};
use super::DockerDriver;
use crate::driver::{DriverError, Ended};
use platformd_base::env::{Clock as _, SystemClock};
use platformd_core::domain::{Exit, Timestamp};

/// INT, QUIT, TERM and WINCH, which images have as their stop signals. Others make a program reload.
const STOP_SIGNALS: [i32; 4] = [2, 3, 15, 28];
/// How long before its end a container may have got the signal.
const SHUTDOWN_SECONDS_MAX: i64 = 300;
const EVENTS_TIMEOUT: Duration = Duration::from_secs(2);

impl DockerDriver {
    /// The agent must not have stopped the container itself. `was_watched` says whether it has seen the end.
    pub(super) async fn check_outside_stop(
        &self,
        id: &str,
        ended: Ended,
        was_watched: bool,
    ) -> Result<Ended, DriverError> {
        let Some(ended_at) = ended.at.filter(|_| !ended.exit.out_of_memory) else { return Ok(ended) };
        if !was_watched
            && self.engine_started_at().await > Some(ended_at)
            && self.engine.stops_containers_on_restart().await
        {
            return Err(DriverError::Interrupted("the Docker engine was restarted"));
        }
        if ended.exit.code == Some(0)
            && let Ok(signal @ Some(_)) = timeout(EVENTS_TIMEOUT, self.stop_signal(id, ended_at)).await
        {
            let message = "Container was stopped through Docker".to_owned();
            return Ok(Ended { exit: Exit { signal, ..Exit::default() }, message, ..ended });
        }
        Ok(ended)
    }

    /// Docker creates its default network anew at each start. `None` for Podman, whose containers outlive its service.
    async fn engine_started_at(&self) -> Option<Timestamp> {
        let network =
            within(QUERY_TIMEOUT, self.engine.docker().ok()?.inspect_network("bridge", None)).await.ok()?;
        network.options?.get("com.docker.network.bridge.default_bridge")?;
        Timestamp::parse(&network.created?)
    }

    async fn stop_signal(&self, id: &str, ended_at: Timestamp) -> Option<i32> {
        let (since, now) = (ended_at.as_millis() / 1000 - SHUTDOWN_SECONDS_MAX, SystemClock.now_millis());
        let (since, until) = (since.to_string(), format!("{}.{:03}000000", now / 1000, now % 1000));
        let filters = [("container", vec![id]), ("event", vec!["kill"])].into();
        let options = EventsOptionsBuilder::default().since(&since).until(&until).filters(&filters).build();
        let mut events = self.engine.docker().ok()?.events(Some(options));
        loop {
            let signal = events.next().await?.ok()?.actor?.attributes?.get("signal")?.parse().ok()?;
            if STOP_SIGNALS.contains(&signal) {
                return Some(signal);
            }
        }
    }
}
