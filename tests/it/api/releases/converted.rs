//! Earlier versions of databases and migrations, on data that later ones have changed.

use super::cancelled::shop_before_migration;
use super::lifecycle::migrating_shop;
use super::*;

const WARNING: &str = "/shop/migrate runs in an earlier version than the one that last ran on its data";

impl Shop {
    pub(super) fn run_until_migration(&mut self) {
        while self.live("migrate").is_empty() {
            self.cluster.apply_agent_updates();
            self.step();
        }
    }

    async fn warns(&mut self, line: &str) -> bool {
        let text = self.expect(&format!("{line} -d"), &["exit 0"]).await;
        self.settle(None);
        text.contains(WARNING)
    }
}

#[tokio::test]
async fn rollback_of_a_database_skips_no_kept_version_after_a_repeated_definition() {
    let mut shop = Shop::released().await;
    shop.edit(1, "DB=3");
    shop.expect("deploy . -d", &["exit 0"]).await;
    shop.settle(Some("db"));
    shop.edit(2, "DB=2");
    shop.expect("deploy . -d", &["exit 0"]).await;
    shop.settle(Some("migrate"));
    shop.release(3, "DB=3").await;
    shop.change("rollback shop/db", &["the earlier version may be unable to read it"]).await;
    assert_eq!(shop.spec("db").image(), Some("db:2"));
}

#[tokio::test]
async fn repeated_rollback_does_not_return_to_the_kept_version_that_it_has_undone() {
    for variables in ["DB=2", "DB=2\nDB_PASSWORD=two"] {
        let mut shop = Shop::released().await;
        shop.edit(2, variables);
        shop.expect("deploy . -d", &["exit 0"]).await;
        shop.settle(Some("migrate"));
        shop.change("rollback shop/db", &["back to version"]).await;
        shop.change("rollback shop/db", &["already rolled back"]).await;
        assert_eq!(shop.spec("db").image(), Some("db:1"));
    }
}

#[tokio::test]
async fn undo_keeps_a_database_that_was_ready_if_it_is_asked_to() {
    for (query, was_ready, image) in [
        ("keepWriters=true&include=/shop/web", true, "db:2"),
        ("keepWriters=true&include=/shop/db", true, "db:1"),
        ("keepWriters=true", false, "db:1"),
        ("", true, "db:1"),
    ] {
        let mut shop = shop_before_migration().await;
        if was_ready {
            shop.run_until_migration();
        }
        let db = shop.started("db");
        shop.undo_with(query, 200).await;
        let images = ["db", "migrate", "web"].map(|it| shop.spec(it).image().unwrap().to_owned());
        assert_eq!(images, [image, "web:1", "web:1"], "{query}");
        assert!(image == "db:1" || shop.started("db") == db, "the database has restarted");
    }
}

/// Its second release has placed the instance of the database that is returned.
async fn shop_with_new_database() -> (Shop, InstanceId) {
    shop_with_new_database_and("web:$TAG").await
}

pub(super) async fn shop_with_new_database_and(web_image: &str) -> (Shop, InstanceId) {
    let mut shop = Shop::of(&format!(
        "  db: {{image: 'db:$TAG', restart: always, volumes: ['data:/data'], healthcheck: {{test: 'true'}}}}
  web: {{image: '{web_image}', restart: always, depends_on: {{db: {{condition: service_healthy}}}}}}"
    ));
    shop.release(1, "").await;
    shop.begin(2).await;
    let db = await_new_instance(&mut shop, "db");
    (shop, db)
}

fn await_new_instance(shop: &mut Shop, service: &str) -> InstanceId {
    loop {
        if let Some(new) = shop.live(service).into_iter().find(|row| !shop.cluster.state.is_outdated(row)) {
            return new.id;
        }
        shop.cluster.apply_agent_updates();
        shop.step();
    }
}

#[tokio::test]
async fn database_that_a_rollback_has_let_convert_its_data_stays_upgraded() {
    for is_undone in [true, false] {
        let (mut shop, db) = shop_with_new_database().await;
        shop.cluster.start_unready(&db);
        if is_undone {
            shop.undo_with("keepWriters=true", 200).await;
        } else {
            shop.change("rollback shop", &[]).await;
        }
        assert_eq!((shop.started("db"), shop.spec("web").image()), (vec![db.clone()], Some("web:1")));

        shop.cluster.report_state(&db, TaskState::Failed);
        shop.run_with(&[]);
        shop.begin(3).await;
        shop.settle(Some("db"));
        assert_eq!(shop.spec("db").image(), Some("db:2"), "{is_undone}");
    }
}

#[tokio::test]
async fn rollback_shows_the_database_that_it_waits_for() {
    let (mut shop, db) = shop_with_new_database().await;
    shop.cluster.start_unready(&db);
    let text = shop.follow("rollback shop --timeout 1s", Shop::step).await;
    assert!(text.contains("/shop/db: 0 of 1 instances ready") && text.ends_with("exit 6"), "{text}");

    // The web app is back already, and only the database is left.
    let text = shop.expect("rollback shop/db -d", &["back to version", "exit 0"]).await;
    assert!(!text.contains("/shop/web"), "{text}");
}

#[tokio::test]
async fn does_not_suggest_a_rollback_that_is_already_running() {
    for command in ["rollback shop --include db", "rollback shop/db"] {
        let (mut shop, _) = shop_with_new_database().await;
        let fail_restored = |shop: &mut Shop| loop {
            if let Some(db) = shop.live("db").into_iter().find(|it| !shop.cluster.state.is_outdated(it)) {
                return shop.end(&db, TaskState::Failed, 1);
            }
            shop.cluster.apply_agent_updates();
            shop.step();
        };
        let text = shop.follow(&format!("{command} --timeout 1s"), fail_restored).await;
        assert!(text.contains("/shop/db: is down: this version has worked before"), "{text}");
        assert!(text.contains("deploy one that can read it") && !text.contains("goes back now"), "{text}");
    }
}

#[tokio::test]
async fn undo_takes_back_a_database_only_until_its_task_is_launched() {
    for (mut shop, image) in
        [(shop_before_migration().await, "db:1"), (shop_with_new_database().await.0, "db:2")]
    {
        shop.undo_with("keepWriters=true", 200).await;
        assert_eq!(shop.spec("db").image(), Some(image));
    }
}

#[tokio::test]
async fn undo_finishes_the_upgrade_of_a_kept_app_outside_a_project() {
    let mut shop = Shop::new();
    let define = |shop: &Shop, tag: u32| {
        let volume = json!({"containerPath": "/data", "hostPath": "/srv/db", "mode": "RW"});
        let db = json!({
            "id": "db", "instances": 3, "upgradeStrategy": {"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0},
            "container": {"docker": {"image": format!("db:{tag}")}, "volumes": [volume]},
        });
        let web = json!({"id": "web", "cmd": format!("web {tag}"), "dependencies": ["db"]});
        shop.write("shop.json", &json!({"id": "/shop", "apps": [db, web]}).to_string());
    };
    define(&shop, 1);
    shop.change("deploy shop.json", &[]).await;
    define(&shop, 2);
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    while !shop.cluster.state.was_new_instance_ready(&id("db")) {
        shop.step();
        shop.cluster.apply_agent_updates();
    }
    assert!(shop.cluster.state.has_outdated_instances(&id("db")));
    shop.undo_with("keepWriters=true", 200).await;
    assert_eq!(shop.spec("db").image(), Some("db:2"));
    assert!(!shop.cluster.state.has_outdated_instances(&id("db")));
}

#[tokio::test]
async fn undo_keeps_a_new_database_that_has_started() {
    let mut shop = Shop::new();
    shop.begin(1).await;
    shop.run_until_migration();
    let db = shop.started("db");
    shop.undo_with("keepWriters=true", 200).await;
    assert_eq!((shop.started("db"), shop.has("migrate"), shop.has("web")), (db, false, false));
}

#[tokio::test]
async fn undo_changes_nothing_if_a_parameter_is_invalid() {
    for (query, status) in [
        ("keepWriters=true&include=/Shop/d_b", 400),
        ("keepWriters=true&include=db", 422),
        ("keepWriters=1", 400),
        ("keepWriters", 400),
    ] {
        let mut shop = shop_before_migration().await;
        shop.undo_with(query, status).await;
        assert_eq!(shop.spec("web").image(), Some("web:2"));
    }
}

#[tokio::test]
async fn migration_that_is_older_than_its_data_runs_only_if_it_is_restarted() {
    let mut shop = Shop::released().await;
    shop.release(2, "").await;
    for command in ["rollback shop", "update shop/web -e X=1", "stop shop/migrate", "start shop/migrate"] {
        shop.change(command, &[]).await;
        assert_eq!(shop.started("migrate"), [], "{command}");
    }
    assert!(shop.warns("restart shop/migrate").await);
    assert_eq!(shop.started("migrate").len(), 1);
    assert!(!shop.warns("deploy .").await);
}

#[tokio::test]
async fn warns_after_a_failed_migration_and_of_earlier_files() {
    for command in ["deploy .", "deploy . --dry-run"] {
        let mut shop = migrating_shop("").await;
        shop.settle(Some("migrate"));
        shop.edit(1, "");
        assert!(shop.warns(command).await, "{command}");
    }
}

#[tokio::test]
async fn does_not_warn_if_the_later_migration_never_ran() {
    let mut shop = shop_before_migration().await;
    shop.settle(Some("db"));
    assert!(!shop.warns("update shop/web -e X=1").await);
}

#[tokio::test]
async fn warns_if_the_later_migration_is_still_running() {
    let mut shop = migrating_shop("").await;
    shop.cluster.start_unready(&shop.live("migrate")[0].id);
    shop.edit(1, "");
    assert!(shop.warns("deploy . --force").await);
}

#[tokio::test]
async fn an_updated_migration_is_as_old_as_its_image() {
    let mut shop = Shop::released().await;
    shop.release(2, "").await;
    shop.change("rollback shop", &[]).await;
    assert!(shop.warns("update shop/migrate -e X=1").await);
    assert!(!shop.warns("deploy .").await);
}

#[tokio::test]
async fn warns_of_each_request_that_downgrades_a_database() {
    for (command, is_downgrade) in [
        ("rollback shop/db", true),
        ("rollback shop --include db", true),
        ("deploy .", true),
        ("update shop/db --image db:1", true),
        ("update shop/db --image db:3", false),
        ("update shop/db -e X=1", false),
        ("rollback shop", false),
    ] {
        let mut shop = Shop::released().await;
        shop.release(2, "DB=2").await;
        shop.edit(1, "");
        let text = shop.expect(&format!("{command} -d"), &["exit 0"]).await;
        assert_eq!(text.contains("may be unable to read it"), is_downgrade, "{command}: {text}");
    }
}

#[tokio::test]
async fn undo_asks_before_it_stops_a_migration_and_names_the_database_that_it_keeps() {
    let mut shop = shop_before_migration().await;
    shop.run_until_migration();
    let deployment = &shop.cluster.state.deployments.values().next().unwrap().id;
    let undo = format!("/v2/deployments/{deployment}?keepWriters=true");
    let refusal = shop.api().delete(&undo).await.expect_status(422);
    assert!(refusal.text.contains("/shop/migrate is running, and would be stopped"), "{}", refusal.text);
    let response = shop.api().delete(&format!("{undo}&accept=interruptsMigration")).await;
    assert!(response.header("warning").contains("/shop/db is not rolled back"), "{:?}", response.headers);
}

#[tokio::test]
async fn does_not_warn_of_a_database_whose_upgrade_has_not_begun() {
    for command in ["rollback shop", "rollback shop/db", "deploy . --force"] {
        let mut shop = shop_before_migration().await;
        shop.edit(1, "");
        let text = shop.expect(&format!("{command} -d"), &["exit 0"]).await;
        assert!(!text.contains("may be unable to read it"), "{command}: {text}");
    }
}

#[tokio::test]
async fn database_that_becomes_ready_after_a_cancel_stays_upgraded_although_it_has_crashed() {
    let (mut shop, db) = shop_with_new_database().await;
    shop.cancel().await;
    shop.cluster.report_state(&db, TaskState::Failed);
    shop.run_with(&[]);
    shop.begin(3).await;
    shop.settle(Some("db"));
    assert_eq!(shop.spec("db").image(), Some("db:2"));
}

#[tokio::test]
async fn status_reports_a_database_that_its_upgrade_leaves_down() {
    const DOWN: &str =
        "db: 1 desired, 1 not healthy; is down, since its upgrade has had no ready instance for 1 min";
    for is_rolled_back in [false, true] {
        let (mut shop, db) = shop_with_new_database().await;
        shop.cluster.start_unready(&db);
        if is_rolled_back {
            shop.expect("rollback shop -d", &["exit 0"]).await;
        }
        for is_late in [false, true] {
            shop.cluster.advance_time(Duration::from_secs(35));
            shop.cluster.record(Vec::new());
            shop.step();
            let text = shop.expect("status shop", &["exit 0"]).await;
            assert_eq!(text.contains(DOWN), is_late, "{text}");
        }
        shop.expect("volumes backup-to --off", &["exit 0"]).await;
        let problems = shop.api().get("/v1/status").await.json()["problems"].clone();
        assert_eq!((&problems[0]["code"], &problems[1]), (&json!("app_down"), &Value::Null), "{problems}");
        assert_ne!(problems[0]["isTransient"], true);

        shop.run_with(&[]);
        assert!(!shop.expect("status shop", &["exit 0"]).await.contains("Needs attention"));
    }
}

#[tokio::test]
async fn status_counts_the_down_apps_that_it_does_not_list() {
    let service = |at: u32| {
        format!(
            "  db{at}: {{image: 'db:$TAG', restart: always, volumes: ['./{at}:/data'], healthcheck: {{test: 'true'}}}}\n"
        )
    };
    let mut shop = Shop::of(&(0..22).map(service).collect::<String>());
    shop.release(1, "").await;
    shop.begin(2).await;
    for at in 0..22 {
        let db = await_new_instance(&mut shop, &format!("db{at}"));
        shop.cluster.start_unready(&db);
    }
    shop.cluster.advance_time(Duration::from_secs(70));
    shop.cluster.record(Vec::new());
    let status = shop.api().get("/v1/status").await.json();
    assert_eq!(
        (&status["problems"][19]["code"], &status["problemsLeftOut"]),
        (&json!("app_down"), &json!(2))
    );
}

#[tokio::test]
async fn status_does_not_report_a_long_migration_as_down() {
    // Most apps from JSON have a port by default.
    let mut shop = Shop::of(
        "  migrate: {image: 'migrate:$TAG', ports: ['9000'], x-platformd: {upgradeStrategy: {deadlineSeconds: 600}}}
  web: {image: 'web:$TAG', restart: always, depends_on: {migrate: {condition: service_completed_successfully}}}",
    );
    shop.release(1, "").await;
    // No finished instance is left that would count as ready.
    shop.change("stop shop/migrate", &[]).await;
    shop.begin(2).await;
    shop.run_until_migration();
    shop.cluster.start_unready(&shop.live("migrate")[0].id);
    shop.cluster.advance_time(Duration::from_secs(70));
    shop.cluster.record(Vec::new());
    let text = shop.expect("status shop", &["deploying", "exit 0"]).await;
    assert!(!text.contains("is down"), "{text}");
}
