//! Pending instances in the order in which they are placed.

use std::collections::BTreeMap;

use crate::domain::{AppId, AppVersion, InstanceId, SpecVersion, Timestamp};
use crate::state::{ClusterState, InstanceRow};

/// Pending instances of one version of an app. All have the same requirements.
#[derive(Clone, Debug)]
pub struct PendingGroup<'a> {
    pub app: &'a AppId,
    pub version: SpecVersion,
    pub app_version: &'a AppVersion,
    pub priority: i32,
    /// The longest pending first, then by id.
    pub instances: Vec<&'a InstanceRow>,
    /// End of the backoff after failures, if it is in the future.
    pub backing_off_until: Option<Timestamp>,
}

impl PendingGroup<'_> {
    fn head(&self) -> Option<(Timestamp, &InstanceId)> {
        self.instances.first().map(|row| (row.pending_since, &row.id))
    }

    /// Time since which the first instance is pending.
    pub fn since(&self) -> Timestamp {
        self.head().map(|(since, _)| since).unwrap_or_default()
    }
}

/// All pending instances by app and version, by priority and then the longest pending group first. Leaves out instances of removed
/// apps.
pub fn pending(state: &ClusterState, now: Timestamp) -> Vec<PendingGroup<'_>> {
    grouped(state, state.instances.values().map(|row| &**row), now)
}

/// [`pending`] for one app. The cost depends only on its instances.
pub(super) fn pending_of<'a>(
    state: &'a ClusterState,
    app: &'a AppId,
    now: Timestamp,
) -> Vec<PendingGroup<'a>> {
    grouped(state, state.app_instances(app), now)
}

/// Pending instances of one app.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingCounts {
    /// Pending instances that replace no running one.
    pub missing: usize,
    /// Replacements of instances that run until the replacement serves, during an upgrade or a relocation.
    pub replacements: usize,
}

/// Counts the pending instances of an app. The cost depends only on its instances.
pub fn count_pending(state: &ClusterState, app: &AppId) -> PendingCounts {
    let Some(app_version) = state.current(app) else { return PendingCounts::default() };
    let pending = state.app_instances(app).filter(|row| row.is_pending()).count();
    let live = state.app_instances(app).filter(|row| row.is_counted() && row.is_live()).count();
    let desired = usize::try_from(app_version.spec.instances).unwrap_or(usize::MAX);
    let missing = pending.min(desired.saturating_sub(live));
    PendingCounts { missing, replacements: pending - missing }
}

fn grouped<'a>(
    state: &'a ClusterState,
    rows: impl Iterator<Item = &'a InstanceRow>,
    now: Timestamp,
) -> Vec<PendingGroup<'a>> {
    let mut groups: BTreeMap<(&AppId, SpecVersion), Vec<&InstanceRow>> = BTreeMap::new();
    for row in rows.filter(|row| row.is_pending()) {
        groups.entry((&row.app, row.version)).or_default().push(row);
    }
    let mut queue: Vec<PendingGroup<'_>> = groups
        .into_iter()
        .filter_map(|((app, version), mut instances)| {
            state.version_to_launch(app)?;
            let delay = state.launch_delay(app, version);
            let app_version = instances.first().and_then(|row| state.app_version_of(row))?;
            instances.sort_by_key(|row| (row.pending_since, &row.id));
            let backing_off_until = delay.map(|delay| delay.until()).filter(|until| *until > now);
            Some(PendingGroup {
                app,
                version,
                app_version,
                priority: state.priority_of(app),
                instances,
                backing_off_until,
            })
        })
        .collect();
    queue.sort_by(|a, b| (b.priority, a.head()).cmp(&(a.priority, b.head())));
    queue
}
