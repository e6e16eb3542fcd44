//! Applies commands about stored images, and about the images of app versions.

use std::collections::BTreeSet;

use super::{Recorder, rollouts, tasks};
use crate::domain::image::{PullResult, is_image_digest};
use crate::domain::{AgentId, Blob, ImageDigests, TaskId};
use crate::state::{ClusterState, RecordedPull, StoredImage};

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

pub(super) fn record_pull(state: &mut ClusterState, agent: &AgentId, result: &PullResult) {
    let PullResult { task, config, outcome } = result;
    let Some((row, _)) = state.task(task).filter(|(_, task)| task.agent == *agent) else { return };
    let Some(current) = state.current(&row.app).filter(|it| it.last_config_change == *config) else { return };
    let (instance, app) = (row.id.clone(), row.app.clone());
    let attempts = state.recorded_pull(row).map_or(0, |pull| pull.attempts).saturating_add(1);
    if let Ok(digests) = outcome {
        // The successor then starts without the registry, and with this image even if the tag moves.
        let mut digests = digests.clone();
        digests.retain(|image, digest| {
            is_image_digest(digest) && current.spec.images().any(|it| it.image == *image)
        });
        if let Some(pinned) = state.images.get_mut(&(app.clone(), *config)) {
            digests.append(&mut pinned.digests);
            pinned.digests = digests;
        }
        for waiting in state.upgraded_with(&app).cloned().collect::<Vec<_>>() {
            rollouts::record_progress(state, &waiting);
        }
    }
    if let Some(row) = state.instances.get_mut(&instance) {
        let error = outcome.as_ref().err().cloned();
        row.pull = Some(Box::new(RecordedPull { agent: agent.clone(), config: *config, attempts, error }));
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
