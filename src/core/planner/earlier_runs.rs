//! Stops the runs of the migrations that a deployment replaces, before anything changes under them.

use super::Intent;
use super::advance::StepPlanner;
use super::rollout::REPLACED;
use crate::domain::{AppId, AppVersion, InstanceId};
use crate::state::ClusterState;

impl StepPlanner<'_> {
    /// Keeps a new version of a migration from working on the data beside an earlier run: its own, or that of a migration that
    /// needs it. Returns whether one has yet to stop.
    pub(super) fn stop_runs_before(&mut self, migration: &AppId) -> bool {
        let has_own_run = self.stop_earlier_runs(migration);
        self.stop_runs_that_need(migration) || has_own_run
    }

    /// Those of `ids` that may stop now. The runs that need their app stop first, so that they can still end their work in order
    /// and release their locks. They go on while the instances wait for an image, which may never come.
    pub(super) fn ready_to_replace(&mut self, app: &AppId, ids: Vec<InstanceId>) -> Vec<InstanceId> {
        let ids = self.ready_to_stop(ids);
        let must_wait = !ids.is_empty() && self.stop_runs_that_need(app);
        if must_wait { Vec::new() } else { ids }
    }

    /// Returns whether one has yet to stop.
    fn stop_runs_that_need(&mut self, app: &AppId) -> bool {
        let (state, deployment) = (self.state, self.deployment);
        let replaced = self.replaced_migrations.get_or_insert_with(|| {
            let migrations = deployment
                .remaining_apps()
                .filter(|it| state.current(it).is_some_and(AppVersion::is_migration));
            migrations
                .filter(|it| !earlier_runs(state, it).is_empty() || state.is_stopping_earlier_run(it))
                .collect()
        });
        let mut dependents = replaced.clone();
        dependents.retain(|migration| state.all_dependencies(migration).contains(app));
        for migration in &dependents {
            self.stop_earlier_runs(migration);
        }
        !dependents.is_empty()
    }

    /// Returns whether one has yet to stop.
    fn stop_earlier_runs(&mut self, migration: &AppId) -> bool {
        let runs = earlier_runs(self.state, migration);
        let is_waiting = !runs.is_empty() || self.state.is_stopping_earlier_run(migration);
        // A migration may need several apps of this step.
        let is_planned =
            |intent: &Intent| matches!(intent, Intent::Decommission { app, .. } if app == migration);
        if !runs.is_empty() && !self.intents.iter().any(is_planned) {
            let to_stop = self.ready_to_stop(runs);
            self.decommission(migration, to_stop, None, REPLACED);
        }
        is_waiting
    }
}

/// The instances of earlier configurations that run or would start.
fn earlier_runs(state: &ClusterState, migration: &AppId) -> Vec<InstanceId> {
    let outdated = state.app_instances(migration).filter(|row| row.is_counted() && state.is_outdated(row));
    outdated.filter(|row| row.is_live() || row.is_pending()).map(|row| row.id.clone()).collect()
}
