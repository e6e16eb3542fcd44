//! Decides when the leader writes a scheduled backup.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use platformd_core::domain::{BackupSettings, ClusterId, Timestamp};
use platformd_core::planner::scheduled_backups::time_until_due;
use platformd_core::state::OwnSettings;
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStore};

/// Longest pause between two looks at the clock, which may jump, and after a failure.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Where scheduled backups are kept.
pub trait BackupDirectory: Send + Sync {
    /// Finds the newest backup of the cluster, and checks it.
    fn open(&self, dir: PathBuf, cluster: ClusterId) -> BoxFuture<'_, ()>;

    /// When the latest intact backup was taken. Only known between [`Self::open`] and [`Self::close`].
    fn latest(&self) -> Option<Timestamp>;

    /// Writes the current state, and deletes the oldest backups.
    fn write(&self, settings: BackupSettings, cluster: ClusterId) -> BoxFuture<'_, io::Result<()>>;

    /// Called at the end of the term, and when the settings change.
    fn close(&self);
}

pub(super) struct ScheduledBackups {
    store: LeaderStore,
    directory: Arc<dyn BackupDirectory>,
    own_settings: Arc<OwnSettings>,
    /// The settings with which `directory` is open.
    settings: Option<BackupSettings>,
    retry_at: Option<Instant>,
}

impl ScheduledBackups {
    pub(super) fn new(
        store: LeaderStore,
        directory: Arc<dyn BackupDirectory>,
        own_settings: Arc<OwnSettings>,
    ) -> Self {
        Self { store, directory, own_settings, settings: None, retry_at: None }
    }

    /// Returns the time of the next pass.
    async fn write_if_due(&mut self) -> Option<Instant> {
        let cluster = self.store.snapshot().0.cluster.clone()?;
        let settings = self.own_settings.backups(&self.store.snapshot().0);
        if settings != self.settings {
            self.directory.close();
            if let Some(settings) = &settings {
                self.directory.open(settings.dir.clone(), cluster.clone()).await;
            }
            (self.settings, self.retry_at) = (settings.clone(), None);
        }
        let settings = settings?;
        // The user may yet choose another backup, so none is displaced.
        if self.store.snapshot().0.is_braked_after_restore() {
            return None;
        }
        if self.retry_at.is_some_and(|at| Instant::now() < at) {
            return self.retry_at;
        }
        let interval = settings.every;
        let remaining = time_until_due(self.directory.latest(), interval, self.store.clock());
        if remaining.is_zero()
            && let Err(error) = self.directory.write(settings, cluster).await
        {
            tracing::warn!(%error, "scheduled backup failed");
            self.retry_at = Some(Instant::now() + interval.min(PAUSE_MAX));
        }
        Some(Instant::now() + remaining.min(PAUSE_MAX))
    }
}

impl Drop for ScheduledBackups {
    fn drop(&mut self) {
        self.directory.close();
    }
}

impl Controller for ScheduledBackups {
    fn name(&self) -> &'static str {
        "backups"
    }

    fn scans_everything(&self) -> bool {
        false
    }

    fn runs_after_restore(&self) -> bool {
        true
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(async { Ok(self.write_if_due().await) })
    }
}
