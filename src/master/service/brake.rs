//! Releases the brake.

use super::{Caller, ClusterService, ServiceError};
use platformd_base::store::View;
use platformd_core::api_types::count_of;
use platformd_core::domain::{AppId, Hazard, HazardKind};
use platformd_core::planner::{VolumePlan, plan_restored_volumes};
use platformd_core::requests::hazards::check_accepted;
use platformd_core::state::{Command, ReleaseReason};

impl ClusterService {
    /// Returns the state before the release. Records nothing if the brake is off.
    ///
    /// # Errors
    /// `Hazards` if an instance would start with empty or outdated volumes, and any error from reading the state or
    /// proposing the command.
    pub async fn release_brake(&self, caller: &Caller) -> Result<View, ServiceError> {
        let view = self.store.consistent_snapshot().await?;
        let Some(brake) = view.brake() else { return Ok(view) };
        let plans = plan_restored_volumes(&view);
        let losses = plans.iter().filter_map(|(app, plan)| loss(app, plan)).collect();
        check_accepted(losses, &caller.accepted)?;
        let release = Command::ReleaseBrake { since: brake.since, reason: ReleaseReason::User };
        let commands = plans.into_values().flat_map(|plan| plan.adoptions).chain([release]).collect();
        self.propose(caller, commands).await?;
        Ok(view)
    }
}

fn loss(app: &AppId, plan: &VolumePlan) -> Option<Hazard> {
    let advice =
        "wait for the agent that has the data, or stop the app and choose its volume after the release";
    if plan.empty > 0 {
        let message =
            format!("{app} would start {} with empty volumes; {advice}", count_of(plan.empty, "instance"));
        return Some(HazardKind::StartsEmpty.of(app, message));
    }
    let message = format!("{app} would go back to an earlier volume than the one that it uses now; {advice}");
    plan.goes_back.then(|| HazardKind::RevertsData.of(app, message))
}
