//! Carries out running deployments with `planner::advance_deployments`.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::instances::{InstanceIdGenerator, scan};
use super::leader_store::instant_of;
use super::{Controller, ControllerError, LeaderStats, LeaderStore};
use crate::domain::{AppId, DeploymentId, InstanceId, Timestamp};
use crate::env::random_uuid;
use crate::planner::{NewIds, advance_deployments};

pub(super) struct Deployments {
    store: LeaderStore,
    stats: Arc<LeaderStats>,
    leading_since: Timestamp,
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
    pub(super) fn new(store: LeaderStore, stats: Arc<LeaderStats>) -> Self {
        let (_, leading_since) = store.snapshot();
        Self { store, stats, leading_since }
    }

    async fn advance(&self) -> Result<Option<Instant>, ControllerError> {
        let (view, now) = self.store.snapshot();
        LeaderStats::set(&self.stats.deployments_active, view.deployments.len());
        if view.deployments.is_empty() {
            return Ok(None);
        }
        let leading_since = self.leading_since;
        let pass = scan(&view, move |view| {
            advance_deployments(view, now, leading_since, &mut InstanceIdGenerator::at(now))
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
