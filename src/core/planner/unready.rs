//! Explains to users why new instances of an upgrade are not ready, and decides when they have had enough time.

use std::time::Duration;

use crate::domain::{AppId, AppVersion, TaskState, Timestamp};
use crate::scheduler::stop_obstacle;
use crate::state::{ClusterState, InstanceRow, TaskRow};

/// Time for agents to tell a new leader what has become healthy meanwhile.
const REPORT_TIME: Duration = Duration::from_secs(15);

/// Why a new instance is not ready although it should be by now, or cannot start. `None` if no instance has a known reason.
pub fn unready_reason(state: &ClusterState, app: &AppId, now: Timestamp) -> Option<String> {
    let mut new = state.app_instances(app).filter(|row| row.is_counted() && !state.is_outdated(row));
    let reason = new.find_map(|row| instance_unready_reason(state, row, now));
    reason.or_else(|| state.app_instances(app).find_map(|row| stop_obstacle(state, row)))
}

/// Returns `Err` if a new instance has not become healthy within `startPeriodSeconds` or `healthyDeadlineSeconds`, and
/// otherwise the next such deadline.
pub(super) fn health_failure(
    state: &ClusterState,
    current: &AppVersion,
    now: Timestamp,
    leading_since: Timestamp,
) -> Result<Option<Timestamp>, String> {
    let (app, options) = (&current.app, current.spec.upgrade.options);
    if let Some(period) = options.start_period
        && let Some(failed) = state.latest_failure(app)
        && let Some(check) = failed.health.iter().find(|it| it.must_replace && it.first_success.is_none())
    {
        return Err(format!(
            "a new instance on {} was unhealthy after its start_period of {} s and {} more checks: {}",
            state.label_or(&failed.agent, &failed.hostname),
            period.as_secs(),
            check.consecutive_failures,
            check.last_failure_cause.as_deref().unwrap_or_default()
        ));
    }
    if let Some(reason) = overdue_release(state, app) {
        return Err(reason);
    }
    let Some(limit) = options.healthy_deadline.filter(|_| !current.spec.health_checks.is_empty()) else {
        return Ok(None);
    };
    let new = state.app_instances(app).filter(|row| row.is_counted() && !state.is_outdated(row));
    let tasks = new.filter_map(|row| row.task.as_ref());
    let unready =
        tasks.filter(|task| task.is_live() && task.ready_at.is_none() && task.unreachable_since.is_none());
    let since = unready.filter_map(|task| task.started_at).min();
    let due = since.map(|since| since.plus(limit).max(leading_since.plus(REPORT_TIME)));
    if due.is_none_or(|due| due > now) {
        return Ok(due);
    }
    let why = unready_reason(state, app, now).map(|why| format!(": {why}")).unwrap_or_default();
    Err(format!(
        "a new instance was not healthy after {} s{why}; set another time with the check's start_period in a Compose file, \
         or with upgradeStrategy.healthyDeadlineSeconds",
        limit.as_secs()
    ))
}

/// Why a new instance of a Compose service cannot serve, once the deadline of its release check has passed.
pub(super) fn overdue_release(state: &ClusterState, app: &AppId) -> Option<String> {
    let check = state.current(app)?.spec.release_check()?;
    let mut new = state.app_instances(app).filter(|row| row.is_counted() && !state.is_outdated(row));
    new.find_map(|row| {
        let task = row.task.as_ref().filter(|task| task.is_live() && !task.is_stopping())?;
        let obstacle =
            task.status.readiness.as_ref().filter(|it| it.is_overdue)?.release_obstacle.as_ref()?;
        Some(format!(
            "a new instance on {} was not ready after {} s: {obstacle}",
            state.host_label(task),
            check.deadline.as_secs()
        ))
    })
}

fn instance_unready_reason(state: &ClusterState, row: &InstanceRow, now: Timestamp) -> Option<String> {
    let spec = &state.app_version_of(row)?.spec;
    let min_ready = spec.upgrade.options.min_ready();
    let is_late = |task: &&TaskRow| {
        task.status.state == TaskState::Running
            && !task.status.ready
            && !task.is_stopping()
            && task.unreachable_since.is_none()
            && task.started_at.is_some_and(|at| at.plus(min_ready) <= now)
    };
    let task = row.task.as_ref().filter(is_late)?;
    let host = state.host_label(task);
    if let Some(obstacle) = task.status.readiness.as_ref().and_then(|it| it.release_obstacle.as_ref()) {
        return Some(format!("the instance on {host} is not ready: {obstacle}"));
    }
    let is_readiness_failing = task.status.readiness.as_ref().is_some_and(|result| !result.is_ready);
    let host_name = spec.readiness_host().filter(|_| is_readiness_failing);
    let sent =
        host_name.map(|name| format!("; the readiness check sends {name} as Host")).unwrap_or_default();
    if let Some(address) = state.unready_address(row) {
        let index = state.first_tcp_port(spec)?.index;
        let port = match spec.ports().nth(index)?.container_port.filter(|port| *port != 0) {
            Some(port) => format!("its containerPort {port}"),
            None => format!("$PORT{index}"),
        };
        return Some(format!("{address} does not answer; the app must listen on {port}{sent}"));
    }
    let cause = task.status.health.iter().filter(|result| !result.alive);
    let cause = cause.filter_map(|result| result.last_failure_cause.as_deref()).next();
    let has_fallback =
        state.apps.get(&row.app)?.rollout.as_ref().is_some_and(|rollout| rollout.fallback.is_some());
    Some(match cause {
        Some(cause) => format!("a health check on {host} fails: {cause}"),
        // Agents report failures within the grace period as the task's message.
        None if !task.status.message.is_empty() => {
            format!("a health check on {host} fails: {}", task.status.message)
        }
        // The reason for a fallback explains the delay better.
        None if !has_fallback && !spec.health_checks.is_empty() && task.status.health.is_empty() => {
            format!("no health check on {host} has passed yet")
        }
        None if is_readiness_failing => format!("the readiness check on {host} has not passed{sent}"),
        None => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::domain::{Completion, ReadinessCheck, ReadinessResult, SERVICE_LABEL, TaskStatus};
    use crate::state::Command;
    use crate::testkit::{TestCluster, an_app};

    #[test]
    fn does_not_ask_a_migration_to_listen() {
        for (completion, is_asked) in [(None, true), (Some(Completion::Required), false)] {
            let app = an_app("/work").service_ports(&[10001]).with(|spec| spec.completion = completion);
            let mut cluster = TestCluster::with_agents(1);
            cluster.deploy(&app);
            let id = cluster.stage_one("/work");
            cluster.start_unready(&id);
            cluster.advance_time(Duration::from_secs(60));
            let reason = unready_reason(&cluster.state, &app.id(), cluster.now());
            assert_eq!(reason.is_some_and(|reason| reason.contains("must listen")), is_asked);
        }
    }

    #[test]
    fn fails_a_release_only_once_its_check_is_overdue() {
        let app = an_app("/shop/web").any_ports(1).label(SERVICE_LABEL, "web");
        let mut cluster = TestCluster::with_agents(1);
        cluster.put(&app);
        let id = cluster.stage_one("/shop/web");
        cluster.start_unready(&id);
        cluster.advance_time(Duration::from_secs(60));
        for is_overdue in [false, true] {
            let task = cluster.row(&id).task.clone().unwrap();
            let release_obstacle = Some("nothing listens on port 80".to_owned());
            let result = ReadinessResult { release_obstacle, is_overdue, ..ReadinessResult::default() };
            let statuses = vec![(task.id, TaskStatus { readiness: Some(Box::new(result)), ..task.status })];
            cluster.record(vec![Command::RecordStatuses { agent: task.agent, statuses }]);
            let (state, now) = (&cluster.state, cluster.now());
            assert!(unready_reason(state, &app.id(), now).unwrap().ends_with("listens on port 80"));
            let failure = health_failure(state, state.current(&app.id()).unwrap(), now, now).err();
            assert_eq!(
                failure.is_some_and(|it| it.ends_with("600 s: nothing listens on port 80")),
                is_overdue
            );
        }
    }

    #[test]
    fn names_host_of_readiness_check() {
        let check = ReadinessCheck {
            name: "ready".to_owned(),
            is_https: false,
            path: "/".to_owned(),
            port_name: "http".to_owned(),
            interval: Duration::from_secs(30),
            timeout: Duration::from_secs(10),
            ready_statuses: vec![200],
            preserve_last_response: false,
        };
        let app = an_app("/web").any_ports(1).port_name(0, "http").label("PLATFORMD_0_HOST", "shop.example");
        let app = app.with(|spec| (spec.readiness_checks, spec.checks_name_host) = (vec![check], true));
        let mut cluster = TestCluster::with_agents(1);
        cluster.put(&app);
        let id = cluster.stage_one("/web");
        cluster.start_unready(&id);
        let task = cluster.row(&id).task.clone().unwrap();
        let readiness = Some(Box::new(ReadinessResult::default()));
        let statuses = vec![(task.id, TaskStatus { readiness, ..task.status })];
        cluster.record(vec![Command::RecordStatuses { agent: task.agent, statuses }]);
        cluster.advance_time(Duration::from_secs(60));
        let reason = unready_reason(&cluster.state, &app.id(), cluster.now()).unwrap();
        assert!(reason.ends_with("; the readiness check sends shop.example as Host"), "{reason}");
    }
}
