//! Writes the agent's fence and task records, and notices a disk that hangs.
//!
//! The agent keeps working if they cannot be saved, since these files are read only at the next start.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::checkpoint::Checkpoints;
use crate::core::record::TaskRecord;
use platformd_base::env;
use platformd_core::domain::TaskId;

/// A disk that needs longer for one step counts as hung. Shorter than the default of `--agent-timeout`.
pub(crate) const DISK_TIMEOUT: Duration = Duration::from_secs(8);

/// Each record takes one sync, and a step must be possible on a slow disk.
const RECORDS_PER_STEP_MAX: usize = 16;

pub(crate) type FenceWrite = std::sync::Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

pub(crate) struct Saver {
    checkpoints: Checkpoints,
    fence: Option<FenceWrite>,
    /// `None` for a record to delete.
    records: BTreeMap<TaskId, Option<TaskRecord>>,
    /// A step that has timed out. Nothing else is written until it ends, so that it cannot replace a later write.
    hung: Option<BoxFuture<'static, io::Result<()>>>,
}

impl Saver {
    pub(crate) fn new(checkpoints: Checkpoints) -> Self {
        Self { checkpoints, fence: None, records: BTreeMap::new(), hung: None }
    }

    pub(crate) fn checkpoints(&self) -> Checkpoints {
        self.checkpoints.clone()
    }

    pub(crate) fn set_fence(&mut self, write: FenceWrite) {
        self.fence = Some(write);
    }

    pub(crate) fn set_record(&mut self, task: TaskId, record: Option<TaskRecord>) {
        self.records.insert(task, record);
    }

    /// Why nothing can be saved, if the disk hangs.
    pub(crate) fn stall(&self) -> Option<String> {
        self.hung.as_ref().map(|_| self.checkpoints.stall_message())
    }

    /// Writes all unsaved state. After an error, the rest stays unsaved until the next call.
    pub(crate) async fn save(&mut self) -> io::Result<()> {
        if self.hung.as_mut().is_some_and(|step| step.now_or_never().is_none()) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.hung = None;
        let fence = self.save_fence().await;
        if self.hung.is_none() {
            self.save_records().await?;
        }
        fence
    }

    async fn save_fence(&mut self) -> io::Result<()> {
        if let Some(write) = self.fence.clone() {
            self.step(move || write()).await?;
            self.fence = None;
        }
        Ok(())
    }

    async fn save_records(&mut self) -> io::Result<()> {
        // Deletions come first, since they work on a full disk.
        let deleted = self.records.iter().filter(|(_, record)| record.is_none());
        let deleted: Vec<TaskId> = deleted.map(|(task, _)| task.clone()).collect();
        if !deleted.is_empty() {
            let checkpoints = self.checkpoints();
            let delete = move || {
                deleted.iter().for_each(|task| checkpoints.delete(task));
                Ok(())
            };
            self.step(delete).await?;
            self.records.retain(|_, record| record.is_some());
        }
        while !self.records.is_empty() {
            let records = self.records.values().flatten().take(RECORDS_PER_STEP_MAX).cloned();
            let (records, checkpoints) = (records.collect::<Vec<_>>(), self.checkpoints());
            self.step(move || checkpoints.save(&records)).await?;
            for _ in 0..RECORDS_PER_STEP_MAX {
                self.records.pop_first();
            }
        }
        Ok(())
    }

    async fn step(&mut self, write: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
        let mut step = env::blocking(write).boxed();
        timeout(DISK_TIMEOUT, &mut step).await.unwrap_or_else(|_| {
            self.hung = Some(step);
            Err(io::ErrorKind::TimedOut.into())
        })
    }
}
