//! Text about a failed task: its exit status, its health checks, and the end of its output.

use super::table::age;
use super::terminal::escape_line;
use platformd_core::api_types::failure::{FailedTask, TaskFailure};
use platformd_core::domain::Timestamp;

/// Maximum number of output lines shown. `platformd logs --previous` prints all lines.
const LINES_MAX: usize = 10;

/// `3m ago on h1: Command exited with status 1: no such table`
pub(crate) fn describe_failure(failure: &TaskFailure, now: Timestamp) -> String {
    let message = if failure.message.is_empty() { state_name(&failure.state) } else { &failure.message };
    escape_line(&format!("{} ago on {}: {message}", age(&failure.timestamp, now), failure.host))
}

pub(crate) fn failure_details(failure: &FailedTask) -> Vec<String> {
    let exit = match (failure.exit_code, failure.signal) {
        _ if failure.out_of_memory => Some("out of memory".to_owned()),
        (_, Some(signal)) => Some(format!("signal {signal}")),
        (code, None) => code.map(|code| format!("exit code {code}")),
    };
    let checks = failure.health_checks.iter().filter(|check| !check.alive).map(|check| {
        let body =
            check.last_failure_body.as_ref().and_then(|body| body.lines().next()).filter(|it| !it.is_empty());
        let body = body.map(|body| format!(": {body}")).unwrap_or_default();
        format!(
            "health check {}: {}{body}",
            check.check,
            check.last_failure_cause.as_deref().unwrap_or_default()
        )
    });
    let mut lines: Vec<String> = exit.into_iter().chain(checks).collect();
    if let Some(output) = failure.output.as_ref().filter(|output| !output.is_empty()) {
        lines.push("last output:".to_owned());
        let output = fold_stack_frames(output);
        lines.extend(
            output.iter().skip(output.len().saturating_sub(LINES_MAX)).map(|line| format!("  {line}")),
        );
    }
    lines.extend(failure.hint.clone());
    lines
}

/// Keeps only the first frame of each stack trace of Java, .NET or Node.js, since the exception stands above them.
fn fold_stack_frames(output: &[String]) -> Vec<String> {
    let is_frame = |line: &String| line.starts_with([' ', '\t']) && line.trim_start().starts_with("at ");
    let fold = |run: &[String]| match run {
        [first, rest @ ..] if rest.len() > 1 => {
            vec![first.clone(), format!("    ({} more frames)", rest.len())]
        }
        _ => run.to_vec(),
    };
    output.chunk_by(|line, next| is_frame(line) && is_frame(next)).flat_map(fold).collect()
}

/// The state of a task in the words of Docker and Kubernetes.
pub(crate) fn state_name(state: &str) -> &str {
    match state {
        "TASK_STAGING" | "TASK_STARTING" => "starting",
        "TASK_RUNNING" => "running",
        "TASK_KILLING" => "stopping",
        "TASK_KILLED" => "stopped",
        "TASK_FINISHED" => "finished",
        "TASK_FAILED" => "failed",
        "TASK_ERROR" => "error",
        "TASK_LOST" | "TASK_GONE" | "TASK_DROPPED" => "lost",
        "TASK_UNREACHABLE" => "unreachable",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shows_the_exception_above_a_long_stack_trace() {
        let frames = (0..30).map(|number| format!("\tat Main.f{number}"));
        let output: Vec<String> = ["IOException: no disk".to_owned()].into_iter().chain(frames).collect();
        assert_eq!(
            failure_details(&crate::client::json::from(json!({"output": output}))),
            ["last output:", "  IOException: no disk", "  \tat Main.f0", "      (29 more frames)"]
        );
    }

    #[test]
    fn describes_exit_health_checks_and_last_lines() {
        let failure_details =
            |failure: &serde_json::Value| failure_details(&crate::client::json::from(failure.clone()));
        let output: Vec<String> = (1..=12).map(|number| format!("line {number}")).collect();
        let checks = json!([{"check": 0, "alive": true},
            {"check": 1, "alive": false, "lastFailureCause": "503 Service Unavailable", "lastFailureBody": "no index\n"}]);
        let lines = failure_details(
            &json!({"exitCode": 3, "signal": null, "healthChecks": checks, "output": output}),
        );
        let expected =
            ["exit code 3", "health check 1: 503 Service Unavailable: no index", "last output:", "  line 3"];
        assert_eq!(lines.get(..4).unwrap(), expected);
        assert_eq!((lines.len(), lines.last().unwrap().as_str()), (13, "  line 12"));
        assert_eq!(failure_details(&json!({"exitCode": 137, "outOfMemory": true})), ["out of memory"]);
        assert_eq!(failure_details(&json!({"signal": 9, "output": null})), ["signal 9"]);
        assert_eq!(failure_details(&json!({"hint": "listen on $PORT0"})), ["listen on $PORT0"]);
        assert!(failure_details(&json!({})).is_empty());
    }
}
