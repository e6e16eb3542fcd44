//! Keeps tasks that a restored state does not know in service after the release of the brake, until their replacements
//! are ready.
//!
//! The state has neither these tasks nor their ports, but the proxies still have their routes. So the leader sends no
//! routes of their apps, and no stops, until the new instances are ready. Every master tracks this in memory. After a
//! restart of the leader, the tasks stop at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Proxies;
use platformd_base::store::View;
use platformd_core::domain::{AppId, Operator, PortDemand, RunSpec, TaskId};
use platformd_core::state::{ClusterState, InstanceRow};

/// Longest wait for the replacements.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(120);

/// Longest wait for open requests after the routes have changed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Handover {
    /// The latest state, while its brake is on.
    braked: Option<View>,
    released_at: Option<Instant>,
    /// Apps whose earlier routes stay in the proxies.
    waiting: Arc<BTreeSet<AppId>>,
    /// Apps that have their new routes, with the index of the state that has them, and since when.
    switched: Arc<BTreeMap<AppId, (u64, Instant)>>,
}

impl Handover {
    /// Returns whether sessions have to act.
    pub(super) fn update(&mut self, view: &View, now: Instant) -> bool {
        if view.is_braked_after_restore() {
            self.braked = Some(View::clone(view));
            return false;
        }
        let braked = self.braked.take();
        if let Some(braked) = &braked {
            let apps: BTreeSet<AppId> = braked.apps_of_unknown_tasks().collect();
            let can_wait = |app: &AppId| view.current(app).is_some_and(|it| can_overlap(&it.spec));
            self.waiting = Arc::new(apps.into_iter().filter(can_wait).collect());
            self.released_at = Some(now);
        }
        let is_late = self.deadline().is_some_and(|deadline| now >= deadline);
        let done: Vec<AppId> =
            self.waiting.iter().filter(|app| is_late || needs_new_routes(view, app)).cloned().collect();
        for app in &done {
            Arc::make_mut(&mut self.waiting).remove(app);
            Arc::make_mut(&mut self.switched).insert(app.clone(), (view.index, now));
        }
        braked.is_some() || !done.is_empty()
    }

    /// When the waiting apps get their new routes at the latest.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.released_at.filter(|_| !self.waiting.is_empty()).map(|at| at + REPLACEMENT_TIMEOUT)
    }

    pub(super) fn is_braked(&self) -> bool {
        self.braked.is_some()
    }

    pub(super) fn waiting_apps(&self) -> Arc<BTreeSet<AppId>> {
        Arc::clone(&self.waiting)
    }

    /// Whether a task that the cluster does not need has to keep running for now.
    pub(super) fn keeps(&self, task: &TaskId, state: &ClusterState, proxies: &Proxies, now: Instant) -> bool {
        // A task of a known instance may use its volumes.
        let instance = task.parts().map(|(instance, _)| instance).filter(|id| !state.instances.contains(id));
        let Some(app) = instance.and_then(|instance| instance.app()) else { return false };
        // The session may see the release first.
        if self.is_braked() || self.waiting.contains(&app) {
            return true;
        }
        let Some(((index, since), released_at)) = self.switched.get(&app).zip(self.released_at) else {
            return false;
        };
        let is_in_use =
            proxies.applied_index(state) < *index || (proxies.is_busy(task) && now < *since + DRAIN_TIMEOUT);
        is_in_use && now < released_at + REPLACEMENT_TIMEOUT + DRAIN_TIMEOUT
    }
}

/// Whether an app has service ports, and permits new instances beside the earlier ones on any agent.
fn can_overlap(spec: &RunSpec) -> bool {
    let is_limited_per_agent = spec.placement.as_ref().is_some_and(|placement| placement.every_agent)
        || spec.constraints.iter().any(|it| matches!(it.operator, Operator::Unique | Operator::MaxPer))
        || spec.port_demands().iter().any(|demand| *demand != PortDemand::Any);
    !spec.routed_ports().is_empty()
        && !spec.stays_with_data()
        && !is_limited_per_agent
        && spec.upgrade.maximum_over_capacity.times_ceil(spec.instances) > 0
        && spec.upgrade.minimum_health_capacity.times_ceil(spec.instances) > 0
}

/// Whether all instances are ready, or one is about to stop that the earlier routes may contain.
fn needs_new_routes(state: &ClusterState, app: &AppId) -> bool {
    let desired = state.current(app).map_or(0, |app_version| app_version.spec.instances);
    let ready = state.app_instances(app).filter(|row| row.is_ready() && state.has_traffic(row)).count();
    let is_draining =
        |row: &InstanceRow| row.task.as_ref().is_some_and(|task| task.is_live() && task.drain.is_some());
    ready >= usize::try_from(desired).unwrap_or(usize::MAX) || state.app_instances(app).any(is_draining)
}
