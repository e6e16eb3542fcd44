//! Chooses the revisions of secrets that a version of an app gets. They follow the rules for keys in `config_keys`.

use std::collections::BTreeMap;

use super::{SpecSource, images};
use crate::domain::{AppId, AppVersion, RunSpec, SpecChange, SpecVersion};
use crate::state::ClusterState;

/// Sets the revisions of a submitted definition. A value that a rollback has restored stays until its secret changes again,
/// or the app is restarted. If a secret was deleted, its previous value stays, or that of the version to go back to.
pub fn resolve_secrets(state: &ClusterState, app: &AppId, source: SpecSource, spec: &mut RunSpec) {
    let current = state.current(app);
    let restored = match source {
        SpecSource::Restored(_) => return,
        SpecSource::PutBack(version) => current.and_then(|it| same_but_for_values(state, it, version)),
        SpecSource::Edited | SpecSource::Restarted => None,
    };
    let put_back = match source {
        SpecSource::PutBack(version) => state.versions.get(&(app.clone(), version)),
        _ => None,
    };
    spec.secret_revisions.clear();
    let used = current.map(|current| current.spec.secret_names()).unwrap_or_default();
    for name in spec.secret_names() {
        let user = current.filter(|_| used.contains(&name));
        let revision_in = |version: &AppVersion| version.spec.secret_revisions.get(&name).copied();
        let has_seen =
            |index| source != SpecSource::Restarted && user.is_some_and(|it| index <= it.keys_index);
        let revision = match (restored, state.secrets.get(&name)) {
            (Some(restored), _) => revision_in(restored),
            (None, Some(row)) if !has_seen(row.index) => Some(row.revision),
            (None, _) => user.and_then(revision_in).or_else(|| revision_in(put_back?)),
        };
        spec.secret_revisions.extend(revision.map(|revision| (name, revision)));
    }
    if let (SpecSource::PutBack(version), Some(earlier)) = (source, put_back) {
        let keeps_credentials = writer_with_later_credential(state, app, version).is_some();
        for value in earlier.spec.release_values(app) {
            if spec.has_secret(&value.secret) && !(value.is_credential && keeps_credentials) {
                spec.secret_revisions.insert(value.secret, value.revision);
            }
        }
    }
}

/// A writer in the project of `app` whose password has changed since `version`. Its clients need the new one.
fn writer_with_later_credential<'a>(
    state: &'a ClusterState,
    app: &AppId,
    version: SpecVersion,
) -> Option<&'a AppId> {
    let project = app.project()?;
    let members = state.apps_in_group(project.as_str()).filter_map(|member| state.current(member));
    for writer in members.filter(|member| member.spec.is_writing_service()) {
        let then = state.app_versions(&writer.app).take_while(|(at, _)| *at <= version).last();
        if let Some((_, then)) = then.or_else(|| state.app_versions(&writer.app).next())
            && !writer.spec.other_credentials(&writer.app, &then.spec).is_empty()
        {
            return Some(&writer.app);
        }
    }
    None
}

/// Names the values that the rollback of one app to the resolved `spec` does not restore.
pub fn kept_credentials(
    state: &ClusterState,
    app: &AppId,
    version: SpecVersion,
    spec: &RunSpec,
) -> Option<String> {
    let earlier = state.versions.get(&(app.clone(), version))?;
    let kept: Vec<String> =
        spec.other_credentials(app, &earlier.spec).into_iter().map(|value| value.secret).collect();
    if kept.is_empty() {
        return None;
    }
    let writer = writer_with_later_credential(state, app, version)?;
    Some(format!(
        "{app} keeps the current value of {}, since a secret of {writer} has changed",
        kept.join(", ")
    ))
}

/// The earlier version, if going back to it can change nothing but values. A rollback of anything else, such as the image,
/// must not bring back a password that has been replaced since.
fn same_but_for_values<'a>(
    state: &'a ClusterState,
    current: &AppVersion,
    version: SpecVersion,
) -> Option<&'a AppVersion> {
    let earlier: &AppVersion = state.versions.get(&(current.app.clone(), version))?;
    let [mut old, mut new] = [earlier, current].map(|it| it.spec.clone());
    old.reset_keys();
    new.reset_keys();
    let has_same_images =
        images::runs_same(state, &current.app, earlier.last_config_change, current.last_config_change);
    (old.diff(&new) != SpecChange::Replace && has_same_images).then_some(earlier)
}

/// The secrets that have got another value since the current version, each with the log index of the change and its revision.
pub(super) fn changed_secrets(state: &ClusterState, current: &AppVersion) -> BTreeMap<String, (u64, u64)> {
    let changed = current.spec.secret_names().into_iter().filter_map(|name| {
        let row = state.secrets.get(&name).filter(|row| row.index > current.keys_index)?;
        let is_other = current.spec.secret_revisions.get(&name) != Some(&row.revision);
        is_other.then_some((name, (row.index, row.revision)))
    });
    changed.collect()
}
