//! Output of job runs.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, send_job_request};
use crate::client::http::{MasterClient, encode_segment, get_stream};
use crate::client::metronome::{History, Run};
use crate::commands::logs::{print_rest, print_stream, query};
use crate::output::print_note;
use crate::{ExitError, LogRange, exit_code};

/// After this long, the user is told why a run waits.
pub(super) const WAITING_NOTE_AFTER: Duration = Duration::from_secs(2);
/// Longest time without an answer of a master while a run is followed.
pub(super) const MASTER_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of retries for incomplete output after a run has ended.
const ATTEMPTS_AFTER_END: u32 = 5;

/// How much of a task's output was printed.
#[derive(Default)]
struct Printed {
    bytes: usize,
    is_complete: bool,
}

/// Prints the output of a run, by default of the latest one.
pub(crate) async fn logs(
    master: &MasterClient,
    job: &str,
    run: Option<&str>,
    range: &LogRange,
) -> Result<(), ExitError> {
    let only = run.map(|run| format!("?run={}", encode_segment(run))).unwrap_or_default();
    let history: History = send_job_request(master, Method::GET, job, &format!("/history{only}")).await?;
    let failed = |text: String| Err(ExitError::new(exit_code::FAILED, text));
    let Some(found) = history.runs.first() else {
        return failed(match run {
            Some(run) => {
                format!("run {run} of job {job} not found; 'platformd job history {job}' lists them")
            }
            None => format!("job {job} has not run yet; start it with 'platformd job run {job}'"),
        });
    };
    let id = &found.id;
    if range.follow {
        return follow(master, job, id, range).await.map(drop);
    }
    let mut tasks = found.started_tasks().peekable();
    if tasks.peek().is_none() {
        let reason = Some(found.reason()).filter(|reason| !reason.is_empty());
        return failed(format!("run {id} has no output: {}", reason.unwrap_or("it has not started yet")));
    }
    while let Some(task) = tasks.next() {
        let path = format!("/v1/tasks/{}/logs?{}", encode_segment(task), query(range));
        match print_stream(master, get_stream(master, &path).await?).await {
            // Later attempts may have output.
            Err(error) if error.code == exit_code::FAILED && tasks.peek().is_some() => {
                print_note(&error.message);
            }
            result => result?,
        }
    }
    Ok(())
}

/// Prints the output of a run until it ends, and returns the run. `None` if the history no longer has it, because later
/// runs with the same outcome displaced it.
pub(crate) async fn follow(
    master: &MasterClient,
    job: &str,
    id: &str,
    range: &LogRange,
) -> Result<Option<Run>, ExitError> {
    let (started_at, mut failing_since) = (Instant::now(), None);
    let (mut outputs, mut printed_reason) = (BTreeMap::<String, Printed>::new(), String::new());
    let mut attempts_left = ATTEMPTS_AFTER_END;
    let path = format!("/history?run={}", encode_segment(id));
    loop {
        let history: History = match send_job_request(master, Method::GET, job, &path).await {
            Ok(history) => history,
            // Masters may elect another leader meanwhile.
            Err(_) if failing_since.get_or_insert_with(Instant::now).elapsed() < MASTER_TIMEOUT => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        failing_since = None;
        let Some(run) = history.runs.into_iter().next() else { return Ok(None) };
        let mut incomplete = None;
        for task in run.started_tasks() {
            let printed = outputs.entry(task.to_owned()).or_default();
            if printed.is_complete {
                continue;
            }
            match follow_task(master, task, range, &mut printed.bytes).await {
                Ok(()) => printed.is_complete = true,
                Err(error) if error.code == exit_code::FAILED => incomplete = Some((task, error.message)),
                // For example, the reader has closed the standard output.
                Err(error) => return Err(error),
            }
        }
        if run.ended_at.is_some() {
            match incomplete {
                // The agent keeps the output, so a retry can get the rest.
                Some(_) if attempts_left > 0 => attempts_left -= 1,
                Some((task, why)) => {
                    print_note(&format!("the output of {task} is not complete: {why}"));
                    return Ok(Some(run));
                }
                None => return Ok(Some(run)),
            }
        }
        let reason = run.reason();
        if !reason.is_empty() && reason != printed_reason && started_at.elapsed() > WAITING_NOTE_AFTER {
            print_note(&format!("run {id} waits: {reason}"));
            reason.clone_into(&mut printed_reason);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Prints the output of a task until it ends. Skips the `printed` bytes that an earlier request returned.
async fn follow_task(
    master: &MasterClient,
    task: &str,
    range: &LogRange,
    printed: &mut usize,
) -> Result<(), ExitError> {
    let range = LogRange { follow: true, ..*range };
    let path = format!("/v1/tasks/{}/logs?{}", encode_segment(task), query(&range));
    print_rest(master, get_stream(master, &path).await?, printed).await
}
