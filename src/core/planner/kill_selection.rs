//! Selects the instances to stop when an app has too many.

use std::cmp::Reverse;

use crate::domain::{InstanceId, KillSelection, RunSpec, TaskState, Timestamp};
use crate::scheduler::Surplus;
use crate::state::{ClusterState, InstanceRow};

use super::app_instances::is_unreachable;

/// Instances are stopped in the order of these variants.
///
/// Marathon's order is unreachable, staging, starting, running. In addition, pending, unhealthy and
/// relocating instances are stopped before healthy ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum KillOrder {
    Unreachable,
    Pending,
    Staging,
    Starting,
    /// Unhealthy, or not ready yet.
    NotServing,
    Relocating,
    /// Not ready yet, in a cluster without proxies.
    NotReady,
    Running,
    Ending,
}

fn kill_order(state: &ClusterState, row: &InstanceRow) -> KillOrder {
    let Some(task) = row.task.as_ref().filter(|task| task.is_live()) else { return KillOrder::Pending };
    if is_unreachable(row) {
        return KillOrder::Unreachable;
    }
    match task.status.state {
        TaskState::Staging => KillOrder::Staging,
        TaskState::Starting => KillOrder::Starting,
        TaskState::Running if !state.serves(row) || (state.has_proxies() && !row.is_ready()) => {
            KillOrder::NotServing
        }
        TaskState::Running if row.is_relocating() => KillOrder::Relocating,
        TaskState::Running if !row.is_ready() => KillOrder::NotReady,
        TaskState::Running => KillOrder::Running,
        _ => KillOrder::Ending,
    }
}

/// Start time of the instance's task, or the time since which it is pending.
fn since(row: &InstanceRow) -> Timestamp {
    let Some(task) = row.task.as_ref().filter(|task| task.is_live()) else { return row.pending_since };
    task.started_at.unwrap_or(task.staged_at)
}

/// Selects `tasks_to_kill`, and more instances until there are `surplus`. Within one [`KillOrder`], the rules
/// of placement come first, then `killSelection` and the id decide.
pub(crate) fn victims(
    state: &ClusterState,
    candidates: &[&InstanceRow],
    surplus: usize,
    tasks_to_kill: &[InstanceId],
    spec: &RunSpec,
) -> Vec<InstanceId> {
    // Deployments ask at each step, also while an app grows.
    if surplus == 0 && tasks_to_kill.is_empty() {
        return Vec::new();
    }
    let (mut selected, rest): (Vec<&InstanceRow>, Vec<&InstanceRow>) =
        candidates.iter().copied().partition(|row| tasks_to_kill.contains(&row.id));
    let mut rest: Vec<_> = rest.into_iter().map(|row| (kill_order(state, row), since(row), row)).collect();
    match spec.kill_selection {
        KillSelection::YoungestFirst => {
            rest.sort_by_key(|(kill_order, at, row)| (*kill_order, Reverse(*at), &row.id));
        }
        KillSelection::OldestFirst => {
            rest.sort_by_key(|(kill_order, at, row)| (*kill_order, *at, &row.id));
        }
    }
    let more = surplus.saturating_sub(selected.len());
    let rest: Vec<(KillOrder, &InstanceRow)> =
        rest.into_iter().map(|(kill_order, _, row)| (kill_order, row)).collect();
    selected.extend(select_evenly(state, spec, &rest, more));
    selected.into_iter().map(|row| row.id.clone()).collect()
}

/// Selects `count` of `rows`, which are sorted by [`KillOrder`]. Where only some rows of one rank are
/// needed, takes those without which the rest is spread best.
fn select_evenly<'r>(
    state: &ClusterState,
    spec: &RunSpec,
    rows: &[(KillOrder, &'r InstanceRow)],
    count: usize,
) -> Vec<&'r InstanceRow> {
    let all: Vec<&InstanceRow> = rows.iter().map(|(_, row)| *row).collect();
    if count == 0 || count >= all.len() {
        return all.into_iter().take(count).collect();
    }
    let mut groups = Surplus::of(state, spec, &all);
    let mut selected = Vec::new();
    for same_rank in rows.chunk_by(|(one, _), (other, _)| one == other) {
        let candidates: Vec<&InstanceRow> = same_rank.iter().map(|(_, row)| *row).collect();
        let missing = count - selected.len();
        if candidates.len() <= missing {
            candidates.iter().for_each(|row| groups.remove(row));
            selected.extend(candidates);
        } else {
            selected.extend(groups.take(&candidates, missing));
            break;
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::AppId;
    use crate::testkit::{TestCluster, an_app};

    /// Runs four instances and returns their ids, oldest first.
    fn four() -> (TestCluster, Vec<InstanceId>) {
        let mut test_cluster = TestCluster::with_agents(1);
        test_cluster.put(&an_app("/web").instances(0));
        let ids = (0..4).map(|_| test_cluster.run_one("/web")).collect();
        (test_cluster, ids)
    }

    #[track_caller]
    fn check(surplus: usize, tasks_to_kill: &[usize], selection: KillSelection, expected: &[usize]) {
        let (test_cluster, ids) = four();
        let app = AppId::parse("/web").unwrap();
        let rows: Vec<&InstanceRow> = test_cluster.state.app_instances(&app).collect();
        let tasks_to_kill: Vec<InstanceId> = tasks_to_kill
            .iter()
            .map(|at| ids.get(*at).cloned().unwrap_or(InstanceId::new("unknown")))
            .collect();
        let spec = an_app("/web").kill(selection).spec();
        let got = victims(&test_cluster.state, &rows, surplus, &tasks_to_kill, &spec);
        let at = |id: &InstanceId| ids.iter().position(|other| other == id).unwrap();
        assert_eq!(got.iter().map(at).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn selects_youngest_or_oldest_instances_first() {
        check(3, &[], KillSelection::YoungestFirst, &[3, 2, 1]);
        check(3, &[], KillSelection::OldestFirst, &[0, 1, 2]);
    }

    #[test]
    fn selects_tasks_to_kill_regardless_of_surplus() {
        check(0, &[1, 2, 9], KillSelection::YoungestFirst, &[1, 2]);
        check(1, &[9], KillSelection::YoungestFirst, &[3]);
        check(3, &[1], KillSelection::YoungestFirst, &[1, 3, 2]);
    }

    #[test]
    fn selects_unreachable_and_unhealthy_instances_first() {
        let mut test_cluster = TestCluster::with_agents(1);
        test_cluster.put(&an_app("/web").instances(0).health_check());
        let lost = test_cluster.run_one("/web");
        test_cluster.mark_unreachable("a1");
        test_cluster.register("a2");
        let healthy = test_cluster.run_one("/web");
        test_cluster.report_health(&healthy, true);
        let unhealthy = test_cluster.run_one("/web");
        test_cluster.report_health(&unhealthy, false);
        let starting = test_cluster.stage_one("/web");
        test_cluster.report_state(&starting, TaskState::Starting);
        let staging = test_cluster.stage_one("/web");
        let pending = test_cluster.create("/web", 1).remove(0);
        let app = AppId::parse("/web").unwrap();
        let rows: Vec<&InstanceRow> = test_cluster.state.app_instances(&app).collect();
        let got = victims(&test_cluster.state, &rows, 6, &[], &an_app("/web").spec());
        assert_eq!(got, [lost, pending, staging, starting, unhealthy, healthy]);
    }
}
