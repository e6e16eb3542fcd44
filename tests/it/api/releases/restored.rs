//! A rollback takes a migration for done only if it has succeeded on the present data.

use platformd::planner::recoveries::{RecoveryStep, next_step};
use platformd::state::{Recovery, RecoveryChange};

use super::*;

impl Shop {
    /// Returns just after the switch.
    fn restore(&mut self) {
        let cluster = &mut self.cluster;
        let volume = cluster.state.persistent_volumes(None).remove(0);
        let imported = cluster.new_id(&volume.app);
        crate::volume_jobs::report(cluster, "a1", &[&volume.instance, &imported]);
        let row = Recovery::new(&cluster.state, volume.app, volume.agent, imported, Some(volume.instance));
        cluster.record(vec![RecoveryChange::Start(Box::new(row)).into()]);
        while !cluster.state.recoveries.running.is_empty() {
            let row = cluster.state.recoveries.running.values().next().unwrap();
            let step = next_step(&cluster.state, row, cluster.now());
            let RecoveryStep::Record(change) = step else { panic!("{step:?}") };
            cluster.record(vec![change.into()]);
            if !cluster.state.recoveries.running.is_empty() {
                cluster.settle();
            }
        }
        assert!(!self.gate().has_finished(&id("migrate")));
    }
}

#[tokio::test]
async fn rollback_just_after_a_restore_runs_the_migration() {
    let mut shop = Shop::released().await;
    shop.release(2, "").await;
    shop.restore();
    shop.expect("rollback shop -d", &["gets its old definition, which has yet to run"]).await;
    shop.settle(None);
    assert_eq!((shop.spec("migrate").image(), shop.started("migrate").len()), (Some("web:1"), 1));

    shop.change("rollback shop --to 2", &["has yet to run"]).await;
    assert!(shop.gate().has_finished(&id("migrate")));
    shop.change("rollback shop --to 1", &["does not run"]).await;
    assert_eq!(shop.started("migrate"), []);
}

#[tokio::test]
async fn what_never_worked_is_no_release() {
    let mut shop = Shop::new();
    shop.create_without_release().await;
    shop.define("  web: {image: 'web:2', restart: always}");
    shop.change("deploy . --force", &[]).await;
    assert_eq!(shop.results().await.len(), 1);
    shop.expect("rollback shop", &["no earlier release that worked"]).await;
}
