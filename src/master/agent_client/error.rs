//! Why a request to an agent has failed.

use std::fmt::Display;

use hyper::StatusCode;

use super::http_address;
use platformd_core::domain::{AgentId, AgentInfo};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AgentError {
    #[error("Agent {0} does not exist")]
    Unknown(AgentId),
    #[error("Agent {hostname} is of an earlier release; upgrade it")]
    Outdated { hostname: String },
    #[error(
        "Cannot reach agent {hostname} at {address}: {reason}. Check that it is running, and that its --http is an \
         address that masters can connect to."
    )]
    Unreachable { hostname: String, address: String, reason: String },
    #[error(
        "The server at {address} did not accept this master as a master of agent {hostname}: {reason}. Check that this \
         agent listens there, and that it has the secret of this cluster."
    )]
    MasterRefused { hostname: String, address: String, reason: String },
    /// The body of a successful response has broken off, or cannot be decoded.
    #[error("Agent {hostname} has not responded")]
    Unreadable { hostname: String },
    /// The agent has responded with an error.
    #[error("Agent {hostname}: {message}")]
    Failed { hostname: String, status: StatusCode, message: String },
}

impl AgentError {
    pub(super) fn unreachable(agent: &AgentInfo, reason: &dyn Display) -> Self {
        let (hostname, address) = (agent.hostname.clone(), http_address(agent));
        Self::Unreachable { hostname, address, reason: reason.to_string() }
    }

    pub(super) fn master_refused(agent: &AgentInfo, reason: &dyn Display) -> Self {
        let (hostname, address) = (agent.hostname.clone(), http_address(agent));
        Self::MasterRefused { hostname, address, reason: reason.to_string() }
    }

    /// Whether the agent may not have received or understood the request because of a fault that can pass.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unknown(_) | Self::Outdated { .. } => false,
            Self::Unreachable { .. } | Self::MasterRefused { .. } | Self::Unreadable { .. } => true,
            Self::Failed { status, .. } => status.is_server_error(),
        }
    }

    /// Whether a task or another transfer has to end first.
    pub fn is_busy(&self) -> bool {
        matches!(self, Self::Failed { status: StatusCode::CONFLICT, .. })
    }
}
