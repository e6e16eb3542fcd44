//! Migrations that are replaced before they have finished.

use super::*;

#[tokio::test]
async fn two_versions_of_a_migration_never_run_at_once() {
    for (migration, has_ended) in [
        (unlimited_migration as fn(&str) -> Value, true),
        (unlimited_migration, false),
        (|tag| with(migrate(tag), "dependencies", json!([])), false),
    ] {
        let shop = Shop::new();
        shop.deploy(&[migration("1")]).await;
        shop.start("migrate");
        if has_ended {
            shop.report("migrate", TaskState::Failed, Vec::new());
        }
        let body = json!({"definitions": [{"id": "/shop", "apps": [migration("2")]}]});
        shop.0.post("/v1/definitions?force=true&accept=interruptsMigration", body).await.expect_status(200);
        for _ in 0..3 {
            shop.run_watching(&["migrate"], |state| {
                assert!(state.app_instances(&id("migrate")).filter(|row| row.is_live()).count() <= 1);
            });
        }
        assert!(shop.0.state().has_running_migration(&id("migrate")));
        shop.report("migrate", TaskState::Finished, Vec::new());
        shop.run(&["migrate"]);
        assert_eq!((shop.task("migrate"), shop.status("migrate").await), (None, json!("finished")));
    }
}

#[tokio::test]
async fn cancelled_upgrade_of_a_migration_runs_only_when_it_is_repeated() {
    let shop = Shop::new();
    shop.deploy(&[unlimited_migration("1")]).await;
    shop.start("migrate");
    let earlier = shop.0.state().app_instances(&id("migrate")).next().unwrap().id.clone();
    let body = json!({"definitions": [{"id": "/shop", "apps": [unlimited_migration("2")]}]});
    shop.0.post("/v1/definitions?force=true&accept=interruptsMigration", body).await.expect_status(200);
    let (state, now) = (shop.0.state(), shop.now());
    let stops = reconcile(&state, now, &mut |app| RandomIds.instance(app)).intents;
    stops.into_iter().for_each(|intent| shop.0.record(intent.into()));
    assert!(!shop.0.state().instances.get(&earlier).unwrap().is_counted());
    let deployment = &state.deployments.values().next().unwrap().id;
    shop.0.delete(&format!("/v2/deployments/{deployment}?force=true")).await.expect_status(202);

    shop.run_watching(&[], |state| assert!(!state.has_running_migration(&id("migrate"))));
    assert_eq!(shop.status("migrate").await, "failed");
    shop.deploy(&[unlimited_migration("2")]).await;
    shop.run(&[]);
    assert_eq!(shop.status("migrate").await, "finished");
}

#[tokio::test]
async fn late_end_of_a_broken_version_leaves_its_successor_finished() {
    let shop = Shop::new();
    shop.deploy(&[unlimited_migration("1")]).await;
    shop.start("migrate");
    let broken = shop.task("migrate").unwrap();
    shop.replace_agent();
    let body = json!({"definitions": [{"id": "/shop", "apps": [unlimited_migration("2")]}]});
    shop.0.post("/v1/definitions?force=true&accept=interruptsMigration", body).await.expect_status(200);
    shop.start("migrate");
    shop.report("migrate", TaskState::Finished, Vec::new());

    shop.0.record(an_agent("a1").register());
    let statuses = vec![(broken.id, TaskStatus::new(TaskState::Failed, shop.now(), ""))];
    shop.0.record(Command::RecordStatuses { agent: broken.agent, statuses });
    shop.run(&["migrate"]);
    assert_eq!((shop.task("migrate"), shop.status("migrate").await), (None, json!("finished")));
}

#[tokio::test]
async fn migration_that_is_replaced_during_the_rollback_of_another_app_still_runs() {
    for is_lost in [true, false] {
        let release = |tag| [unlimited_migration(tag), dependent("web", tag), dependent("admin", tag)];
        let shop = Shop::running(&release("1")).await;
        let body = json!({"version": shop.0.state().apps.get(&id("web")).unwrap().version.to_string()});
        shop.deploy(&release("2")).await;
        shop.start("migrate");
        shop.0.post("/v1/apps/shop/web/rollback?force=true", body).await.expect_status(200);
        shop.run(&["migrate"]);

        let first = shop.task("migrate").unwrap().id;
        if is_lost {
            shop.replace_agent();
        } else {
            shop.0.delete(&format!("/v2/apps/shop/migrate/tasks/{first}?wipe=true")).await.expect_status(200);
        }
        shop.run(&["migrate"]);

        assert_ne!(shop.task("migrate").unwrap().id, first);
        shop.run(&[]);
        assert_eq!(shop.status("migrate").await, "finished");
    }
}

#[tokio::test]
async fn finishing_a_cancelled_upgrade_waits_for_the_migration_of_its_group() {
    let shop = Shop::new();
    let release = |tag: &str| {
        let web = json!({"id": "/shop/front/web", "cmd": tag, "cpus": 0.1, "mem": 1, "portDefinitions": []});
        let front = json!({"id": "/shop/front", "dependencies": [id("migrate")], "apps": [web]});
        json!({"definitions": [{"id": "/shop", "apps": [unlimited_migration(tag)], "groups": [front]}]})
    };
    shop.0.post("/v1/definitions", release("1")).await.expect_status(200);
    shop.run(&[]);
    let web = shop.task("front/web").unwrap().id;
    shop.0.post("/v1/definitions", release("2")).await.expect_status(200);
    shop.start("migrate");
    let deployment = shop.0.state().deployments.values().next().unwrap().id.clone();
    shop.0.delete(&format!("/v2/deployments/{deployment}?force=true")).await.expect_status(202);

    shop.0.post("/v2/apps/shop/front/web/restart", json!({})).await.expect_status(200);
    shop.run(&["migrate"]);
    assert_eq!(shop.task("front/web").unwrap().id, web);
    shop.run(&[]);
    assert_ne!(shop.task("front/web").unwrap().id, web);
}
