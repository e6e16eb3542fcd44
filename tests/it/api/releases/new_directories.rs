//! Migrations whose database gets another directory, which may be empty.

use super::*;

const DONE: &str = "{condition: service_completed_successfully}";
const WARNING: &str = "/shop/migrate does not run on the new directory of /shop/db";
const NOT_RUN: &str = "it has not run since a service that it needs got another directory";
const RUNS: [(&str, i32); 2] = [("migrate:1", 0), ("seed:1", 0)];

fn define(shop: &Shop) {
    shop.define(&format!(
        "  db: {{image: 'db:${{DB:-1}}', restart: always, volumes: ['./${{DIR:-old}}:/data', '/srv/dumps:/dumps:${{DUMPS:-ro}}']}}
  cache: {{image: 'cache:${{CACHE:-1}}', restart: always}}
  migrate: {{image: 'migrate:${{MIGRATE:-1}}', depends_on: [db]}}
  seed: {{image: 'seed:1', depends_on: {{migrate: {DONE}}}}}
  web: {{image: 'web:$TAG', restart: always, depends_on: {{seed: {DONE}}}}}"
    ));
}

fn json_db(path: &str) -> Value {
    let volumes = json!([{"containerPath": "/data", "hostPath": path, "mode": "RW"}]);
    json!({"id": "/shop/db", "container": {"docker": {"image": "db:1"}, "volumes": volumes}})
}

fn json_group(path: &str) -> Value {
    let migrate = json!({"id": "migrate", "container": {"docker": {"image": "migrate:1"}},
        "completion": "required", "dependencies": ["db"]});
    json!({"id": "/shop", "apps": [json_db(path), migrate]})
}

async fn released() -> Shop {
    let mut shop = Shop::new();
    define(&shop);
    shop.release(1, "").await;
    shop
}

/// Its second release is running `seed`.
async fn seeding() -> Shop {
    let mut shop = released().await;
    shop.begin(2).await;
    shop.run_until("seed");
    shop
}

impl Shop {
    /// Returns when a task of the service's current definition runs.
    pub(super) fn run_until(&mut self, service: &str) {
        loop {
            self.step();
            let live = self.live(service);
            if let Some(row) = live.iter().find(|row| !self.cluster.state.is_outdated(row)) {
                self.cluster.report_state(&row.id, TaskState::Running);
                return;
            }
            self.cluster.apply_agent_updates();
            assert!(!self.cluster.state.deployments.is_empty());
        }
    }
}

#[tokio::test]
async fn migrations_run_again_when_their_database_gets_a_new_directory() {
    for (variables, runs) in [("DIR=new", 1), ("DB=2", 0), ("DUMPS=rw", 0)] {
        let mut shop = released().await;
        shop.edit(1, variables);
        let text = shop.expect("deploy . --dry-run", &["exit 0"]).await;
        assert_eq!(
            text.matches("runs again, since it has not run on the new directory").count(),
            2 * runs,
            "{text}"
        );
        // A repeated request follows the first one.
        for _ in 0..2 {
            shop.expect("deploy . --force --yes -d", &["exit 0"]).await;
        }
        assert_eq!(shop.run_with(&RUNS), [runs; 2], "{variables}");
        shop.expect("wait shop", &["exit 0"]).await;
        shop.expect("deploy . --dry-run --exit-code", &["exit 0"]).await;
    }
}

#[tokio::test]
async fn running_migration_starts_over_if_its_work_would_not_count() {
    for (tag, variables, migrate) in [(2, "DIR=new", 1), (3, "DIR=new", 1), (3, "MIGRATE=2", 2)] {
        let mut shop = seeding().await;
        let seed = shop.live("seed").remove(0);
        shop.edit(tag, variables);
        let abort = "/shop/seed is running, and would be stopped before it has finished";
        shop.expect("deploy . --force --yes -d", &[abort, "exit 0"]).await;
        shop.pass_with_stops_of(&[]);
        assert!(shop.is_stopping("seed") && !shop.is_stopping("db"), "{variables}");
        shop.cluster.report_state(&seed.id, TaskState::Killed);
        assert_eq!(
            shop.run_with(&[(&format!("migrate:{migrate}"), 0), ("seed:1", 0)]),
            [1, 1],
            "{variables}"
        );
        shop.expect("wait shop", &["exit 0"]).await;
    }
}

#[tokio::test]
async fn running_migration_goes_on_if_it_would_not_run_again() {
    for (tag, variables) in [(2, "MIGRATE=2"), (3, "DB=2")] {
        let mut shop = seeding().await;
        shop.edit(tag, variables);
        let text = shop.expect("deploy . --force --yes -d", &["exit 0"]).await;
        shop.pass_with_stops_of(&[]);
        assert!(!text.contains("is running") && !shop.is_stopping("seed"), "{variables}: {text}");
    }
}

#[tokio::test]
async fn migration_that_a_request_leaves_out_is_failed_until_it_has_run() {
    let mut shop = Shop::new();
    for (file, runs) in [
        (json_group("/srv/a"), 1),
        (json_group("/srv/b"), 1),
        (json_db("/srv/c"), 0),
        (json_group("/srv/c"), 1),
    ] {
        shop.write("shop.json", &file.to_string());
        let text = shop.expect("deploy shop.json --yes -d", &["exit 0"]).await;
        assert_eq!((shop.run_with(&RUNS)[0], text.contains(WARNING)), (runs, runs == 0), "{text}");
        for (line, report) in [("ps shop", "failed"), ("status", NOT_RUN), ("wait shop/migrate", NOT_RUN)] {
            let text = shop.expect(line, &[]).await;
            assert_eq!(text.contains(report), runs == 0, "{line}: {text}");
        }
    }
}

#[tokio::test]
async fn migration_does_not_count_as_done_if_a_rollback_leaves_the_new_directory() {
    for end in ["failure", "rollback", "undo"] {
        let mut shop = released().await;
        shop.edit(1, "DIR=new\nCACHE=2");
        shop.expect("deploy . --yes -d", &["exit 0"]).await;
        shop.run_until("db");
        match end {
            "failure" => shop.settle(Some("cache")),
            "rollback" => shop.change("rollback shop --yes", &["stays in its new directory"]).await,
            _ => shop.undo_with("keepWriters=true", 200).await,
        }
        assert_eq!(shop.run_with(&RUNS), [0, 0], "{end}");
        shop.expect("wait shop/migrate", &["exit 6"]).await;
        shop.expect("explain shop/migrate", &["another directory, on which it has not run"]).await;

        shop.edit(1, "DIR=new");
        shop.expect("deploy . --yes -d", &["exit 0"]).await;
        assert_eq!(shop.run_with(&RUNS), [1, 1], "{end}");
        shop.expect("wait shop", &["exit 0"]).await;
    }
}

#[tokio::test]
async fn migration_counts_as_done_if_its_database_returns_to_the_earlier_directory() {
    for fails in [true, false] {
        let mut shop = released().await;
        shop.edit(2, "DIR=new");
        shop.expect("deploy . --yes -d", &["exit 0"]).await;
        shop.settle(fails.then_some("db"));
        if !fails {
            shop.change("rollback shop --include db --yes", &[]).await;
        }
        assert_eq!(shop.spec("web").image(), Some("web:1"));
        assert!(!shop.cluster.state.has_failed_last_run(&id("migrate")), "{fails}");
    }
}

#[tokio::test]
async fn next_deploy_runs_the_migrations_that_a_cancelled_release_has_left() {
    for first in ["DIR=new", "DIR=new\nMIGRATE=2"] {
        let mut shop = released().await;
        shop.edit(1, first);
        shop.expect("deploy . --yes -d", &["exit 0"]).await;
        shop.run_until("db");
        shop.cancel().await;
        assert_eq!(shop.run_with(&RUNS), [0, 0], "{first}");
        shop.edit(1, "DIR=new");
        shop.expect("deploy . --yes -d", &["exit 0"]).await;
        assert_eq!(shop.run_with(&RUNS), [1, 1], "{first}");
    }
}

#[tokio::test]
async fn deploy_repeats_a_migration_that_has_run_before_a_cancelled_move() {
    let mut shop = released().await;
    shop.edit(1, "DIR=new");
    shop.expect("deploy . --yes -d", &["exit 0"]).await;
    shop.cancel().await;
    shop.change("restart shop/migrate", &[]).await;
    shop.expect("deploy . --yes -d", &["/shop/migrate runs again", "exit 0"]).await;
    assert_eq!(shop.run_with(&RUNS), [1, 1]);
}

#[tokio::test]
async fn rollback_of_a_database_into_a_directory_without_a_run_warns() {
    let mut shop = released().await;
    shop.edit(1, "DIR=new");
    shop.expect("deploy . --yes -d", &["exit 0"]).await;
    let version = shop.cluster.state.apps.get(&id("db")).unwrap().version;
    shop.undo().await;
    shop.change(&format!("rollback shop/db --to {version} --yes"), &[WARNING]).await;
    assert!(!shop.expect("rollback shop/db --yes -d", &["exit 0"]).await.contains(WARNING));
}

#[tokio::test]
async fn return_to_a_migrated_directory_runs_nothing() {
    for line in ["rollback shop/db --yes", "rollback shop --include db --yes", "deploy . --yes"] {
        for failing in [None, Some("cache")] {
            let mut shop = released().await;
            shop.edit(1, "DIR=new\nCACHE=2");
            shop.expect("deploy . --yes -d", &["exit 0"]).await;
            shop.run_until("db");
            shop.settle(failing);
            shop.edit(1, "");
            let text = shop.expect(&format!("{line} -d"), &["exit 0"]).await;
            assert!(!text.contains("new directory of"), "{line}: {text}");
            assert_eq!(shop.run_with(&RUNS), [0, 0], "{line} {failing:?}");
            assert!(!shop.cluster.state.has_failed_last_run(&id("migrate")), "{line} {failing:?}");
        }
    }
}

#[tokio::test]
async fn return_to_a_directory_shows_the_run_that_it_lacks() {
    for (is_aborted, lacking) in [(true, "seed"), (false, "migrate")] {
        let mut shop = if is_aborted { seeding().await } else { released().await };
        shop.edit(2, if is_aborted { "DIR=new" } else { "DIR=new\nMIGRATE=2" });
        shop.expect("deploy . --force --yes -d", &["exit 0"]).await;
        shop.pass_with_stops_of(&["seed"]);
        shop.settle(None);
        shop.change(
            "rollback shop/db --yes",
            &[&format!("/shop/{lacking} does not run on the new directory")],
        )
        .await;
        let failed = ["migrate", "seed"].map(|it| shop.cluster.state.has_failed_last_run(&id(it)));
        assert_eq!(failed, [!is_aborted, is_aborted]);
    }
}

#[tokio::test]
async fn migrations_run_again_when_a_deleted_database_returns_in_a_new_directory() {
    for (variables, runs) in [("DIR=new", 1), ("", 0)] {
        let mut shop = released().await;
        shop.change("delete shop/db", &[]).await;
        shop.edit(1, variables);
        shop.expect("deploy . --yes -d", &["exit 0"]).await;
        assert_eq!(shop.run_with(&RUNS), [runs; 2], "{variables}");
    }
}

#[tokio::test]
async fn asks_on_a_terminal_before_a_database_leaves_its_directory() {
    if !has_programs(&["script"]) {
        return;
    }
    let mut shop = released().await;
    let before = shop.cluster.state.index;
    shop.edit(1, "DIR=copy");
    shop.expect("tty deploy . -d", &["without its data in 'local-old'", "[y/N]", "exit 1"]).await;
    assert_eq!(shop.cluster.state.index, before);
}

#[tokio::test]
async fn migration_does_not_run_while_its_moved_database_is_stopped() {
    let mut shop = Shop::new();
    let deploy = async |shop: &mut Shop, path: &str| {
        shop.write("shop.json", &json_group(path).to_string());
        shop.expect("deploy shop.json --yes -d", &["exit 0"]).await
    };
    deploy(&mut shop, "/srv/a").await;
    shop.settle(None);
    shop.change("stop shop", &[]).await;
    for _ in 0..2 {
        assert!(deploy(&mut shop, "/srv/b").await.contains(WARNING));
        assert_eq!(shop.run_with(&RUNS), [0, 0]);
    }
    shop.change("start shop", &[WARNING]).await;
    shop.expect("wait shop/migrate", &[NOT_RUN, "exit 6"]).await;
}

#[tokio::test]
async fn new_version_is_warned_of_a_missing_run_unless_the_database_goes_back() {
    for (line, warns) in [("update shop/web -e X=1 --yes", true), ("deploy . --yes", false)] {
        let mut shop = released().await;
        shop.edit(1, "DIR=new\nCACHE=2");
        shop.expect("deploy . --yes -d", &["exit 0"]).await;
        shop.run_until("db");
        shop.settle(Some("cache"));
        shop.edit(2, "");
        let text = shop.expect(&format!("{line} -d"), &["exit 0"]).await;
        assert_eq!(
            text.contains("/shop/migrate has failed, and does not run again"),
            warns,
            "{line}: {text}"
        );
    }
}

#[tokio::test]
async fn app_that_is_no_migration_any_more_lacks_no_run() {
    let mut shop = Shop::new();
    let mut service = json_group("/srv/b");
    service["apps"][1].as_object_mut().unwrap().remove("completion");
    for file in [json_group("/srv/a"), json_db("/srv/b"), service] {
        shop.write("shop.json", &file.to_string());
        shop.change("deploy shop.json --yes", &[]).await;
    }
    shop.expect("deploy shop.json --dry-run --exit-code", &["exit 0"]).await;
}
