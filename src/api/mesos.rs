//! Mesos' APIs on masters: that of schedulers, and the endpoints that operators and their tools read.

mod master;
mod scheduler;
mod wire;

use super::route::Permission::Public;
use super::route::ServedBy::AnyMaster;
use super::route::{Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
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
            super::route::Permission::Deploy,
            scheduler::handle,
            "Make a call as a framework",
        )
        .scoped(super::route::Scoping::Handler)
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

/// Mesos serves each path with and without `/master`, and older tools add `.json` to some.
pub(super) fn aliases(path: &str) -> Vec<String> {
    let name = path.strip_prefix("/master").unwrap_or(path);
    let suffixes: &[&str] =
        if ["/state", "/tasks", "/roles"].contains(&name) { &["", ".json"] } else { &[""] };
    suffixes.iter().flat_map(|suffix| [format!("{name}{suffix}"), format!("/master{name}{suffix}")]).collect()
}
