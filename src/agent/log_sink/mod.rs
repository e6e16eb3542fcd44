//! Sends the output of tasks to Elasticsearch, Loki or a syslog server (`log-sink`).
//!
//! [`collect`] follows the output of every task. The lines wait in a [`Buffer`] until [`send`]
//! delivers them. Tasks are never blocked: while the server is slow or unavailable, the oldest lines are discarded and
//! counted.

mod buffer;
mod collect;
mod encode;
#[cfg(not(feature = "sim"))]
mod requests;
mod send;
mod target;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use self::buffer::Buffer;
use super::driver::TaskDriver;
use super::view::AgentView;
use platformd_base::env::{self, Clock};
use platformd_base::telemetry::{Samples, metrics};
use platformd_core::domain::{FileContent, Timestamp};

const RETRY_INTERVAL: Duration = Duration::from_secs(30);

pub use self::target::LogTarget;

/// Lines on their way to the server. Cheap to clone.
#[derive(Clone, Default)]
pub struct LogSink {
    buffer: Arc<Buffer>,
    /// `None` while output is sent nowhere.
    target: watch::Sender<Option<LogTarget>>,
}

impl LogSink {
    /// Sends output to `own`, or else to the sink of the cluster, until it is dropped. For tasks that already run, skips
    /// output from before this call, or from before the cluster got a sink.
    pub async fn run(
        self,
        own: Option<LogTarget>,
        agent: String,
        view: Arc<AgentView>,
        driver: Arc<dyn TaskDriver>,
        clock: Arc<dyn Clock>,
    ) {
        let now = || Timestamp::from_millis(clock.now_millis());
        let mut since = now();
        let mut urls = view.log_sink.subscribe();
        if own.is_some() {
            self.target.send_replace(own.clone());
        } else {
            let _never_closed = urls.wait_for(Option::is_some).await.map(drop);
            self.use_url(&mut urls, &view).await;
        }
        let following = async {
            while own.is_none() {
                // A file with certificates may appear later.
                if timeout(RETRY_INTERVAL, urls.changed()).await.is_ok() || self.target.borrow().is_none() {
                    self.use_url(&mut urls, &view).await;
                }
            }
        };
        let sending = async {
            let mut targets = self.target.subscribe();
            loop {
                if targets.borrow().is_none() {
                    let _never_closed = targets.wait_for(Option::is_some).await.map(drop);
                    since = now();
                }
                let requests = async {
                    #[cfg(not(feature = "sim"))]
                    requests::run(&view, &self.buffer, since).await;
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    () = collect::run(Arc::clone(&view), Arc::clone(&driver), &self.buffer, since) => return,
                    () = requests => {}
                    () = send::run(self.target.subscribe(), &agent, &self.buffer, &view.log_sink_problem) => {}
                    _ = async { targets.wait_for(Option::is_none).await.map(drop) } => {}
                }
                self.buffer.clear();
            }
        };
        tokio::join!(following, sending);
    }

    async fn use_url(&self, urls: &mut watch::Receiver<Option<Option<FileContent>>>, view: &AgentView) {
        let url = urls.borrow_and_update().clone().flatten();
        let target = match url {
            Some(url) => {
                env::blocking(move || LogTarget::parse(&String::from_utf8_lossy(url.as_bytes())).map(Some))
                    .await
            }
            None => Ok(None),
        };
        view.log_sink_problem.send_replace(target.as_ref().err().map(|problem| (*problem).to_owned()));
        self.target.send_replace(target.unwrap_or_default());
    }

    pub fn sample(&self, samples: &mut Samples) {
        if self.target.borrow().is_none() {
            return;
        }
        let (sent, lost) = self.buffer.counts();
        samples.set_count(&metrics::LOG_SINK_LINES, &[], sent);
        samples.set_count(&metrics::LOG_SINK_LOST, &[], lost);
    }
}
