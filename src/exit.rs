//! Gives the errors of servers their exit codes.

use crate::agent::{AgentError, DataDirError};
use crate::cli::{ExitError, disk_advice, exit_code};
use crate::raft::StartError;
use crate::raft::backup::RestoreError;
use crate::settings::BadSetting;
use crate::telemetry;

impl From<BadSetting> for ExitError {
    fn from(bad: BadSetting) -> Self {
        Self::new(exit_code::USAGE, bad.to_string())
    }
}

/// Stands in for `From`, which only the crate of one of the two types could implement.
pub(crate) trait IntoExit {
    fn into_exit(self) -> ExitError;
}

impl IntoExit for StartError {
    fn into_exit(self) -> ExitError {
        let code = match self {
            StartError::InUse { .. }
            | StartError::DataDir { .. }
            | StartError::Identity { .. }
            | StartError::Log(_)
            | StartError::TooNew(_)
            | StartError::OlderPeer(_)
            | StartError::Superseded(_)
            | StartError::Snapshot { .. } => exit_code::DATA,
            StartError::Timing(_) => exit_code::USAGE,
            StartError::Raft(_) => exit_code::FAILED,
        };
        ExitError::new(code, self.to_string())
    }
}

impl IntoExit for DataDirError {
    fn into_exit(self) -> ExitError {
        AgentError::DataDir(self).into_exit()
    }
}

impl IntoExit for AgentError {
    fn into_exit(self) -> ExitError {
        let text = telemetry::error_chain(&self);
        match &self {
            AgentError::Info(_) => ExitError::new(exit_code::USAGE, text.to_string()),
            AgentError::DataDir(DataDirError::Io { source, .. }) | AgentError::Checkpoints { source, .. } => {
                ExitError::new(exit_code::DATA, format!("failed to {text}; {}", disk_advice(source)))
            }
            AgentError::DataDir(_) => ExitError::new(exit_code::DATA, format!("failed to {text}")),
        }
    }
}

impl IntoExit for RestoreError {
    fn into_exit(self) -> ExitError {
        let is_about_directory = !matches!(self, RestoreError::EmptyBackup | RestoreError::Clock(_));
        ExitError::new(if is_about_directory { exit_code::DATA } else { exit_code::FAILED }, self.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_fix_when_agent_cannot_start() {
        let full = || std::io::Error::from(rustix::io::Errno::NOSPC);
        let data_dir = AgentError::DataDir(DataDirError::Io { path: "/d".into(), source: full() });
        let checkpoints = AgentError::Checkpoints { path: "/d".into(), source: full() };
        for error in [data_dir, checkpoints] {
            let ExitError { code, message } = error.into_exit();
            assert_eq!(code, exit_code::DATA);
            assert!(message.contains("No space left") && message.contains("free space"), "{message}");
        }
        let ExitError { code, message } = AgentError::Info("has 65 roles".to_owned()).into_exit();
        assert_eq!((code, message.as_str()), (exit_code::USAGE, "this agent has 65 roles"));
    }

    #[test]
    fn prints_error_cause_only_once() {
        let source = std::io::Error::from(rustix::io::Errno::ACCESS);
        let ExitError { message, .. } = StartError::DataDir { dir: "/d".into(), source }.into_exit();
        assert_eq!(message.matches("Permission denied").count(), 1, "{message}");
    }
}
