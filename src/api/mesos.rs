//! Mesos' APIs on masters: that of schedulers, and the endpoints that operators and their tools read.

mod master;
mod operator;
mod scheduler;
mod wire;

use self::operator::endpoints;
use crate::route::Permission::{Deploy, Public, View};
use crate::route::Scoping::Handler;
use crate::route::ServedBy::AnyMaster;
use crate::route::{Dialect, DialectRules, NUMBER, Route, STRING, TEXT, route};

pub(crate) static RULES: DialectRules = DialectRules {
    dialect: Dialect::Mesos,
    aliases: Some(aliases),
    keeps_open_after_accepted: true,
    ..DialectRules::DEFAULT
};

pub(super) fn routes() -> Vec<Route> {
    let read = |route: Route| {
        route
            .parameter("jsonp", STRING, "Wrap the JSON in a call of this function")
            .query("stale")
            .ok("MesosJson")
    };
    vec![
        route(
            "POST /api/v1",
            View,
            operator::call,
            "Call the operator API; changes need the role of their counterparts",
        )
        .read_only()
        .body("MesosJson")
        .ok("MesosJson")
        .or(307, "SUBSCRIBE to a standby. Location has the address of the leader", ""),
        read(route("GET /master/state", View, endpoints::state, "Show agents, frameworks and tasks")),
        read(route(
            "GET /master/state-summary",
            View,
            endpoints::summary,
            "Show agents and frameworks with numbers of tasks",
        )),
        read(route("GET /master/slaves", View, endpoints::agents, "List agents")).parameter(
            "slave_id",
            STRING,
            "Only this agent",
        ),
        read(route(
            "GET /master/frameworks",
            View,
            endpoints::frameworks,
            "List frameworks with their tasks",
        ))
        .parameter("framework_id", STRING, "Only this framework"),
        read(route("GET /master/tasks", View, endpoints::tasks, "List tasks, the latest first"))
            .parameter("framework_id", STRING, "Only those of this framework")
            .parameter("task_id", STRING, "Only those with this id")
            .parameter("limit", NUMBER, "At most so many; 100 by default")
            .parameter("offset", NUMBER, "Skip so many")
            .parameter("order", STRING, "asc for the oldest first"),
        read(route("GET /master/roles", View, endpoints::roles, "List roles with quotas and resources")),
        route(
            "POST /master/teardown",
            Deploy,
            operator::changes::teardown,
            "Remove the framework in frameworkId=ID",
        )
        .scoped(Handler)
        .body(TEXT)
        .ok(""),
        route("GET /metrics/snapshot", View, operator::metrics::snapshot, "Read metrics under Mesos' names")
            .ok("MesosJson")
            .served_by(AnyMaster),
        route(
            "GET /version",
            Public,
            master::version,
            "Show the version of Mesos that platformd stands in for",
        )
        .ok("MesosJson")
        .served_by(AnyMaster),
        route("GET /health", Public, master::health, "Check whether this master is up")
            .ok("")
            .served_by(AnyMaster)
            .reserved(),
        route(
            "POST /api/v1/scheduler",
            crate::route::Permission::Deploy,
            scheduler::handle,
            "Make a call as a framework",
        )
        .scoped(crate::route::Scoping::Handler)
        .body("MesosJson")
        .responds(202, "")
        .or(200, "After SUBSCRIBE, a stream of events", "")
        .or(307, "SUBSCRIBE has to be sent to the leader", "")
        .served_by(AnyMaster),
        route("GET /redirect", Public, master::redirect, "Find the leader")
            .or(307, "Location has the address of the leader", "")
            .served_by(AnyMaster),
    ]
}

/// Mesos serves each path with and without `/master` and a final slash, and older tools add `.json` to some.
fn aliases(path: &str) -> Vec<String> {
    let name = path.strip_prefix("/master").unwrap_or(path);
    let json = ["/state", "/tasks", "/roles"].contains(&name).then_some(".json");
    let suffixes = ["", "/"].into_iter().chain(json);
    suffixes.flat_map(|suffix| [format!("{name}{suffix}"), format!("/master{name}{suffix}")]).collect()
}
