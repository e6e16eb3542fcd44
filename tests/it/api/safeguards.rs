//! Releases of apps with data: pulls before a stop, kept images, migrations, first starts, and early rollbacks.

mod awaited_migrations;
mod converted_data;
mod replaced_migrations;

use std::time::Duration;

use platformd::domain::image::PullResult;
use platformd::domain::{AppId, HealthResult, ImageDigests, TaskState, TaskStatus, Timestamp};
use platformd::env::Clock as _;
use platformd::planner::{NewIds as _, advance_deployments, reconcile};
use platformd::scheduler::{SchedulingView, run_cycle};
use platformd::state::{ClusterState, Command, DeploymentOutcome, TaskRow, codec};
use platformd::testkit::{an_agent, simulated_agent_updates};
use serde_json::{Value, json};

use super::attention::RandomIds;
use super::test_api::TestApi;

struct Shop(TestApi);

fn id(name: &str) -> AppId {
    AppId::parse(&format!("/shop/{name}")).unwrap()
}

fn app(name: &str, tag: &str, options: Value) -> Value {
    json!({
        "id": id(name), "cpus": 0.1, "mem": 1, "networks": [{"mode": "project"}], "upgradeStrategy": options,
        "container": {"type": "DOCKER", "docker": {"image": format!("{name}:{tag}")}, "portMappings": []},
    })
}

fn with(mut app: Value, field: &str, value: Value) -> Value {
    app[field] = value;
    app
}

fn db(tag: &str) -> Value {
    let mut db =
        app("db", tag, json!({"keepImage": true, "waitForDataWork": true, "healthyDeadlineSeconds": 300}));
    db["container"]["volumes"] = json!([{"containerPath": "/data", "project": "data", "mode": "RW"}]);
    with(db, "healthChecks", json!([{"protocol": "COMMAND", "command": {"value": "true"}}]))
}

fn migrate(tag: &str) -> Value {
    let app = app("migrate", tag, json!({"maxAttempts": 1, "waitForDataWork": true}));
    with(with(app, "completion", json!("required")), "dependencies", json!(["db"]))
}

fn dependent(name: &str, tag: &str) -> Value {
    with(app(name, tag, json!({})), "dependencies", json!(["migrate"]))
}

fn digests(image: &str, digit: &str) -> ImageDigests {
    [(image.to_owned(), format!("sha256:{}", digit.repeat(64)))].into()
}

impl Shop {
    fn new() -> Self {
        let api = TestApi::default();
        *api.store.drops_default_attempts.lock().unwrap() = true;
        api.record(an_agent("a1").register());
        Self(api)
    }

    async fn running(apps: &[Value]) -> Self {
        let shop = Self::new();
        shop.deploy(apps).await;
        shop.run(&[]);
        assert!(shop.0.state().deployments.is_empty());
        shop
    }

    async fn deploy(&self, apps: &[Value]) -> Value {
        let body = json!({"definitions": [{"id": "/shop", "apps": apps}]});
        self.0.post("/v1/definitions?accept=startsEmpty", body).await.expect_status(200).json()
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.0.clock.now_millis())
    }

    /// Does the work of the leader and the agents for 20 s. Only the test starts tasks and ends pulls of the `manual` apps.
    fn run(&self, manual: &[&str]) {
        self.run_watching(manual, |_| {});
    }

    /// `watch` gets the state after each placement.
    fn run_watching(&self, manual: &[&str], watch: impl Fn(&ClusterState)) {
        let api = &self.0;
        for _ in 0..20 {
            api.clock.advance(Duration::from_secs(1));
            let now = self.now();
            let (commands, _) = advance_deployments(
                &api.state(),
                &Default::default(),
                now,
                Timestamp::default(),
                &mut RandomIds,
            );
            commands.into_iter().for_each(|command| api.record(command));
            let intents = reconcile(&api.state(), now, &mut |app| RandomIds.instance(app)).intents;
            intents.into_iter().for_each(|intent| api.record(intent.into()));
            let placements = run_cycle(&SchedulingView::of(&api.state(), Default::default()), now).placements;
            api.record(Command::LaunchTasks { placements, seen_at: api.state().index });
            watch(&api.state());
            for update in simulated_agent_updates(&api.state(), now, |_| true) {
                let app = match &update {
                    Command::RecordPull { result, .. } => result.task.app(),
                    Command::RecordStatuses { statuses, .. } if statuses[0].1.state != TaskState::Killed => {
                        statuses[0].0.app()
                    }
                    _ => None,
                };
                if manual.iter().all(|name| Some(id(name)) != app) {
                    api.record(update);
                }
            }
        }
        let state = api.state();
        let stored: ClusterState = codec::decode("state", &codec::encode(&*state)).unwrap();
        assert!(stored.instances == state.instances && stored.apps == state.apps);
    }

    fn wait(&self, seconds: u64, manual: &[&str]) {
        self.0.clock.advance(Duration::from_secs(seconds));
        self.run(manual);
    }

    /// The latest live one.
    fn task(&self, name: &str) -> Option<TaskRow> {
        let (state, app) = (self.0.state(), id(name));
        state
            .app_instances(&app)
            .filter_map(|row| row.task.clone())
            .filter(TaskRow::is_live)
            .max_by_key(|it| it.staged_at)
    }

    fn report(&self, name: &str, state: TaskState, health: Vec<HealthResult>) {
        let task = self.task(name).unwrap();
        let statuses = vec![(task.id, TaskStatus { health, ..TaskStatus::new(state, self.now(), "exit 1") })];
        self.0.record(Command::RecordStatuses { agent: task.agent, statuses });
    }

    fn start(&self, name: &str) {
        self.run(&[name]);
        self.report(name, TaskState::Running, Vec::new());
    }

    fn fail(&self, name: &str) {
        self.start(name);
        self.report(name, TaskState::Failed, Vec::new());
        self.run(&[name]);
    }

    /// Adds a second agent, and makes the first unreachable.
    fn replace_agent(&self) {
        let first = an_agent("a1").info();
        self.0.record(an_agent("a2").register());
        let (agent, run) = (first.id, first.incarnation.run);
        self.0.record(Command::MarkAgentUnreachable { agent, run, since: self.now() });
    }

    fn end_pull(&self, name: &str, outcome: Result<ImageDigests, String>) {
        let (task, config) =
            (self.task(name).unwrap(), self.0.state().current(&id(name)).unwrap().last_config_change);
        self.0.record(Command::RecordPull {
            agent: task.agent,
            result: Box::new(PullResult { task: task.id, config, outcome }),
        });
    }

    fn pinned(&self, name: &str) -> ImageDigests {
        let state = self.0.state();
        state.pinned_images(state.current(&id(name)).unwrap()).unwrap().digests.clone()
    }

    /// The reasons of all failed deployments.
    fn failures(&self) -> String {
        let state = self.0.state();
        let reasons = state.ended_deployments.values().filter_map(|ended| match &ended.outcome {
            DeploymentOutcome::Failed { reason } => Some(reason.clone()),
            _ => None,
        });
        reasons.collect()
    }

    async fn status(&self, name: &str) -> Value {
        self.0.get(&format!("/v1/apps?app={}", id(name))).await.json()["apps"][0]["status"].take()
    }

    async fn progress(&self, name: &str) -> Value {
        let row = self.0.state().apps.get(&id(name)).unwrap().clone();
        let change = json!({"app": row.id, "deployment": row.deployment, "version": row.version.to_string()});
        self.0.post("/v1/progress", json!({"changes": [change]})).await.expect_status(200).json()["changes"]
            [0]
        .take()
    }
}

fn unhealthy() -> Vec<HealthResult> {
    vec![HealthResult { must_replace: true, consecutive_failures: 3, ..HealthResult::default() }]
}

#[track_caller]
fn expect_part(text: impl ToString, part: &str) {
    assert!(text.to_string().contains(part), "no {part:?} in {:?}", text.to_string());
}

fn stops_first(tag: &str) -> Value {
    app("bot", tag, json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0}))
}

#[tokio::test]
async fn stops_nothing_until_all_images_are_there() {
    let release = |tag| [db(tag), with(stops_first(tag), "dependencies", json!(["db"]))];
    let shop = Shop::running(&release("1")).await;
    let old = [shop.task("db"), shop.task("bot")];
    shop.deploy(&release("typo")).await;
    for _ in 0..3 {
        shop.run(&["bot"]);
        shop.end_pull("bot", Err("manifest unknown".to_owned()));
    }
    shop.run(&[]);
    expect_part(shop.failures(), "manifest unknown");
    shop.deploy(&release("2")).await;
    shop.run(&["db"]);
    assert_eq!([shop.task("db"), shop.task("bot")], old);
    shop.end_pull("db", Ok(digests("db:2", "b")));
    shop.run(&[]);
    assert!(shop.0.state().deployments.is_empty() && shop.task("db") != old[0]);
    assert_eq!(shop.pinned("db"), digests("db:2", "b"));
}

#[tokio::test]
async fn starts_the_successor_where_the_image_is() {
    let shop = Shop::running(&[stops_first("1"), db("1")]).await;
    (2..6).for_each(|at| shop.0.record(an_agent(&format!("a{at}")).register()));
    shop.deploy(&[stops_first("2")]).await;
    shop.run(&[]);
    assert!(shop.0.state().deployments.is_empty());
    assert_eq!(shop.task("bot").unwrap().agent.as_str(), "a1");
}

#[tokio::test]
async fn rolls_back_if_a_pull_never_ends() {
    let shop = Shop::running(&[db("1")]).await;
    let old = shop.task("db");
    shop.deploy(&[db("2")]).await;
    shop.wait(600, &["db"]);
    expect_part(shop.failures(), "does not advance");
    assert_eq!(shop.task("db"), old);
}

#[tokio::test]
async fn writer_keeps_its_digest_until_a_pull_is_requested() {
    let without_options = |app| with(app, "upgradeStrategy", json!({}));
    let shop = Shop::running(&[db("1"), migrate("1")].map(without_options)).await;
    let (task, first) = (shop.task("db").unwrap(), digests("db:1", "a"));
    shop.0.record(Command::PinImages {
        agent: task.agent.clone(),
        task: task.id.clone(),
        digests: first.clone(),
    });
    shop.deploy(&[db("1"), migrate("1")]).await;
    shop.run(&["db", "migrate"]);
    assert_eq!(
        [shop.task("db"), shop.task("migrate")],
        [Some(task), None],
        "gaining the options starts nothing"
    );

    shop.deploy(&[with(db("1"), "env", json!({"TZ": "UTC"}))]).await;
    shop.run(&[]);
    shop.0.post("/v2/apps/shop/db/restart", json!({})).await.expect_status(200);
    shop.run(&[]);
    assert_eq!(shop.pinned("db"), first);
    shop.deploy(&[with(db("1"), "labels", json!({"compose.pulled": "sha256:b"}))]).await;
    assert_eq!(shop.pinned("db"), ImageDigests::new());
}

#[tokio::test]
async fn failed_migration_runs_once_for_each_deploy() {
    for earlier in [
        vec![],
        vec![dependent("web", "1")],
        vec![migrate("1"), dependent("web", "1")],
        vec![migrate("2"), dependent("web", "2")],
    ] {
        let shop = Shop::running(&[vec![db("1")], earlier].concat()).await;
        let indirect = with(app("mailer", "2", json!({})), "dependencies", json!(["worker"]));
        let release = [db("1"), migrate("2"), dependent("web", "2"), dependent("worker", "2"), indirect];
        let (release, web) = (release.map(|app| with(app, "instances", json!(1))), shop.task("web"));
        for _ in 0..2 {
            shop.deploy(&release).await;
            shop.fail("migrate");
            shop.wait(3600, &["migrate"]);
            assert!(shop.0.state().deployments.is_empty());
            assert_eq!(
                ["migrate", "worker", "mailer", "web"].map(|it| shop.task(it)),
                [None, None, None, web.clone()]
            );
            assert_eq!(shop.status("migrate").await, "failed");
            expect_part(
                shop.0.get("/v1/status").await.json(),
                "cannot start, since its migration /shop/migrate",
            );
        }
        expect_part(shop.failures(), "is not repeated by itself");
        shop.deploy(&release).await;
        shop.run(&[]);
        assert_eq!([shop.status("migrate").await, shop.status("mailer").await], ["finished", "running"]);
        assert_eq!(shop.0.get("/v1/status").await.json()["appsNotReady"], 0);
    }
}

#[tokio::test]
async fn migration_gets_the_attempts_that_it_asks_for() {
    let shop = Shop::running(&[migrate("1")]).await;
    shop.deploy(&[with(migrate("2"), "upgradeStrategy", json!({"maxAttempts": 5}))]).await;
    for _ in 0..5 {
        assert_eq!(shop.failures(), "");
        shop.fail("migrate");
    }
    assert_eq!((shop.task("migrate"), shop.status("migrate").await), (None, json!("failed")));
}

fn unlimited_migration(tag: &str) -> Value {
    with(app("migrate", tag, json!({})), "completion", json!("required"))
}

#[tokio::test]
async fn migration_without_a_limit_is_failed_after_a_rollback_and_not_repeated() {
    for is_aborted in [true, false] {
        let shop = Shop::running(&[unlimited_migration("1")]).await;
        let first = shop.0.state().apps.get(&id("migrate")).unwrap().version.to_string();
        shop.deploy(&[unlimited_migration("2")]).await;
        if is_aborted {
            shop.start("migrate");
            let path = "/v1/apps/shop/migrate/rollback?force=true&accept=interruptsMigration";
            shop.0.post(path, json!({"version": first})).await.expect_status(200);
            shop.run(&["migrate"]);
        } else {
            while shop.failures().is_empty() {
                shop.fail("migrate");
                shop.wait(60, &["migrate"]);
            }
        }

        shop.run(&["migrate"]);
        assert_eq!((shop.task("migrate"), shop.status("migrate").await), (None, json!("failed")));
        expect_part(shop.0.get("/v1/status").await.json(), "upgrade_rolled_back");

        shop.deploy(&[unlimited_migration("3")]).await;
        shop.fail("migrate");
        shop.wait(60, &[]);
        assert_eq!(shop.status("migrate").await, "finished");
    }
}

#[tokio::test]
async fn migration_that_misses_its_deadline_names_the_option() {
    let shop = Shop::running(&[unlimited_migration("1")]).await;
    shop.deploy(&[unlimited_migration("2")]).await;
    shop.run(&["migrate"]);
    let task = shop.task("migrate").unwrap();
    let statuses = vec![(task.id, TaskStatus::new(TaskState::Running, shop.now(), ""))];
    shop.0.record(Command::RecordStatuses { agent: task.agent, statuses });
    shop.wait(3600, &["migrate"]);
    expect_part(shop.failures(), "it has not finished within 600 s; raise upgradeStrategy.deadlineSeconds");
}

#[tokio::test]
async fn stop_of_a_surplus_run_leaves_a_migration_finished() {
    let shop = Shop::new();
    shop.deploy(&[with(unlimited_migration("1"), "instances", json!(2))]).await;
    shop.start("migrate");
    shop.report("migrate", TaskState::Finished, Vec::new());
    shop.start("migrate");
    let surplus = shop.task("migrate").unwrap().id;
    let path = format!("/v2/apps/shop/migrate/tasks/{surplus}?scale=true&force=true");
    shop.0.delete(&path).await.expect_status(200);
    shop.run(&[]);
    assert_eq!((shop.task("migrate"), shop.status("migrate").await), (None, json!("finished")));
}

#[tokio::test]
async fn migration_says_which_database_it_waits_for() {
    let pooler = with(app("pooler", "1", json!({})), "dependencies", json!(["db"]));
    let release = |tag| [db("1"), pooler.clone(), with(migrate(tag), "dependencies", json!(["pooler"]))];
    let shop = Shop::running(&release("1")).await;
    shop.report("db", TaskState::Failed, Vec::new());
    shop.start("db");
    shop.deploy(&release("2")).await;
    shop.run(&["db", "migrate"]);
    assert_eq!(shop.task("migrate"), None);
    expect_part(shop.progress("migrate").await, "dependency_starting");
    expect_part(shop.0.get("/v2/apps/shop/migrate/explain").await.json(), "The app waits for /shop/db,");
    shop.wait(3_600, &["db", "migrate"]);
    assert_eq!(shop.task("migrate"), None);
    expect_part(shop.failures(), "it waits for /shop/db, which is not ready yet");
}

#[tokio::test]
async fn long_migration_is_neither_stopped_nor_started_twice() {
    let shop = Shop::running(&[db("1"), migrate("1")]).await;
    shop.deploy(&[db("2"), migrate("2")]).await;
    shop.start("migrate");
    let task = shop.task("migrate").unwrap();
    shop.0.record(an_agent("a2").register());
    shop.0.record(Command::DrainAgent { agent: task.agent.clone(), deadline: None });
    shop.report("db", TaskState::Running, vec![HealthResult::default()]);
    shop.wait(3600, &["migrate", "db"]);
    expect_part(shop.0.get("/v1/status").await.json(), "'platformd rollback /shop' aborts it");
    expect_part(shop.progress("migrate").await, "long_data_work");
    let run = an_agent("a1").info().incarnation.run;
    shop.0.record(Command::MarkAgentUnreachable { agent: task.agent, run, since: shop.now() });
    shop.wait(3600, &["migrate"]);
    assert_eq!((shop.task("migrate").unwrap().id, shop.failures()), (task.id, String::new()));
}

#[tokio::test]
async fn failure_of_another_app_leaves_a_running_migration() {
    let release = |tag| [migrate(tag), app("other", tag, json!({}))];
    let shop = Shop::running(&release("1")).await;
    shop.deploy(&release("2")).await;
    shop.run(&["migrate", "other"]);
    shop.report("migrate", TaskState::Running, Vec::new());
    let task = shop.task("migrate");
    shop.wait(600, &["migrate", "other"]);
    expect_part(shop.failures(), "/shop/migrate keeps its new version");
    assert_eq!(shop.task("migrate"), task);
}

#[tokio::test]
async fn first_start_on_a_directory_may_take_any_time() {
    let shop = Shop::new();
    for directory in ["data", "other"] {
        let mut db = db("1");
        db["container"]["volumes"][0]["project"] = json!(directory);
        shop.deploy(&[db]).await;
        if shop.task("db").is_some() {
            shop.end_pull("db", Ok(ImageDigests::new()));
        }
        shop.start("db");
        shop.report("db", TaskState::Running, unhealthy());
        let task = shop.task("db");
        shop.wait(3600, &["db"]);
        assert_eq!((shop.task("db"), shop.failures()), (task, String::new()));
        expect_part(shop.0.get("/v1/status").await.json(), "has been starting for 60 min");
        shop.report("db", TaskState::Running, Vec::new());
        shop.run(&[]);
    }
}

/// A shop whose writer has been replaced by a task that runs, but is not ready.
async fn upgrading(db: impl Fn(&str) -> Value) -> Shop {
    let shop = Shop::running(&[db("1")]).await;
    shop.deploy(&[db("2")]).await;
    shop.end_pull("db", Ok(ImageDigests::new()));
    shop.start("db");
    shop
}

#[tokio::test]
async fn unhealthy_writer_is_reported_and_fails_after_its_grace() {
    let shop = upgrading(db).await;
    shop.run(&["db"]);
    let progress = shop.progress("db").await;
    expect_part(&progress, "service_down");
    assert_eq!(
        (&progress["hasDeadline"], &progress["unhealthyTask"]),
        (&json!(true), &json!(shop.task("db").unwrap().id))
    );
    shop.wait(250, &["db"]);
    assert_eq!(shop.failures(), "");
    // An agent that never says whether a file has changed.
    shop.wait(200, &["db"]);
    expect_part(shop.failures(), "start_period");
    expect_part(shop.failures(), "/shop/db is not rolled back");
}

#[tokio::test]
async fn first_unhealthy_instance_after_the_start_period_fails_the_upgrade() {
    let shop = upgrading(|tag| with(db(tag), "upgradeStrategy", json!({"startPeriodSeconds": 5}))).await;
    shop.report("db", TaskState::Killed, unhealthy());
    shop.run(&[]);
    expect_part(shop.failures(), "unhealthy after its start_period of 5 s");
}

#[tokio::test]
async fn version_that_crashes_before_it_listens_is_no_success() {
    let shop = upgrading(|tag| {
        let mut db = with(db(tag), "healthChecks", json!([]));
        db["container"]["portMappings"] = json!([{"containerPort": 80, "hostPort": 0}]);
        db
    })
    .await;
    shop.run(&["db"]);
    assert_eq!(shop.progress("db").await["outcome"], "running");
    (0..3).for_each(|_| shop.fail("db"));
    expect_part(shop.failures(), "failed 3 times");
}
