//! Waits for deployments and shows their progress. The master decides their outcome.

pub(crate) mod accepted;
pub(crate) mod awaited;
mod output;
mod ports;

use std::collections::BTreeSet;
use std::time::Duration;

use hyper::Method;
use tokio::time::{Instant, sleep};

use super::client::http::{MasterClient, PROGRESS_PATH, send_request};
use super::client::json::Json;
use super::output::explain::further_counts;
use super::output::failure::{describe_failure, failure_details};
use super::output::screen::{Progress, Screen};
use super::{ExitError, FollowFlags, exit_code};
use crate::images::describe_pull;
use crate::output::{now, print};
use platformd_core::api_types::deployments::{AppDeployment, DeploymentStatus, Upgrade};
use platformd_core::api_types::failure::FailedTask;
use platformd_core::api_types::progress::{
    self, CHANGES_MAX, ChangeProgress, DETAILED_MAX, NoteCode, Outcome, ProgressRequest, WAIT_MILLIS_MAX,
};
pub(super) use platformd_core::api_types::progress::{Change, ChangeKind};
use platformd_core::domain::AppId;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long failed requests are repeated, for example while masters elect another leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest wait for news on a terminal, which counts the seconds.
const LIVE_WAIT_MILLIS: u64 = 1_000;

/// The default of `--timeout`. Deadlines of upgrades are as long and begin later, so it is doubled while one is running.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

/// A change, and what has been printed about it.
struct Followed {
    change: Change,
    progress: ChangeProgress,
    /// Description of the latest problem, for error messages.
    problem: String,
    /// The failure details that were printed last.
    details: Vec<String>,
    noted: BTreeSet<NoteCode>,
    /// Whether `platformd logs --previous` has something to show.
    has_output: bool,
    has_shown_unhealthy_task: bool,
}

/// What the followed changes are to the command.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Origin {
    Own,
    OwnRollback,
    /// Another command has made them, and the caller wants to know whether the apps have done their work. So it is an error
    /// if a migration is back at its earlier version, after a later run has failed or was aborted.
    Earlier,
}

/// Waits until the changes have taken effect.
///
/// # Errors
/// [`exit_code::NOT_RUNNING`] if they have not, with the reason.
pub(super) async fn follow(
    master: &MasterClient,
    changes: &[Change],
    flags: &FollowFlags,
) -> Result<(), ExitError> {
    follow_as(master, changes, flags, Origin::Own).await
}

pub(super) async fn follow_as(
    master: &MasterClient,
    changes: &[Change],
    flags: &FollowFlags,
    origin: Origin,
) -> Result<(), ExitError> {
    let running = watch(master, changes, flags, origin).await?;
    let ports = ports::service_ports(master, &running.iter().flatten().collect::<Vec<_>>()).await;
    ports.iter().try_for_each(|line| print(&format!("{line}\n")))
}

/// As [`follow`], but leaves the ports to the caller. Returns the apps that run, or `None` with `--detach`.
pub(super) async fn wait(
    master: &MasterClient,
    changes: &[Change],
    flags: &FollowFlags,
) -> Result<Option<Vec<AppId>>, ExitError> {
    watch(master, changes, flags, Origin::Own).await
}

async fn watch(
    master: &MasterClient,
    changes: &[Change],
    flags: &FollowFlags,
    origin: Origin,
) -> Result<Option<Vec<AppId>>, ExitError> {
    let mut screen = Progress::new(Screen::stdout());
    if flags.detach {
        // A definition that has not changed may belong to an earlier deployment.
        let may_repeat = changes.iter().any(|change| change.kind == ChangeKind::Definition);
        let known = if may_repeat { read(master, changes.iter(), None, 0).await.ok() } else { None };
        let mut known = known.into_iter().flat_map(|it| it.changes).map(|it| it.deployment);
        let lines = changes.iter().map(|it| {
            format!("{}: deployment {} started", it.app, known.next().as_ref().unwrap_or(&it.deployment))
        });
        return screen.update(lines.collect()).map(|()| None);
    }
    tokio::select! {
        end = follow_all(master, changes, flags.timeout, origin, &mut screen) => end.map(Some),
        _ = tokio::signal::ctrl_c() => {
            let text = "interrupted; the deployment continues; 'platformd status' shows it";
            Err(ExitError::new(exit_code::FAILED, text))
        }
    }
}

/// The response may cover only the first changes.
async fn read(
    master: &MasterClient,
    changes: impl Iterator<Item = &Change>,
    after: Option<String>,
    wait_millis: u64,
) -> Result<progress::Progress, ExitError> {
    let request = ProgressRequest {
        changes: changes.take(CHANGES_MAX).cloned().collect(),
        after,
        wait_millis: Some(wait_millis),
    };
    send_request(master, Method::POST, PROGRESS_PATH, Some(Json::of(&request))).await
}

async fn follow_all(
    master: &MasterClient,
    changes: &[Change],
    timeout: Duration,
    origin: Origin,
    screen: &mut Progress,
) -> Result<Vec<AppId>, ExitError> {
    let (started, mut last_response, mut tag) = (Instant::now(), Instant::now(), None);
    let mut followed: Vec<Followed> = changes.iter().cloned().map(Followed::new).collect();
    let mut limit = timeout;
    loop {
        let left = u64::try_from(limit.saturating_sub(started.elapsed()).as_millis()).unwrap_or(u64::MAX);
        let wait_millis = left.min(if screen.is_live() { LIVE_WAIT_MILLIS } else { WAIT_MILLIS_MAX });
        match read(master, followed.iter().map(|it| &it.change), tag.take(), wait_millis).await {
            Ok(response) => {
                (last_response, tag) = (Instant::now(), Some(response.tag));
                let mut failures = 0;
                for (one, progress) in followed.iter_mut().zip(response.changes) {
                    failures += usize::from(progress.failure.is_some());
                    one.update(progress, failures <= DETAILED_MAX, origin, screen)?;
                    one.print_unhealthy_task(master, screen).await?;
                }
                let lines = if changes.len() > DETAILED_MAX {
                    followed.retain(|it| !it.has_succeeded());
                    vec![format!("{} apps: {}", changes.len(), describe_many(&followed))]
                } else {
                    followed.iter().map(|it| it.describe(screen.is_live())).collect()
                };
                let seconds = if screen.is_live() {
                    format!(" ({} s)", started.elapsed().as_secs())
                } else {
                    String::new()
                };
                screen.update(lines.into_iter().map(|line| line + &seconds).collect())?;
                if followed.iter().all(Followed::has_succeeded) {
                    break;
                }
            }
            Err(error) if last_response.elapsed() >= RETRY_TIMEOUT => return Err(error),
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
        let is_extended = timeout == DEFAULT_TIMEOUT && followed.iter().any(|it| it.progress.has_deadline);
        if is_extended && started.elapsed() >= timeout {
            limit = 2 * timeout;
        }
        if started.elapsed() >= limit {
            let unfinished = || followed.iter().filter(|it| !it.has_succeeded());
            let problem = unfinished().find_map(|it| it.current_wait(screen.is_live()));
            let problem =
                problem.or_else(|| unfinished().map(|it| it.problem.clone()).find(|it| !it.is_empty()));
            let why = problem.map(|problem| format!(": {problem}")).unwrap_or_default();
            // `wait` also follows a deployment that has ended, while its instances are not ready.
            let id = unfinished().map(|it| &it.change.deployment).find(|id| !id.is_empty());
            let continues = match id {
                Some(id) if origin == Origin::Earlier => {
                    crate::apps::deployment(master, id).await.status == DeploymentStatus::Running
                }
                id => id.is_some(),
            };
            let next = match unfinished().next().filter(|_| !continues) {
                Some(first) => format!("'platformd explain {}' says more", first.change.app),
                None => "the deployment continues".to_owned(),
            };
            let text = format!("not done after {} s{why}; {next}", limit.as_secs());
            return Err(ExitError::new(exit_code::NOT_RUNNING, text));
        }
    }
    if origin == Origin::Earlier
        && let Some(failed) = followed.iter().find(|it| it.progress.has_failed_run)
    {
        let id = &failed.change.app;
        let text = format!(
            "{id} was rolled back or stopped before it had succeeded; 'platformd explain {id}' says what to do"
        );
        return Err(ExitError::new(exit_code::NOT_RUNNING, text));
    }
    print(&format!("Done in {} s.\n", started.elapsed().as_secs()))?;
    let running =
        followed.into_iter().filter(|it| it.progress.instances.desired > it.progress.instances.finished);
    Ok(running.map(|it| it.change.app).collect())
}

fn describe_many(unfinished: &[Followed]) -> String {
    match unfinished.iter().filter(|it| !it.progress.instances.is_settled()).count() {
        _ if unfinished.is_empty() => "done".to_owned(),
        0 => "deploying".to_owned(),
        waiting => format!("deploying, {waiting} not ready"),
    }
}

impl Followed {
    fn new(change: Change) -> Self {
        let (progress, noted) = (ChangeProgress::default(), BTreeSet::new());
        Self {
            change,
            progress,
            problem: String::new(),
            details: Vec::new(),
            noted,
            has_output: false,
            has_shown_unhealthy_task: false,
        }
    }

    fn has_succeeded(&self) -> bool {
        self.progress.outcome == Outcome::Succeeded
    }

    /// Prints what is new.
    ///
    /// # Errors
    /// If the change has failed.
    fn update(
        &mut self,
        progress: ChangeProgress,
        prints_failure: bool,
        origin: Origin,
        screen: &mut Progress,
    ) -> Result<(), ExitError> {
        let id = self.change.app.clone();
        self.change.deployment.clone_from(&progress.deployment);
        self.change.version.clone_from(&progress.version);
        self.change.cursor.clone_from(&progress.cursor);
        if let Some(failure) = &progress.failure {
            let description = describe_failure(&failure.task, now());
            self.problem = if failure.task.has_finished() {
                format!("task ended {description}; an app must run until it is stopped")
            } else {
                format!("task failed {description}")
            };
            self.has_output |= failure.output.as_ref().is_some_and(|lines| !lines.is_empty());
            if progress.outcome == Outcome::RolledBack {
                self.print_details(failure, screen)?;
            } else if prints_failure {
                screen.note(&format!("{id}: {}", self.problem))?;
                self.print_details(failure, screen)?;
            }
        }
        let error = match progress.outcome {
            Outcome::Running | Outcome::Succeeded => {
                self.print_error_rates(progress.upgrade.as_ref(), screen)?;
                self.progress = progress;
                return self.print_notes(screen);
            }
            Outcome::RolledBack if progress.restored_nothing => {
                format!("the deployment of {id} has ended, because {}", progress.reason.unwrap_or_default())
            }
            Outcome::RolledBack => {
                let (apps, verb) = match progress.rolled_back.split_last() {
                    None => (id.to_string(), "was"),
                    Some((only, [])) => (only.clone(), "was"),
                    Some((last, others)) => (format!("{} and {last}", others.join(", ")), "were"),
                };
                let reason = progress.reason.unwrap_or_default();
                if origin == Origin::OwnRollback {
                    format!("the rollback has failed, and was undone for {apps}, because {reason}")
                } else {
                    format!("{apps} {verb} rolled back, because {reason}")
                }
            }
            Outcome::DoesNotStart if progress.reason.is_some() => {
                let what = if progress.must_end { "has not succeeded" } else { "does not start" };
                format!("{id} {what}: {}", progress.reason.unwrap_or_default())
            }
            Outcome::DoesNotStart if self.has_output => {
                format!(
                    "{id} does not start: {}; 'platformd logs --previous {id}' shows its output",
                    self.problem
                )
            }
            Outcome::DoesNotStart => format!("{id} does not start: {}", self.problem),
            Outcome::Cancelled if progress.reason.is_some() => {
                format!("the deployment of {id} has ended, and {}", progress.reason.unwrap_or_default())
            }
            Outcome::Cancelled => format!(
                "the deployment was cancelled, and {id} does not run its current definition; repeat the change to \
                 finish it, or undo it with 'platformd rollback {id}'"
            ),
            Outcome::Replaced => {
                format!("another change of {id} has replaced this one; 'platformd status {id}' shows it")
            }
            Outcome::Deleted => format!("{id} was deleted"),
            Outcome::Unknown => {
                format!("the change of {id} has not taken effect; 'platformd status {id}' shows why")
            }
        };
        Err(ExitError::new(exit_code::NOT_RUNNING, error))
    }

    /// Prints the output of the first task that fails its check.
    async fn print_unhealthy_task(
        &mut self,
        master: &MasterClient,
        screen: &mut Progress,
    ) -> Result<(), ExitError> {
        let Some(task) = self.progress.unhealthy_task.as_ref().filter(|_| !self.has_shown_unhealthy_task)
        else {
            return Ok(());
        };
        self.has_shown_unhealthy_task = true;
        output::last_lines(master, task).await.iter().try_for_each(|line| screen.note(&format!("  {line}")))
    }

    /// Prints the numbers of a phase when it has passed, or when they begin to hold the upgrade.
    fn print_error_rates(
        &self,
        next: Option<&AppDeployment>,
        screen: &mut Progress,
    ) -> Result<(), ExitError> {
        let (id, previous) = (&self.change.app, self.progress.upgrade.as_ref());
        let [before, after] = [previous, next].map(|it| it.and_then(|it| it.upgrade.as_ref()));
        let is_held = |upgrade: Option<&Upgrade>| upgrade.is_some_and(|it| it.has_too_many_errors);
        let judged = match before {
            _ if is_held(after) && !is_held(before) => next,
            Some(before) if after.is_none_or(|after| after.phase != before.phase) => previous,
            _ => None,
        };
        let judged = judged.and_then(|it| it.error_rates().zip(it.upgrade.as_ref()));
        match judged.filter(|(rates, _)| rates.new.requests > 0) {
            Some((rates, upgrade)) => screen.note(&format!("{id}: {}: {rates}", upgrade.phase)),
            None => Ok(()),
        }
    }

    /// Prints nothing if the previous failure had the same details.
    fn print_details(&mut self, failure: &FailedTask, screen: &mut Progress) -> Result<(), ExitError> {
        let details = failure_details(failure);
        if self.details != details {
            details.iter().try_for_each(|line| screen.note(&format!("  {line}")))?;
            self.details = details;
        }
        Ok(())
    }

    /// Prints each kind of note once, because the numbers in them change all the time.
    fn print_notes(&mut self, screen: &mut Progress) -> Result<(), ExitError> {
        if !self.progress.notes.iter().any(|note| note.code == NoteCode::NoAgentFits) {
            self.noted.remove(&NoteCode::NoAgentFits);
        }
        for note in &self.progress.notes {
            if ![NoteCode::StrategyChanged, NoteCode::Brake, NoteCode::ServiceDown].contains(&note.code) {
                self.problem.clone_from(&note.message);
            }
            if self.noted.insert(note.code) {
                let subject = if note.code == NoteCode::NoAgentFits {
                    String::new()
                } else {
                    format!("{}: ", self.change.app)
                };
                screen.note(&(subject + &note.message))?;
                note.suggestions.iter().try_for_each(|line| screen.note(line))?;
            }
        }
        Ok(())
    }

    /// What the change is waiting for now.
    fn current_wait(&self, is_live: bool) -> Option<String> {
        let id = &self.change.app;
        match self.progress.upgrade.as_ref().and_then(|it| it.upgrade.as_ref()) {
            Some(it)
                if it.has_too_many_errors || it.paused_since.is_some() || it.missing_requests.is_some() =>
            {
                Some(format!("{id} waits for {}", it.waits_for))
            }
            Some(it) if it.is_waiting_for_promotion() => {
                Some(format!("{id} waits for 'platformd promote {id}'"))
            }
            _ => describe_pull(&self.progress.pulls, is_live),
        }
    }

    fn describe(&self, is_live: bool) -> String {
        let (id, it) = (&self.change.app, &self.progress.instances);
        if self.change.kind == ChangeKind::Deletion && it.desired > 0 {
            return format!("{id}: stays until the other apps are ready");
        }
        if self.change.kind == ChangeKind::Deletion {
            return format!("{id}: {}", if self.has_succeeded() { "deleted" } else { "stopping" });
        }
        if self.progress.has_failed_run {
            return format!(
                "{id}: its last run failed or was aborted; check the data that it may have changed"
            );
        }
        if it.is_settled() && it.desired > 0 && it.finished >= it.desired {
            return format!("{id}: finished");
        }
        let others = further_counts(&[
            (it.finished, "finished"),
            (self.progress.not_listening, "running but not listening"),
            (it.starting, "starting"),
            (it.unhealthy, "not healthy yet"),
            (it.pending, "pending"),
            (it.unreachable, "unreachable"),
            (it.outdated, "old"),
            (it.stopping, "stopping"),
        ]);
        let ready = it.ready.saturating_sub(self.progress.not_listening + it.finished);
        let state = if self.progress.must_end { "running" } else { "ready" };
        let mut line = format!("{id}: {ready} of {} instances {state}{others}", it.desired);
        line.extend(describe_pull(&self.progress.pulls, is_live).map(|pull| format!("; {pull}")));
        let upgrade = self.progress.upgrade.as_ref().filter(|it| {
            !self.progress.must_end || it.upgrade.as_ref().is_some_and(|it| it.paused_since.is_some())
        });
        line.extend(upgrade.and_then(|upgrade| describe_upgrade(upgrade, is_live)));
        line
    }
}

/// Describes who paused the upgrade of an app, and when.
pub(super) fn describe_pause(upgrade: &Upgrade) -> Option<String> {
    let by = upgrade.paused_by.as_ref().map(|user| format!(" by {user}"));
    Some(format!("paused{} since {}", by.unwrap_or_default(), upgrade.paused_since.as_ref()?))
}

/// Describes the share of requests that the new version gets. With `shows_countdown`, adds the numbers that change all the time.
fn describe_upgrade(deployment: &AppDeployment, shows_countdown: bool) -> Option<String> {
    let (app, upgrade) = (&deployment.app, deployment.upgrade.as_ref()?);
    let mut text = format!("; {:.0}% of requests to the new version", deployment.new.share * 100.0);
    if let Some(rates) = deployment.error_rates().filter(|_| shows_countdown) {
        let [new, old] = [rates.new, rates.old].map(|rate| format!("{} of {}", rate.errors, rate.requests));
        text.push_str(&format!("; failed: {new} new, {old} old"));
    }
    if upgrade.has_too_many_errors {
        return Some(format!("{text}; too many fail; 'platformd rollback {app}' restores the old version"));
    }
    if let Some(paused) = describe_pause(upgrade) {
        return Some(format!("{text}; {paused}; 'platformd resume {app}' continues"));
    }
    if upgrade.missing_requests.is_some() {
        let what = if shows_countdown { &upgrade.waits_for } else { "more requests" };
        return Some(format!("{text}; waits for {what}"));
    }
    text.extend(upgrade.is_waiting_for_promotion().then(|| format!("; 'platformd promote {app}' continues")));
    for (seconds, what) in [(upgrade.phase_ends_in_seconds, "continues"), (upgrade.fails_in_seconds, "fails")]
    {
        text.extend(seconds.filter(|_| shows_countdown).map(|seconds| format!("; {what} in {seconds} s")));
    }
    Some(text)
}
