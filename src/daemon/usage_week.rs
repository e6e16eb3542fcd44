//! Copies recent usage from the leader into the files of this master, so that graphs outlast any leader.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::domain::Timestamp;
use crate::env::{self, Clock};
use crate::measurements::{Measurements, PERIOD, Summary, WeekFiles};
use crate::store::StateStore;
use crate::transport::{Purpose, Security};

/// In the data directory.
const DIR: &str = "usage";
/// Much shorter than a period, since the minutes before the loss of a leader are those that people look for.
const INTERVAL: Duration = Duration::from_secs(30);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct UsageRecorder {
    pub(super) store: Arc<dyn StateStore>,
    pub(super) measurements: Arc<Measurements>,
    pub(super) security: Security,
    pub(super) clock: Arc<dyn Clock>,
}

impl UsageRecorder {
    /// Runs until it is dropped.
    pub(super) async fn run(self, data_dir: PathBuf) {
        let files = self.measurements.week.get_or_init(|| WeekFiles { dir: data_dir.join(DIR) });
        let mut fetched_at = Instant::now();
        loop {
            sleep(INTERVAL).await;
            let started_at = Instant::now();
            match self.record(files.clone(), (started_at - fetched_at).min(PERIOD)).await {
                Ok(()) => fetched_at = started_at,
                Err(error) => tracing::debug!(%error, "failed to record usage for graphs"),
            }
        }
    }

    async fn record(&self, files: WeekFiles, age: Duration) -> io::Result<()> {
        let summaries = timeout(FETCH_TIMEOUT, self.fetch(age)).await??;
        let now = Timestamp::from_millis(self.clock.now_millis());
        if summaries.is_empty() { Ok(()) } else { env::blocking(move || files.add(summaries, now)).await }
    }

    async fn fetch(&self, age: Duration) -> io::Result<Vec<Summary>> {
        let leadership = self.store.leadership().borrow().clone();
        if leadership.is_leader {
            return Ok(self.measurements.summaries(age, Instant::now()));
        }
        let leader = leadership.leader.ok_or(io::ErrorKind::NotConnected)?;
        let mut connection = self.security.dial(&leader.cluster, Purpose::Usage).await?;
        connection.send(&age).await?;
        Ok(connection.receive().await?.ok_or(io::ErrorKind::UnexpectedEof)?)
    }
}
