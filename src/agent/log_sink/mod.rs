//! Sends the output of tasks to Elasticsearch, Loki or a syslog server (`--log-sink`).
//!
//! [`collect`] follows the output of every task. The lines wait in a [`Buffer`] until [`send`]
//! delivers them. Tasks are never blocked: while the server is slow or unavailable, the oldest lines are discarded and
//! counted.

mod buffer;
mod collect;
mod encode;
mod send;
mod target;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use self::buffer::Buffer;
use super::driver::TaskDriver;
use super::view::AgentView;
use platformd_base::telemetry::{Samples, metrics};
use platformd_core::domain::Timestamp;

pub use self::target::LogTarget;

/// Lines on their way to the server. Cheap to clone.
#[derive(Clone, Default)]
pub struct LogSink(Arc<Buffer>);

impl LogSink {
    /// Sends output to `target` until `shutdown`. For tasks that already run, skips output from before `started_at`.
    pub async fn run(
        self,
        target: LogTarget,
        agent: String,
        view: Arc<AgentView>,
        driver: Arc<dyn TaskDriver>,
        started_at: Timestamp,
        shutdown: CancellationToken,
    ) {
        let collecting = collect::run(view, driver, &self.0, started_at);
        tokio::select! {
            () = collecting => {}
            () = send::run(&target, &agent, &self.0) => {}
            () = shutdown.cancelled() => {}
        }
    }

    pub fn sample(&self, samples: &mut Samples) {
        let (sent, lost) = self.0.counts();
        samples.set_count(&metrics::LOG_SINK_LINES, &[], sent);
        samples.set_count(&metrics::LOG_SINK_LOST, &[], lost);
    }
}
