//! What commands ask and say before they interrupt a running migration.

use platformd::testkit::simulated_agent_updates;

use super::lifecycle::migrating_shop;
use super::outcomes::define_in_json;
use super::*;

const ABORT: &str = "/shop/migrate is running, and would be stopped before it has finished";

#[tokio::test]
async fn database_stays_until_its_running_migration_has_ended() {
    for line in [
        "stop shop/db --force",
        "restart shop/db --force",
        "update shop/db --image db:2 --force",
        "delete shop/db --yes",
    ] {
        let mut shop = Shop::seeding("").await;
        shop.expect(&format!("unasked {line} -d"), &["exit 0"]).await;
        let db = shop.live("db").remove(0);
        // Longer than any deadline.
        shop.cluster.advance_time(Duration::from_secs(3_600));
        shop.pass_with_stops_of(&[]);
        assert_eq!(["seed", "db"].map(|it| shop.is_stopping(it)), [false, false], "{line}");
        if shop.has("db") {
            shop.expect(
                "explain shop/db",
                &["waits for the run of the migration /shop/seed", "stop --force /shop/seed"],
            )
            .await;
        }
        assert_eq!(shop.run_with(&[("seed:2", 0)]), [1], "{line}");
        assert!(shop.live("db").iter().all(|row| row.id != db.id), "{line}");
    }
}

#[tokio::test]
async fn asks_on_a_terminal_before_a_database_goes_down_under_its_running_migration() {
    const WARNING: &str = "/shop/db would go down while the migration /shop/migrate is running";
    let mut shop = migrating_shop("").await;
    let (db, before) = (shop.live("db").remove(0).task.unwrap().id, shop.cluster.state.index);
    if has_programs(&["script"]) {
        let text = shop.expect(&format!("tty restart {db} -d"), &[WARNING, "exit 1"]).await;
        assert_eq!((text.matches("[y/N]").count(), shop.cluster.state.index), (1, before), "{text}");
    }
    shop.expect(&format!("restart {db}"), &[WARNING, "exit 0"]).await;
}

#[tokio::test]
async fn refuses_to_stop_a_running_migration_without_consent() {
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
        shop.expect(&format!("unasked {line} -d"), &[ABORT, "--yes", "exit 1"]).await;
        assert_eq!(shop.cluster.state.index, before, "{line}");
        shop.expect(&format!("{line} -d --yes"), &["exit 0"]).await;
        assert_ne!(shop.cluster.state.index, before, "{line}");
    }
    Shop::released().await.expect("restart shop/migrate -d", &["exit 0"]).await;
    migrating_shop("").await.expect("unasked delete shop --purge -d", &["exit 0"]).await;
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
    let mut shop = Shop::new();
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
    assert_eq!(["migrate", "db"].map(|it| shop.is_stopping(it)), [true, false]);
}

impl Shop {
    pub(super) fn is_stopping(&self, service: &str) -> bool {
        self.live(service).iter().any(|row| row.task.as_ref().unwrap().is_stopping())
    }

    /// The agent pulls images, and confirms the stop of these services. Nothing else ends.
    pub(super) fn pass_with_stops_of(&mut self, services: &[&str]) {
        for _ in 0..10 {
            self.step();
            let mut updates = simulated_agent_updates(&self.cluster.state, self.cluster.now(), |_| true);
            updates.retain(|update| matches!(update, Command::RecordPull { .. }));
            self.cluster.record(updates);
            for row in services.iter().flat_map(|service| self.live(service)).collect::<Vec<_>>() {
                if row.task.as_ref().unwrap().is_stopping() {
                    self.cluster.report_state(&row.id, TaskState::Killed);
                }
            }
        }
    }

    /// Its second release is running `seed`, which needs two databases only through `migrate`.
    async fn seeding(seed: &str) -> Self {
        let done = "{condition: service_completed_successfully}";
        let mut shop = Self::of(&format!(
            "  db: {{image: 'db:${{DB:-1}}', restart: always, volumes: ['data:/data']}}
  index: {{image: 'index:${{DB:-1}}', restart: always, volumes: ['./index:/index']}}
  migrate: {{image: 'migrate:$TAG', depends_on: [db, index]}}
  seed: {{image: 'seed:$TAG', depends_on: {{migrate: {done}}}, {seed}}}
  web: {{image: 'web:$TAG', restart: always, depends_on: {{seed: {done}}}}}"
        ));
        shop.release(1, "").await;
        shop.begin(2).await;
        while shop.live("seed").is_empty() {
            shop.cluster.apply_agent_updates();
            shop.step();
            assert!(!shop.cluster.state.deployments.is_empty());
        }
        let seed = shop.live("seed").remove(0);
        shop.cluster.report_state(&seed.id, TaskState::Running);
        shop
    }
}

#[tokio::test]
async fn replaced_migration_stops_before_the_databases_that_it_needs() {
    for line in ["restart shop --force", "deploy . --force"] {
        let mut shop = Shop::seeding("").await;
        shop.edit(3, "DB=2");
        let text = shop.expect(&format!("{line} -d"), &["/shop/seed is running", "exit 0"]).await;
        assert!(!text.contains("would go down"), "{line}: {text}");
        shop.pass_with_stops_of(&[]);
        assert_eq!(["seed", "db", "index"].map(|it| shop.is_stopping(it)), [true, false, false], "{line}");
        shop.pass_with_stops_of(&["seed"]);
        assert!(
            shop.is_stopping("db") && shop.is_stopping("index") && shop.live("seed").is_empty(),
            "{line}"
        );
        shop.settle(None);
        shop.expect("wait shop", &["exit 0"]).await;
    }
}

#[tokio::test]
async fn replaced_migration_goes_on_while_its_database_waits_for_an_image() {
    let mut shop = Shop::seeding("").await;
    shop.edit(3, "DB=2");
    shop.expect("deploy . --force -d", &["exit 0"]).await;
    (0..10).for_each(|_| shop.step());
    assert!(!shop.is_stopping("seed") && shop.live("seed").len() == 1);
}

#[tokio::test]
async fn new_migration_does_not_run_beside_an_earlier_one_that_needs_it() {
    let mut shop = Shop::seeding("").await;
    shop.edit(3, "");
    shop.expect("deploy . --force -d", &["exit 0"]).await;
    shop.pass_with_stops_of(&[]);
    assert!(shop.is_stopping("seed") && shop.live("migrate").is_empty());
    shop.pass_with_stops_of(&["seed"]);
    assert_eq!(shop.live("migrate").len(), 1);
}

#[tokio::test]
async fn migration_does_not_start_after_a_cancelled_release_has_stopped_its_earlier_run() {
    for seed in ["", "volumes: ['data:/data']"] {
        let mut shop = Shop::seeding(seed).await;
        shop.edit(3, "DB=2");
        shop.expect("deploy . --force -d", &["exit 0"]).await;
        shop.pass_with_stops_of(&["seed"]);
        shop.cancel().await;
        assert_eq!(shop.run_with(&[("seed:2", 0), ("seed:3", 0)]), [0, 0], "{seed}");
        shop.expect("ps shop", &["failed"]).await;
        shop.expect("wait shop/seed", &["exit 6"]).await;
        shop.expect("explain shop/seed", &["The app has not run", "Check the data"]).await;
        shop.expect("status", &["its last run failed or was aborted"]).await;

        shop.expect("deploy . -d", &["exit 0"]).await;
        assert_eq!(shop.run_with(&[("migrate:3", 0), ("seed:3", 0)]), [1, 1], "{seed}");
        shop.expect("wait shop", &["exit 0"]).await;
    }
}

#[tokio::test]
async fn migration_waits_for_a_database_that_another_command_replaces() {
    for (line, rounds) in [("update shop/db --image db:2", 3), ("restart shop/db", 3), ("restart shop/db", 0)]
    {
        let mut shop = Shop::released().await;
        shop.expect(&format!("{line} -d"), &["exit 0"]).await;
        (0..rounds).for_each(|_| shop.step());
        shop.expect("update shop/web -e X=1 -d", &["exit 0"]).await;
        (0..5).for_each(|_| shop.step());
        assert_eq!(shop.live("migrate"), [], "{line}");
        shop.expect("explain shop/migrate", &["waits for /shop/db"]).await;
        shop.settle(None);
        shop.expect("wait shop", &["exit 0"]).await;
    }
}

#[tokio::test]
async fn group_stops_a_replaced_run_before_its_database() {
    let mut shop = Shop::new();
    define_in_json(&shop, 1);
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    shop.run_until_migration();
    for line in ["restart shop/migrate", "stop shop"] {
        shop.expect(&format!("{line} --force -d"), &["exit 0"]).await;
    }
    shop.pass_with_stops_of(&[]);
    assert_eq!(["migrate", "db"].map(|it| shop.is_stopping(it)), [true, false]);
}

#[tokio::test]
async fn says_that_a_change_of_one_service_cancels_the_release() {
    const WARNING: &str = "this cancels release 2 of /shop before /shop/web runs its new definition";
    for (line, warns) in [
        ("delete shop/migrate", true),
        ("stop shop/migrate --force", true),
        ("restart shop/web --force", false),
        ("restart shop/db", false),
        ("stop shop --force", false),
        ("rollback shop/migrate", false),
    ] {
        let text = migrating_shop("").await.expect(&format!("{line} -d"), &["exit 0"]).await;
        assert_eq!([WARNING, "this cancels"].map(|it| text.contains(it)), [warns; 2], "{line}: {text}");
    }
}

#[tokio::test]
async fn forced_release_from_json_says_that_it_stops_a_migration() {
    let mut shop = Shop::new();
    define_in_json(&shop, 1);
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    shop.run_until_migration();
    define_in_json(&shop, 2);
    for flag in ["--dry-run", "-d"] {
        let text = shop.expect(&format!("deploy shop.json --force {flag}"), &["exit 0"]).await;
        assert_eq!(text.matches(ABORT).count(), 1, "{text}");
    }
}

#[tokio::test]
async fn migrations_that_a_release_takes_over_are_rolled_back_with_it() {
    let mut shop = Shop::seeding("").await;
    shop.settle(None);
    shop.begin(3).await;
    shop.run_until_migration();
    shop.edit(3, "DB=2");
    shop.expect("deploy . --force -d", &["exit 0"]).await;
    assert_eq!(
        shop.run_with(&[("migrate:3", 1), ("migrate:2", 0), ("seed:2", 0), ("seed:3", 0)]),
        [1, 0, 0, 0]
    );
    let images = ["migrate", "seed", "web"].map(|it| shop.spec(it).image().unwrap().to_owned());
    assert_eq!(images, ["migrate:2", "seed:2", "web:2"]);
}

#[tokio::test]
async fn database_outlasts_its_migration_even_if_their_stop_is_cancelled() {
    let mut shop = migrating_shop("").await;
    shop.expect("stop shop --force -d", &[ABORT, "exit 0"]).await;
    shop.cancel().await;
    shop.pass_with_stops_of(&[]);
    assert_eq!(["migrate", "db"].map(|it| shop.is_stopping(it)), [true, false]);
    shop.pass_with_stops_of(&["migrate"]);
    assert!(shop.is_stopping("db"));
}
