//! Decides what a change of an autoscaled app does to its number of instances.

use crate::domain::{AppId, RunSpec, SpecChange, Violation};
use crate::planner::Edit;
use crate::state::ClusterState;

/// Sets the number of instances in the new definition of an autoscaled app: only a change of nothing but the number
/// chooses it, and 0 always stops the app. Returns a warning if the user may expect something else.
pub(super) fn fit_instances(
    state: &ClusterState,
    app: &AppId,
    edit: &Edit,
    spec: &mut RunSpec,
) -> Result<Option<String>, Violation> {
    let policy = state.apps.get(app).and_then(|row| row.autoscaling);
    let Some((policy, current)) = policy.zip(state.current(app).map(|current| &current.spec)) else {
        return Ok(None);
    };
    if let Some(conflict) = policy.conflict(spec) {
        return Ok(Some(format!("{app} is not autoscaled with this definition: {conflict}")));
    }
    let requested = spec.instances;
    if requested == 0 || requested == current.instances {
        return Ok(None);
    }
    let is_only_number = spec.diff(current) == SpecChange::Scale && spec.upgrade == current.upgrade;
    let (min, max) = (policy.min, policy.max);
    spec.instances = match edit {
        _ if current.instances == 0 => policy.limit(requested),
        // Cancels a change of the number.
        Edit::Rollback(_) if is_only_number => policy.limit(requested),
        Edit::Scale(_) | Edit::ScaleDown(_) | Edit::Update { .. } if is_only_number => {
            if policy.limit(requested) != requested {
                let message = format!(
                    "is {requested}, but the app is autoscaled between {min} and {max}; change the limits with \
                     'platformd autoscale {app}', or pass --off to it"
                );
                return Err(Violation::new("/instances", message));
            }
            let seconds = policy.cooldown_seconds;
            return Ok(Some(format!(
                "{app} is autoscaled, which may undo this after {seconds} s; 'platformd autoscale {app} --off' ends that"
            )));
        }
        _ => current.instances,
    };
    let instances = spec.instances;
    Ok((instances != requested)
        .then(|| format!("{app} is autoscaled, so instances is {instances} instead of {requested}")))
}
