//! Sets the time of the state back, after the leader's clock was set back.
//!
//! A timer that started after the corrected time moves back as far as the clock, and so keeps the time that it has left. One
//! that started earlier stays, so it may end late, but not early. Versions and past events keep their times.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Recorder;
use crate::domain::{InstanceId, Level, RunCause, Timestamp};
use crate::state::kv::LOCK_DELAY_MAX;
use crate::state::{AgentAvailability, ClusterState, Event, InstanceRow, JobRow, Table};

#[derive(Clone, Copy)]
struct Correction {
    from: Timestamp,
    to: Timestamp,
}

impl Correction {
    fn shifted(self, at: Timestamp) -> Timestamp {
        at.minus(self.from.since(self.to))
    }

    /// Moves the start of a timer. Returns whether it was after the corrected time.
    fn move_start(self, start: &mut Timestamp) -> bool {
        let is_ahead = *start > self.to;
        if is_ahead {
            *start = self.shifted(*start).min(self.to);
        }
        is_ahead
    }

    fn move_timer(self, start: &mut Timestamp, deadline: &mut Option<Timestamp>) {
        if self.move_start(start) {
            *deadline = deadline.map(|deadline| self.shifted(deadline));
        }
    }

    /// Returns a function that moves each of `times` before the corrected time, as little as keeps their order.
    fn keeping_order(self, times: BTreeSet<Timestamp>) -> impl Fn(&mut Timestamp) {
        let mut moved = BTreeMap::new();
        let mut limit = self.to;
        for at in times.into_iter().rev() {
            if at < limit {
                break;
            }
            limit = Timestamp::from_millis(limit.as_millis().saturating_sub(1));
            moved.insert(at, limit);
        }
        move |at| *at = moved.get(at).copied().unwrap_or(*at)
    }
}

pub(super) fn correct(state: &mut ClusterState, to: Timestamp, record: &mut Recorder) {
    if to >= state.now {
        return;
    }
    let correction = Correction { from: state.now, to };
    state.now = to;
    record.event(Event::TimeCorrected { from: correction.from, to });
    correct_apps(state, correction);
    correct_instances(state, correction);
    correct_schedules(state, to);
    correct_runs(state, correction);
    update_rows(&mut state.volume_backups.records, |record| record.correct_times(to));
    update_rows(&mut state.recoveries.running, |row| row.phase_since = to.min(row.phase_since));
    update_rows(&mut state.recoveries.ended, |row| row.phase_since = to.min(row.phase_since));
    update_rows(&mut state.recoveries.lost, |row| row.at = to.min(row.at));
    update_rows(&mut state.agents, |row| {
        if let AgentAvailability::Unreachable { since } = &mut row.availability {
            correction.move_start(since);
        }
    });
    update_rows(&mut state.frameworks.rows, |row| {
        for since in row.disconnected_at.iter_mut().chain(row.removed.as_mut().map(|removal| &mut removal.at))
        {
            correction.move_start(since);
        }
    });
    update_rows(&mut state.frameworks.tasks, |task| {
        correction.move_start(&mut task.launched_at);
    });
    update_rows(&mut state.drains, |row| correction.move_timer(&mut row.since, &mut row.deadline));
    update_rows(&mut state.rooms.vacated, |room| {
        correction.move_start(&mut room.since);
    });
    update_rows(&mut state.stored_images, |image| {
        correction.move_start(&mut image.pushed_at);
    });
    if let Some((_, at)) = &mut state.agent_removals {
        if state.level >= Level::V0_4 {
            // Unlike other timers, that of the previous peer key must rather end early than late, or run again.
            *at = correction.shifted(*at);
        } else {
            correction.move_start(at);
        }
    }
    // The start of a lock-delay is not stored, so only those move that have certainly started later.
    let latest_end = to.plus(LOCK_DELAY_MAX);
    update_rows(state.kv.lock_delays_mut(), |until| {
        if *until > latest_end {
            *until = correction.shifted(*until);
        }
    });
}

fn correct_apps(state: &mut ClusterState, correction: Correction) {
    update_rows(&mut state.apps, |row| {
        for delay in row.delay.iter_mut().chain(&mut row.old_delay) {
            correction.move_start(&mut delay.reference);
        }
        for failed in &mut row.failed_starts {
            correction.move_start(&mut failed.at);
        }
        if let Some(rollout) = &mut row.rollout {
            correction.move_start(&mut rollout.phase_since);
            correction.move_start(&mut rollout.progress_at);
            if let Some(pause) = &mut rollout.paused {
                correction.move_start(&mut pause.since);
            }
        }
    });
    update_rows(&mut state.deployments, |row| row.started_at = row.started_at.min(correction.to));
}

fn correct_instances(state: &mut ClusterState, correction: Correction) {
    let is_ahead = |row: &InstanceRow| {
        let of_task = row.task.iter().flat_map(|task| {
            let drain_since = task.drain.as_ref().map(|drain| drain.since);
            [Some(task.staged_at), task.started_at, task.ready_at, task.unreachable_since, drain_since]
        });
        of_task.flatten().chain([row.created_at, row.pending_since]).any(|at| at > correction.to)
    };
    let ahead = state.instances.values().filter(|row| is_ahead(row));
    for id in ahead.map(|row| row.id.clone()).collect::<Vec<InstanceId>>() {
        let Some(row) = state.instances.get_mut(&id) else { continue };
        row.created_at = row.created_at.min(correction.to);
        correction.move_start(&mut row.pending_since);
        let Some(task) = &mut row.task else { continue };
        // These rank tasks by age, so a younger one must not move before an older one.
        for at in task.started_at.iter_mut().chain(&mut task.ready_at).chain([&mut task.staged_at]) {
            *at = correction.to.min(*at);
        }
        let drain_since = task.drain.as_mut().map(|drain| &mut drain.since);
        for since in task.unreachable_since.iter_mut().chain(drain_since) {
            correction.move_start(since);
        }
    }
}

/// Makes the times after `to` due again, except for those that have had a run.
fn correct_schedules(state: &mut ClusterState, to: Timestamp) {
    let earlier = state.clone();
    update_rows(&mut state.jobs, |job| {
        // Runs that `StartRun` created are not in `ScheduleRow::started`.
        let history = earlier.job_histories.get(&job.id);
        let ended = history.into_iter().flat_map(|history| history.succeeded.iter().chain(&history.failed));
        let causes = earlier.active_runs(&job.id).map(|run| &run.cause).chain(ended.map(|run| &run.cause));
        for cause in causes {
            let RunCause::Schedule { schedule, due } = cause else { continue };
            let row = job.schedules.iter_mut().find(|row| row.schedule.id == *schedule);
            if let Some(row) = row.filter(|_| *due > to) {
                row.started.insert(*due, *due);
            }
        }
        for row in &mut job.schedules {
            row.settled_until = row.settled_until.min(to);
        }
    });
}

fn correct_runs(state: &mut ClusterState, correction: Correction) {
    update_rows(&mut state.runs, |run| {
        correction.move_timer(&mut run.created_at, &mut run.start_by);
        if let Some(delay) = &mut run.delay {
            correction.move_start(&mut delay.reference);
        }
    });
    let mut times = BTreeSet::new();
    for job in state.jobs.values() {
        times.extend(dependency_times(&mut JobRow::clone(job)).map(|at| *at));
    }
    let move_back = correction.keeping_order(times);
    update_rows(&mut state.jobs, |job| dependency_times(job).for_each(&move_back));
    // The latest run is the one that ended last.
    update_rows(&mut state.job_histories, |history| {
        let ends = history.succeeded.iter().chain(&history.failed).map(|run| run.ended_at);
        let move_back = correction.keeping_order(ends.collect());
        for run in history.succeeded.iter_mut().chain(&mut history.failed) {
            let mut ended_at = run.ended_at;
            move_back(&mut ended_at);
            if ended_at != run.ended_at {
                let run = Arc::make_mut(run);
                (run.created_at, run.ended_at) =
                    (ended_at.minus(run.ended_at.since(run.created_at)), ended_at);
            }
        }
    });
}

/// The times whose order decides whether the dependencies of jobs have finished.
fn dependency_times(job: &mut JobRow) -> impl Iterator<Item = &mut Timestamp> {
    let summary = &mut job.summary;
    let of_runs = [&mut summary.last_started_at, &mut summary.last_success_at, &mut summary.last_failure_at];
    of_runs.into_iter().flatten().chain(job.depends_since.values_mut())
}

/// Writes only the rows that `update` changes, so that controllers need not check the others.
fn update_rows<K: Ord + Clone, V: Clone + PartialEq>(table: &mut Table<K, V>, update: impl Fn(&mut V)) {
    let before = table.clone();
    for (key, row) in before.iter() {
        let mut updated = V::clone(row);
        update(&mut updated);
        if updated != **row {
            table.insert(key.clone(), updated);
        }
    }
}
