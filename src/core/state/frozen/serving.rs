//! Which instances serve, count as capacity, and can return to service.

use crate::domain::{AppId, Completion, Goal, RolloutPhase};
use crate::state::{ClusterState, InstanceRow, TaskRow};

impl ClusterState {
    /// Whether an instance is desired, and is either running, reachable and healthy, or has finished its work. One that must
    /// end does not serve before it has.
    pub fn serves(&self, instance: &InstanceRow) -> bool {
        let spec = self.app_version_of(instance).map(|app_version| &app_version.spec);
        let must_end = spec.is_some_and(|spec| spec.completion == Some(Completion::Required));
        let is_serving = !must_end && instance.is_serving(spec.map_or(0, |spec| spec.health_checks.len()));
        instance.goal == Goal::Running && (instance.is_finished || is_serving)
    }

    /// Whether an instance gets requests when it is ready. During an upgrade, only some versions do.
    pub fn has_traffic(&self, instance: &InstanceRow) -> bool {
        let rollout = self.apps.get(&instance.app).and_then(|row| row.rollout.as_ref());
        rollout.is_none_or(|rollout| {
            self.config_of(instance).is_some_and(|config| rollout.traffic.includes(config))
        })
    }

    /// Returns a predicate for the instances that count as capacity when others stop: those that
    /// [can serve](Self::can_serve) and get requests.
    pub fn counts_as_capacity<'a>(&'a self, app: &'a AppId) -> impl Fn(&InstanceRow) -> bool + Copy + 'a {
        let can_serve = self.can_serve(app);
        move |instance| can_serve(instance) && self.has_traffic(instance)
    }

    /// Returns a predicate for the instances that could serve requests now. If a proxy forwards requests to instances of
    /// the app, an instance must also be ready.
    pub fn can_serve<'a>(&'a self, app: &'a AppId) -> impl Fn(&InstanceRow) -> bool + Copy + 'a {
        let mut instances = self.app_instances(app);
        let ready = instances.find(|row| self.has_proxies() && row.is_ready());
        let gets_requests = ready.is_some_and(|row| self.has_routed_ports(row));
        move |instance| {
            // Otherwise a command that has failed could never replace one that has finished.
            self.has_tolerated_failure(instance) && !self.is_outdated(instance)
                || self.serves(instance) && (!gets_requests || instance.is_ready() || instance.is_finished)
        }
    }

    /// Whether an instance, if lost, gets a replacement of the same version. This is the case while the upgrade of its
    /// app is paused or relies on the instance.
    pub fn needs_same_version_replacement(&self, instance: &InstanceRow) -> bool {
        let rollout = self.apps.get(&instance.app).and_then(|row| row.rollout.as_ref());
        let Some((rollout, current)) = rollout.zip(self.current(&instance.app)) else { return false };
        let is_old = self.is_outdated(instance);
        let is_kept = match rollout.phase {
            _ if rollout.paused.is_some() => true,
            RolloutPhase::Starting => is_old && current.spec.upgrade.is_blue_green(),
            RolloutPhase::Canary => is_old,
            RolloutPhase::Baking | RolloutPhase::Replacing => false,
        };
        is_kept && (!is_old || self.has_traffic(instance)) && !self.is_resident(instance)
    }

    /// True for a draining instance that [can stay](Self::can_stay) and runs the current configuration of its app, and
    /// for a detached instance whose volumes can be used again.
    pub fn can_return_to_service(&self, instance: &InstanceRow) -> bool {
        (self.can_stay(instance) && !self.is_outdated(instance)) || self.can_attach(instance)
    }

    fn can_attach(&self, instance: &InstanceRow) -> bool {
        let has_agent = |task: &TaskRow| {
            let agent = self.agents.get(&task.agent);
            agent.is_some_and(|agent| agent.can_run_tasks()) && !self.drains.contains(&task.agent)
        };
        instance.is_detached()
            && instance.task.as_ref().is_some_and(has_agent)
            && self.current(&instance.app).is_some_and(|app_version| app_version.spec.is_resident())
    }

    /// Whether the drain of a decommissioned instance can still be cancelled. Its agent must be reachable and not draining.
    pub fn can_stay(&self, instance: &InstanceRow) -> bool {
        let can_return = |task: &TaskRow| {
            task.is_live()
                && task.unreachable_since.is_none()
                && task.drain.as_ref().is_some_and(|drain| !drain.is_final)
                && !self.drains.contains(&task.agent)
        };
        instance.goal == Goal::Decommissioned && instance.task.as_ref().is_some_and(can_return)
    }
}
