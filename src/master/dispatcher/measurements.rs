//! Tells an agent what to measure, and stores its reports.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::measurements::Measurements;
use platformd_core::domain::{AgentId, Level};
use platformd_core::protocol::{MeasurementChanges, MeasurementPlan, MeasurementReport};
use platformd_core::state::ClusterState;

pub(super) struct AgentMeasurements {
    measurements: Arc<Measurements>,
    /// `None` if the agent or the cluster is too old.
    plan: Option<watch::Receiver<Arc<MeasurementPlan>>>,
    sent: Arc<MeasurementPlan>,
}

impl AgentMeasurements {
    /// `level` is the lower one of the cluster's and the agent's.
    pub(super) fn new(measurements: Arc<Measurements>, level: Level) -> Self {
        let mut plan = (level >= Level::MEASUREMENTS).then(|| measurements.plan());
        plan.iter_mut().for_each(watch::Receiver::mark_changed);
        Self { measurements, plan, sent: Arc::default() }
    }

    /// What the agent does not know yet. Sessions ask with each heartbeat, so that a change does not wake all at once.
    pub(super) fn take_changes(&mut self) -> Option<MeasurementChanges> {
        let plan = self.plan.as_mut().filter(|plan| plan.has_changed().unwrap_or(false))?;
        let earlier = std::mem::replace(&mut self.sent, Arc::clone(&plan.borrow_and_update()));
        self.sent.changes_since(&earlier)
    }

    pub(super) fn record(&self, agent: &AgentId, report: MeasurementReport, state: &ClusterState) {
        self.measurements.record(agent, report, state, Instant::now());
    }
}
