//! Finds the writers that lose a directory, or have to share it.

use crate::domain::{AppId, AppVersion, Hazard, HazardKind, RunSpec};
use crate::state::ClusterState;

/// A directory at another path counts as taken, since the program looks for its data where it was.
pub(super) fn taken(before: &ClusterState, old: &AppVersion, new: &AppVersion) -> Vec<Hazard> {
    let app = &old.app;
    let kept = new.spec.data_mounts();
    let mut lost = old.spec.data_mounts();
    lost.retain(|mount| mount.is_written && !kept.iter().any(|other| other.is_same_place(mount)));
    let has_run =
        || before.apps.get(app).is_some_and(|row| row.last_good.is_some()) || !before.data_of(app).is_empty();
    // A migration works on the directories of others.
    if lost.is_empty() || old.is_migration() || !has_run() {
        return Vec::new();
    }
    let describe = |path: &str, directory: &str| match kept.iter().find(|other| other.path == path) {
        Some(other) => format!(
            "{app} would start without its data in '{directory}', since {path} becomes '{}'",
            other.directory
        ),
        None => format!("{app} would start without its data in '{directory}', which is taken from {path}"),
    };
    lost.iter().map(|mount| HazardKind::StartsEmpty.of(app, describe(mount.path, mount.directory))).collect()
}

/// The hazard of letting `spec` have up to `count` instances. A writer that has had as many is taken to be made for that.
pub fn second_writer(state: &ClusterState, app: &AppId, spec: &RunSpec, count: u32) -> Option<Hazard> {
    let (directory, remedy) = if spec.lifecycle.stays_on_agent {
        (spec.written_host_path(), "an upgradeStrategy with a maximumOverCapacity above 0")
    } else {
        let directory = spec.written_directories().next().filter(|_| spec.is_exclusive_writer());
        (directory, "'x-platformd: {overlap: true}'")
    };
    let directory = directory.filter(|_| count > 1)?;
    let shares_data = |it: &RunSpec| it.writes_project_data() || it.lifecycle.stays_on_agent;
    let writers = state.app_versions(app).map(|(_, it)| &it.spec).filter(|it| shares_data(it));
    let policy = state.apps.get(app).and_then(|row| row.autoscaling);
    let policy = policy.filter(|_| state.current(app).is_some_and(|it| shares_data(&it.spec)));
    let mut earlier = writers.map(|it| it.instances).chain(policy.map(|policy| policy.max));
    let message = format!(
        "{count} instances of {app} would write to '{directory}' at once, which corrupts a database; \
         if the service is made for that, give it {remedy}"
    );
    earlier.all(|had| had < count).then(|| HazardKind::SecondWriter.of(app, message))
}
