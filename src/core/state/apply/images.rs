//! Applies commands about stored images, and about the images of app versions.

use std::collections::BTreeSet;

use super::{Recorder, tasks};
use crate::domain::{AgentId, Blob, ImageDigests, TaskId};
use crate::state::{ClusterState, StoredImage};

pub(super) fn pin(
    state: &mut ClusterState,
    agent: &AgentId,
    task: &TaskId,
    digests: &ImageDigests,
    record: &mut Recorder,
) {
    let Some(comparison) = state.compare_images(agent, task, digests) else { return };
    if let Some(pinned) = state.images.get_mut(&comparison.config) {
        pinned.digests.extend(comparison.new);
    }
    if comparison.has_other_image {
        let reason = "the tag of its image moved after the first instance of its version had started";
        tasks::stop(state, std::slice::from_ref(task), reason, record);
    }
}

pub(super) fn store(state: &mut ClusterState, name: &str, config: Blob, layers: &[Blob], record: &Recorder) {
    let (layers, pushed_at, pushed_by) = (layers.to_vec(), state.now, record.user.clone());
    state.stored_images.insert(name.to_owned(), StoredImage { config, layers, pushed_at, pushed_by });
}

/// Deletes the digests of configurations that no stored version has.
pub(super) fn drop_unused(state: &mut ClusterState) {
    if state.images.is_empty() {
        return;
    }
    let used: BTreeSet<_> = state.versions.values().map(|it| (&it.app, it.last_config_change)).collect();
    let keys = state.images.iter().map(|(key, _)| key);
    let unused: Vec<_> = keys.filter(|(app, config)| !used.contains(&(app, *config))).cloned().collect();
    for key in unused {
        state.images.remove(&key);
    }
}
