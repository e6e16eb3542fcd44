//! Checks that each loop of the leader is a controller, and that somebody notices the panic of each background task.

use super::expect_none;
use super::sources::{Source, sources};

/// The code of a master, apart from Raft.
const MASTER_CODE: &[&str] = &["src/api/", "src/master/", "src/daemon/"];

/// Files that have both a loop and a test of leadership, and why that is no controller.
const LEADER_LOOPS: &[(&str, &str)] = &[
    ("src/master/controllers/manager.rs", "starts and stops the controllers"),
    ("src/master/dispatcher/", "serves the connections of agents, and is supervised"),
    ("src/master/frameworks/term.rs", "serves the connections of frameworks, and is supervised"),
    ("src/api/leader_proxy.rs", "one request looks for the leader"),
    ("src/api/mesos/operator/stream.rs", "one response ends with the term"),
    ("src/api/access/authentication.rs", "one request is authenticated"),
    ("src/daemon/metrics/cluster.rs", "one scrape of the metrics"),
    ("src/daemon/usage_week.rs", "runs on every master, and is supervised"),
    ("src/daemon/dev/datacenters.rs", "dev waits for its masters to start"),
];

/// Files that start tasks without `Supervisor` or `BackgroundTasks`, and why that is enough.
const UNSUPERVISED_TASKS: &[(&str, &str)] = &[
    ("src/daemon/supervisor.rs", "is the supervisor"),
    ("src/master/controllers/background.rs", "passes panics on to the controller"),
    ("src/master/dispatcher/mod.rs", "returns the handle, which the supervisor watches"),
    (
        "src/master/controllers/certificates",
        "the controller repeats a request that has ended without a result",
    ),
    ("src/master/dispatcher/recorder.rs", "only its tests do"),
    ("src/master/service/change_queue.rs", "one batch of requests"),
    ("src/master/links/mod.rs", "one connection to another datacenter"),
    ("src/api/access/", "one request or connection, or the credentials of open requests"),
    ("src/api/caches/", "a cache for requests"),
    ("src/api/datacenters/forward.rs", "one request"),
    ("src/api/v1/exec.rs", "one request"),
    ("src/api/v2/leader.rs", "one request"),
    ("src/daemon/adapters.rs", "one transfer of leadership"),
    ("src/daemon/cluster_server.rs", "one connection"),
    ("src/daemon/dns.rs", "answers clients, whose input must not end the process"),
    ("src/daemon/joined_agents.rs", "copies the list of masters"),
    ("src/daemon/https.rs", "reloads files"),
    ("src/daemon/reload.rs", "reloads files"),
];

fn has_leader_loop(file: &Source) -> bool {
    let has = |word: &str| file.lines_with(word).next().is_some();
    has("is_leader") && (has("loop") || has("while") || has("cycle"))
}

fn starts_task(file: &Source) -> bool {
    file.lines_with("env::spawn").next().is_some() || file.code.contains(", spawn")
}

/// The files for which `is_found` holds without an exception, and the exceptions that no file needs.
fn violations(is_found: fn(&Source) -> bool, exceptions: &[(&str, &str)], advice: &str) -> Vec<String> {
    let mut found = sources("src");
    found.retain(|file| MASTER_CODE.iter().any(|dir| file.path.starts_with(dir)) && is_found(file));
    let mut violations = Vec::new();
    for file in &found {
        if !exceptions.iter().any(|(path, _)| file.path.starts_with(path)) {
            violations.push(format!("{}: {advice}", file.path));
        }
    }
    for (path, reason) in exceptions {
        if !found.iter().any(|file| file.path.starts_with(path)) {
            violations.push(format!("{path}: remove the exception '{reason}'"));
        }
    }
    violations
}

#[test]
fn leader_loops_are_controllers() {
    expect_none(&violations(has_leader_loop, LEADER_LOOPS, "a loop of the leader; implement `Controller`"));
}

#[test]
fn background_tasks_are_supervised() {
    let advice = "nobody would notice a panic; use `Supervisor`, or `BackgroundTasks` in a controller";
    expect_none(&violations(starts_task, UNSUPERVISED_TASKS, advice));
}

#[test]
fn simulator_runs_every_controller() {
    let mut files = sources("src/master/controllers");
    files.retain(|file| file.code.contains("feature = \"sim\""));
    expect_none(
        &files.iter().map(|file| format!("{}: differs in the simulator", file.path)).collect::<Vec<_>>(),
    );
}

/// The planner's functions that `code` re-exports. Its types may be the arguments of a service.
fn exported_planners(code: &str) -> Vec<&str> {
    let exports = code.split("pub use platformd_core::planner").skip(1);
    let lists = exports.filter_map(|rest| rest.split(';').next());
    let paths = lists.flat_map(|list| list.split([',', '{', '}']));
    let names = paths.filter_map(|path| path.trim().rsplit("::").next());
    names.filter(|name| name.starts_with(|first: char| first.is_lowercase() || first == '*')).collect()
}

/// Otherwise the API, which may not use `planner`, could plan through them.
#[test]
fn services_export_no_planners() {
    let mut violations = Vec::new();
    for file in sources("src/master") {
        for name in exported_planners(&file.code) {
            violations
                .push(format!("{}: re-exports `{name}`; call it from a service or a controller", file.path));
        }
    }
    expect_none(&violations);
}

#[test]
fn loop_checks_detect_known_violations() {
    let file = |code: &str| Source { path: String::new(), text: String::new(), code: code.to_owned() };
    assert!(has_leader_loop(&file("loop {\n    if context.is_leader() {")));
    assert!(has_leader_loop(&file("for pass in (0..10).cycle() {\n    if leadership.is_leader {")));
    assert!(!has_leader_loop(&file("if context.is_leader() {")));
    assert!(starts_task(&file("drop(env::spawn(work));")) && starts_task(&file("use env::{self, spawn};")));
    assert!(!starts_task(&file("supervisor.spawn(\"name\", work);")));
    let code =
        "pub use platformd_core::planner::moves::{plan_move, Step};\npub use platformd_core::planner::plan;";
    assert_eq!(exported_planners(code), ["plan_move", "plan"]);
}
