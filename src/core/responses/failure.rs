//! Encodes failed tasks.

use crate::api_types::failure::{CheckResult, FailedTask, TaskFailure};
use crate::domain::{AppId, Evidence, HealthResult, RoutedPort};
use crate::state::{self, ClusterState};

impl TaskFailure {
    pub fn of(app: &AppId, failure: &state::TaskFailure) -> Self {
        Self {
            app_id: app.to_string(),
            task_id: failure.task.to_string(),
            version: failure.version.to_string(),
            host: failure.hostname.clone(),
            slave_id: failure.agent.to_string(),
            state: failure.state.as_str().to_owned(),
            message: failure.message.clone(),
            timestamp: failure.at.to_string(),
        }
    }
}

impl FailedTask {
    pub fn of(state: &ClusterState, failure: &state::FailedTask) -> Self {
        let (exit, evidence) = (failure.exit.unwrap_or_default(), failure.evidence.as_ref());
        let hint = state.port_used_by_proxy(failure).map(|port| {
            let (service_port, index) = (port.service_port, port.host_port_index);
            format!(
                "platformd itself listens on port {service_port} and forwards requests to the app; let the app listen on \
                 $PORT{index}"
            )
        });
        Self {
            task: TaskFailure {
                app_id: failure.app.to_string(),
                task_id: failure.task.to_string(),
                version: failure.version.to_string(),
                host: failure.hostname.clone(),
                slave_id: failure.agent.to_string(),
                state: failure.state.as_str().to_owned(),
                message: failure.message.clone(),
                timestamp: failure.at.to_string(),
            },
            exit_code: exit.code,
            signal: exit.signal,
            out_of_memory: exit.out_of_memory,
            health_checks: failure.health.iter().map(|result| check_result(result, evidence)).collect(),
            hint,
            output: evidence.map(|evidence| evidence.output.lines().map(str::to_owned).collect()),
        }
    }

    /// The latest failure of an app since its last change. `None` if an agent has caused a later one, which has no evidence.
    pub fn latest(state: &ClusterState, app: &AppId) -> Option<Self> {
        let last_at = state.apps.get(app)?.last_failure.as_ref().map(|failure| failure.at);
        state.latest_failure(app).filter(|failure| Some(failure.at) >= last_at).map(|it| Self::of(state, it))
    }
}

fn check_result(result: &HealthResult, evidence: Option<&Evidence>) -> CheckResult {
    let mut responses = evidence.into_iter().flat_map(|evidence| &evidence.responses);
    CheckResult {
        check: result.check,
        alive: result.alive,
        consecutive_failures: result.consecutive_failures,
        last_success: result.last_success.map(|at| at.to_string()),
        last_failure: result.last_failure.map(|at| at.to_string()),
        last_failure_cause: result.last_failure_cause.clone(),
        last_failure_body: responses.find(|it| it.check == result.check).map(|it| it.body.clone()),
    }
}

impl ClusterState {
    /// The service port on which a failed task tried to listen, although the proxy of its host listens there. Requires an
    /// "in use" error, and the port number in the task's message, output, command or environment.
    pub fn port_used_by_proxy(&self, failure: &state::FailedTask) -> Option<RoutedPort> {
        let spec = &self.versions.get(&(failure.app.clone(), failure.version))?.spec;
        let output = failure.evidence.as_ref().map_or("", |evidence| evidence.output.as_str());
        let errors = [failure.message.as_str(), output];
        let is_in_use = errors.iter().any(|text| text.to_ascii_lowercase().contains("in use"));
        if !is_in_use || !self.has_proxies() || !spec.is_host_network() || spec.require_ports {
            return None;
        }
        let command = spec.cmd.iter().chain(&spec.args).chain(spec.env.values()).map(String::as_str);
        let texts: Vec<&str> = errors.into_iter().chain(command).collect();
        let mut ports =
            spec.routed_ports().into_iter().filter(|port| spec.marathon_lb_group(port.index).is_none());
        ports.find(|port| texts.iter().any(|text| contains_number(text, port.service_port)))
    }
}

fn contains_number(text: &str, number: u16) -> bool {
    text.split(|c: char| !c.is_ascii_digit()).any(|digits| digits.parse() == Ok(number))
}
