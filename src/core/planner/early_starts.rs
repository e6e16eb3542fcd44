//! Starts apps of later steps whose dependencies have run for their `dependencyTimeouts`.
//!
//! The steps still wait for the health of each app, so a deployment succeeds and fails as it would otherwise. Nothing that
//! runs is replaced early.

use std::collections::BTreeSet;
use std::time::Duration;

use super::advance::{StepPlanner, count};
use super::rollout::rollout_counts;
use crate::domain::group::enclosing_groups;
use crate::domain::{Action, ActionKind, AppId, AppVersion, ROOT_GROUP};
use crate::state::InstanceRow;

impl StepPlanner<'_, '_> {
    /// Call it while the current step is not finished.
    pub(super) fn start_early(&mut self) {
        let (state, deployment) = (self.state, self.deployment);
        let steps = || deployment.plan.steps.iter().skip(deployment.steps_done as usize);
        let has_timeouts = |action: &Action| {
            state.current(&action.app).is_some_and(|it| !it.spec.lifecycle.dependency_timeouts.is_empty())
        };
        if !steps().skip(1).flat_map(|step| &step.actions).any(has_timeouts) {
            return;
        }
        let remaining: BTreeSet<&AppId> = deployment.remaining_apps().collect();
        // An app that is being removed may have what a later one needs.
        let open = steps().take_while(|step| step.actions.iter().all(|it| it.kind != ActionKind::Stop));
        for action in open.skip(1).flat_map(|step| &step.actions) {
            let Some(current) = state.current(&action.app).filter(|it| !it.is_migration()) else { continue };
            let (old, new): (Vec<&InstanceRow>, Vec<&InstanceRow>) =
                state.app_instances(&action.app).partition(|row| state.is_outdated(row));
            let (spec, live) = (&current.spec, new.iter().filter(|row| !row.is_detached()).count());
            if live >= spec.instances as usize
                || old.iter().any(|row| row.is_live() || row.is_pending())
                || !self.are_dependencies_met(current, &remaining)
                || self.awaits_starting_dependency(current)
                || !self.gate.verdict(&action.app).is_open()
            {
                continue;
            }
            match action.kind {
                ActionKind::Scale => drop(self.advance(action)),
                ActionKind::Restart if spec.can_have_restart_policy() && !state.brake_holds(&action.app) => {
                    self.create(&action.app, spec.instances.saturating_sub(count(&new)));
                }
                _ => {}
            }
        }
    }

    /// Includes those of unchanged apps in between. The order that groups give is left to the steps.
    fn are_dependencies_met(&mut self, app: &AppVersion, remaining: &BTreeSet<&AppId>) -> bool {
        let (state, mut next, mut seen) = (self.state, vec![app], BTreeSet::new());
        while let Some(AppVersion { app, spec, .. }) = next.pop() {
            let mut groups =
                enclosing_groups(app.as_str()).chain([ROOT_GROUP]).filter_map(|it| state.groups.get(it));
            if groups.any(|group| !group.dependencies.is_empty()) {
                return false;
            }
            for id in &spec.dependencies {
                let Some(other) = state.apps.key(id.as_str()).and_then(|id| state.current(id)) else {
                    return false;
                };
                let timeout = spec.lifecycle.dependency_timeouts.get(id).copied();
                if remaining.contains(&other.app) && !self.is_met(other, timeout) {
                    return false;
                }
                next.extend(seen.insert(id).then_some(other));
            }
        }
        true
    }

    fn is_met(&mut self, dependency: &AppVersion, timeout: Option<Duration>) -> bool {
        let (state, app, target) = (self.state, &dependency.app, dependency.spec.instances);
        if dependency.is_migration() && self.gate.has_finished(app) {
            return true;
        }
        let (old, new): (Vec<&InstanceRow>, Vec<&InstanceRow>) =
            state.app_instances(app).filter(|row| !row.expunged).partition(|row| state.is_outdated(row));
        if count(&new) < target || old.iter().any(|row| row.is_live()) {
            return false;
        }
        let is_upgraded = state.apps.get(app).is_some_and(|row| row.rollout.is_some());
        let is_settled = !is_upgraded || rollout_counts(state, app, self.now).new_ready >= target;
        new.into_iter().all(|row| {
            // Restarts must not make the wait endless.
            let since = row.task.as_ref().and_then(|task| match task.started_at {
                Some(at) if task.attempt == 1 => Some(at),
                at => (at.is_some() || task.status.exit.is_some()).then_some(row.created_at),
            });
            is_settled && state.serves(row)
                || since.zip(timeout).is_some_and(|(at, time)| self.is_due(at.plus(time)))
        })
    }
}
