//! Keeps apps at their number of instances with [`Reconciler`].

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::leader_store::instant_of;
use super::{Controller, ControllerError, LeaderStore};
use platformd_base::env::{blocking, ordered_uuid};
use platformd_base::store::View;
use platformd_core::domain::{AppId, InstanceId, Timestamp};
use platformd_core::planner::Reconciler;
use platformd_core::state::Command;

pub(super) struct Instances {
    store: LeaderStore,
    reconciler: Reconciler,
    deployment_pass: Arc<Mutex<()>>,
}

impl Instances {
    pub(super) fn new(store: LeaderStore, deployment_pass: Arc<Mutex<()>>) -> Self {
        Self { store, reconciler: Reconciler::default(), deployment_pass }
    }

    async fn reconcile_apps(&mut self) -> Result<Option<Instant>, ControllerError> {
        // The last instances of a cancelled deployment may follow its end in the log, and would be created again.
        let (view, now) = self.store.snapshot_between_passes(&self.deployment_pass).await;
        let mut reconciler = std::mem::take(&mut self.reconciler);
        let pass = scan(&view, move |view| {
            let mut ids = InstanceIdGenerator::at(now);
            let reconciliation = reconciler.reconcile(view, now, &mut |app| ids.next(app));
            (reconciler, reconciliation)
        });
        let (reconciler, reconciliation) = pass.await;
        let next_check_at = reconciliation.next_check_at.map(|moment| instant_of(moment, now));
        if !reconciliation.intents.is_empty() {
            self.store.propose(reconciliation.intents.into_iter().map(Command::from).collect()).await?;
        }
        // After a failed proposal, the next pass checks all apps.
        self.reconciler = reconciler;
        Ok(next_check_at)
    }
}

/// With this many instances, a scan takes milliseconds and therefore runs on a thread for blocking work.
const BLOCKING_SCAN_MIN: usize = 10_000;

/// Runs `work` on the whole state without blocking other tasks for long.
pub(super) async fn scan<T: Send + 'static>(
    view: &View,
    work: impl FnOnce(&View) -> T + Send + 'static,
) -> T {
    if view.instances.len() < BLOCKING_SCAN_MIN {
        return work(view);
    }
    let view = View::clone(view);
    blocking(move || work(&view)).await
}

/// Creates increasing instance ids. Instances that are created together are then adjacent in the state's
/// tables, which makes it cheaper to record their changes.
pub(super) struct InstanceIdGenerator {
    order: u64,
}

impl InstanceIdGenerator {
    pub(super) fn at(now: Timestamp) -> Self {
        Self { order: u64::try_from(now.as_millis()).unwrap_or(0) << 12 }
    }

    pub(super) fn next(&mut self, app: &AppId) -> InstanceId {
        self.order = self.order.saturating_add(1);
        InstanceId::new_id(app, ordered_uuid(self.order))
    }
}

impl Controller for Instances {
    fn name(&self) -> &'static str {
        "instances"
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.reconcile_apps())
    }
}
