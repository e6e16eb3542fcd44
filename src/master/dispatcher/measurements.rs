//! Tells an agent what to measure, and stores its reports.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::measurements::Measurements;
use platformd_core::domain::AgentId;
use platformd_core::protocol::{MeasurementChanges, MeasurementPlan, MeasurementReport};
use platformd_core::state::ClusterState;

pub(super) struct AgentMeasurements {
    measurements: Arc<Measurements>,
    plan: watch::Receiver<Arc<MeasurementPlan>>,
    sent: Arc<MeasurementPlan>,
}

impl AgentMeasurements {
    pub(super) fn new(measurements: Arc<Measurements>) -> Self {
        let mut plan = measurements.plan();
        plan.mark_changed();
        Self { measurements, plan, sent: Arc::default() }
    }

    /// What the agent does not know yet. Sessions ask with each heartbeat, so that a change does not wake all at once.
    pub(super) fn take_changes(&mut self) -> Option<MeasurementChanges> {
        if !self.plan.has_changed().unwrap_or(false) {
            return None;
        }
        let earlier = std::mem::replace(&mut self.sent, Arc::clone(&self.plan.borrow_and_update()));
        self.sent.changes_since(&earlier)
    }

    pub(super) fn record(&self, agent: &AgentId, report: MeasurementReport, state: &ClusterState) {
        self.measurements.record(agent, report, state, Instant::now());
    }
}
