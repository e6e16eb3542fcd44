//! What commands report about a project: none succeeds while a part of it is down, and each names the next step.

use super::cancelled::{REFUSAL, shop_before_migration};
use super::converted::shop_with_new_database_and;
use super::lifecycle::migrating_shop;
use super::*;

const DATABASE_IS_DOWN: &str = "/shop/db: 0 of 1 instances ready";

#[tokio::test]
async fn rollback_with_nothing_to_change_waits_for_the_kept_database() {
    let (mut shop, db) = shop_with_new_database_and("web:1").await;
    shop.cluster.start_unready(&db);
    shop.expect("rollback shop --timeout 1s", &["nothing to change", DATABASE_IS_DOWN, "exit 6"]).await;
    let text = shop.expect("rollback shop -d", &["nothing to change", "exit 0"]).await;
    assert!(!text.contains("started"), "{text}");

    let text = shop.follow("rollback shop", |shop| drop(shop.run_with(&[]))).await;
    assert!(text.contains("/shop/db: 1 of 1 instances ready") && text.ends_with("exit 0"), "{text}");
}

#[tokio::test]
async fn rollback_waits_for_a_service_of_the_release_that_it_does_not_change() {
    for (down, is_awaited) in [("db", true), ("tool", false)] {
        let mut shop = Shop::released().await;
        shop.release(2, "").await;
        shop.change("run --name shop/tool tool:1", &[]).await;
        shop.end(&shop.live(down)[0], TaskState::Failed, 1);
        let finish_rollback = |shop: &mut Shop| {
            shop.settle(None);
            shop.end(&shop.live(down)[0], TaskState::Failed, 1);
        };
        let text = shop.follow("rollback shop --timeout 1s", finish_rollback).await;
        assert_eq!(shop.spec("web").image(), Some("web:1"));
        assert_eq!(text.contains(DATABASE_IS_DOWN), is_awaited, "{text}");
        assert!(text.ends_with(if is_awaited { "exit 6" } else { "exit 0" }), "{text}");
    }
}

#[tokio::test]
async fn rollback_that_fails_is_not_called_rolled_back() {
    let mut shop = Shop::released().await;
    shop.release(2, "").await;
    let text = shop.follow("rollback shop/web", |shop| shop.settle(Some("web"))).await;
    assert!(text.contains("the rollback has failed, and was undone for /shop/web, because"), "{text}");
    assert!(text.ends_with("exit 6"), "{text}");
    assert_eq!(shop.spec("web").image(), Some("web:2"));
}

#[tokio::test]
async fn wait_follows_the_release_of_a_project() {
    for (failing, end) in [(None, "exit 0"), (Some("migrate"), "exit 6"), (Some("web"), "exit 6")] {
        let mut shop = shop_before_migration().await;
        shop.expect("wait shop --timeout 1s", &["not done after 1 s", "exit 6"]).await;
        let text = shop.follow("wait shop", |shop| shop.settle(failing)).await;
        assert!(text.ends_with(end), "{failing:?}: {text}");
        shop.expect("wait shop", &[end]).await;
    }
}

#[tokio::test]
async fn wait_reports_a_failed_release_until_the_next_one() {
    let define = |shop: &Shop, web: u32, worker: u32| {
        shop.define(&format!(
            "  web: {{image: 'web:{web}', restart: always}}\n  worker: {{image: 'worker:{worker}', restart: always}}"
        ));
    };
    let mut shop = Shop::new();
    define(&shop, 1, 1);
    shop.release(1, "").await;
    define(&shop, 1, 2);
    shop.begin(1).await;
    shop.settle(Some("worker"));
    shop.change("scale shop/web 2", &[]).await;
    shop.expect("wait shop", &["/shop/worker was rolled back", "exit 6"]).await;

    define(&shop, 2, 1);
    shop.release(1, "").await;
    shop.expect("wait shop", &["exit 0"]).await;
}

#[tokio::test]
async fn wait_reports_the_rollback_that_follows_a_failed_release() {
    let mut shop = Shop::released().await;
    shop.release(2, "").await;
    shop.begin(3).await;
    shop.settle(Some("web"));
    shop.change("rollback shop --to 1", &[]).await;
    for name in ["shop", "shop/web"] {
        shop.expect(&format!("wait {name}"), &["exit 0"]).await;
    }
}

#[tokio::test]
async fn wait_expects_a_pruned_service_to_be_deleted() {
    let mut shop = Shop::new();
    shop.add_services(WORKER);
    shop.release(1, "").await;
    shop.add_services("");
    shop.edit(2, "");
    shop.expect("deploy . --prune -d", &["exit 0"]).await;
    let text = shop.follow("wait shop", |shop| shop.settle(None)).await;
    assert!(text.contains("/shop/worker: deleted") && text.ends_with("exit 0"), "{text}");
}

#[tokio::test]
async fn names_the_migration_that_a_command_waits_for() {
    const NOTE: &str = "/shop/web: waits for its migration /shop/migrate";
    let mut shop = migrating_shop("").await;
    let text = shop.expect("wait shop --timeout 1s", &["/shop/migrate: 1 of 1 instances running"]).await;
    assert!(!text.contains(NOTE), "{text}");
    shop.expect("stop shop/web --force -d", &["exit 0"]).await;
    shop.expect("start shop/web --force --timeout 1s", &[NOTE, "exit 6"]).await;
}

#[tokio::test]
async fn refusal_names_the_service_that_the_running_release_has_reached() {
    let mut shop = migrating_shop("").await;
    shop.end(&shop.live("migrate")[0], TaskState::Finished, 0);
    (0..3).for_each(|_| shop.step());
    shop.edit(3, "");
    for command in ["deploy . -d", "stop shop -d"] {
        shop.expect(command, &["/shop/web is being changed by deployment", "exit 1"]).await;
    }
}

#[tokio::test]
async fn refusal_suggests_starting_a_stopped_project() {
    let mut shop = migrating_shop("").await;
    shop.change("stop shop --force", &[]).await;
    let text = shop.expect("start shop/web -d", &[REFUSAL, "'platformd start /shop'", "exit 1"]).await;
    assert!(!text.contains("JSON"), "{text}");
    shop.change("start shop", &[]).await;
    shop.expect("wait shop", &["/shop/web: 1 of 1 instances ready", "exit 0"]).await;
}

#[tokio::test]
async fn restart_says_that_a_stopped_app_does_not_run() {
    let mut shop = Shop::released().await;
    shop.change("stop shop/migrate", &[]).await;
    shop.change("restart shop/migrate", &["is stopped; 'platformd start /shop/migrate' starts it"]).await;
}

#[tokio::test]
async fn status_does_not_call_the_running_version_of_a_kept_database_failed() {
    let mut shop = shop_before_migration().await;
    shop.settle(Some("migrate"));
    for (service, is_marked) in [("db", false), ("migrate", true)] {
        let text = shop.expect(&format!("status shop/{service}"), &["exit 0"]).await;
        assert_eq!(text.contains("(failed or cancelled)"), is_marked, "{text}");
    }
}

#[tokio::test]
async fn wait_follows_a_pruned_service_but_does_not_succeed_for_a_deleted_name() {
    for (change, name, exists) in [
        ("deploy . --prune", "shop", true),
        ("deploy . --prune", "shop/worker", false),
        ("delete shop", "shop", false),
    ] {
        let mut shop = Shop::new();
        shop.add_services(WORKER);
        shop.release(1, "").await;
        shop.add_services("");
        shop.edit(1, "");
        shop.expect(&format!("{change} -d"), &["exit 0"]).await;
        (0..3).for_each(|_| shop.step());
        assert!(shop.cluster.state.current(&id("worker")).is_none() && !shop.live("worker").is_empty());
        if !exists {
            shop.expect(&format!("wait {name}"), &["not found", "exit 1"]).await;
            continue;
        }
        shop.expect(&format!("wait {name} --timeout 1s"), &["not done after 1 s", "exit 6"]).await;
        let text = shop.follow(&format!("wait {name}"), |shop| shop.settle(None)).await;
        assert!(text.contains("/shop/worker: deleted") && text.ends_with("exit 0"), "{text}");
    }
}

#[tokio::test]
async fn wait_and_rollback_name_a_stopped_database() {
    const NOTE: &str = "/shop/db is stopped; 'platformd start /shop/db' starts it";
    let mut shop = Shop::released().await;
    shop.release(2, "").await;
    shop.change("stop shop/db", &[]).await;
    shop.expect("wait shop", &[NOTE, "exit 0"]).await;
    let text = shop.follow("rollback shop", |shop| shop.settle(None)).await;
    assert!(text.contains(NOTE) && text.ends_with("exit 0"), "{text}");
}

pub(super) fn define_in_json(shop: &Shop, tag: u32) {
    let migration = |id: &str, needed: &str| {
        json!({"id": id, "cmd": format!("{id} {tag}"), "container": {"docker": {"image": id}}, "completion": "required",
            "upgradeStrategy": {"maxAttempts": 1}, "dependencies": [needed]})
    };
    let web = json!({"id": "web", "cmd": "web", "dependencies": ["seed"]});
    let apps =
        json!([{"id": "db", "cmd": "db"}, migration("migrate", "db"), migration("seed", "migrate"), web]);
    shop.write("shop.json", &json!({"id": "/shop", "apps": apps}).to_string());
}

#[tokio::test]
async fn json_without_instances_starts_what_a_failed_first_migration_has_held_back() {
    for (failing, failures) in [("migrate", 1), ("migrate", 2), ("seed", 1)] {
        let mut shop = Shop::new();
        for tag in 0..failures {
            define_in_json(&shop, tag);
            shop.expect("deploy shop.json -d", &["exit 0"]).await;
            assert_eq!(shop.run_with(&[(failing, 1)]), [1]);
            assert_eq!((shop.spec("web").instances, shop.live("web").len()), (1, 0));
        }
        define_in_json(&shop, failures);
        shop.change("deploy shop.json", &[]).await;
        assert!(shop.gate().has_finished(&id("seed")), "{failing} {failures}");
        assert_eq!(shop.started("web").len(), 1, "{failing} {failures}");
    }
}

#[tokio::test]
async fn json_without_instances_says_that_it_leaves_stopped_what_a_user_has_stopped() {
    for (has_run, stopped) in [(true, "shop/web"), (true, "shop"), (false, "shop"), (false, "shop/web")] {
        let mut shop = Shop::new();
        define_in_json(&shop, 1);
        shop.expect("deploy shop.json -d", &["exit 0"]).await;
        if has_run {
            shop.settle(None);
        }
        while !has_run && shop.live("seed").is_empty() {
            shop.cluster.apply_agent_updates();
            shop.step();
        }
        shop.change(&format!("stop {stopped} --force"), &[]).await;
        shop.change(
            "deploy shop.json",
            &["/shop/web stays stopped", &format!("'platformd start /{stopped}'")],
        )
        .await;
        assert!(shop.live("web").is_empty(), "{stopped}");
    }
}

#[tokio::test]
async fn advice_does_not_lead_to_an_earlier_version_that_the_data_may_not_fit() {
    let mut shop = shop_before_migration().await;
    shop.run_with(&[("web:2", 1)]);
    let text = shop.expect("restart shop -d", &["'platformd explain /shop/migrate'", "exit 0"]).await;
    assert!(!text.contains("restart /shop/migrate"), "{text}");

    let (mut shop, db) = shop_with_new_database_and("web:1").await;
    shop.cluster.report_state(&db, TaskState::Failed);
    shop.expect("wait shop --timeout 1s", &["goes back now, but fails if the new version has converted"])
        .await;
}

#[tokio::test]
async fn rollback_restores_a_migration_that_was_deployed_stopped_unless_it_has_only_failed() {
    for (exits, restored) in [(&[1][..], "migrate 3"), (&[1, 1], "migrate 3"), (&[1, 0], "migrate 2")] {
        let mut shop = Shop::new();
        // Stopping a project leaves a finished migration as it is.
        define_in_json(&shop, 1);
        shop.expect("deploy shop.json -d", &["exit 0"]).await;
        shop.run_with(&[("migrate", 1)]);
        shop.change("stop shop", &[]).await;
        define_in_json(&shop, 2);
        shop.change("deploy shop.json", &["/shop/migrate stays stopped"]).await;
        for exit in exits {
            shop.change("stop shop/migrate", &[]).await;
            shop.change("stop shop", &[]).await;
            shop.expect("start shop -d", &["exit 0"]).await;
            assert_eq!(shop.run_with(&[("migrate", *exit), ("seed", 0)])[0], 1, "{exits:?}");
        }
        define_in_json(&shop, 3);
        shop.change("deploy shop.json", &[]).await;
        let text = shop.expect("rollback shop -d", &[]).await;
        assert_eq!(shop.spec("migrate").cmd.as_deref(), Some(restored), "{exits:?}: {text}");
    }
}

#[tokio::test]
async fn rollback_skips_a_release_of_stopped_apps_whose_migration_has_then_not_succeeded() {
    for end in ["fails", "is replaced", "is stopped"] {
        let mut shop = Shop::new();
        let deploy = async |shop: &mut Shop, tag: u32, flags: &str| {
            define_in_json(shop, tag);
            shop.change(&format!("deploy shop.json{flags}"), &[]).await;
        };
        deploy(&mut shop, 1, "").await;
        shop.change("stop shop", &[]).await;
        for name in ["shop/migrate", "shop/seed"] {
            shop.change(&format!("stop {name}"), &[]).await;
        }
        deploy(&mut shop, 2, "").await;
        shop.expect("start shop -d", &["exit 0"]).await;
        if end == "fails" {
            assert_eq!(shop.run_with(&[("migrate", 1)]), [1]);
        }
        while end != "fails" && shop.live("migrate").is_empty() {
            shop.cluster.apply_agent_updates();
            shop.step();
        }
        if end == "is stopped" {
            shop.change("stop shop --force", &[]).await;
        }
        deploy(&mut shop, 3, " --force").await;
        shop.expect("rollback shop --to 2", &["its migration /shop/migrate has not succeeded", "exit 1"])
            .await;
        shop.change("rollback shop", &["restores release 1"]).await;
        assert_eq!(shop.spec("migrate").cmd.as_deref(), Some("migrate 1"), "{end}");
    }
}

#[tokio::test]
async fn rollback_fails_while_a_service_without_data_has_used_up_its_restarts() {
    let mut shop = Shop::new();
    shop.add_services("  api: {image: api, restart: 'no', ports: ['81']}\n");
    for tag in [1, 2] {
        shop.release(tag, "").await;
    }
    shop.end(&shop.live("api")[0], TaskState::Failed, 1);
    let text = shop.follow("rollback shop --timeout 1s", |shop| shop.settle(None)).await;
    assert!(
        text.contains("/shop is not up") && text.contains("/shop/api") && text.ends_with("exit 6"),
        "{text}"
    );
}

#[tokio::test]
async fn rollback_to_the_oldest_listed_release_looks_at_its_other_services() {
    let mut shop = Shop::new();
    for tag in 1..=20 {
        shop.release(tag, "").await;
    }
    shop.change("stop shop/db", &[]).await;
    let text = shop.follow("rollback shop --to 1", |shop| shop.settle(None)).await;
    assert!(text.contains("/shop/db is stopped; 'platformd start"), "{text}");
    shop.expect("rollback shop --to 1", &["has no release 1"]).await;
}
