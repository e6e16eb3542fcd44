//! Decides whether a new configuration of an app resolves its tags again, or keeps the digests of an earlier one.

use crate::domain::image::PULLED_LABEL;
use crate::domain::{AppId, Goal, ImageName, PinnedImages, RunSpec, SpecVersion};
use crate::state::{ClusterState, InstanceRow};

/// For a configuration that resolves its tags. `None` if it has none.
fn unresolved(spec: &RunSpec) -> Option<PinnedImages> {
    let has_tag = |image: &str| ImageName::parse(image).is_some_and(|name| name.digest.is_none());
    let has_tags = spec.images().any(|docker| has_tag(&docker.image));
    has_tags.then(PinnedImages::default)
}

/// For an edited or restarted configuration, which resolves its tags unless it has `keepImage`.
pub(super) fn kept_or_unresolved(state: &ClusterState, app: &AppId, spec: &RunSpec) -> Option<PinnedImages> {
    let mut pinned = unresolved(spec)?;
    let row = state.apps.get(app).filter(|_| spec.upgrade.options.keeps_image());
    // The current version comes last and wins. It may have a mistyped name that never ran.
    let versions = row.into_iter().flat_map(|row| row.last_good.into_iter().chain([row.version]));
    for earlier in versions.filter_map(|version| state.versions.get(&(app.clone(), version))) {
        let asks_for_pull =
            spec.labels.get(PULLED_LABEL).is_some_and(|it| earlier.spec.labels.get(PULLED_LABEL) != Some(it));
        if !asks_for_pull && let Some(known) = state.pinned_images(earlier) {
            pinned.digests.extend(known.digests.clone());
        }
    }
    pinned
        .digests
        .retain(|image, _| spec.images().any(|docker| docker.image == *image && !docker.force_pull));
    Some(pinned)
}

/// For a configuration that runs the images of the earlier configuration `config` again.
pub(super) fn restored(
    state: &ClusterState,
    app: &AppId,
    config: SpecVersion,
    spec: &RunSpec,
) -> Option<PinnedImages> {
    let mut digests = state.config_images(app, config)?.digests.clone();
    digests.retain(|image, _| spec.images().any(|docker| docker.image == *image));
    Some(PinnedImages { digests, is_restored: true })
}

pub(super) fn has_digests(state: &ClusterState, app: &AppId, config: SpecVersion) -> bool {
    state.config_images(app, config).is_some_and(|pinned| !pinned.digests.is_empty())
}

/// Whether instances of configuration `other` may stand in for those of `config`, given equal definitions.
pub(super) fn runs_same(state: &ClusterState, app: &AppId, config: SpecVersion, other: SpecVersion) -> bool {
    let digests = |config| state.config_images(app, config).map(|pinned| &pinned.digests);
    !has_digests(state, app, config) || digests(config) == digests(other)
}

/// Whether a definition that is put back returns to instances of `config` that work. Otherwise it is a changed definition
/// like any other, so that an image that has been repaired under the same tag is pulled.
pub(super) fn has_working_instances(state: &ClusterState, app: &AppId, config: SpecVersion) -> bool {
    let last_good = state.apps.get(app).and_then(|row| state.versions.get(&(app.clone(), row.last_good?)));
    let is_last_good = last_good.is_some_and(|version| version.last_config_change == config);
    let works = |row: &InstanceRow| {
        if is_last_good { row.goal == Goal::Running || state.can_stay(row) } else { state.serves(row) }
    };
    state.app_instances(app).any(|row| state.config_of(row) == Some(config) && works(row))
}
