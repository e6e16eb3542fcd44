//! Puts the changes of a request into steps.

use std::collections::BTreeSet;

use super::{Draft, InstancesToKill};
use crate::domain::{Access, AppId, Plan, Violation};
use crate::planner;
use crate::requests::RequestError;
use crate::requests::groups::Edits;
use crate::state::{AppChange, ClusterState};

pub(super) struct Ordered {
    pub(super) plan: Plan,
    pub(super) changes: Vec<AppChange>,
    /// See [`super::Planned::removed_last`].
    pub(super) removed_last: BTreeSet<AppId>,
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
