//! Disks that are full, slow, hung or damaged, an engine that hangs, a full cluster, and machines that restart without any master.

mod full;
mod logs;
mod reboot;
mod stalls;

use serde_json::Value;

use super::harness::{Cluster, eventually};

/// Waits until the status lists a problem with this code, and returns it.
#[track_caller]
fn problem(cluster: &Cluster, code: &str) -> Value {
    eventually(&format!("the status lists {code}"), || find_problem(cluster, code).flatten())
}

#[track_caller]
fn wait_for_no_problem(cluster: &Cluster, code: &str) {
    eventually(&format!("{code} has ended"), || find_problem(cluster, code).filter(Option::is_none));
}

fn find_problem(cluster: &Cluster, code: &str) -> Option<Option<Value>> {
    let status = cluster.ask("/v1/status")?.json();
    Some(status["problems"].as_array()?.iter().find(|it| it["code"] == code).cloned())
}
