//! The leader's side of images: which one a task runs, the progress of pulls, and which ones an agent may delete.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use platformd_core::domain::image::{IMAGE_NAME_BYTES_MAX, UNUSED_IMAGES_MAX};
use platformd_core::domain::{
    AgentId, AppId, DockerImage, ImageName, LaunchContainer, PinnedImages, PullProgress, Timestamp,
    UnusedImage,
};
use platformd_core::state::ClusterState;

/// Maximum number of pulls that are stored per agent. An agent starts at most 32 tasks at a time.
const PULLS_MAX: usize = 64;

/// Replaces the tag with the digest of the task's version, or asks the agent to resolve the tag if there is none yet.
pub(super) fn pin(container: &mut LaunchContainer, docker: &DockerImage, pinned: Option<&PinnedImages>) {
    let name = ImageName::parse(&docker.image).filter(|name| name.digest.is_none());
    let Some((name, pinned)) = name.zip(pinned) else { return };
    match pinned.digests.get(&docker.image) {
        None => container.resolves_tag = true,
        Some(digest) if pinned.applies_to(docker) => {
            (container.image, container.force_pull) = (name.with_digest(digest), false);
        }
        Some(_) => {}
    }
}

/// Those of an agent's unused images that the cluster does not need.
pub(super) fn unneeded(state: &ClusterState, mut images: Vec<UnusedImage>) -> Vec<UnusedImage> {
    let needed = state.needed_images();
    images.truncate(UNUSED_IMAGES_MAX);
    images.retain(|image| !image.names.iter().any(|name| needed.contains(name)));
    images
}

/// The pulls that each connected agent has reported last. Kept in the leader's memory.
#[derive(Default)]
pub struct Pulls(Mutex<BTreeMap<AgentId, Vec<PullProgress>>>);

impl Pulls {
    pub fn list(&self) -> Vec<PullProgress> {
        self.0.lock().values().flatten().cloned().collect()
    }

    pub(super) fn forget(&self, agent: &AgentId) {
        self.0.lock().remove(agent);
    }

    /// Returns the apps whose upgrade has waited for half of its deadline, and waits for a pull that has advanced.
    pub(super) fn record(
        &self,
        agent: &AgentId,
        mut pulls: Vec<PullProgress>,
        state: &ClusterState,
        now: Timestamp,
    ) -> BTreeSet<AppId> {
        let is_own =
            |pull: &PullProgress| state.task(&pull.task).is_some_and(|(_, task)| task.agent == *agent);
        pulls.retain(|pull| pull.image.len() <= IMAGE_NAME_BYTES_MAX && is_own(pull));
        pulls.truncate(PULLS_MAX);
        let mut all = self.0.lock();
        let before = all.remove(agent).unwrap_or_default();
        let advanced = pulls.iter().filter(|pull| pull.downloaded_bytes > 0 && !before.contains(pull));
        let waiting = advanced.filter_map(|pull| Some(state.task(&pull.task)?.0));
        let apps = waiting.flat_map(|row| match state.awaited_pull(row) {
            Some(_) => state.upgraded_with(&row.app).collect(),
            None => Vec::from_iter((!state.is_outdated(row)).then_some(&row.app)),
        });
        let apps = apps.filter(|app| is_deadline_near(state, app, now)).cloned().collect();
        if !pulls.is_empty() {
            all.insert(agent.clone(), pulls);
        }
        apps
    }
}

fn is_deadline_near(state: &ClusterState, app: &AppId, now: Timestamp) -> bool {
    let rollout = state.apps.get(app).and_then(|row| row.rollout.as_ref());
    let Some((rollout, current)) = rollout.zip(state.current(app)) else { return false };
    let deadline = current.spec.upgrade.options.deadline();
    now.since(rollout.progress_at) >= deadline / 2
}
