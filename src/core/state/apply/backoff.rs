//! Delays the launches of an app whose tasks keep ending.

use std::time::Duration;

use super::failures;
use crate::domain::{AppId, AppVersion, Goal, Level, SpecVersion};
use crate::state::{ClusterState, InstanceRow, LaunchDelay, TaskRow};

/// The backoff starts from the beginning once the tasks that followed it have been ready for this long.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// Below [`Level::V0_5`], the pause starts again when a task launches or changes its state.
pub(super) fn restart_delay(state: &mut ClusterState, app: &AppId, version: SpecVersion) {
    if state.level() < Level::V0_5
        && let Some(delay) = state.launch_delay(app, version)
    {
        set_delay(state, app, version, LaunchDelay { reference: state.now, ..delay });
    }
}

fn set_delay(state: &mut ClusterState, app: &AppId, version: SpecVersion, delay: LaunchDelay) {
    let is_old = state.current(app).is_some_and(|current| version < current.last_config_change);
    if let Some(row) = state.apps.get_mut(app) {
        *(if is_old { &mut row.old_delay } else { &mut row.delay }) = Some(delay);
    }
}

/// Delays the next launch if the task ended without a stop request, or failed its checks without ever being ready.
pub(super) fn increase_delay(
    state: &mut ClusterState,
    row: &InstanceRow,
    task: &TaskRow,
    app_version: &AppVersion,
) {
    let has_ended_by_itself = !task.is_stopping() && task.status.state.delays_launch();
    let was_never_healthy =
        state.level() >= Level::V0_3 && failures::is_unhealthy_kill(task) && task.ready_at.is_none();
    if row.goal != Goal::Running
        || !(has_ended_by_itself || was_never_healthy)
        || !state.apps.contains(&row.app)
    {
        return;
    }
    let (now, backoff) = (state.now, app_version.spec.backoff);
    let longer = |delay: LaunchDelay| backoff.factor.times_duration(delay.pause);
    let pause = match state.launch_delay(&row.app, row.version) {
        None => backoff.initial,
        Some(delay) if state.level() < Level::V0_5 => {
            if now <= delay.reference.plus(backoff.max) {
                longer(delay)
            } else {
                backoff.initial
            }
        }
        // The end of another task has begun this pause.
        Some(delay) if now < delay.until() => return,
        Some(delay) if has_recovered(state, row, delay) => backoff.initial,
        // Only a task that has followed the last pause shows that it was too short.
        Some(delay) if task.staged_at < delay.reference => delay.pause,
        Some(delay) => longer(delay),
    };
    set_delay(state, &row.app, row.version, LaunchDelay { pause: pause.min(backoff.max), reference: now });
}

/// Whether all tasks that were launched since the pause have been ready for [`RECOVERY_TIME`]. One that has neither checks
/// nor open ports only has to run.
fn has_recovered(state: &ClusterState, ended: &InstanceRow, delay: LaunchDelay) -> bool {
    let has_lasted = |row: &InstanceRow| {
        let Some(task) = row.task.as_ref().filter(|task| task.staged_at >= delay.reference) else {
            return true;
        };
        let since = task.ready_at.or(task.started_at.filter(|_| state.health_check_count(row) == 0));
        since.is_some_and(|at| state.now.since(at) >= RECOVERY_TIME)
    };
    let is_peer = |row: &&InstanceRow| row.is_counted() && state.is_outdated(row) == state.is_outdated(ended);
    state.now.since(delay.until()) >= RECOVERY_TIME
        && state.app_instances(&ended.app).filter(is_peer).all(has_lasted)
}
