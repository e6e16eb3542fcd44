//! Starts a job and waits for its end.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use hyper::Method;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::console::{Console, attach};
use super::logs::follow;
use super::{path, result_of, send_job_request};
use crate::client::http::{MasterClient, encode_segment, send_change};
use crate::client::json::Json;
use crate::client::metronome::{History, Run, RunStatus};
use crate::output::print;
use crate::output::print_note;
use crate::{ExitError, LogRange, exit_code};
use platformd_core::domain::Timestamp;

/// How long an interrupted command waits for the id of its run, which it needs to stop the run.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a job. Unless `detach` is set, follows its runs, and stops them when interrupted.
pub(crate) async fn start(
    master: &MasterClient,
    job: &str,
    detach: bool,
    console: Option<Console>,
) -> Result<(), ExitError> {
    let mut interrupt = pin!(interrupted());
    let mut starting = pin!(async {
        result_of(master, job, send_change(master, Method::POST, &path(job, "/runs"), None).await?)
    });
    let started: Run = tokio::select! {
        // The first poll installs the handlers, which must precede the request.
        biased;
        () = &mut interrupt, if !detach => {
            let started = timeout(START_TIMEOUT, starting).await.map_err(|_| {
                let text = "interrupted; the run may have started; 'platformd job ls' shows it";
                ExitError::new(exit_code::FAILED, text)
            })??;
            return cancel(master, job, &started).await;
        }
        started = &mut starting => started?,
    };
    let run = &started.id;
    if detach {
        return print(&format!("{run}\n"));
    }
    let following = async {
        match console {
            Some(console) => outcome(&attach(master, job, run, console).await?),
            None => follow_all(master, job, &started).await,
        }
    };
    tokio::select! {
        result = following => result,
        () = interrupt => cancel(master, job, &started).await,
    }
}

/// Stops the runs, and fails the command.
async fn cancel(master: &MasterClient, job: &str, started: &Run) -> Result<(), ExitError> {
    stop_all(master, job, started).await?;
    Err(ExitError::new(exit_code::FAILED, format!("run {} was stopped", started.id)))
}

async fn interrupted() {
    let handlers = [SignalKind::terminate(), SignalKind::interrupt()].map(signal);
    let [Ok(mut terminate), Ok(mut interrupt)] = handlers else { return std::future::pending().await };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

/// The runs on all hosts that were created together with `started`, if the job runs on every agent.
async fn per_host_runs(master: &MasterClient, job: &str, started: &Run) -> Result<Vec<Run>, ExitError> {
    let created_at = |run: &Run| Timestamp::parse(&run.created_at);
    let History { mut runs, .. } = send_job_request(master, Method::GET, job, "/history").await?;
    runs.retain(|run| run.host.is_some() && created_at(run) == created_at(started));
    Ok(runs)
}

/// Prints the output of one run after another, and returns the first failure.
async fn follow_all(master: &MasterClient, job: &str, started: &Run) -> Result<(), ExitError> {
    let (id, range) = (started.id.as_str(), LogRange::default());
    let first = follow(master, job, id, &range).await?;
    if let Some(first) = first.as_ref().filter(|run| run.host.is_none()) {
        return outcome(first);
    }
    let mut results = Vec::from_iter(first.as_ref().and_then(report));
    let mut followed = BTreeSet::from([id.to_owned()]);
    // One response lists a limited number of runs.
    loop {
        let mut runs = per_host_runs(master, job, started).await?;
        runs.retain(|run| followed.insert(run.id.clone()));
        if runs.is_empty() {
            return results
                .into_iter()
                .reduce(Result::and)
                .unwrap_or_else(|| outcome(&first.unwrap_or_default()));
        }
        for run in &runs {
            results.extend(follow(master, job, &run.id, &range).await?.as_ref().and_then(report));
        }
    }
}

/// Prints and returns the outcome of the run on one host.
fn report(run: &Run) -> Option<Result<(), ExitError>> {
    let (host, result) = (run.host.as_ref()?, outcome(run));
    print_note(&match result {
        Ok(()) => format!("succeeded on {host}"),
        Err(_) => format!("failed on {host}: {}", run.reason()),
    });
    Some(result)
}

async fn stop_all(master: &MasterClient, job: &str, started: &Run) -> Result<(), ExitError> {
    let mut runs = per_host_runs(master, job, started).await?;
    if runs.is_empty() {
        runs.push(started.clone());
    }
    let mut result = Ok(());
    for run in runs.iter().filter(|run| run.ended_at.is_none()) {
        let path = format!("/runs/{}/actions/stop", encode_segment(&run.id));
        result = result.and(send_job_request::<Json>(master, Method::POST, job, &path).await.map(drop));
    }
    result
}

/// # Errors
/// If the run failed. The error has the exit code of the task, if any, and no message if the command exited by itself.
fn outcome(run: &Run) -> Result<(), ExitError> {
    if run.status == RunStatus::Success {
        return Ok(());
    }
    let reason = run.reason();
    let code = run.exit_code.and_then(|code| u8::try_from(code).ok());
    match code.filter(|code| *code > 0) {
        Some(code) if run.has_exited => Err(ExitError::new(code, "")),
        code => Err(ExitError::new(code.unwrap_or(exit_code::FAILED), format!("the run failed: {reason}"))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gives_reason_unless_command_exited_by_itself() {
        let error = |code: u8, has_exited: bool, reason: &str| {
            let run =
                json!({"status": "FAILED", "exitCode": code, "hasExited": has_exited, "reason": reason});
            outcome(&crate::client::json::from(run)).unwrap_err()
        };
        assert_eq!(error(3, true, "Command exited with status 3: no space"), ExitError::new(3, ""));
        assert_eq!(
            error(137, false, "Killed by the kernel"),
            ExitError::new(137, "the run failed: Killed by the kernel")
        );
        assert_eq!(error(0, false, "stopped"), ExitError::new(exit_code::FAILED, "the run failed: stopped"));
    }
}
