//! Commands that replace a running release, stop or rollback.

use super::cancelled::{REFUSAL, shop_before_migration};
use super::lifecycle::migrating_shop;
use super::*;

#[tokio::test]
async fn forced_release_is_not_judged_by_the_upgrade_that_it_replaces() {
    // The earlier upgrade has failed often enough, or has been stuck for longer than the deadline.
    for (crashes, stuck_seconds) in [(0, 3_600), (3, 0)] {
        let mut shop = Shop::released().await;
        shop.begin(2).await;
        let next_web = |shop: &mut Shop| loop {
            if let Some(row) = shop.live("web").into_iter().find(|it| !shop.cluster.state.is_outdated(it)) {
                return row;
            }
            shop.cluster.apply_agent_updates();
            shop.step();
        };
        next_web(&mut shop);
        for _ in 0..crashes {
            let web = next_web(&mut shop);
            shop.end(&web, TaskState::Failed, 1);
        }
        shop.cluster.advance_time(Duration::from_secs(stuck_seconds));
        shop.cluster.record(Vec::new());
        shop.edit(3, "");
        shop.change("deploy . --force", &[]).await;
        assert_eq!(shop.results().await, ["3 current", "2 cancelled", "1 superseded"], "{crashes}");
    }
}

#[tokio::test]
async fn stopping_a_migration_does_not_end_the_wait_for_it() {
    let mut shop = shop_before_migration().await;
    shop.change("stop shop/migrate --force", &[]).await;
    let refusal = [REFUSAL, "is stopped", "exit 1"];
    shop.expect("update shop/web -e X=1 -d", &refusal).await;

    shop.change("start shop/migrate", &[]).await;
    shop.change("update shop/web -e X=1", &[]).await;
    assert!(!shop.cluster.state.has_outdated_instances(&id("web")));
}

#[tokio::test]
async fn start_that_replaces_a_stop_still_needs_the_migration() {
    let mut shop = migrating_shop("").await;
    shop.expect("stop shop/web --force -d", &["exit 0"]).await;
    shop.expect("start shop/web --force -d", &["exit 0"]).await;
    (0..10).for_each(|_| shop.step());
    assert!(shop.live("web").iter().all(|row| shop.cluster.state.is_outdated(row)));

    let mut shop = migrating_shop("").await;
    shop.expect("stop shop --force -d", &["exit 0"]).await;
    shop.expect("start shop/web --force -d", &[REFUSAL, "exit 1"]).await;
}

#[tokio::test]
async fn service_that_was_just_deleted_does_not_return_without_its_migration() {
    let mut shop = Shop::new();
    // The deleted service would still have its port.
    shop.write("compose.yaml", &COMPOSE.replace(r#"["8000:8000"]"#, "[]"));
    shop.release(1, "").await;
    shop.expect("delete shop/web -d", &["exit 0"]).await;
    shop.edit(2, "");
    shop.expect("deploy . --force -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("web:2", 1)]), [1], "only the migration may run");
    shop.change("deploy .", &[]).await;
    assert!(shop.live("web").len() == 1 && !shop.cluster.state.has_outdated_instances(&id("web")));
}

#[tokio::test]
async fn cancelled_rollback_does_not_run_the_migration_that_it_has_restored() {
    let mut shop = migrating_shop("").await;

    shop.expect("rollback shop -d", &["gets its old definition, but does not run", "exit 0"]).await;
    shop.cancel().await;
    shop.run_with(&[("web:2", 1)]);
    assert_eq!(shop.cluster.state.order.runs_of(&id("migrate")).len(), 2);
    assert!(shop.gate().has_finished(&id("migrate")));
}

#[tokio::test]
async fn migration_that_a_cancelled_rollback_has_not_stopped_goes_on() {
    for code in [0, 1] {
        let mut shop = shop_before_migration().await;
        shop.run_until_migration();
        let run = shop.live("migrate").remove(0);
        shop.expect("rollback shop --include db -d", &["exit 0"]).await;
        shop.cancel().await;
        // Each step checks that no planned command was refused.
        (0..3).for_each(|_| shop.step());
        assert!(shop.cluster.row(&run.id).is_counted());
        shop.end(&run, if code == 0 { TaskState::Finished } else { TaskState::Failed }, code);
        assert_eq!(shop.run_with(&[("web:1", 0), ("web:2", 0)])[1], 0);
        assert_eq!(shop.cluster.counted_instances("/shop/migrate").len(), 0);
        assert_eq!(shop.gate().has_failed_last_run(&id("migrate")), code != 0);
    }
}

#[tokio::test]
async fn stopped_migration_is_needed_again_after_a_rollback_of_the_service() {
    let mut shop = migrating_shop("").await;
    shop.change("stop shop/migrate --force", &[]).await;
    shop.change("rollback shop/web", &[]).await;
    // Restarting a stopped app runs nothing.
    shop.change("restart shop/migrate", &[]).await;
    shop.expect("update shop/web -e X=1 -d", &[REFUSAL, "exit 1"]).await;
    shop.change("restart shop/web", &[]).await;
    shop.change("deploy .", &[]).await;
    assert!(shop.gate().has_finished(&id("migrate")));
}

#[tokio::test]
async fn release_warns_if_its_migration_stays_stopped() {
    const WARNING: &str = "/shop/web starts without its migration /shop/migrate, which is turned off";
    let mut shop = Shop::released().await;
    shop.write("compose.yaml", &COMPOSE.replace("  migrate:\n", "  migrate:\n    scale: 0\n"));
    for tag in [2, 3] {
        shop.edit(tag, "");
        shop.change("deploy .", &[WARNING]).await;
    }
    assert_eq!(shop.spec("web").image(), Some("web:3"));
}

#[tokio::test]
async fn upgrade_that_a_release_takes_over_is_still_rolled_back() {
    let services = |worker: u32| {
        format!(
            "  web: {{image: 'web:$TAG', restart: always}}\n  worker: {{image: 'worker:$TAG.{worker}', restart: always}}"
        )
    };
    let mut shop = Shop::of(&services(1));
    shop.release(1, "").await;
    shop.begin(2).await;
    shop.step();
    shop.define(&services(2));
    shop.expect("deploy . --force -d", &["exit 0"]).await;
    shop.run_with(&[("web:2", 1)]);
    assert_eq!(shop.spec("web").image(), Some("web:1"));
}

#[tokio::test]
async fn update_repeats_no_migration_that_lacks_the_one_before_it() {
    let after =
        |service: &str| format!("depends_on: {{{service}: {{condition: service_completed_successfully}}}}");
    let mut shop = Shop::of(&format!(
        "  migrate: {{image: 'migrate:$TAG'}}
  seed: {{image: 'seed:$TAG', {}}}
  web: {{image: 'web:1', restart: always, {}}}",
        after("migrate"),
        after("seed")
    ));
    shop.release(1, "").await;
    shop.begin(2).await;
    shop.cancel().await;
    shop.expect("update shop/web -e X=1 -d", &[REFUSAL, "exit 1"]).await;
}

#[tokio::test]
async fn service_that_gets_a_new_version_while_it_is_stopped_waits_for_its_migration() {
    for is_begun in [true, false] {
        let mut shop = if is_begun { migrating_shop("").await } else { shop_before_migration().await };
        for command in ["stop shop/migrate --force", "rollback shop/web"] {
            shop.change(command, &[]).await;
        }
        let refusal = shop.expect("update shop/web --image web:2 -d", &[REFUSAL, "exit 1"]).await;
        assert!(!refusal.contains("rollback"), "the service is back already: {refusal}");

        shop.change("stop shop/web", &[]).await;
        shop.change("update shop/web --image web:2", &[]).await;
        shop.expect("start shop/web -d", &[REFUSAL, "exit 1"]).await;
        shop.change("start shop", &[]).await;
        assert!(shop.gate().has_finished(&id("migrate")) && shop.live("web").len() == 1);
    }
}

#[tokio::test]
async fn repeated_rollback_finishes_one_that_was_cancelled() {
    for command in ["rollback shop", "rollback shop --to 1", "rollback shop/web --to 1"] {
        let mut shop = Shop::new();
        shop.write("compose.yaml", &COMPOSE.replacen("image: web:", "image: migrate:", 1));
        shop.release(1, "").await;
        shop.release(2, "").await;
        shop.expect("rollback shop -d", &["exit 0"]).await;
        shop.cancel().await;
        assert!(shop.cluster.state.has_outdated_instances(&id("web")));
        shop.expect(&format!("{command} -d"), &["exit 0"]).await;
        assert_eq!(shop.run_with(&[("migrate:1", 0), ("migrate:2", 0)]), [0, 0], "{command}");
        assert!(!shop.cluster.state.has_outdated_instances(&id("web")), "{command}");
    }
}

#[tokio::test]
async fn refuses_a_migration_whose_database_stays_stopped() {
    const BLOCKED: &str = "/shop/migrate cannot start, since /shop/db is stopped";
    let mut shop = Shop::released().await;
    shop.change("stop shop", &[]).await;
    shop.edit(2, "");
    let text = shop.expect("deploy . --dry-run", &["exit 0"]).await;
    assert!(!text.contains(BLOCKED), "a Compose file starts the database: {text}");
    shop.write("compose.yaml", &COMPOSE.replace("  db:\n", "  db:\n    scale: 0\n"));
    shop.expect("deploy . --dry-run", &[BLOCKED, "exit 1"]).await;
}

#[tokio::test]
async fn service_can_be_changed_while_it_is_stopped_after_a_failed_release() {
    let mut shop = Shop::released().await;
    shop.begin(2).await;
    shop.run_with(&[("web:2", 1)]);
    assert!(shop.gate().has_failed_last_run(&id("migrate")));
    for command in ["stop shop/web", "update shop/web -e X=1", "start shop/web"] {
        shop.change(command, &[]).await;
    }
    assert_eq!((shop.live("web").len(), shop.spec("web").image()), (1, Some("web:1")));
}
