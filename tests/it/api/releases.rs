//! Releases of a Compose project, through the command line, on a cluster whose agents are simulated.

mod cancelled;
mod converted;
mod empty_volumes;
mod interrupted;
mod kept_volumes;
mod lifecycle;
mod mounts;
mod new_directories;
mod open_ports;
mod outcomes;
mod polled;
mod replaced;
mod resources;
mod restored;
mod secret_variables;
mod sequences;
mod stopped;
mod unmigrated;

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use platformd::domain::{AppId, InstanceId, Level, RunSpec, TaskState};
use platformd::keyring::{Keyring, Plaintext};
use platformd::policy::gate::Gate;
use platformd::service::{Caller, ClusterService, Definitions, Edit, WriteOptions};
use platformd::state::Command;
use platformd::testkit::{TestCluster, an_agent, has_programs};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tower::ServiceExt as _;

use super::test_api::{START_MILLIS, TestApi};
use crate::spawned::{NO_CONFIG_HOME, binary, platformd};

const COMPOSE: &str = r#"name: shop
volumes: {data: {}}
services:
  db:
    image: db:${DB:-1}
    restart: always
    environment: {DB_PASSWORD: "${DB_PASSWORD}"}
    volumes: ["data:/data"]
  migrate:
    image: web:${TAG}
    depends_on: [db]
  web:
    image: web:${TAG}
    ports: ["8000:8000"]
    environment: ["DB_URL=db://u:${DB_PASSWORD}@db", "CACHE_KEY=key-${TAG}"]
    volumes: ["./app.conf:/app.conf:ro"]
    depends_on: {migrate: {condition: service_completed_successfully}}
"#;
const WORKER: &str = "  worker: {image: 'web:1', restart: always}\n";
const FILE: &str = "/shop/compose/web/file.app.conf";

struct Shop {
    cluster: TestCluster,
    dir: tempfile::TempDir,
}

fn id(service: &str) -> AppId {
    AppId::parse(&format!("/shop/{service}")).unwrap()
}

impl Shop {
    fn new() -> Self {
        let mut cluster = TestCluster::default();
        cluster.advance_time(Duration::from_millis(START_MILLIS.unsigned_abs()));
        cluster.record(vec![
            Command::RaiseLevel { level: Level::LATEST },
            an_agent("a1").with_proxy().register(),
        ]);
        let shop = Self { cluster, dir: tempfile::tempdir().unwrap() };
        shop.add_services("");
        shop
    }

    async fn released() -> Self {
        let mut shop = Self::new();
        shop.release(1, "").await;
        shop
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn add_services(&self, more: &str) {
        self.write("compose.yaml", &format!("{COMPOSE}{more}"));
    }

    /// Changes the image, the file and a secret variable of the web app.
    fn edit(&self, tag: u32, variables: &str) {
        self.write(".env", &format!("TAG={tag}\nDB_PASSWORD=one\n{variables}\n"));
        self.write("app.conf", &format!("version {tag}"));
    }

    async fn release(&mut self, tag: u32, variables: &str) {
        self.edit(tag, variables);
        self.change("deploy .", &[]).await;
    }

    /// After `tty`, the command runs on a terminal, where no question is confirmed.
    async fn expect(&mut self, line: &str, parts: &[&str]) -> String {
        let api = self.api();
        let text = self.spawn(line, api.router.clone()).await.await.unwrap();
        self.cluster.state = (*api.state()).clone();
        parts.iter().for_each(|part| assert!(text.contains(part), "{line}: no {part:?} in\n{text}"));
        text
    }

    /// The output of a command that follows its change, while `simulate` moves the cluster on.
    async fn follow(&mut self, line: &str, simulate: impl FnOnce(&mut Self)) -> String {
        let api = self.api();
        let (later, current) = watch::channel(None::<Router>);
        let (earlier, is_following) = (api.router.clone(), Arc::new(Notify::new()));
        let notify = Arc::clone(&is_following);
        let router = Router::new().fallback(move |request: Request| async move {
            let mut current = current;
            if request.uri().path() == "/v1/progress" {
                notify.notify_one();
                current.wait_for(Option::is_some).await.unwrap();
            }
            let router = current.borrow().clone().unwrap_or(earlier);
            router.oneshot(request).await
        });
        let mut command = self.spawn(line, router).await;
        tokio::select! {
            () = is_following.notified() => {}
            text = &mut command => panic!("{line} follows nothing:\n{}", text.unwrap()),
        }
        self.cluster.state = (*api.state()).clone();
        simulate(self);
        later.send_replace(Some(self.api().router));
        command.await.unwrap()
    }

    /// Many tests are about what follows the interruption of a migration, so a command accepts that unless it starts with
    /// `tty` or `unasked`. The output still lists the hazards.
    fn with_consent(&self, line: &str) -> String {
        const CHANGES: [&str; 8] =
            ["deploy", "update", "scale", "restart", "stop", "start", "rollback", "delete"];
        let state = &self.cluster.state;
        let is_migrating =
            state.order.runs.values().any(|runs| runs.iter().any(|run| !run.members.is_empty()));
        match line.split_once(' ') {
            Some(("unasked", rest)) => rest.to_owned(),
            Some((verb, _)) if is_migrating && CHANGES.contains(&verb) && !line.contains("--yes") => {
                format!("{line} --yes")
            }
            _ => line.to_owned(),
        }
    }

    /// The task returns the command's output and exit code.
    async fn spawn(&self, line: &str, router: Router) -> JoinHandle<String> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = tokio::spawn(axum::serve(listener, router).into_future());
        let line = &self.with_consent(line);
        let mut command = platformd(&line.split(' ').collect::<Vec<_>>());
        if let Some(line) = line.strip_prefix("tty ") {
            // As under `su -c`, which passes the terminal on, but starts a session without one.
            let (session, line) = line.strip_prefix("setsid ").map_or(("", line), |it| ("setsid -w ", it));
            command = std::process::Command::new("script");
            command.args(["-qec", &format!("{session}{} {line}", binary().display()), "/dev/null"]);
            command.env("XDG_CONFIG_HOME", NO_CONFIG_HOME).stdin(Stdio::null());
        }
        command.current_dir(self.dir.path()).env("PLATFORMD_URL", url).env("GITHUB_SHA", "9f2c1ab00000");
        command.env("GIT_DIR", "none").env_remove("TAG").env_remove("DB").env_remove("DB_PASSWORD");
        tokio::task::spawn_blocking(move || {
            let output = command.output().unwrap();
            server.abort();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            format!("{text}exit {}", output.status.code().unwrap())
        })
    }

    async fn change(&mut self, line: &str, parts: &[&str]) {
        self.expect(&format!("{line} -d"), &[parts, &["exit 0"]].concat()).await;
        self.settle(None);
    }

    /// Runs until no deployment is left. Each task of `failing` fails, unless a rollback runs.
    fn settle(&mut self, failing: Option<&str>) {
        let cluster = &mut self.cluster;
        for _ in 0..200 {
            cluster.advance_time(Duration::from_secs(2));
            cluster.plan();
            cluster.place();
            let state = cluster.state.clone();
            for row in state.instances.values().filter(|row| Some(&row.app) == failing.map(id).as_ref()) {
                let is_new =
                    state.deployments.values().any(|it| !it.is_rollback && it.version == row.version);
                if is_new && row.is_live() {
                    cluster.report_state(&row.id, TaskState::Failed);
                }
            }
            if cluster.apply_agent_updates() == 0 && cluster.state.deployments.is_empty() {
                return;
            }
        }
        panic!("still deploying: {:#?}", cluster.state.deployments);
    }

    fn api(&self) -> TestApi {
        TestApi::with_state(self.cluster.state.clone())
    }

    /// Requests to `/v2` make no release.
    async fn create_without_release(&mut self) {
        let (api, container) = (self.api(), json!({"docker": {"image": "web:1"}}));
        let app = json!({"id": "/shop/web", "cpus": 0.1, "container": container});
        api.post("/v2/apps", app).await.expect_status(201);
        self.cluster.state = (*api.state()).clone();
    }

    fn gate(&self) -> Gate<'_> {
        Gate::new(&self.cluster.state, self.cluster.now())
    }

    fn has(&self, service: &str) -> bool {
        self.cluster.state.apps.contains(&id(service))
    }

    fn spec(&self, service: &str) -> RunSpec {
        self.cluster.state.current(&id(service)).unwrap().spec.clone()
    }

    fn variable(&self, service: &str, name: &str) -> String {
        let (state, name) = (&self.cluster.state, format!("/shop/compose/{service}/env.{name}"));
        let sealed = state.secret_value(&name, self.spec(service).secret_revisions[&name]).unwrap();
        String::from_utf8(Keyring::default().open_secret(state, &name, sealed).unwrap().expose().to_vec())
            .unwrap()
    }

    /// Those that have, or have had, a task.
    fn started(&self, service: &str) -> Vec<InstanceId> {
        let app = id(service);
        self.cluster
            .state
            .app_instances(&app)
            .filter(|row| row.task.is_some())
            .map(|row| row.id.clone())
            .collect()
    }

    async fn results(&self) -> Vec<String> {
        let project = self.api().get("/v1/projects/shop").await.expect_status(200).json();
        let describe = |it: &Value| format!("{} {}", it["number"], it["result"].as_str().unwrap());
        project["releases"].as_array().unwrap().iter().map(describe).collect()
    }
}

#[tokio::test]
async fn restores_images_files_and_variables_but_neither_data_nor_numbers() {
    let mut shop = Shop::released().await;
    shop.release(2, "").await;
    let web = shop.spec("web");
    shop.add_services(&format!(
        "{WORKER}  index: {{image: 'db:1', restart: always, volumes: ['./index:/index']}}\n"
    ));
    shop.edit(3, "DB=2");
    shop.change("deploy . -m prices", &["Release 3 of /shop changes db, index, migrate, web, worker"]).await;
    shop.change("scale shop/web 3", &[]).await;
    shop.change("deploy .", &[]).await;
    shop.change("run --name shop/tool tool:1", &[]).await;
    shop.expect("releases shop", &["9f2c1ab  current", "prices"]).await;
    let (db, index) = (shop.started("db"), shop.cluster.state.index);
    shop.expect(
        "rollback shop --dry-run",
        &["Back to release 2", "but does not run", FILE, "/shop/worker: would be deleted"],
    )
    .await;
    assert_eq!(shop.cluster.state.index, index);

    shop.change(
        "rollback shop",
        &["/shop/db is not rolled back", "/shop/index is not in release 2, but stays"],
    )
    .await;
    assert_eq!(shop.spec("web"), RunSpec { instances: 3, ..web });
    assert_eq!((shop.started("db"), shop.started("migrate")), (db, Vec::new()));
    assert_eq!(["worker", "index", "tool"].map(|service| shop.has(service)), [false, true, true]);
    assert_eq!(shop.results().await, ["4 current", "3 rolledBack", "2 superseded", "1 superseded"]);

    shop.change("rollback shop --include db", &["restores release 1"]).await;
    assert_eq!((shop.spec("db").image(), shop.spec("web").image()), (Some("db:1"), Some("web:1")));
    shop.expect("rollback shop", &["no earlier release", "exit 1"]).await;
    shop.expect("rollback shop --to 9", &["has no release 9", "exit 1"]).await;
    shop.expect("rollback shop --to 2 --include bd", &["no service 'bd'", "exit 1"]).await;
}

#[tokio::test]
async fn restart_keeps_the_files_that_a_rollback_has_restored() {
    let mut shop = Shop::released().await;
    let web = shop.spec("web");
    shop.release(2, "").await;
    shop.change("rollback shop/web", &[]).await;
    shop.change("restart shop/web", &[]).await;
    assert_eq!(shop.spec("web"), web);

    shop.edit(3, "");
    shop.expect("deploy . -d", &["Release 3"]).await;
    shop.settle(Some("web"));
    shop.change("restart shop/web", &[]).await;
    assert_eq!(shop.spec("web"), web);
    assert_eq!(shop.cluster.state.current_secrets(&web), web.secret_revisions, "a job gets these");
    assert_eq!(shop.results().await, ["3 failed", "2 current", "1 superseded"]);
    shop.expect("rollback shop --to 3", &["it has not succeeded", "exit 1"]).await;
    shop.change("rollback shop/web --to 2", &[]).await;
    assert_eq!(shop.variable("web", "CACHE_KEY"), "key-2");
}

#[tokio::test]
async fn gives_all_services_the_old_or_the_current_password() {
    let mut shop = Shop::released().await;
    let file = shop.spec("web").secret_revisions[FILE];
    shop.edit(2, "DB_PASSWORD=two");
    shop.change(
        "deploy .",
        &["compose.yaml:7: /shop/db has data, and its secret /shop/compose/db/env.DB_PASSWORD"],
    )
    .await;
    let before = shop.cluster.state.clone();
    shop.expect("rollback shop", &["--secrets current", "exit 1"]).await;
    assert_eq!(shop.cluster.state.index, before.index);
    for (line, password) in
        [("shop --secrets current", "two"), ("shop --secrets old", "one"), ("shop/web", "two")]
    {
        shop.cluster.state = before.clone();
        shop.expect(&format!("rollback {line} -d"), &["exit 0"]).await;
        assert_eq!(shop.variable("db", "DB_PASSWORD"), password, "{line}");
        assert_eq!(shop.variable("web", "DB_URL"), format!("db://u:{password}@db"), "{line}");
        assert_eq!(
            (shop.spec("web").image(), shop.spec("web").secret_revisions[FILE]),
            (Some("web:1"), file)
        );
    }
}

#[tokio::test]
async fn keeps_a_secret_whose_variable_is_not_set() {
    let mut shop = Shop::released().await;
    let db = shop.started("db");
    shop.write(".env", "TAG=2\n");
    shop.change("deploy .", &["/shop/db keeps its stored secret", "/shop/web keeps its stored secret"]).await;
    assert_eq!((shop.started("db"), shop.variable("web", "DB_URL")), (db, "db://u:one@db".to_owned()));
    assert_eq!(shop.variable("web", "CACHE_KEY"), "key-2", "it is only on the same line");
}

#[tokio::test]
async fn asks_before_a_port_loses_its_protection() {
    let mut shop = Shop::released().await;
    shop.change("update shop/web --allow-from 192.0.2.0/24", &[]).await;
    let (before, danger) = (shop.cluster.state.clone(), "port 8000 of /shop/web would lose its allow-list");
    for line in ["deploy . -d", "rollback shop/web -d", "rollback shop --to 1 -d"] {
        shop.cluster.state = before.clone();
        if has_programs(&["script"]) {
            shop.expect(&format!("tty {line}"), &[danger, "[y/N]", "exit 1"]).await;
            assert_eq!(shop.cluster.state.index, before.index);
        }
        shop.expect(line, &[danger, "exit 1"]).await;
        assert_eq!(shop.cluster.state.index, before.index);
        shop.expect(&format!("{line} --yes"), &[danger, "exit 0"]).await;
    }
}

#[tokio::test]
async fn prunes_after_the_release_unless_its_successor_needs_the_place() {
    let mut shop = Shop::new();
    shop.add_services(WORKER);
    shop.release(1, "").await;
    let worker = shop.started("worker");
    shop.add_services("");
    for failing in ["web", "migrate"] {
        shop.edit(2, "");
        shop.expect("deploy . --prune -d", &["Deleting /shop/worker", "exit 0"]).await;
        shop.expect("deploy . --prune -d", &["exit 0"]).await;
        shop.settle(Some(failing));
        assert!(shop.has("worker") && shop.started("worker") == worker, "{failing}");
    }
    shop.write(
        "compose.yaml",
        &COMPOSE.replace("  web:", "  site:").replace("  db:", "  pg:").replace("[db]", "[pg]"),
    );
    shop.expect("deploy . --prune -d", &["exit 0"]).await;
    assert_eq!(["web", "db", "worker"].map(|service| shop.has(service)), [false, false, true]);
    shop.settle(None);
    assert!(!shop.has("worker") && shop.started("worker").is_empty());

    shop.change("rollback shop", &["/shop/db stays deleted"]).await;
    assert_eq!(
        ["web", "worker", "pg", "site", "db"].map(|service| shop.has(service)),
        [true, true, true, false, false]
    );
}

#[tokio::test]
async fn undoes_a_running_release_before_it_reaches_the_database() {
    let mut shop = Shop::released().await;
    let (db, web) = (shop.started("db"), shop.started("web"));
    shop.edit(2, "DB=mistyped");
    shop.expect("deploy . -d", &["exit 0"]).await;
    shop.change("rollback shop", &["restores release 1"]).await;
    assert_eq!((shop.started("db"), shop.started("web"), shop.spec("db").image()), (db, web, Some("db:1")));
    assert_eq!(shop.results().await, ["3 current", "2 rolledBack", "1 superseded"]);
}

#[tokio::test]
async fn makes_release_1_of_what_ran_without_a_release() {
    let mut shop = Shop::new();
    shop.create_without_release().await;
    shop.settle(None);
    shop.define("  web: {image: 'web:2', restart: always}");
    shop.change("deploy .", &[]).await;
    shop.expect("releases shop", &["what ran before"]).await;
    shop.change("rollback shop", &["Release 3 of /shop restores release 1"]).await;
    assert_eq!(shop.spec("web").image(), Some("web:1"));
}

#[tokio::test]
async fn changes_a_project_with_its_jobs_and_secrets_in_one_log_entry() {
    let mut shop = Shop::new();
    shop.edit(1, "");
    shop.write(
        "platformd/job.json",
        r#"{"id": "report", "run": {"cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0}}"#,
    );
    let steps = [
        ("deploy .", "job shop.report: created", 1),
        ("scale shop/web 5", "", 5),
        ("stop shop", "", 0),
        ("start shop", "", 5),
        ("stop shop", "", 0),
        ("deploy .", "", 5),
        ("delete shop", "job shop.report stays", 0),
    ];
    for (line, part, instances) in steps {
        let index = shop.cluster.state.index;
        shop.expect(&format!("{line} -d"), &[part, "exit 0"]).await;
        assert_eq!((shop.cluster.state.index, shop.cluster.state.jobs.len()), (index + 1, 1), "{line}");
        shop.settle(None);
        assert_eq!(shop.started("web").len(), instances, "{line}");
    }
    assert!(shop.cluster.state.secrets.is_empty());
    shop.release(2, "").await;
    assert_eq!(shop.results().await, ["1 current"]);
}

#[tokio::test]
async fn keeps_twenty_releases_with_their_versions() {
    let api = Shop::new().api();
    for number in 1..=22 {
        let app = json!({"id": "/shop/web", "cmd": format!("serve {number}"), "instances": 0});
        api.post("/v1/definitions", json!({"definitions": [app]})).await.expect_status(200);
    }
    for instances in 1..=60 {
        api.patch("/v2/apps/shop/web", json!({"instances": instances})).await.expect_status(200);
        api.settle();
    }
    api.record(Command::CollectGarbage { requests_before: api.state().now });
    api.post("/v1/projects/shop/rollback", json!({"to": 2})).await.expect_status(422);
    api.post("/v1/projects/shop/rollback", json!({"to": 3})).await.expect_status(200);
    assert_eq!(api.get("/v2/apps/shop/web").await.json()["app"]["cmd"], "serve 3");
}

#[tokio::test]
async fn takes_no_secret_from_a_deployment_that_came_between() {
    let mut shop = Shop::released().await;
    let service =
        |api: &TestApi| ClusterService::new(api.store.clone(), api.clock.clone(), Default::default());
    let web = Edit::Put(Box::new(shop.spec("web")));
    let mut slow = Definitions { apps: vec![(id("web"), web)], ..Definitions::default() };
    let secrets = [("/shop/compose/web/env.CACHE_KEY".to_owned(), Plaintext::new(b"key-1".to_vec()))];
    service(&shop.api()).add_secrets(&Caller::default(), &secrets, &mut slow).await.unwrap();
    shop.release(2, "").await;
    let api = shop.api();
    service(&api).define(slow, WriteOptions::default()).await.unwrap();
    shop.cluster.state = (*api.state()).clone();
    assert_eq!(
        (shop.spec("web").image(), shop.variable("web", "CACHE_KEY").as_str()),
        (Some("web:1"), "key-1")
    );
}

#[tokio::test]
async fn invalid_rollback_of_a_pod_exits_as_in_earlier_releases() {
    let mut shop = Shop::new();
    for command in ["one", "two"] {
        let container = json!({"name": "c", "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"shell": command}}});
        shop.write("pod.json", &json!({"id": "/a", "containers": [container]}).to_string());
        shop.change("deploy pod.json", &[]).await;
    }
    // Stands for a rule that has become stricter since the version was stored.
    let refuse = axum::routing::post(|| async { axum::http::StatusCode::UNPROCESSABLE_ENTITY });
    let api = shop.api();
    let router: axum::Router =
        axum::Router::new().route("/v1/apps/a/rollback", refuse).fallback_service(api.router.clone());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = tokio::spawn(axum::serve(listener, router).into_future());
    shop.expect(&format!("rollback a --dry-run --url {url}"), &["exit 2"]).await;
    server.abort();
}

#[tokio::test]
async fn records_exposed_udp_ports_without_a_restart() {
    let mut shop = Shop::new();
    shop.add_services("  stats: {image: 'a:1', volumes: ['data:/data']}\n");
    shop.release(1, "").await;
    let before = (shop.started("stats"), shop.spec("stats").udp_ports().len());
    shop.add_services("  stats: {image: 'a:1', expose: [8125/udp], volumes: ['data:/data']}\n");
    shop.release(1, "").await;
    assert_eq!((before, shop.spec("stats").udp_ports()), ((shop.started("stats"), 0), [8125].into()));
}

#[tokio::test]
async fn describes_a_release_with_the_keys_of_its_file() {
    let mut shop = Shop::released().await;
    shop.add_services(WORKER);
    shop.release(2, "").await;
    let project = shop.api().get("/v1/projects/shop?release=2").await.expect_status(200).json();
    let web =
        ["environment.CACHE_KEY: another value", "file /app.conf: another value", "image: web:1 → web:2"];
    assert_eq!(
        (&project["changes"][1]["summary"], &project["changes"][2]["action"]),
        (&json!(web), &json!("create"))
    );
    let history = shop.api().get("/v1/usage/history?group=/shop&range=week").await.expect_status(200).json();
    assert_eq!(history["releases"][1]["number"], 2);
}
