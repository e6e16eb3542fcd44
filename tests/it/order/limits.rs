//! What the gate does below its level, with a stale decision, and at its limit.

use std::collections::BTreeSet;

use platformd::domain::{Completion, Level, TaskState};
use platformd::planner::Edit;
use platformd::requests::{Change, RequestError};
use platformd::scheduler::PlacementIndex;
use platformd::state::{Command, Refusal};
use platformd::testkit::{AppBuilder, TestCluster, an_app};

fn migration(id: &str) -> AppBuilder {
    an_app(id).with(|spec| spec.completion = Some(Completion::Required))
}

fn database() -> AppBuilder {
    an_app("/shop/db").volume(1.0).upgrade(0.0, 0.0)
}

fn put(apps: Vec<AppBuilder>) -> Change {
    Change::Apps(apps.into_iter().map(|app| (app.id(), Edit::Put(Box::new(app.spec())))).collect())
}

#[test]
fn migrations_and_upgrades_of_writers_wait_for_the_last_master() {
    let mut cluster = TestCluster::at_level(Level::V0_4);
    cluster.register("a1");
    cluster.deploy(&database());
    cluster.settle();
    for app in [database().cmd("new"), migration("/shop/migrate")] {
        assert!(matches!(cluster.request(put(vec![app])), Err(RequestError::NeedsLevel(Level::V0_5))));
    }

    // As if an earlier leader had accepted it.
    cluster.deploy_together(&[migration("/shop/migrate"), an_app("/shop/web").after("/shop/migrate")]);
    let db = cluster.counted_instances("/shop/db").remove(0);
    cluster.report_state(&db, TaskState::Dropped);
    cluster.settle();
    assert!(cluster.row(&db).is_live());
    assert_eq!(["/shop/migrate", "/shop/web"].map(|app| cluster.counted_instances(app).len()), [0, 0]);

    cluster.record(vec![Command::RaiseLevel { level: Level::V0_5 }]);
    cluster.settle();
    assert!(cluster.state.deployments.is_empty());
    assert_eq!(["/shop/migrate", "/shop/web"].map(|app| cluster.counted_instances(app).len()), [1, 1]);
}

#[test]
fn launch_of_a_migration_is_refused_after_a_cancel_or_a_change_of_its_database() {
    for is_cancelled in [true, false] {
        let mut cluster = TestCluster::with_agents(1);
        cluster.deploy(&database());
        cluster.settle();
        let deployment = cluster.deploy(&migration("/shop/migrate").after("/shop/db"));
        while cluster.plan() > 0 {}
        let placements =
            PlacementIndex::default().cycle(&cluster.state, &BTreeSet::new(), cluster.now()).placements;
        let launch = Command::LaunchTasks { placements, seen_at: cluster.state.index };
        if is_cancelled {
            cluster.record(vec![Command::CancelDeployment { deployment }]);
        } else {
            cluster.deploy(&database().cmd("new"));
        }
        assert!(matches!(cluster.record(vec![launch]).refusal(), Some(Refusal::OfferStale { .. })));
        assert_eq!(cluster.place().placements, []);
    }
}

#[test]
fn app_depends_on_at_most_a_hundred_migrations() {
    for (count, is_accepted) in [(100, true), (101, false)] {
        let mut apps: Vec<AppBuilder> = (0..count).map(|at| migration(&format!("/steps/m{at}"))).collect();
        apps.push(an_app("/web").after("/steps"));
        let error = TestCluster::default().request(put(apps)).err().map(|it| it.to_string());
        assert_eq!(
            error.as_ref().map(|it| it.contains("more than 100 migrations")),
            (!is_accepted).then_some(true)
        );
    }
}
