//! Crosses the kinds of data with what reports and commands say about it.

use std::process::Stdio;

use platformd::domain::{AgentId, Level, Network, Volume};
use platformd::state::Command;
use platformd::testkit::{AppBuilder, TestCluster, an_app, has_programs};
use serde_json::json;

use super::test_api::TestApi;
use crate::spawned::{NO_CONFIG_HOME, binary, platformd};

/// `i` has volumes of instances, `p` writes and `r` reads that of its project. `q` writes a host path in a project, and
/// `h` outside. `s` only has a socket of the host.
const KINDS: &str = "iprqhs";

fn app(kind: char) -> AppBuilder {
    let app = an_app("/shop/db").bridged("db:1", &[]);
    let mount = |app: AppBuilder, host_path: &str| {
        let volume = Volume {
            container_path: "/data".into(),
            host_path: host_path.into(),
            project: host_path.is_empty().then(|| "data".into()),
            read_only: kind == 'r',
            ..Volume::default()
        };
        app.with(|spec| spec.container.as_mut().unwrap().volumes.push(volume))
    };
    match kind {
        'i' => an_app("/shop/db").volume(10.0).upgrade(0.5, 0.0).never_replace(),
        'p' => mount(app.upgrade(0.0, 0.0).never_replace(), ""),
        'r' => mount(app, ""),
        'q' => mount(app.upgrade(0.0, 0.0).never_replace(), "/srv/db").with(|spec| {
            spec.networks = vec![Network::Project { aliases: Vec::new(), membership: Default::default() }];
        }),
        'h' => mount(app, "/srv/db"),
        _ => mount(app, "/var/run/app.sock"),
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Given {
    Running,
    Stopped,
    /// It was deployed after the backup, and the agent with its data has not returned.
    Restored,
}
use Given::{Restored, Running, Stopped};

/// The app has run on `a1`, and `a2` is empty.
fn cluster(kind: char, given: Given) -> TestCluster {
    let mut cluster = TestCluster::default();
    cluster.record(vec![Command::RaiseLevel { level: Level::LATEST }]);
    let register = |id| platformd::testkit::an_agent(id).hostname(id).with_proxy().register();
    cluster.record(vec![register("a1")]);
    cluster.deploy(&app(kind));
    if given == Restored {
        let now = cluster.now();
        cluster.state.engage_brake_after_restore(now);
        return cluster;
    }
    cluster.settle();
    assert_eq!(cluster.state.live_instances_on(&AgentId::new("a1")).count(), 1, "{kind}");
    cluster.record(vec![register("a2")]);
    if given == Stopped {
        cluster.deploy(&app(kind).instances(0));
        cluster.settle();
    }
    cluster
}

/// Runs a request or a command.
async fn run(cluster: TestCluster, operation: &str) -> String {
    let api = TestApi::with_state(cluster.state);
    let (verb, rest) = operation.split_once(' ').unwrap();
    if rest.starts_with("/v") {
        let response = api.ask(verb, rest, &[]).await;
        return format!("{:?} {}", response.headers, response.text);
    }
    let file = api.fakes.data_dir.0.path().join("file");
    if verb == "backup" {
        std::fs::write(&file, platformd::raft::backup::encode(&api.state(), api.state().now).unwrap())
            .unwrap();
    }
    if verb == "secret" {
        api.send_text("PUT", "/v1/secrets/shop/key", &[], "old").await.expect_status(201);
        let user = json!({"secrets": {"a": {"source": "/shop/key"}}, "env": {"A": {"secret": "a"}}});
        api.patch("/v2/apps/shop/db", user).await.expect_status(200);
        std::fs::write(&file, "new").unwrap();
    }
    run_command(&api, &operation.replace("FILE", file.to_str().unwrap())).await
}

/// Returns the output and the exit code. After `tty`, the command runs on a terminal, where no question is confirmed.
pub(super) async fn run_command(api: &TestApi, line: &str) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = tokio::spawn(axum::serve(listener, api.router.clone()).into_future());
    let mut command = platformd(&line.split(' ').collect::<Vec<_>>());
    if let Some(line) = line.strip_prefix("tty ") {
        command = std::process::Command::new("script");
        command.args(["-qec", &format!("{} {line}", binary().display()), "/dev/null"]);
        command.env("XDG_CONFIG_HOME", NO_CONFIG_HOME).stdin(Stdio::null());
    }
    let output = tokio::task::spawn_blocking(move || command.env("PLATFORMD_URL", url).output().unwrap());
    let output = output.await.unwrap();
    server.abort();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    format!("{text}exit {}", output.status.code().unwrap())
}

/// An operation, and parts of its output, each with exactly the kinds that get it.
type Case = (Given, &'static str, &'static [(&'static str, &'static str)]);

const STAYS: &str = "/srv/db stays on its host";
const LOST: &[(&str, &str)] = &[("would be lost", "iprq"), ("exit 0", "hs"), (STAYS, "h")];

const CASES: &[Case] = &[
    (Running, "what-if --lose a1", LOST),
    (Running, "what-if --drain a1", LOST),
    (Stopped, "what-if --lose a1", &[("volumes move", "iprq"), ("exit 0", "hs")]),
    (Stopped, "what-if --drain a1", &[("exit 0", KINDS)]),
    (Running, "GET /v1/resilience", &[("/shop/db", "iprq")]),
    (Stopped, "GET /v1/resilience", &[("/shop/db", "iprq")]),
    // What `leave` asks.
    (Running, "GET /v1/app-data?agent=a1", &[("inUse", "iprq"), ("/srv/db", "qh")]),
    (Stopped, "GET /v1/app-data?agent=a1", &[("stopped", "iprq")]),
    (Running, "GET /v1/app-data?agent=a2", &[("\"apps\":[]", KINDS)]),
    (Running, "backup verify FILE", &[("1 with volumes", "iprq")]),
    (Stopped, "backup verify FILE", &[("Volumes:      1", "iprq")]),
    (
        Running,
        "secret set --from-file /shop/key=FILE -d",
        &[("keeps its old password", "ipq"), ("exit 0", KINDS)],
    ),
    (Running, "delete shop/db -d", &[("takes it back", "iprq"), (STAYS, "qh"), ("exit 0", KINDS)]),
    (Stopped, "delete shop/db --purge -d", &[("gives up", "i"), ("stays in volume", "prq")]),
    (Running, "DELETE /v2/apps/shop/db/tasks?wipe=true", &[("wipe keeps", "pqh")]),
    (Restored, "brake release", &[("with empty volumes", "iprq"), ("exit 0", "hs")]),
];

const QUESTIONS: &[Case] = &[
    (Running, "tty scale shop/db 0 -d", &[("exit 0", KINDS)]),
    (Stopped, "tty delete shop/db -d", &[("[y/N]", "iprq"), ("exit 0", "hs")]),
];

async fn check(cases: &[Case]) {
    let mut wrong = Vec::new();
    for (given, operation, parts) in cases {
        let runs = KINDS.chars().map(|kind| run(cluster(kind, *given), operation));
        for (kind, output) in KINDS.chars().zip(futures_util::future::join_all(runs).await) {
            let differing = parts.iter().find(|(part, kinds)| output.contains(part) != kinds.contains(kind));
            wrong.extend(
                differing.map(|part| format!("{kind}, {given:?}, {operation}: {part:?} in {output}")),
            );
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[tokio::test]
async fn each_operation_knows_each_kind_of_data() {
    check(CASES).await;
}

#[tokio::test]
async fn asks_on_a_terminal_before_it_deletes_an_app_with_a_volume() {
    if has_programs(&["script"]) {
        check(QUESTIONS).await;
    }
}

#[tokio::test]
async fn rebalance_leaves_volumes_and_names_host_paths() {
    for kind in KINDS.chars() {
        let mut cluster = TestCluster::default();
        cluster.record(vec![Command::RaiseLevel { level: Level::LATEST }]);
        let agent =
            |id, rack| platformd::testkit::an_agent(id).with_proxy().attribute("rack", rack).register();
        cluster.record(vec![agent("a1", "r1")]);
        cluster.deploy(&app(kind).constraint("rack", "IS", Some("r1")));
        cluster.settle();
        cluster.record(vec![agent("a1", "r2"), agent("a2", "r1")]);
        let plan = run(cluster, "GET /v1/rebalance").await;
        let found = (plan.contains("volumes are on this agent"), plan.contains(STAYS));
        assert_eq!(found, ("iprq".contains(kind), kind == 'h'), "{kind}: {plan}");
    }
}
