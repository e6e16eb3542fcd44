//! Readiness checks of an app: HTTP requests that must succeed once before a new instance gets traffic.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::launch::ReleaseCheck;
use super::{PortProtocol, RunSpec, Violation};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadinessCheck {
    pub name: String,
    /// Certificates are not checked.
    pub is_https: bool,
    pub path: String,
    /// Name of a port definition or mapping.
    pub port_name: String,
    pub interval: Duration,
    pub timeout: Duration,
    /// HTTP status codes that mean ready.
    pub ready_statuses: Vec<u16>,
    /// Whether the API shows the latest response.
    pub preserve_last_response: bool,
}

/// Latest result of a readiness check. After a success, the check runs again only if the app repeats it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadinessResult {
    pub is_ready: bool,
    /// Set only if the check has `preserve_last_response`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_response: Option<ReadinessResponse>,
    /// Why a [`ReleaseCheck`] has not passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release_obstacle: Option<String>,
    /// Whether the deadline of that check has passed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_overdue: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadinessResponse {
    pub status: u16,
    pub content_type: String,
    pub body: String,
}

/// With `true`, an instance gets requests only while its readiness check passes.
pub const REPEAT_READINESS_LABEL: &str = "PLATFORMD_REPEAT_READINESS";

impl RunSpec {
    pub fn repeats_readiness_check(&self) -> bool {
        self.labels.get(REPEAT_READINESS_LABEL).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// `None` if there is nothing to check, or a readiness check says when the service is up.
    pub fn release_check(&self) -> Option<ReleaseCheck> {
        let options = &self.upgrade.options;
        let runs_image_check = self.health_checks.is_empty() && !options.ignores_image_check();
        let has_port =
            self.ports().any(|port| port.host_port.is_some() && port.transport != PortProtocol::Udp);
        let deadline = options.healthy_deadline.map_or(options.deadline(), |it| it.min(options.deadline()));
        let is_checked =
            self.is_compose_service() && !self.is_migration() && self.readiness_checks.is_empty();
        (is_checked && (has_port || runs_image_check)).then_some(ReleaseCheck { runs_image_check, deadline })
    }

    /// Position of the port with this name in the host ports of a task. `None` if there is none, or it has no host port.
    pub fn host_port_index(&self, name: &str) -> Option<usize> {
        self.ports().filter(|port| port.name == Some(name)).find_map(|port| Some(port.host_port?.index))
    }

    /// The host name that the readiness check sends as `Host`. `None` if it sends the address.
    pub fn readiness_host(&self) -> Option<String> {
        let name = self.readiness_checks.first()?.port_name.as_str();
        let port = self.ports().find(|port| port.name == Some(name) && port.host_port.is_some())?;
        self.checked_host(port.index)
    }

    /// The container port of the readiness check, if its mapping has no host port.
    pub fn unpublished_readiness_port(&self) -> Option<u16> {
        let name = self.readiness_checks.first()?.port_name.as_str();
        let port = self.ports().find(|port| port.name == Some(name))?;
        port.container_port.filter(|number| *number != 0 && port.host_port.is_none())
    }
}

/// Validates readiness checks by Marathon's rules.
pub(super) fn violations(spec: &RunSpec) -> Vec<Violation> {
    let mut violations = Vec::new();
    if spec.readiness_checks.len() > 1 {
        violations.push(Violation::new("/readinessChecks", "must not have more than 1 entry"));
    }
    for (at, check) in spec.readiness_checks.iter().enumerate() {
        let mut add = |field: &str, message: String| {
            violations.push(Violation::new(format!("/readinessChecks({at})/{field}"), message));
        };
        if spec.host_port_index(&check.port_name).is_none() && spec.unpublished_readiness_port().is_none() {
            add("portName", format!("No port definition reference for portName {}", check.port_name));
        }
        if check.timeout >= check.interval {
            add("timeoutSeconds", "must be less than intervalSeconds".to_owned());
        }
        if check.path.bytes().any(|byte| byte.is_ascii_control() || byte == b' ') {
            add("path", "must not contain spaces or control characters".to_owned());
        }
    }
    violations
}
