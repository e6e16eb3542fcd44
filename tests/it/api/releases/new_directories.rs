//! Migrations whose database gets another directory, which may be empty.

use super::*;

const DONE: &str = "{condition: service_completed_successfully}";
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
async fn running_migration_ends_on_the_old_directory_and_runs_again_on_the_new_one() {
    let mut shop = seeding().await;
    shop.edit(2, "DIR=new");
    shop.expect("deploy . --force --yes -d", &["exit 0"]).await;
    shop.pass_with_stops_of(&[]);
    assert_eq!(["seed", "db"].map(|it| shop.is_stopping(it)), [false, false]);
    assert_eq!(shop.run_with(&RUNS), [1, 2]);
    shop.expect("wait shop", &["exit 0"]).await;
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
async fn command_that_moves_only_the_database_waits_for_its_migration() {
    for (code, end) in [(0, "exit 0"), (1, "exit 6")] {
        let mut shop = Shop::new();
        shop.write("shop.json", &json_group("/srv/a").to_string());
        shop.change("deploy shop.json", &[]).await;
        shop.write("shop.json", &json_db("/srv/b").to_string());
        let run = |shop: &mut Shop| assert_eq!(shop.run_with(&[("migrate:1", code)]), [1]);
        let text = shop.follow("deploy shop.json --yes", run).await;
        assert!(text.ends_with(end) && text.contains("/shop/migrate has failed") == (code == 1), "{text}");
    }
}

#[tokio::test]
async fn migrations_run_on_the_new_directory_however_its_release_ends() {
    for end in ["failure", "rollback", "undo", "cancel"] {
        let mut shop = released().await;
        shop.edit(1, "DIR=new\nCACHE=2");
        shop.expect("deploy . --yes -d", &["exit 0"]).await;
        shop.run_until("db");
        assert!(!shop.gate().has_finished(&id("migrate")));
        match end {
            "failure" => shop.settle(Some("cache")),
            "rollback" => shop.change("rollback shop --yes", &["stays in its new directory"]).await,
            "undo" => shop.undo_with("keepWriters=true", 200).await,
            _ => shop.cancel().await,
        }
        shop.run_with(&RUNS);
        assert_eq!(
            ["migrate", "seed"].map(|it| shop.cluster.state.order.runs_of(&id(it)).len()),
            [2, 2],
            "{end}"
        );
        shop.expect("wait shop/seed", &["finished", "exit 0"]).await;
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
        assert!(!shop.gate().has_failed_last_run(&id("migrate")), "{fails}");
    }
}

#[tokio::test]
async fn deploy_repeats_a_migration_that_has_run_before_a_cancelled_move() {
    let mut shop = released().await;
    shop.edit(1, "DIR=new");
    shop.expect("deploy . --yes -d", &["exit 0"]).await;
    shop.cancel().await;
    shop.change("restart shop/migrate", &[]).await;
    shop.expect("deploy . --yes -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&RUNS), [1, 1]);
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
            assert!(!shop.gate().has_failed_last_run(&id("migrate")), "{line} {failing:?}");
        }
    }
}

#[tokio::test]
async fn return_to_a_directory_makes_up_for_the_run_that_it_lacks() {
    let mut shop = released().await;
    shop.edit(1, "DIR=new\nMIGRATE=2");
    shop.change("deploy . --yes", &[]).await;
    shop.expect("rollback shop/db --yes -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate:2", 0), ("seed:1", 0)]), [1, 0]);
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
        deploy(&mut shop, "/srv/b").await;
        assert_eq!(shop.run_with(&RUNS), [0, 0]);
    }
    shop.expect("start shop -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&RUNS), [1, 0]);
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
