//! Decides what agents measure, keeps the history of the measurements, and scales apps by them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStore};
use crate::measurements::{Measurements, STEP};
use platformd_core::domain::AppId;
use platformd_core::planner::{AutoscaleMemory, autoscale};
use platformd_core::state::{AppRow, ClusterState, Command, Table};

/// Shortest time between two passes, however often the state changes.
const PASS_INTERVAL: Duration = Duration::from_millis(250);
const AUTOSCALE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Measuring {
    store: LeaderStore,
    measurements: Arc<Measurements>,
    /// The apps from which `autoscaled` was determined.
    apps: Table<AppId, AppRow>,
    autoscaled: BTreeSet<AppId>,
    memories: BTreeMap<AppId, AutoscaleMemory>,
    started_at: Instant,
    next_pass: Instant,
    next_step: Instant,
    next_autoscale: Instant,
}

impl Measuring {
    pub(super) fn new(store: LeaderStore, measurements: Arc<Measurements>) -> Self {
        measurements.begin_term();
        let now = Instant::now();
        Self {
            store,
            measurements,
            apps: Table::default(),
            autoscaled: BTreeSet::new(),
            memories: BTreeMap::new(),
            started_at: now,
            next_pass: now,
            next_step: now,
            next_autoscale: now,
        }
    }

    async fn update(&mut self) -> Result<Option<Instant>, ControllerError> {
        let now = Instant::now();
        if now < self.next_pass {
            return Ok(Some(self.next_pass));
        }
        self.next_pass = now + PASS_INTERVAL;
        let (view, _) = self.store.snapshot();
        self.find_autoscaled(&view);
        self.measurements.update_watches(&view, &self.autoscaled, now);
        if now >= self.next_step {
            self.next_step = now + STEP;
            self.measurements.end_step(&view, now);
        }
        let is_autoscaling = !self.autoscaled.is_empty() || !self.memories.is_empty();
        if is_autoscaling && now >= self.next_autoscale {
            self.next_autoscale = now + AUTOSCALE_INTERVAL;
            let steps = self.autoscale(&view, now);
            if !steps.is_empty() {
                self.store.propose(steps).await?;
            }
        }
        Ok(Some(if is_autoscaling { self.next_autoscale.min(self.next_step) } else { self.next_step }))
    }

    fn find_autoscaled(&mut self, state: &ClusterState) {
        for change in state.apps.changes_since(&self.apps) {
            if change.after.is_some_and(|row| row.autoscaling.is_some()) {
                self.autoscaled.insert(change.key.clone());
            } else {
                self.autoscaled.remove(change.key);
            }
        }
        self.apps = state.apps.clone();
    }

    fn autoscale(&mut self, state: &ClusterState, now: Instant) -> Vec<Command> {
        self.memories.retain(|app, _| self.autoscaled.contains(app));
        let (mut statuses, mut steps) = (BTreeMap::new(), Vec::new());
        for (app, load) in self.measurements.loads(state, now) {
            let memory = self.memories.entry(app.clone()).or_default();
            if let Some((status, step)) = autoscale(state, &app, &load, memory, now - self.started_at) {
                statuses.insert(app, status);
                steps.extend(step);
            }
        }
        self.measurements.set_autoscale_statuses(statuses);
        steps
    }
}

impl Controller for Measuring {
    fn name(&self) -> &'static str {
        "measuring"
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.update())
    }
}
