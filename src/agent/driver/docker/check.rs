//! Runs the commands of health checks in containers.

use std::time::Duration;

use bollard::models::ContainerInspectResponse;

use super::engine::{CallError, ExecResult};
use super::{DockerDriver, command};
use crate::driver::{CheckExit, DriverError, TaskHandle};
use platformd_core::domain::CheckCommand;

impl DockerDriver {
    pub(super) async fn check(
        &self,
        handle: &TaskHandle,
        command: CheckCommand<'_>,
        limit: Duration,
    ) -> Result<CheckExit, DriverError> {
        let found = self.find_running(handle).await?;
        let words = match command {
            CheckCommand::Shell(line) => in_shell(line),
            CheckCommand::Args(words) => words.to_vec(),
            CheckCommand::Image => image_check(&found.inspect).ok_or_else(|| {
                DriverError::Refused("the image has no HEALTHCHECK; give the check a command".to_owned())
            })?,
        };
        match self.engine.execute(&found.id, words, limit).await {
            Ok(ExecResult::Exited(exit)) if exit.code == 0 => {
                self.check_import_is_over(&handle.task, found).await.map(|()| exit)
            }
            Ok(ExecResult::Exited(exit)) => Ok(exit),
            Ok(ExecResult::TimedOut { pid }) => {
                command::kill_command(pid, &handle.task);
                Err(DriverError::Failed(format!("health check timed out after {limit:?}")))
            }
            Err(CallError::NotFound(_) | CallError::Conflict(_)) => Err(DriverError::Missing),
            Err(error) => Err(error.into_driver_error("cannot run the health check")),
        }
    }
}

fn in_shell(line: &str) -> Vec<String> {
    ["/bin/sh", "-c", line].map(str::to_owned).to_vec()
}

/// The command that a container has inherited from its image.
fn image_check(container: &ContainerInspectResponse) -> Option<Vec<String>> {
    let (kind, words) = container.config.as_ref()?.healthcheck.as_ref()?.test.as_ref()?.split_first()?;
    match (kind.as_str(), words) {
        ("CMD-SHELL", [line, ..]) => Some(in_shell(line)),
        ("CMD", [_, ..]) => Some(words.to_vec()),
        _ => None,
    }
}
