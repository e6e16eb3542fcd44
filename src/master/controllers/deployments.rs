//! Carries out running deployments with `planner::advance_deployments`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::instances::{InstanceIdGenerator, scan};
use super::leader_store::instant_of;
use super::{Controller, ControllerError, LeaderStats, LeaderStore};
use crate::measurements::Measurements;
use platformd_base::env::random_uuid;
use platformd_core::domain::{AppId, DeploymentId, InstanceId, Timestamp};
use platformd_core::planner::{NewIds, advance_deployments, record_unsuccessful};

/// If the clock advances this much more than the time that has passed, it was set forward.
const JUMP_MIN: Duration = Duration::from_secs(30);

pub(super) struct Deployments {
    store: LeaderStore,
    stats: Arc<LeaderStats>,
    measurements: Arc<Measurements>,
    /// Deadlines count from the start of the term or the latest jump of the clock, at the earliest.
    leading_since: Timestamp,
    last_pass: (Timestamp, Instant),
    /// Held from the snapshot until the plan is applied.
    pass_lock: Arc<Mutex<()>>,
}

impl NewIds for InstanceIdGenerator {
    fn instance(&mut self, app: &AppId) -> InstanceId {
        self.next(app)
    }

    fn deployment(&mut self) -> DeploymentId {
        DeploymentId::new(random_uuid().hyphenated().to_string())
    }
}

impl Deployments {
    pub(super) fn new(
        store: LeaderStore,
        stats: Arc<LeaderStats>,
        measurements: Arc<Measurements>,
        pass_lock: Arc<Mutex<()>>,
    ) -> Self {
        let (_, leading_since) = store.snapshot();
        Self {
            store,
            stats,
            measurements,
            leading_since,
            last_pass: (leading_since, Instant::now()),
            pass_lock,
        }
    }

    async fn advance(&mut self) -> Result<Option<Instant>, ControllerError> {
        if let Some(command) = record_unsuccessful(&self.store.snapshot().0) {
            self.store.propose(vec![command]).await?;
        }
        let _in_pass = self.pass_lock.lock().await;
        let (view, now) = self.store.snapshot();
        let (last_time, last_instant) = std::mem::replace(&mut self.last_pass, (now, Instant::now()));
        if now < self.leading_since || now.since(last_time) > last_instant.elapsed() + JUMP_MIN {
            self.leading_since = now;
        }
        LeaderStats::set(&self.stats.deployments_active, view.deployments.len());
        if view.deployments.is_empty() {
            return Ok(None);
        }
        let leading_since = self.leading_since;
        let error_rates = self.measurements.all_version_errors(&view, Instant::now());
        let pass = scan(&view, move |view| {
            advance_deployments(view, &error_rates, now, leading_since, &mut InstanceIdGenerator::at(now))
        });
        let (commands, next_check_at) = pass.await;
        if !commands.is_empty() {
            self.store.propose(commands).await?;
        }
        Ok(next_check_at.map(|at| instant_of(at, now)))
    }
}

impl Controller for Deployments {
    fn name(&self) -> &'static str {
        "deployments"
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.advance())
    }
}
