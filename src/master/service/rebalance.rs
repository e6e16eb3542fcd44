//! Plans and records moves of instances to other agents. The leader's planner carries them out.

use super::{Caller, ClusterService, ServiceError};
use platformd_base::store::View;
use platformd_core::domain::InstanceId;
use platformd_core::scheduler::IneligibleAgents;
use platformd_core::state::Command;
use platformd_core::what_if::{MoveLimits, RebalancePlan, rebalance};

/// Default limit of concurrent moves.
pub const MOVES_DEFAULT: u32 = 10;

/// Default limit of concurrent moves of one app.
pub const MOVES_PER_APP_DEFAULT: u32 = 2;

/// Highest limit of concurrent moves. They are recorded in one log entry of about 300 KiB.
pub const MOVES_MAX: u32 = 1_000;

impl ClusterService {
    /// Plans moves without recording anything; `ineligible_agents` get no new tasks.
    ///
    /// # Errors
    /// `Unavailable` while too many simulations run.
    pub async fn plan_rebalance(
        &self,
        view: View,
        limits: MoveLimits,
        ineligible_agents: IneligibleAgents,
    ) -> Result<RebalancePlan, ServiceError> {
        let simulation = self.simulation(&view, ineligible_agents);
        self.simulate(move |should_continue| rebalance(simulation, limits, should_continue)).await
    }

    /// Plans moves on the latest state and records them.
    ///
    /// # Errors
    /// As [`ClusterService::plan_rebalance`], and any error from proposing the command.
    pub async fn rebalance(
        &self,
        caller: &Caller,
        limits: MoveLimits,
        ineligible_agents: IneligibleAgents,
    ) -> Result<RebalancePlan, ServiceError> {
        let _guard = self.changes.planning_lock.lock().await;
        let view = self.store.consistent_snapshot().await?;
        let plan = self.plan_rebalance(view, limits, ineligible_agents).await?;
        if !plan.moves.is_empty() {
            let instances = plan.moves.iter().map(|it| (it.instance.clone(), it.reason.clone())).collect();
            self.propose(caller, vec![Command::RelocateInstances { instances }]).await?;
        }
        Ok(plan)
    }

    /// Cancels all moves that are not finished. Returns their number.
    ///
    /// # Errors
    /// Any error from reading the state or proposing the command.
    pub async fn cancel_rebalance(&self, caller: &Caller) -> Result<usize, ServiceError> {
        let view = self.store.consistent_snapshot().await?;
        let relocating = view.instances.values().filter(|row| row.is_relocating());
        let instances: Vec<InstanceId> = relocating.map(|row| row.id.clone()).collect();
        let count = instances.len();
        if count > 0 {
            self.propose(caller, vec![Command::CancelRelocation { instances }]).await?;
        }
        Ok(count)
    }
}
