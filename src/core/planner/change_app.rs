//! Gives an app a new definition. Compares it with earlier ones, so that instances that already run it are kept.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{images, needs};
use crate::domain::{AppId, AppVersion, Goal, RunSpec, SpecChange, SpecVersion, Timestamp};
use crate::state::{AppChange, ClusterState};

/// Where the definition of a new version comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpecSource {
    Edited,
    /// Restored from this version.
    Restored(SpecVersion),
    /// Sent by a client that rolls back to this version, with its images but possibly other values of keys.
    PutBack(SpecVersion),
    /// All instances are replaced, even if they run this definition.
    Restarted,
}

/// The current time, or the last version plus 1 ms if that is later.
pub fn next_version(state: &ClusterState, now: Timestamp) -> SpecVersion {
    let after_last = state.last_version.0.plus(Duration::from_millis(1));
    SpecVersion(now.max(state.now).max(after_last))
}

/// The change that gives an app this definition. `None` if the app has it already.
pub fn change_app(
    state: &ClusterState,
    app: &AppId,
    spec: RunSpec,
    version: SpecVersion,
    source: SpecSource,
) -> Option<AppChange> {
    let keys_index = keys_index(state, app, &spec);
    let config_of = |version| Some(state.versions.get(&(app.clone(), version))?.last_config_change);
    let restored_config = match source {
        SpecSource::Restored(earlier) => config_of(earlier),
        SpecSource::PutBack(earlier) => config_of(earlier).filter(|it| images::has_digests(state, app, *it)),
        SpecSource::Edited | SpecSource::Restarted => None,
    };
    let has_spec_of = |earlier| {
        state
            .versions
            .get(&(app.clone(), earlier))
            .is_some_and(|it| spec.diff(&it.spec) != SpecChange::Replace)
    };
    let source = match source {
        SpecSource::PutBack(earlier) if restored_config.is_some() && has_spec_of(earlier) => {
            SpecSource::Restored(earlier)
        }
        other => other,
    };
    let change = |spec, last_scaling, last_config_change, same_as: Option<SpecVersion>| {
        let images = match restored_config.or(same_as.filter(|it| images::has_digests(state, app, *it))) {
            _ if last_config_change != version => None,
            Some(config) => images::restored(state, app, config, &spec),
            None => images::kept_or_unresolved(state, app, &spec),
        };
        let app_version = AppVersion { app: app.clone(), spec, last_scaling, last_config_change, keys_index };
        let expected = state.apps.get(app).map(|row| row.version);
        let order = needs::inherited(state, &app_version, version, source);
        Some(AppChange {
            app: app.clone(),
            expected,
            content: Some(Box::new(app_version)),
            same_as,
            images,
            order,
        })
    };
    let Some(current) = state.current(app) else { return change(spec, version, version, None) };
    let (scaled_at, configured_at) = (current.last_scaling, current.last_config_change);
    match (spec.diff(&current.spec), source) {
        (SpecChange::Nothing, SpecSource::Restarted) => change(spec, scaled_at, version, None),
        (_, SpecSource::Restarted) => change(spec, version, version, None),
        // Equal definitions can have different configuration versions if the app was restarted in between.
        (difference, SpecSource::Restored(earlier)) if config_of(earlier) != Some(configured_at) => {
            let scaled_at = if difference == SpecChange::Nothing { scaled_at } else { version };
            let same_as = config_of(earlier).map(|config| config_to_keep(state, app, &spec, config));
            change(spec, scaled_at, version, same_as)
        }
        (SpecChange::Nothing, _) => None,
        (SpecChange::Scale, _) => change(spec, version, configured_at, None),
        (SpecChange::Replace, _) => {
            let mut versions: Vec<&AppVersion> =
                state.app_versions(app).map(|(_, app_version)| app_version).collect();
            versions.reverse();
            let same = versions.into_iter().find(|earlier| spec.diff(&earlier.spec) != SpecChange::Replace);
            let can_keep = |config: &SpecVersion| match restored_config {
                Some(restored) => images::runs_same(state, app, restored, *config),
                None => {
                    !images::has_digests(state, app, *config)
                        || images::has_working_instances(state, app, *config)
                }
            };
            let same_as = same.map(|earlier| earlier.last_config_change).filter(can_keep);
            change(spec, version, version, same_as)
        }
    }
}

/// The change that gives an app a new version with its current definition. Like scaling, it replaces no instance by itself.
pub fn renew_app(state: &ClusterState, app: &AppId, version: SpecVersion) -> Option<AppChange> {
    let expected = state.apps.get(app)?.version;
    let content = Box::new(AppVersion { last_scaling: version, ..state.current(app)?.clone() });
    Some(AppChange {
        app: app.clone(),
        expected: Some(expected),
        content: Some(content),
        same_as: None,
        images: None,
        order: state.order.of_version(app, expected).cloned().map(Box::new),
    })
}

/// The configuration version (`last_config_change`) whose instances are kept when `spec` is restored. This is
/// `restored`, unless an earlier rollback has already moved those instances to its own configuration version.
fn config_to_keep(state: &ClusterState, app: &AppId, spec: &RunSpec, restored: SpecVersion) -> SpecVersion {
    let usable = state.app_instances(app).filter(|row| row.goal == Goal::Running || state.can_stay(row));
    let in_use: BTreeSet<SpecVersion> = usable.filter_map(|row| state.config_of(row)).collect();
    if in_use.contains(&restored) {
        return restored;
    }
    let equal = state.app_versions(app).filter(|(_, other)| spec.diff(&other.spec) != SpecChange::Replace);
    equal
        .map(|(_, other)| other.last_config_change)
        .find(|config| in_use.contains(config) && images::runs_same(state, app, restored, *config))
        .unwrap_or(restored)
}

/// See [`AppVersion::keys_index`]. A change that keeps the values, such as scaling, must not hide a later change of a key.
fn keys_index(state: &ClusterState, app: &AppId, spec: &RunSpec) -> u64 {
    match state.current(app) {
        Some(current)
            if current.spec.env_keys == spec.env_keys
                && current.spec.file_keys().eq(spec.file_keys())
                && current.spec.secrets == spec.secrets
                && current.spec.secret_revisions == spec.secret_revisions =>
        {
            current.keys_index
        }
        _ => spec.keys().map(|key| state.kv.index_of_key(key)).fold(state.index_of_secrets(spec), u64::max),
    }
}

/// Whether a change replaces instances that run the app's current configuration.
pub fn replaces_instances(state: &ClusterState, change: &AppChange) -> bool {
    let current = state.current(&change.app).map(|current| current.last_config_change);
    change.content.as_ref().is_some_and(|app_version| Some(app_version.last_config_change) != current)
}
