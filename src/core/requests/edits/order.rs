//! Adds the migrations that must run with a request, and puts all changes into steps.

use std::collections::BTreeSet;

use super::{Draft, InstancesToKill, Warnings};
use crate::domain::{Access, AppId, Plan, SpecVersion, Violation};
use crate::planner;
use crate::requests::groups::Edits;
use crate::requests::repeated_migrations::repeat_steps;
use crate::requests::{RequestError, cancelled_upgrades, rollbacks, running_migrations};
use crate::state::{AppChange, ClusterState};

pub(super) struct Ordered {
    pub(super) plan: Plan,
    pub(super) changes: Vec<AppChange>,
    /// See [`super::Planned::removed_last`].
    pub(super) removed_last: BTreeSet<AppId>,
}

/// Adds the migrations that run again or are waited for, and the cancelled upgrades that the request finishes.
pub(super) fn with_migrations(
    access: &Access,
    state: &ClusterState,
    edits: &Edits,
    released: &[AppId],
    version: SpecVersion,
    draft: Draft,
) -> Result<(Draft, Warnings), RequestError> {
    let (draft, notes) = repeat_steps(access, state, &edits.apps, released, version, draft);
    rollbacks::check_migrations(access, state, edits, &draft.changes)?;
    Ok((cancelled_upgrades::resume(access, state, &edits.apps, version, draft)?, notes))
}

pub(super) fn into_steps(
    access: &Access,
    state: &ClusterState,
    edits: &Edits,
    Draft { targets, mut changes }: Draft,
) -> Result<Ordered, RequestError> {
    let mut plan = planner::plan_deployment(state, &targets, &edits.groups).map_err(|error| {
        let marathon_error = Violation::new("/", "Dependency graph has cyclic dependencies.");
        // The apps that depend on a cycle may be in other scopes.
        let apps = access.scope.is_none().then(|| Violation::new("/", error.to_string()));
        RequestError::Violations([marathon_error].into_iter().chain(apps).collect())
    })?;
    if !edits.make_rollback() {
        running_migrations::finish_first(state, &changes, &mut plan);
    }
    let removed_last = match edits.release {
        Some(_) => planner::postpone_removals(state, &mut plan, &mut changes),
        None => BTreeSet::new(),
    };
    Ok(Ordered { plan, changes, removed_last })
}

pub(super) fn with_kills(mut plan: Plan, instances_to_kill: &InstancesToKill) -> Plan {
    for action in plan.steps.iter_mut().flat_map(|step| &mut step.actions) {
        if let Some(ids) = instances_to_kill.get(&action.app) {
            action.tasks_to_kill = ids.clone();
        }
    }
    plan
}
