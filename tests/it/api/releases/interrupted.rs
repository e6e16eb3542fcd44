//! What commands ask and say before they interrupt a running migration.

use super::lifecycle::migrating_shop;
use super::outcomes::define_in_json;
use super::*;

const ABORT: &str = "/shop/migrate is running, and is stopped before it has finished";

#[tokio::test]
async fn warns_before_a_database_stops_under_its_running_migration() {
    const WARNING: &str = "/shop/db goes down while the migration /shop/migrate is running";
    for (line, warns) in [
        ("stop shop/db --force", true),
        ("restart shop/db --force", true),
        ("update shop/db --image db:2 --force", true),
        ("delete shop/db", true),
        ("restart shop --force", true),
        ("stop shop/web --force", false),
        ("stop shop --force", false),
    ] {
        let mut shop = migrating_shop("").await;
        let text = shop.expect(&format!("{line} -d"), &["exit 0"]).await;
        assert_eq!(text.contains(WARNING), warns, "{line}: {text}");

        let mut shop = Shop::released().await;
        let text = shop.expect(&format!("{line} -d"), &["exit 0"]).await;
        assert!(!text.contains(WARNING), "{line}: {text}");
    }
}

#[tokio::test]
async fn asks_on_a_terminal_before_a_database_goes_down_under_its_running_migration() {
    const WARNING: &str = "/shop/db goes down while the migration /shop/migrate is running";
    let mut shop = migrating_shop("").await;
    let (db, before) = (shop.live("db").remove(0).task.unwrap().id, shop.cluster.state.index);
    if has_programs(&["script"]) {
        for line in
            ["stop shop/db", "scale shop/db 0", "delete shop/db", "restart shop/db", &format!("restart {db}")]
        {
            let text = shop.expect(&format!("tty {line} -d"), &[WARNING, "exit 1"]).await;
            assert_eq!((text.matches("[y/N]").count(), shop.cluster.state.index), (1, before), "{text}");
        }
    }
    shop.expect(&format!("restart {db}"), &[WARNING, "exit 0"]).await;
}

#[tokio::test]
async fn asks_on_a_terminal_before_a_running_migration_is_stopped() {
    const QUESTION: &str = "/shop/migrate is running, and would be interrupted";
    if !has_programs(&["script"]) {
        return;
    }
    for line in [
        "stop shop --force",
        "restart shop --force",
        "delete shop",
        "stop shop/migrate --force",
        "scale shop/migrate 0 --force",
        "restart shop/migrate --force",
        "restart TASK",
        "delete shop/migrate",
    ] {
        let mut shop = migrating_shop("").await;
        let (task, before) = (shop.live("migrate").remove(0).task.unwrap().id, shop.cluster.state.index);
        let line = line.replace("TASK", task.as_str());
        shop.expect(&format!("tty {line} -d"), &[QUESTION, "[y/N]", "exit 1"]).await;
        assert_eq!(shop.cluster.state.index, before, "{line}");
        shop.expect(&format!("tty {line} -d --yes"), &["exit 0"]).await;
        assert_ne!(shop.cluster.state.index, before, "{line}");
    }
    let mut shop = Shop::released().await;
    shop.expect("tty restart shop/migrate -d", &["exit 0"]).await;
}

#[tokio::test]
async fn says_once_that_a_running_migration_is_stopped() {
    for line in [
        "stop shop --force",
        "restart shop --force",
        "delete shop",
        "rollback shop",
        "stop shop/migrate --force",
        "scale shop/migrate 0 --force",
        "restart shop/migrate --force",
        "restart TASK",
        "delete shop/migrate",
    ] {
        let mut shop = migrating_shop("").await;
        let line = line.replace("TASK", shop.live("migrate").remove(0).task.unwrap().id.as_str());
        let text = shop.expect(&format!("{line} -d"), &["exit 0"]).await;
        assert_eq!(text.matches(ABORT).count(), 1, "{line}: {text}");
    }
    for line in ["stop shop/migrate", "delete shop/migrate"] {
        let text = Shop::released().await.expect(&format!("{line} -d"), &["exit 0"]).await;
        assert!(!text.contains(ABORT), "{line}: {text}");
    }
}

#[tokio::test]
async fn says_that_deleting_a_migration_ends_the_wait_for_it() {
    if !has_programs(&["script"]) {
        return;
    }
    let mut shop = migrating_shop("").await;
    for (name, has_waiting) in [("shop/migrate", true), ("shop", false), ("shop/db", false)] {
        let text = shop.expect(&format!("tty delete {name} -d"), &["[y/N]", "exit 1"]).await;
        assert_eq!(text.contains("no longer wait for it"), has_waiting, "{text}");
    }
}

#[tokio::test]
async fn asks_in_a_session_without_a_controlling_terminal() {
    if !has_programs(&["script", "setsid"]) {
        return;
    }
    let mut shop = migrating_shop("").await;
    shop.edit(3, "");
    let before = shop.cluster.state.index;
    for line in ["rollback shop", "deploy . --force"] {
        shop.expect(&format!("tty setsid {line} -d"), &[ABORT, "[y/N]", "exit 1"]).await;
        assert_eq!(shop.cluster.state.index, before, "{line}");
    }
}

#[tokio::test]
async fn group_stops_its_running_migration_first() {
    let mut shop = Shop::at(Level::LATEST);
    define_in_json(&shop, 1);
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    shop.run_until_migration();
    shop.expect("stop shop --force -d", &[ABORT, "exit 0"]).await;
    let plan = &shop.cluster.state.deployments.values().next().unwrap().plan;
    let stopped: Vec<&str> = plan.steps.iter().flat_map(|it| &it.actions).map(|it| it.app.as_str()).collect();
    assert_eq!(stopped, ["/shop/migrate", "/shop/seed", "/shop/web", "/shop/db"]);
}

#[tokio::test]
async fn migration_does_not_go_on_while_a_service_is_slow_to_stop() {
    let mut shop = migrating_shop("").await;
    shop.expect("stop shop --force -d", &[ABORT, "exit 0"]).await;
    (0..10).for_each(|_| shop.step());
    let is_stopping = |service| shop.live(service)[0].task.as_ref().unwrap().is_stopping();
    assert_eq!(["migrate", "db"].map(is_stopping), [true, false]);
}
