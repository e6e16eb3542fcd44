//! Pulls that precede a stop: an instance that must stop before its successor starts runs until its agent has the new images.

use crate::domain::stored_image::is_in_cluster_registry;
use crate::domain::{AppId, AppVersion, DockerImage, FAILURES_MIN, RunSpec, TaskState};
use crate::state::{ClusterState, DeploymentRow, InstanceRow};

impl RunSpec {
    /// Whether an upgrade to this definition stops instances before their successors run.
    pub fn stops_first(&self) -> bool {
        self.upgrade.minimum_health_capacity.times_ceil(self.instances) < self.instances
            || self.is_resident()
            || self.is_on_every_agent()
    }
}

impl ClusterState {
    /// The error of a pull that has failed too often.
    pub fn failed_pull<'a>(&self, row: &'a InstanceRow) -> Option<&'a str> {
        self.recorded_pull(row).filter(|pull| pull.attempts >= FAILURES_MIN)?.error.as_deref()
    }

    /// The version that replaces a running instance only after its stop.
    pub fn successor_after_stop(&self, row: &InstanceRow) -> Option<&AppVersion> {
        let task = row.task.as_ref().filter(|_| row.is_counted())?;
        let is_running = task.status.state == TaskState::Running
            && !task.is_stopping()
            && task.unreachable_since.is_none();
        let current =
            self.current(&row.app).filter(|it| is_running && row.version < it.last_config_change)?;
        let stops_first = current.spec.stops_first()
            || (self.may_have_image_volume(row) && self.passes_on_image_volumes(current));
        (stops_first && current.spec.instances > 0).then_some(current)
    }

    /// The version whose images the agent of an instance must get before the instance stops.
    pub fn awaited_pull(&self, row: &InstanceRow) -> Option<&AppVersion> {
        let (new, old) = (self.successor_after_stop(row)?, self.app_version_of(row)?);
        if self.has_pulled(row) || new.spec.images().all(|docker| self.runs_image(old, new, docker)) {
            return None;
        }
        let agent = self.agents.get(&row.task.as_ref()?.agent)?;
        let can_pull = agent.capabilities().includes(self.needed_capabilities(&new.app, &new.spec));
        // One agent that cannot get the image must not hold up an app that can leave it.
        let can_leave = || {
            new.spec.data().is_none()
                && !new.spec.is_on_every_agent()
                && !self.may_have_image_volume(row)
                && (new.spec.constraints != old.spec.constraints
                    || self
                        .app_instances(&row.app)
                        .any(|it| self.has_pulled(it) || !self.is_outdated(it) && self.serves(it)))
        };
        let is_excused = self.failed_pull(row).is_some() && can_leave();
        (can_pull && !is_excused && self.app_deployments(&row.app).next().is_some()).then_some(new)
    }

    /// Whether instances of `old` are known to run this image of `new`.
    fn runs_image(&self, old: &AppVersion, new: &AppVersion, docker: &DockerImage) -> bool {
        let digest = |version| {
            self.pinned_images(version).filter(|it| it.applies_to(docker))?.digests.get(&docker.image)
        };
        let is_fixed = is_in_cluster_registry(&docker.image) || docker.image.contains('@');
        old.spec.images().any(|it| it.image == docker.image)
            && (is_fixed || digest(new).is_some_and(|it| Some(it) == digest(old)))
    }

    /// The instances of an app that have an [`awaited_pull`](Self::awaited_pull).
    pub fn awaiting_pull<'a>(&'a self, app: &'a AppId) -> impl Iterator<Item = &'a InstanceRow> {
        let may_wait = |it: &&AppVersion| {
            it.spec.image().is_some() && (it.spec.stops_first() || self.passes_on_image_volumes(it))
        };
        let rows = self.current(app).filter(may_wait).into_iter().flat_map(|_| self.app_instances(app));
        rows.filter(|row| self.awaited_pull(row).is_some())
    }

    /// Whether it is still open if all agents get the images that they need for a deployment.
    pub fn is_pulling(&self, deployment: &DeploymentRow) -> bool {
        let mut rows = deployment.plan.upgraded_apps().flat_map(|app| self.awaiting_pull(app));
        rows.any(|row| self.failed_pull(row).is_none())
    }

    /// Why an upgrade cannot stop the old instances.
    pub fn pull_failure(&self, app: &AppId) -> Option<String> {
        self.awaiting_pull(app).find_map(|row| {
            let (error, host) = (self.failed_pull(row)?, self.host_label(row.task.as_ref()?));
            Some(format!(
                "its new image is not available on {host}, where the old version keeps running: {error}"
            ))
        })
    }
}
