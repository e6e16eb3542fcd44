//! Which kinds of task an agent can start, and which an app needs.

use super::{AgentInfo, Architecture, Level, RunSpec, StoredImageName, TaskLaunch};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Capabilities {
    pub containers: bool,
    pub processes: bool,
    pub project_network: bool,
    /// `None` fits every other one.
    pub architecture: Option<Architecture>,
    pub level: Level,
}

impl Capabilities {
    pub fn includes(self, needed: Self) -> bool {
        (self.containers || !needed.containers)
            && (self.processes || !needed.processes)
            && (self.project_network || !needed.project_network)
            && self.architecture.zip(needed.architecture).is_none_or(|(own, needed)| own == needed)
            && self.level >= needed.level
    }
}

impl AgentInfo {
    /// What the agent can start while its runtimes work.
    pub fn capabilities(&self) -> Capabilities {
        Capabilities {
            containers: self.has_docker,
            processes: !self.refuses_processes,
            project_network: self.projects.problem.is_none(),
            architecture: self.architecture,
            level: self.level,
        }
    }
}

impl RunSpec {
    pub fn needed_capabilities(&self) -> Capabilities {
        let processes = match &self.pod {
            Some(pod) => pod.containers.iter().any(|container| container.spec.image().is_none()),
            None => self.image().is_none(),
        };
        let docker = self.container.iter().filter_map(|container| container.docker.as_ref());
        let levels = docker
            .flat_map(|docker| &docker.parameters)
            .map(|(key, _)| super::container::parameter::level(key));
        let levels = levels.chain((!self.secret_revisions.is_empty()).then_some(Level::ACCESS));
        let has_private_host_port = self.ports().any(|port| self.is_private_host_port(port.index));
        let levels = levels.chain(has_private_host_port.then_some(Level::INGRESS));
        let levels = levels.chain(self.has_project_fields().then_some(Level::V0_3));
        let levels = levels.chain(self.stored_images().map(|_| Level::V0_3));
        let levels = levels.chain((self.like.is_some() || self.has_console).then_some(Level::V0_3));
        let has_seed = self.project_volumes().any(|(_, volume)| volume.seed.is_some());
        let levels =
            levels.chain((has_seed || self.mounted_images().next().is_some()).then_some(Level::V0_4));
        let of_app = self.container.iter().flat_map(|container| &container.volumes).map(|it| it.file_mode);
        let of_pod = self.pod.iter().flat_map(|pod| &pod.volumes).map(|it| it.file_mode);
        let levels = levels.chain(of_app.chain(of_pod).flatten().map(|_| Level::V0_3));
        let levels =
            levels.chain(self.health_checks.iter().filter(|it| !it.headers.is_empty()).map(|_| Level::V0_3));
        let level =
            levels.chain(self.unpublished_readiness_port().map(|_| Level::V0_2)).max().unwrap_or_default();
        Capabilities {
            containers: self.image().is_some(),
            processes,
            project_network: self.is_on_project_network(),
            architecture: self
                .images()
                .find_map(|docker| StoredImageName::parse(&docker.image))
                .map(|name| name.architecture),
            level,
        }
    }
}

impl TaskLaunch {
    /// Whether the task, or a part of its pod, has no image and so runs directly on the host.
    pub fn has_process(&self) -> bool {
        match self.containers.as_slice() {
            [] => self.container.is_none(),
            containers => containers.iter().any(|container| container.launch.has_process()),
        }
    }
}
