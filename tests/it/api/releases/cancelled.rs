//! What follows a release whose deployment was cancelled.

use super::lifecycle::{NEW_SERVICE, migrating_shop};
use super::*;

pub(super) const REFUSAL: &str = "cannot start, since its migration /shop/migrate";

impl Shop {
    pub(super) async fn cancel(&mut self) {
        let api = self.api();
        let deployment = &self.cluster.state.deployments.values().next().unwrap().id;
        api.delete(&format!("/v2/deployments/{deployment}?force=true")).await.expect_status(202);
        self.cluster.state = (*api.state()).clone();
    }

    pub(super) async fn undo(&mut self) {
        self.undo_with("", 200).await;
    }

    pub(super) async fn undo_with(&mut self, query: &str, status: u16) {
        let api = self.api();
        let deployment = &self.cluster.state.deployments.values().next().unwrap().id;
        api.delete(&format!("/v2/deployments/{deployment}?{query}&accept=interruptsMigration,startsEmpty"))
            .await
            .expect_status(status);
        self.cluster.state = (*api.state()).clone();
        self.settle(None);
    }
}

/// Its second release is still upgrading the database.
pub(super) async fn shop_before_migration() -> Shop {
    let mut shop = Shop::released().await;
    shop.edit(2, "DB=2");
    shop.expect("deploy . -d", &["exit 0"]).await;
    shop
}

#[tokio::test]
async fn finishing_a_release_waits_for_its_running_migration() {
    for command in ["deploy .", "restart shop/web", "scale shop/web 2"] {
        for (code, image) in [(0, "web:2"), (1, "web:1")] {
            let mut shop = migrating_shop("").await;
            shop.cancel().await;
            let (web, migration) = (shop.live("web"), shop.live("migrate"));
            shop.expect(&format!("{command} -d"), &["exit 0"]).await;
            (0..10).for_each(|_| shop.step());
            assert_eq!((shop.live("web"), shop.live("migrate")), (web, migration.clone()), "{command}");

            shop.end(&migration[0], if code == 0 { TaskState::Finished } else { TaskState::Failed }, code);
            shop.settle(None);
            assert_eq!(shop.spec("web").image(), Some(image), "{command}");
            assert!(!shop.cluster.state.has_outdated_instances(&id("web")), "{command}");
        }
    }
}

#[tokio::test]
async fn forced_restart_during_a_release_waits_for_its_running_migration() {
    let mut shop = migrating_shop("").await;
    let (web, migration) = (shop.live("web"), shop.live("migrate"));
    shop.expect("restart shop/web --force -d", &["exit 0"]).await;
    (0..10).for_each(|_| shop.step());
    assert_eq!((shop.live("web"), shop.live("migrate")), (web, migration));
}

#[tokio::test]
async fn starts_no_new_version_after_the_migration_has_failed() {
    let mut shop = migrating_shop("").await;
    shop.cancel().await;
    let web = shop.live("web").remove(0).task.unwrap().id;
    shop.run_with(&[("web:2", 1)]);
    shop.expect("restart shop/web -d", &[REFUSAL, "exit 1"]).await;
    shop.expect("wait shop/db", &["exit 0"]).await;

    shop.expect("deploy . -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("web:2", 1)]), [1]);
    assert_eq!(shop.spec("web").image(), Some("web:1"));
    assert_eq!(shop.live("web").remove(0).task.unwrap().id, web);
}

#[tokio::test]
async fn starts_no_new_version_after_the_migration_alone_was_rolled_back_automatically() {
    let mut shop = migrating_shop("").await;
    shop.cancel().await;
    shop.run_with(&[("web:2", 1)]);
    shop.expect("restart shop/migrate -d", &["exit 0"]).await;
    shop.run_with(&[("web:2", 1)]);
    assert_eq!(shop.spec("migrate").image(), Some("web:1"));
    shop.expect("restart shop/web -d", &[REFUSAL, "exit 1"]).await;
    shop.change("restart shop/migrate", &[]).await;
    for command in ["restart shop/web -d", "update shop/web -e X=1 -d"] {
        shop.expect(command, &[REFUSAL, "exit 1"]).await;
    }
    shop.change("deploy .", &[]).await;
    assert_eq!(["migrate", "web"].map(|it| shop.spec(it).image() == Some("web:2")), [true; 2]);
    assert!(!shop.cluster.state.has_outdated_instances(&id("web")));
}

#[tokio::test]
async fn rollback_of_the_migration_runs_nothing_and_blocks_the_services_that_need_it() {
    for has_begun in [true, false] {
        let mut shop = if has_begun { migrating_shop("").await } else { shop_before_migration().await };
        shop.cancel().await;
        assert_eq!(shop.run_with(&[("web:2", 1)]), [usize::from(has_begun)]);
        let runs = shop.started("migrate");
        shop.change("rollback shop/migrate", &[]).await;
        shop.expect(
            "wait shop/web",
            &["has gone back to an earlier version", "rollback /shop/web", "exit 6"],
        )
        .await;
        assert!(shop.started("migrate").iter().all(|run| runs.contains(run)), "the old version ran again");
    }
}

#[tokio::test]
async fn rollback_of_the_service_needs_no_migration() {
    let mut shop = migrating_shop("").await;
    shop.cancel().await;
    shop.run_with(&[("web:2", 1)]);
    shop.change("rollback shop/web", &[]).await;
    shop.expect("restart shop/web -d", &["exit 0"]).await;
    shop.cancel().await;
    shop.change("scale shop/web 2", &[]).await;
    assert_eq!((shop.spec("web").image(), shop.live("web").len()), (Some("web:1"), 2));
}

#[tokio::test]
async fn finished_release_is_the_one_that_a_rollback_restores() {
    let mut shop = migrating_shop("").await;
    shop.cancel().await;
    shop.expect("deploy . --dry-run --exit-code", &["/shop/web: would get new instances", "exit 8"]).await;
    shop.change("deploy .", &["Release 3"]).await;
    shop.expect("deploy . --dry-run --exit-code", &["exit 0"]).await;
    assert_eq!(shop.results().await, ["3 current", "2 cancelled", "1 superseded"]);

    shop.begin(3).await;
    shop.settle(Some("web"));
    assert_eq!(shop.spec("web").image(), Some("web:2"));
    shop.release(4, "").await;
    shop.change("rollback shop/web", &[]).await;
    assert_eq!(shop.spec("web").image(), Some("web:2"));
}

#[tokio::test]
async fn migration_that_has_not_begun_is_reported_and_runs_with_the_next_deploy() {
    let mut shop = shop_before_migration().await;
    shop.expect("scale shop/web 2 -d", &["is being changed by deployment", "exit 1"]).await;
    shop.cancel().await;
    shop.expect("wait shop/migrate --timeout 1s", &["its deployment has ended first", "exit 6"]).await;
    shop.expect("explain shop/migrate", &["The app has not run"]).await;
    let summary = shop.api().get("/v1/apps?app=/shop/migrate").await.json()["apps"][0].take();
    assert_eq!((&summary["status"], &summary["problem"]), (&json!("pending"), &json!("upgrade_cancelled")));
    shop.expect("scale shop/web 2 -d", &[REFUSAL, "exit 1"]).await;

    let earlier_run = shop.started("migrate");
    shop.change("deploy .", &[]).await;
    assert_ne!(shop.started("migrate"), earlier_run);
    shop.expect("wait shop/migrate", &["finished", "exit 0"]).await;
}

#[tokio::test]
async fn failed_upgrade_of_a_database_returns_to_the_version_that_the_cancelled_release_left() {
    for command in ["deploy .", "rollback shop"] {
        let mut shop = shop_before_migration().await;
        for _ in 0..20 {
            if shop.live("migrate").is_empty() {
                shop.cluster.apply_agent_updates();
                shop.step();
            }
        }
        if command == "deploy ." {
            shop.cancel().await;
        }
        shop.change(command, &[]).await;
        assert_eq!(shop.spec("db").image(), Some("db:2"), "{command}");

        shop.edit(2, "DB=3");
        shop.expect("deploy . -d", &["exit 0"]).await;
        shop.settle(Some("db"));
        assert_eq!(shop.spec("db").image(), Some("db:2"), "{command}");
    }
}

#[tokio::test]
async fn database_that_was_ready_counts_as_upgraded_before_its_step_is_done() {
    for (was_ready, image) in [(true, "db:2"), (false, "db:1")] {
        let mut shop = shop_before_migration().await;
        let is_new = |shop: &Shop| shop.live("db").iter().any(|row| !shop.cluster.state.is_outdated(row));
        while !is_new(&shop) {
            shop.cluster.apply_agent_updates();
            shop.step();
        }
        if was_ready {
            shop.cluster.apply_agent_updates();
        }
        assert_eq!(shop.cluster.state.deployments.values().next().unwrap().steps_done, 0);

        shop.edit(2, "DB=3");
        shop.expect("deploy . --force -d", &["exit 0"]).await;
        shop.settle(Some("db"));
        assert_eq!(shop.spec("db").image(), Some(image));
    }
}

#[tokio::test]
async fn new_service_waits_for_the_migration_after_a_cancel() {
    for code in [0, 1] {
        let mut shop = migrating_shop(NEW_SERVICE).await;
        shop.cancel().await;
        (0..10).for_each(|_| shop.step());
        assert_eq!(shop.started("new"), []);
        let reason = "its migration /shop/migrate";
        shop.expect("explain shop/new", &[reason]).await;
        shop.expect("status shop", &[reason]).await;

        shop.expect("wait shop/new --timeout 1s", &["not done after 1 s", "exit 6"]).await;

        shop.run_with(&[("web:2", code)]);
        if code == 1 {
            assert_eq!(shop.started("new"), []);
            shop.expect("ps", &["/shop/new does not run its current definition"]).await;
            shop.expect("wait shop/new", &[reason, "it runs again at the next deploy", "exit 6"]).await;
            let refusal = shop.expect("restart shop/new -d", &[REFUSAL, "exit 1"]).await;
            assert!(!refusal.contains("rollback"), "it has no earlier version: {refusal}");
            shop.expect("deploy . --dry-run", &["/shop/new: would get new instances"]).await;
            shop.change("deploy .", &[]).await;
        }
        assert_eq!(shop.live("new").len(), 1);
        assert!(!shop.expect("status shop", &[]).await.contains(reason));
    }
}

#[tokio::test]
async fn stopping_a_service_does_not_lift_the_wait_for_its_migration() {
    let mut shop = shop_before_migration().await;
    shop.cancel().await;
    shop.change("scale shop/web 0", &[]).await;
    for command in ["scale shop/web 1", "scale shop/web 1", "start shop/web"] {
        shop.expect(&format!("{command} -d"), &[REFUSAL, "exit 1"]).await;
    }

    // A failed release must not return to the definition that has never run.
    shop.begin(3).await;
    shop.settle(Some("migrate"));
    assert_eq!(shop.spec("web").image(), Some("web:1"));
}

#[tokio::test]
async fn stopped_service_starts_after_its_migration_or_its_rollback() {
    for (remedy, image) in [("restart shop/migrate", "web:2"), ("rollback shop/web", "web:1")] {
        let mut shop = shop_before_migration().await;
        shop.cancel().await;
        shop.change("stop shop/web", &[]).await;
        shop.change(remedy, &[]).await;
        if shop.spec("web").instances == 0 {
            shop.change("start shop/web", &[]).await;
        }
        assert_eq!((shop.spec("web").image(), shop.live("web").len()), (Some(image), 1), "{remedy}");
    }
}

#[tokio::test]
async fn project_that_was_stopped_during_its_migration_starts_with_it() {
    let mut shop = migrating_shop("").await;
    let warning = "/shop/migrate is running, and would be stopped before it has finished";
    let abort = |shop: &mut Shop| {
        for service in ["web", "migrate"] {
            (0..10).for_each(|_| shop.step());
            shop.end(&shop.live(service)[0], TaskState::Killed, 143);
        }
        shop.settle(None);
    };
    let text = shop.follow("stop shop --force", abort).await;
    assert!(text.contains(warning) && text.ends_with("exit 0"), "{text}");
    shop.expect("wait shop/migrate", &["stopped before it had succeeded", "exit 6"]).await;
    shop.expect("status shop", &["its last run failed or was aborted"]).await;
    shop.expect("start shop/web -d", &[REFUSAL, "exit 1"]).await;
    shop.expect("start shop -d", &["exit 0"]).await;
    shop.run_until_migration();
    assert_eq!(shop.started("web"), []);
    shop.settle(None);
    assert_eq!((shop.spec("web").image(), shop.live("web").len()), (Some("web:2"), 1));
}

#[tokio::test]
async fn project_starts_without_a_service_whose_migration_was_rolled_back() {
    let mut shop = migrating_shop(NEW_SERVICE).await;
    assert_eq!(shop.run_with(&[("web:2", 1)]), [1]);
    shop.expect("restart shop/new -d", &[REFUSAL, "exit 1"]).await;
    shop.change("restart shop", &["/shop/migrate has failed, and does not run again"]).await;
    shop.change("stop shop", &[]).await;
    shop.change("start shop", &[]).await;
    shop.expect("wait shop/new", &[REFUSAL, "exit 6"]).await;
    assert_eq!(["db", "web", "new"].map(|it| shop.live(it).len()), [1, 1, 0]);
    shop.release(2, "").await;
    assert_eq!(shop.live("new").len(), 1);
}

#[tokio::test]
async fn migration_that_finishes_after_a_cancel_stays_finished() {
    let mut shop = migrating_shop("").await;
    shop.cancel().await;
    let run = shop.live("migrate").remove(0).id;
    (0..10).for_each(|_| shop.step());
    assert_eq!(shop.run_with(&[("web:2", 0)]), [1]);
    assert_eq!(shop.started("migrate"), [run]);
    shop.expect("wait shop/migrate", &["finished", "exit 0"]).await;
    shop.change("restart shop/web", &[]).await;
    assert!(!shop.cluster.state.has_outdated_instances(&id("web")));
}

#[tokio::test]
async fn undoing_the_next_release_does_not_take_a_skipped_migration_for_done() {
    let mut shop = shop_before_migration().await;
    shop.cancel().await;
    shop.edit(3, "DB=3");
    shop.expect("deploy . -d", &["exit 0"]).await;
    shop.undo().await;
    assert_eq!(["migrate", "web"].map(|it| shop.spec(it).image() == Some("web:1")), [true; 2]);
}

#[tokio::test]
async fn cancelled_rollback_leaves_no_service_waiting() {
    let mut shop = Shop::released().await;
    shop.release(2, "DB=2").await;
    shop.expect("rollback shop --include db -d", &["exit 0"]).await;
    shop.cancel().await;
    assert!(!shop.gate().lacks_run(&id("web")));
}

#[tokio::test]
async fn project_starts_in_its_earlier_version_if_its_migration_has_not_begun() {
    let mut shop = shop_before_migration().await;
    shop.cancel().await;
    for service in ["web", "db"] {
        shop.change(&format!("stop shop/{service}"), &[]).await;
    }
    let text = shop.follow("start shop", |shop| assert_eq!(shop.run_with(&[("web:2", 0)]), [0])).await;
    assert!(text.contains(REFUSAL) && text.ends_with("exit 6"), "{text}");
    assert_eq!(
        (["db", "web"].map(|it| shop.live(it).len()), shop.spec("web").image()),
        ([1, 1], Some("web:1"))
    );
}

#[tokio::test]
async fn what_works_after_a_cancel_is_what_the_next_release_returns_to() {
    for (finish, has_failed) in [("deploy .", true), ("restart shop/web", true), ("restart shop/web", false)]
    {
        let new = NEW_SERVICE.replace("image: new", "image: 'new:$TAG'");
        let mut shop = migrating_shop(&new).await;
        shop.cancel().await;
        shop.run_with(&[("web:2", 0)]);
        shop.change(finish, &[]).await;

        shop.begin(3).await;
        shop.settle(has_failed.then_some("migrate"));
        if !has_failed {
            shop.change("rollback shop", &["restores release 3"]).await;
        }
        let images = ["migrate", "web", "new"].map(|it| shop.spec(it).image().unwrap().to_owned());
        assert_eq!(images, ["web:2", "web:2", "new:2"], "{finish}");
    }
}

#[tokio::test]
async fn update_of_a_service_waits_for_the_running_migration_instead_of_repeating_it() {
    let mut shop = migrating_shop("").await;
    shop.cancel().await;
    let (web, migration) = (shop.live("web"), shop.live("migrate"));
    shop.expect("update shop/web -e X=1 -d", &["exit 0"]).await;
    (0..10).for_each(|_| shop.step());
    assert_eq!((shop.live("web"), shop.live("migrate")), (web, migration.clone()));

    shop.end(&migration[0], TaskState::Finished, 0);
    shop.settle(None);
    assert_eq!(shop.started("migrate"), [migration[0].id.clone()]);
    assert!(!shop.cluster.state.has_outdated_instances(&id("web")));
}

#[tokio::test]
async fn earlier_version_starts_without_repeating_the_failed_migration() {
    for is_project_restarted in [true, false] {
        let mut shop = migrating_shop("").await;
        shop.cancel().await;
        shop.run_with(&[("web:2", 1)]);
        if is_project_restarted {
            shop.change("stop shop", &[]).await;
            shop.expect("start shop -d", &["exit 0"]).await;
            assert_eq!(shop.run_with(&[("web:2", 1)]), [1]);
            assert_eq!(shop.spec("migrate").image(), Some("web:1"));
            shop.expect("status shop", &["migrate: its upgrade was rolled back"]).await;
        } else {
            shop.change("stop shop/web", &[]).await;
        }
        shop.change("rollback shop/web", &[]).await;
        shop.expect("start shop/web -d", &["exit 0"]).await;
        assert_eq!(shop.run_with(&[("web:2", 1)]), [0]);
        assert_eq!((shop.spec("web").image(), shop.live("web").len()), (Some("web:1"), 1));
    }
}

#[tokio::test]
async fn earlier_migration_does_not_count_for_an_updated_service() {
    let mut shop = migrating_shop(NEW_SERVICE).await;
    shop.run_with(&[("web:2", 1)]);
    shop.change("update shop/migrate -e X=1", &[]).await;
    for command in ["update shop/new -e X=1 -d", "restart shop/new -d"] {
        shop.expect(command, &[REFUSAL, "exit 1"]).await;
    }
    shop.release(2, "").await;
    assert_eq!(shop.live("new").len(), 1);
}

#[tokio::test]
async fn update_does_not_start_a_service_after_the_files_before_it_were_deployed() {
    let mut shop = migrating_shop(NEW_SERVICE).await;
    shop.cancel().await;
    shop.run_with(&[("web:2", 1)]);
    shop.add_services("");
    shop.release(1, "").await;
    shop.expect("update shop/new -e X=1 -d", &[REFUSAL, "exit 1"]).await;
    assert_eq!(shop.started("new"), []);
}

#[tokio::test]
async fn rollback_of_a_database_returns_to_the_version_that_an_unfinished_release_left() {
    for end in ["failure", "cancel", "rollback shop"] {
        let mut shop = shop_before_migration().await;
        shop.run_until_migration();
        match end {
            "cancel" => shop.cancel().await,
            "failure" => {}
            command => shop.change(command, &[]).await,
        }
        shop.run_with(&[("web:2", 1)]);
        assert_eq!(shop.spec("db").image(), Some("db:2"), "{end}");

        shop.release(3, "DB=3").await;
        shop.change("rollback shop/db", &[]).await;
        assert_eq!(shop.spec("db").image(), Some("db:2"), "{end}");
    }
}
