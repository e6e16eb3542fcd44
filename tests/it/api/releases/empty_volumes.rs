//! Migrations whose database starts with an empty volume in place of the one that they have run on.

use platformd::state::InstanceRow;
use platformd::testkit::simulated_agent_updates;

use super::*;

const RUNS: [(&str, i32); 2] = [("migrate:1", 0), ("seed:1", 0)];

fn app(id: &str, dependencies: &[&str]) -> Value {
    let name = id.rsplit('/').next().unwrap();
    let mut app = json!({"id": id, "container": {"type": "DOCKER", "docker": {"image": format!("{name}:1")}},
        "instances": 1, "dependencies": dependencies});
    match name {
        "db" | "cache" => {
            app["container"]["volumes"] =
                json!([{"containerPath": "data", "mode": "RW", "persistent": {"size": 10}}]);
        }
        "migrate" | "seed" => app["completion"] = json!("required"),
        _ => {}
    }
    app
}

fn plain_apps() -> Vec<Value> {
    vec![
        app("/shop/db", &[]),
        app("/shop/migrate", &["/shop/db"]),
        app("/shop/seed", &["/shop/migrate"]),
        app("/shop/web", &["/shop/seed"]),
    ]
}

async fn from_json(apps: &[Value]) -> Shop {
    let mut shop = Shop::new();
    shop.write("shop.json", &json!(apps).to_string());
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&RUNS)[0], 1);
    shop
}

async fn from_compose() -> Shop {
    let done = "{condition: service_completed_successfully}";
    let mut shop = Shop::of(&format!(
        "  db: {{image: 'db:1', restart: always, volumes: ['data:/data']}}
  migrate: {{image: 'migrate:1', depends_on: [db]}}
  seed: {{image: 'seed:1', depends_on: {{migrate: {done}}}}}
  web: {{image: 'web:$TAG', restart: always, depends_on: {{seed: {done}}}}}"
    ));
    shop.release(1, "").await;
    let volume = shop.cluster.state.persistent_volumes(None).remove(0);
    crate::volume_jobs::report(&mut shop.cluster, "a1", &[&volume.instance]);
    shop
}

impl Shop {
    async fn purge(&mut self) {
        let volume = self.cluster.state.persistent_volumes(None).remove(0);
        self.expect(&format!("volumes purge {} --yes", volume.instance), &["exit 0"]).await;
    }

    /// The tasks of the other services stay as they are.
    fn step_with_agent_updates_for(&mut self, service: &str) {
        self.step();
        let before = self.cluster.state.clone();
        let is_own = |update: &Command| match update {
            Command::RecordStatuses { statuses, .. } => {
                before.task(&statuses[0].0).unwrap().0.app == id(service)
            }
            _ => true,
        };
        for update in
            simulated_agent_updates(&before, self.cluster.now(), |_| true).into_iter().filter(is_own)
        {
            self.cluster.record(vec![update]);
        }
    }

    async fn wipe(&mut self) {
        let (api, task) = (self.api(), self.live("db").remove(0).task.unwrap().id);
        api.delete(&format!("/v2/apps/shop/db/tasks/{task}?wipe=true")).await.expect_status(200);
        self.cluster.state = (*api.state()).clone();
    }
}

#[tokio::test]
async fn migrations_run_again_when_a_deleted_database_returns_without_its_volume() {
    let mut shop = from_json(&plain_apps()).await;
    for _ in 0..2 {
        shop.change("delete shop/db", &[]).await;
        assert_eq!(shop.run_with(&RUNS), [0, 0]);

        shop.expect("deploy shop.json -d", &["exit 0"]).await;
        assert_eq!(shop.run_with(&RUNS), [1, 1]);
        shop.expect("wait shop", &["exit 0"]).await;
        shop.expect("deploy shop.json --dry-run --exit-code", &["exit 0"]).await;
    }
}

#[tokio::test]
async fn migration_waits_for_its_deleted_database_and_runs_when_that_returns() {
    let mut apps = plain_apps();
    apps[1]["upgradeStrategy"] = json!({"maxAttempts": 1});
    let mut shop = from_json(&apps).await;
    shop.change("stop shop/db", &[]).await;
    shop.purge().await;
    shop.expect("delete shop/db --yes -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate:1", 1), ("seed:1", 0)]), [0, 0]);
    shop.write("db.json", &apps[0].to_string());
    shop.expect("deploy db.json -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&RUNS), [1, 1]);
}

#[tokio::test]
async fn migrations_of_a_project_run_again_only_if_its_volume_is_gone() {
    for (end, tag) in [("kept", 1), ("purged", 1), ("expired", 1), ("purged", 2)] {
        let mut shop = from_compose().await;
        shop.change("delete shop/db", &[]).await;
        match end {
            "purged" => shop.purge().await,
            "expired" => crate::volume_jobs::report(&mut shop.cluster, "a1", &[]),
            _ => {}
        }
        assert_eq!(shop.run_with(&RUNS), [0, 0], "{end}");
        shop.begin(tag).await;
        assert_eq!(shop.run_with(&RUNS), [usize::from(end != "kept"); 2], "{end} {tag}");
    }
}

#[tokio::test]
async fn stopped_project_migrates_its_empty_volume_before_its_services_start() {
    for mut shop in [from_json(&plain_apps()).await, from_compose().await] {
        shop.change("stop shop", &[]).await;
        shop.purge().await;
        assert_eq!(shop.run_with(&RUNS), [0, 0]);
        shop.expect("ps shop/seed", &["1 instance pending"]).await;
        shop.expect("explain shop/seed", &["1 pending"]).await;
        shop.expect("wait shop", &["/shop/db is stopped; 'platformd start /shop'", "exit 6"]).await;
        shop.expect("start shop -d", &["exit 0"]).await;
        shop.run_until("seed");
        assert_eq!((shop.live("db").len(), shop.live("web").len()), (1, 0));
        assert_eq!(shop.run_with(&RUNS), [0, 1]);
        assert_eq!(shop.live("web").len(), 1);
    }
}

#[tokio::test]
async fn migration_is_not_finished_while_it_waits_for_its_wiped_database() {
    let mut shop = from_json(&plain_apps()).await;
    shop.wipe().await;
    shop.expect("ps shop/seed", &["1 instance pending"]).await;
    shop.expect("explain shop/seed", &["1 pending", "waits for /shop/db"]).await;
    shop.expect("wait shop/seed --timeout 1s", &["not done after 1 s", "exit 6"]).await;
    assert_eq!(shop.run_with(&RUNS), [1, 1]);
    shop.expect("wait shop/seed", &["exit 0"]).await;
}

#[tokio::test]
async fn run_that_has_begun_before_a_wipe_does_not_count() {
    for is_first_deployment in [true, false] {
        let mut shop = Shop::new();
        shop.write("shop.json", &json!(plain_apps()).to_string());
        shop.expect("deploy shop.json -d", &["exit 0"]).await;
        if !is_first_deployment {
            shop.run_with(&RUNS);
            shop.expect("restart shop/migrate -d", &["exit 0"]).await;
        }
        shop.run_until("migrate");
        let run = shop.live("migrate").remove(0);
        shop.wipe().await;
        for _ in 0..5 {
            shop.step_with_agent_updates_for("db");
        }
        assert!(shop.live("db").iter().any(InstanceRow::is_ready), "{is_first_deployment}");
        shop.end(&run, TaskState::Finished, 0);
        shop.expect("wait shop/migrate --timeout 1s", &["1 pending", "exit 6"]).await;
        assert_eq!(shop.run_with(&RUNS), [1, 1], "{is_first_deployment}");
        shop.expect("wait shop", &["exit 0"]).await;
    }
}

#[tokio::test]
async fn database_of_a_project_returns_from_a_wipe_during_its_release() {
    let mut shop = from_compose().await;
    shop.change("delete shop", &[]).await;
    shop.begin(2).await;
    shop.run_until("migrate");
    shop.wipe().await;
    for _ in 0..5 {
        shop.step_with_agent_updates_for("db");
    }
    assert!(shop.live("db").iter().any(|row| row.is_counted() && row.is_ready()));
    shop.run_with(&RUNS);
    shop.expect("wait shop", &["exit 0"]).await;
}

#[tokio::test]
async fn repeated_migration_has_all_its_attempts() {
    let mut apps = plain_apps();
    apps[1]["upgradeStrategy"] = json!({"maxAttempts": 2});
    let mut shop = from_json(&apps).await;
    shop.wipe().await;
    assert_eq!(shop.run_with(&[("migrate:1", 1), ("seed:1", 0)]), [2, 0]);
}

#[tokio::test]
async fn rollback_runs_the_migrations_of_an_empty_volume_in_order() {
    let done = "{condition: service_completed_successfully}";
    let mut shop = Shop::of(&format!(
        "  db: {{image: 'db:$TAG', restart: always, volumes: ['data:/data']}}
  migrate: {{image: 'migrate:$TAG', depends_on: [db]}}
  seed: {{image: 'seed:$TAG', depends_on: {{migrate: {done}}}}}
  web: {{image: 'web:$TAG', restart: always, depends_on: {{seed: {done}}}}}"
    ));
    shop.release(1, "").await;
    shop.begin(2).await;
    shop.change("stop shop --force", &[]).await;
    shop.purge().await;
    shop.expect("start shop --force -d", &["exit 0"]).await;
    shop.expect("rollback shop/db -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&RUNS), [0, 0]);

    shop.begin(3).await;
    let mut launches: Vec<Vec<&str>> = Vec::new();
    for _ in 0..60 {
        shop.step();
        let state = shop.cluster.state.clone();
        let is_launched = |service: &&str| shop.live(service).iter().any(|row| !row.is_ready());
        launches.push(["db", "migrate", "seed", "web"].into_iter().filter(is_launched).collect());
        for row in shop.live("db") {
            if state.app_version_of(&row).unwrap().spec.image() == Some("db:3") {
                shop.end(&row, TaskState::Failed, 1);
            }
        }
        shop.cluster.apply_agent_updates();
    }
    launches.retain(|services| !services.is_empty());
    launches.dedup();
    assert_eq!(launches, [["db"], ["migrate"], ["seed"], ["web"]]);
    assert_eq!(shop.spec("migrate").image(), Some("migrate:1"));
    assert!(shop.cluster.state.deployments.is_empty());
}

#[tokio::test]
async fn upgrade_that_waits_for_a_migration_of_the_empty_volume_lacks_no_room() {
    let mut shop = from_json(&plain_apps()).await;
    let old = shop.live("web").remove(0);
    shop.wipe().await;
    shop.expect("restart shop/web -d", &["exit 0"]).await;
    for _ in 0..30 {
        shop.step();
    }
    let rollout = shop.cluster.state.apps.get(&id("web")).unwrap().rollout.clone();
    assert_eq!((rollout.unwrap().fallback, shop.live("web")), (None, vec![old]));
}

#[tokio::test]
async fn deploy_fails_if_the_migration_of_the_empty_database_does() {
    let mut apps = plain_apps();
    apps[1]["upgradeStrategy"] = json!({"maxAttempts": 1});
    let mut shop = from_json(&apps).await;
    shop.change("delete shop/db", &[]).await;
    let fail = |shop: &mut Shop| assert_eq!(shop.run_with(&[("migrate:1", 1), ("seed:1", 0)]), [1, 0]);
    let text = shop.follow("deploy shop.json", fail).await;
    assert!(text.ends_with("exit 6"), "{text}");
    shop.expect("wait shop/seed", &["its migration /shop/migrate has failed", "exit 6"]).await;
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&RUNS), [1, 1]);
}

#[tokio::test]
async fn wipe_repeats_the_migrations_that_need_the_database() {
    let pool = app("/shop/pool", &["/shop/db"]);
    for (migration, dependency, runs) in [
        ("/shop/migrate", "/shop/pool", 1),
        ("/jobs/migrate", "/shop/db", 1),
        ("/jobs/migrate", "/shop", 1),
        ("/jobs/migrate", "/shop/pool", 1),
    ] {
        let mut shop = from_json(&[app("/shop/db", &[]), pool.clone(), app(migration, &[dependency])]).await;
        shop.wipe().await;
        shop.step();
        let migration = AppId::parse(migration).unwrap();
        assert!(shop.cluster.state.app_instances(&migration).all(|row| row.is_finished), "{migration}");
        assert_eq!(shop.run_with(&RUNS)[0], runs, "{migration} after {dependency}");
    }
}

#[tokio::test]
async fn empty_volume_beside_the_migrated_one_repeats_nothing() {
    let mut apps = vec![app("/data/db", &[]), app("/shop/migrate", &["/data"])];
    let mut shop = from_json(&apps).await;
    apps.push(app("/data/cache", &[]));
    shop.write("shop.json", &json!(apps).to_string());
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&RUNS), [0, 0]);

    let mut shop = from_json(&plain_apps()).await;
    shop.change("scale shop/db 2", &[]).await;
    shop.wipe().await;
    assert_eq!(shop.run_with(&RUNS), [0, 0]);
}
