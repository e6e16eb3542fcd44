//! Decides the ticket of a migration's new version, and which runs the new version of an app needs.

use std::collections::{BTreeMap, BTreeSet};

use super::SpecSource;
use crate::domain::group::enclosing_groups;
use crate::domain::{AppId, AppVersion, InstanceId, Level, ROOT_GROUP, RunSpec, SpecChange, SpecVersion};
use crate::policy::gate::Gate;
use crate::state::{
    AppChange, ClusterState, GroupChanges, ReplacedVersion, RunOutcome, Ticket, VersionOrder,
};

/// Maximum number of migrations that one app depends on. Each of its versions stores them.
pub const NEEDS_MAX: usize = 100;

/// What a new version takes over from the one that it restores or follows. A migration with a new configuration asks for a run.
pub(super) fn inherited(
    state: &ClusterState,
    new: &AppVersion,
    version: SpecVersion,
    source: SpecSource,
) -> Option<Box<VersionOrder>> {
    let app = &new.app;
    let of = |version| state.order.of_version(app, version).cloned().unwrap_or_default();
    let mut order = match source {
        _ if state.level() < Level::V0_5 => return None,
        SpecSource::Restored(earlier) | SpecSource::PutBack(earlier) => {
            let mut order = of(earlier);
            // That version may have asked for a further run, which a rollback does without.
            order.ticket = order.ticket.map(|ticket| as_succeeded(state, app, ticket));
            order
                .needs
                .iter_mut()
                .for_each(|(migration, need)| *need = as_succeeded(state, migration, *need));
            order
        }
        SpecSource::Edited | SpecSource::Restarted => {
            let mut order = state.apps.get(app).map(|row| of(row.version)).unwrap_or_default();
            if new.last_config_change == version {
                let definition = first_definition(state, new).unwrap_or(version);
                order.ticket = new.is_migration().then_some(Ticket { definition, asked: version });
            }
            order
        }
    };
    order.is_off &= new.is_migration() && new.spec.instances == 0;
    order.if_used()
}

/// That of the first version with the same content. An old image with a new variable is still as old as the image.
fn first_definition(state: &ClusterState, new: &AppVersion) -> Option<SpecVersion> {
    let app = &new.app;
    let first = |is_same: &dyn Fn(&RunSpec) -> bool| {
        let same = state.app_versions(app).filter(|(_, it)| is_same(&it.spec));
        same.filter_map(|(version, _)| Some(state.order.of_version(app, version)?.ticket?.definition)).min()
    };
    let of_image = first(&|spec| spec.image() == new.spec.image())?;
    let has_later_image = state
        .app_versions(app)
        .any(|(_, other)| first(&|spec| spec.image() == other.spec.image()) > Some(of_image));
    first(&|spec| new.spec.diff(spec) != SpecChange::Replace).or(has_later_image.then_some(of_image))
}

pub(super) fn as_succeeded(state: &ClusterState, migration: &AppId, ticket: Ticket) -> Ticket {
    last_success(state, migration, ticket.definition)
        .map_or(ticket, |it| Ticket { asked: it.asked.min(ticket.asked), ..ticket })
}

fn last_success(state: &ClusterState, migration: &AppId, definition: SpecVersion) -> Option<Ticket> {
    let mut runs = state.order.runs_of(migration).iter();
    runs.rfind(|run| run.outcome == RunOutcome::Succeeded && run.ticket.definition == definition)
        .map(|run| run.ticket)
}

/// The migration for which this version of an app cannot be restored: one that it needs, or itself, whose definition has never
/// succeeded. A later one does not count, since it may have dropped the work that failed.
pub fn unproven_migration<'a>(
    state: &'a ClusterState,
    app: &'a AppId,
    version: SpecVersion,
) -> Option<&'a AppId> {
    let order = state.order.of_version(app, version).filter(|order| !order.is_off)?;
    // A rollback to the definition that is running lets it go on.
    let goes_on = |id: &InstanceId| {
        state
            .instances
            .get(id)
            .is_some_and(|row| row.is_counted() && row.task.as_ref().is_some_and(|it| !it.is_stopping()))
    };
    let is_unproven = |migration: &AppId, ticket: &Ticket| {
        let mut own =
            state.order.runs_of(migration).iter().filter(|run| run.ticket.definition == ticket.definition);
        !own.any(|run| {
            run.outcome == RunOutcome::Succeeded || (migration == app && run.members.iter().any(goes_on))
        })
    };
    if order.ticket.is_some_and(|ticket| is_unproven(app, &ticket)) {
        return Some(app);
    }
    let (migration, _) = order.needs.iter().find(|(migration, need)| is_unproven(migration, need))?;
    (!has_worked(state, app, version)).then_some(migration)
}

/// Whether this version has the configuration of the app's last good one, or had that when it was replaced.
pub fn has_worked(state: &ClusterState, app: &AppId, version: SpecVersion) -> bool {
    let config = |version| state.stored_version(app, version).map(|it| it.last_config_change);
    let last_good = state.apps.get(app).and_then(|row| row.last_good);
    last_good.is_some_and(|good| config(good) == config(version))
        || state.replaced_version(app, version) == Some(&ReplacedVersion::Worked)
}

/// Gives each new definition the tickets that its migrations have after `changes`. Also renews the needs that are not met.
///
/// `restored` keep what they have. A need of a migration that is not `defined` is never lowered.
pub fn assign(
    state: &ClusterState,
    groups: &GroupChanges,
    changes: &mut [AppChange],
    restored: &BTreeSet<&AppId>,
    defined: &BTreeSet<&AppId>,
) {
    let gate = Gate::new(state, state.now);
    let mut graph = Graph::new(state, groups, changes);
    let mut assigned: Vec<(usize, BTreeMap<AppId, Ticket>)> = Vec::new();
    for (at, change) in changes.iter().enumerate().filter(|(_, it)| !restored.contains(&it.app)) {
        let (Some(new), old) = (change.content.as_deref(), state.current(&change.app)) else { continue };
        let is_same = old.is_some_and(|old| new.spec.diff(&old.spec) != SpecChange::Replace);
        let is_repeated = new.is_migration() && super::replaces_instances(state, change);
        if is_same && !is_repeated && !gate.lacks_run(&new.app) {
            continue;
        }
        let migrations = graph.migrations_before(new).into_iter().take(NEEDS_MAX + 1);
        let mut needs: BTreeMap<AppId, Ticket> =
            migrations.map(|it| (it.clone(), graph.ticket(it))).collect();
        let has_same_dependencies = old.is_some_and(|old| old.spec.dependencies == new.spec.dependencies);
        for (migration, earlier) in change.order.iter().flat_map(|order| &order.needs) {
            let is_needed =
                needs.contains_key(migration) || (has_same_dependencies && graph.is_migration(migration));
            if is_needed && !defined.contains(migration) {
                let ticket = graph.ticket(migration);
                needs.insert(
                    migration.clone(),
                    Ticket { definition: ticket.definition.max(earlier.definition), ..ticket },
                );
            }
        }
        assigned.push((at, needs));
    }
    for (at, needs) in assigned {
        if let Some(change) = changes.get_mut(at) {
            change.order =
                VersionOrder { needs, ..change.order.take().map(|it| *it).unwrap_or_default() }.if_used();
        }
    }
}

/// The dependencies after a request. It visits each id once, however many apps depend on it.
struct Graph<'a> {
    state: &'a ClusterState,
    groups: &'a GroupChanges,
    changes: BTreeMap<&'a str, &'a AppChange>,
    /// By the id of an app or group: the migrations among its apps, and those that its apps need.
    migrations: BTreeMap<&'a str, [BTreeSet<&'a AppId>; 2]>,
}

impl<'a> Graph<'a> {
    fn new(state: &'a ClusterState, groups: &'a GroupChanges, changes: &'a [AppChange]) -> Self {
        let changes = changes.iter().map(|change| (change.app.as_str(), change)).collect();
        Self { state, groups, changes, migrations: BTreeMap::new() }
    }

    fn app(&self, app: &AppId) -> Option<&'a AppVersion> {
        self.changes
            .get(app.as_str())
            .map_or_else(|| self.state.current(app), |change| change.content.as_deref())
    }

    fn is_migration(&self, app: &AppId) -> bool {
        self.app(app).is_some_and(AppVersion::is_migration)
    }

    fn ticket(&self, migration: &AppId) -> Ticket {
        let order = match self.changes.get(migration.as_str()) {
            Some(change) => change.order.as_deref(),
            None => self
                .state
                .apps
                .get(migration)
                .and_then(|row| self.state.order.of_version(migration, row.version)),
        };
        order.and_then(|order| order.ticket).unwrap_or_default()
    }

    fn apps_named_by(&self, id: &'a str) -> Vec<&'a AppVersion> {
        let group = format!("{}/", id.trim_end_matches('/'));
        let changed = self.changes.range(id..).take_while(|(app, _)| app.starts_with(id));
        let changed =
            changed.filter(|(app, _)| **app == id || app.starts_with(&group)).map(|(_, change)| &change.app);
        let all: BTreeSet<&AppId> = self.state.apps_named_by(id).chain(changed).collect();
        all.into_iter().filter_map(|app| self.app(app)).collect()
    }

    fn dependencies(&self, app: &'a AppVersion) -> Vec<&'a str> {
        let settings = |group: &str| match self.groups.get(group) {
            Some(changed) => changed.as_ref(),
            None => self.state.groups.get(group).map(|settings| &**settings),
        };
        let groups = enclosing_groups(app.app.as_str()).chain([ROOT_GROUP]).filter_map(settings);
        app.spec
            .dependencies
            .iter()
            .chain(groups.flat_map(|it| &it.dependencies))
            .map(String::as_str)
            .collect()
    }

    /// Without recursion, since a chain may have thousands of apps.
    fn migrations_before(&mut self, app: &'a AppVersion) -> BTreeSet<&'a AppId> {
        let mut next: Vec<(&str, bool)> = self.dependencies(app).into_iter().map(|id| (id, false)).collect();
        while let Some((id, is_expanded)) = next.pop() {
            if is_expanded {
                let apps = self.apps_named_by(id);
                let own = apps
                    .iter()
                    .filter(|it| it.is_migration())
                    .map(|it| &it.app)
                    .take(NEEDS_MAX + 1)
                    .collect();
                let needed: BTreeSet<&AppId> = apps.iter().flat_map(|it| self.known_before(it)).collect();
                self.migrations.insert(id, [own, needed.into_iter().take(NEEDS_MAX + 1).collect()]);
            } else if !self.migrations.contains_key(id) {
                self.migrations.insert(id, Default::default());
                next.push((id, true));
                let further = self.apps_named_by(id).into_iter().flat_map(|it| self.dependencies(it));
                next.extend(further.map(|id| (id, false)));
            }
        }
        self.known_before(app)
    }

    fn known_before(&self, app: &'a AppVersion) -> BTreeSet<&'a AppId> {
        let mut found = BTreeSet::new();
        for id in self.dependencies(app) {
            let Some([own, needed]) = self.migrations.get(id) else { continue };
            // A dependency with a timeout only has to start, for which it needs its own migrations.
            if !app.spec.lifecycle.dependency_timeouts.contains_key(id) {
                found.extend(own);
            }
            found.extend(needed);
        }
        found.remove(&app.app);
        found
    }
}
