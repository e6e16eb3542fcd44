//! JSON of failed tasks.

use serde_json::{Map, Value, json};

use super::decode::into_map;
use crate::domain::{Evidence, HealthResult};
use crate::state::{ClusterState, DeploymentFailures, FailedTask};

/// The first and the latest failures of a deployment, oldest first. `failures` is `None` if nothing failed.
pub fn failures_json(state: &ClusterState, failures: Option<&DeploymentFailures>) -> Map<String, Value> {
    let tasks = failures.iter().flat_map(|failures| &failures.tasks);
    into_map(json!({
        "failureCount": failures.map_or(0, |failures| failures.count),
        "failures": tasks.map(|failure| failed_task_json(state, failure)).collect::<Vec<_>>(),
    }))
}

/// Has the fields of `lastTaskFailure`, and more. `output` is `null` if it was not received.
pub fn failed_task_json(state: &ClusterState, failure: &FailedTask) -> Value {
    let exit = failure.exit.unwrap_or_default();
    let evidence = failure.evidence.as_ref();
    let hint = state.port_used_by_proxy(failure).map(|port| {
        let (service_port, index) = (port.service_port, port.host_port_index);
        format!(
            "platformd itself listens on port {service_port} and forwards requests to the app; let the app listen on \
             $PORT{index}"
        )
    });
    let checks = failure.health.iter().map(|result| check_json(result, evidence));
    json!({
        "appId": failure.app.as_str(),
        "taskId": failure.task.as_str(),
        "version": failure.version.to_string(),
        "host": failure.hostname,
        "slaveId": failure.agent.as_str(),
        "state": failure.state.as_str(),
        "message": failure.message,
        "timestamp": failure.at.to_string(),
        "exitCode": exit.code,
        "signal": exit.signal,
        "outOfMemory": exit.out_of_memory,
        "healthChecks": checks.collect::<Vec<_>>(),
        "hint": hint,
        "output": evidence.map(|evidence| evidence.output.lines().collect::<Vec<_>>()),
    })
}

/// `check` is the position in `healthChecks` of the app.
fn check_json(result: &HealthResult, evidence: Option<&Evidence>) -> Value {
    let mut responses = evidence.into_iter().flat_map(|evidence| &evidence.responses);
    let response = responses.find(|response| response.check == result.check);
    json!({
        "check": result.check,
        "alive": result.alive,
        "consecutiveFailures": result.consecutive_failures,
        "lastSuccess": result.last_success.map(|at| at.to_string()),
        "lastFailure": result.last_failure.map(|at| at.to_string()),
        "lastFailureCause": result.last_failure_cause,
        "lastFailureBody": response.map(|response| response.body.as_str()),
    })
}
