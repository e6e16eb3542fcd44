//! Raising the level of a settled cluster starts and stops nothing, and leaves its releases restorable.

use platformd::domain::{AppId, AppVersion, InstanceId, Level};
use platformd::planner::releases::obstacle;
use platformd::planner::{Intent, reconcile};
use platformd::policy::gate::Gate;
use platformd::state::{ClusterState, Command, InstanceRow, LogEntry, apply, codec};

/// Returns whether the cluster was settled. Any other must at least convert.
pub fn converts(name: &str, before: &ClusterState) -> bool {
    let mut state = before.clone();
    let commands = vec![Command::RaiseLevel { level: Level::V0_5 }];
    apply(&mut state, before.index + 1, &LogEntry { at: before.now, commands });
    assert!(
        codec::decode::<ClusterState>("state", &codec::encode(&state)).unwrap().order == state.order,
        "{name}"
    );
    let is_at_rest =
        |row: &InstanceRow| row.is_finished || row.has_failed || row.is_detached() || row.is_ready();
    let is_settled = before.deployments.is_empty()
        && before.recoveries.held_apps.is_empty()
        && before.instances.values().all(|row| {
            is_at_rest(row)
                && !(row.is_live() && before.current(&row.app).is_none_or(AppVersion::is_migration))
        })
        && plan(before).is_empty();
    if !is_settled {
        return false;
    }
    for intent in plan(&state) {
        let is_cleanup = matches!(&intent, Intent::Decommission { ids, .. } if ids.iter().all(|id| !state.instances.get(id).unwrap().is_live()));
        assert!(is_cleanup, "{name}: {intent:?}");
    }
    let gate = Gate::new(&state, state.now);
    for row in before.apps.values() {
        let has_doubts = row.has_failed_run
            || row.has_unmigrated_data
            || !row.moves.unmigrated.is_empty()
            || !row.moves.emptied.is_empty();
        assert!(
            has_doubts || !before.has_app_finished(&row.id) || gate.has_finished(&row.id),
            "{name}: {}",
            row.id
        );
        assert!(
            row.awaited_migrations.is_empty()
                || gate.lacks_run(&row.id)
                || row.awaited_migrations.keys().all(|it| gate.is_waived(it)),
            "{name}: {}",
            row.id
        );
    }
    let shop = AppId::parse("/shop").unwrap();
    for release in state.releases_of(&shop).into_iter().filter(|it| {
        it.apps.iter().all(|(app, version)| {
            before.apps.get(app).is_some_and(|row| {
                row.last_good == Some(*version)
                    && before.stored_version(app, *version).unwrap().spec.instances > 0
            })
        })
    }) {
        assert_eq!(
            obstacle(&state, release),
            obstacle(before, release),
            "{name}: release {}",
            release.number
        );
    }
    true
}

fn plan(state: &ClusterState) -> Vec<Intent> {
    reconcile(state, state.now, &mut |app| InstanceId::new_id(app, uuid::Uuid::nil())).intents
}
