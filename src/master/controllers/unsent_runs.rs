//! Places a run on another agent if its agent became unreachable before the launch was sent.
//!
//! Only the leader that placed a task can know this. Other runs wait for their agent, because their command may be running.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{AgentConnections, Controller, ControllerError, LeaderStore};
use platformd_base::store::View;
use platformd_core::domain::{TaskId, TaskState};
use platformd_core::state::{ClusterState, Command, InstanceRow, TaskRow};

pub(super) struct UnsentRuns {
    store: LeaderStore,
    connections: Arc<dyn AgentConnections>,
    previous: View,
    /// Tasks of runs that this leader has placed and no agent has reported, each with a log index before its placement.
    staged: BTreeMap<TaskId, u64>,
}

impl UnsentRuns {
    pub(super) fn new(store: LeaderStore, connections: Arc<dyn AgentConnections>) -> Self {
        let (previous, _) = store.snapshot();
        Self { store, connections, previous, staged: BTreeMap::new() }
    }

    async fn requeue(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, _) = self.store.snapshot();
        let previous = std::mem::replace(&mut self.previous, View::clone(&view));
        if view.runs.is_empty() {
            self.staged.clear();
            return Ok(None);
        }
        let mut commands = Vec::new();
        for change in view.instances.changes_since(&previous.instances) {
            let before = change.before.and_then(|row| row.task.as_ref());
            let known = before.and_then(|task| self.staged.remove(&task.id));
            let Some(task) = change.after.and_then(|row| staged_task(&view, row)) else { continue };
            let is_new = before.is_none_or(|before| before.id != task.id);
            let Some(placed_after) = (if is_new { Some(previous.index) } else { known }) else { continue };
            self.staged.insert(task.id.clone(), placed_after);
            let is_unsent =
                || self.connections.assigned_until(&task.agent).is_some_and(|at| at <= placed_after);
            if task.unreachable_since.is_some() && is_unsent() {
                commands.push(Command::RequeueUnsentTask { task: task.id.clone() });
            }
        }
        if !commands.is_empty() {
            // If this fails, the runs wait like those whose launch was sent.
            self.store.propose(commands).await?;
        }
        Ok(None)
    }
}

/// The task of a run that could move to another host, if its agent has not reported it yet.
fn staged_task<'a>(state: &ClusterState, row: &'a InstanceRow) -> Option<&'a TaskRow> {
    let task = row.task.as_ref().filter(|task| task.status.state == TaskState::Staging)?;
    state.runs.get(&row.app).filter(|run| run.host.is_none()).map(|_| task)
}

impl Controller for UnsentRuns {
    fn name(&self) -> &'static str {
        "unsent_runs"
    }

    fn scans_everything(&self) -> bool {
        false
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.requeue())
    }
}
