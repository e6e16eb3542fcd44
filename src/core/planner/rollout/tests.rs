//! Upgrades from start to end: phases, failures and rollbacks.

mod crashes;
mod missing;

use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::domain::{Canary, DeploymentId, InstanceId, RolloutOptions, TaskState, TaskStatus};
use crate::endpoints::RoutingTable;
use crate::state::DeploymentOutcome;
use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app};

const SECOND: Duration = Duration::from_secs(1);

fn id() -> AppId {
    AppId::parse("/web").unwrap()
}

fn web(count: u32) -> AppBuilder {
    an_app("/web").instances(count).service_ports(&[10_000])
}

/// Returns a cluster with proxies that runs `app`, and the ids of the app's instances.
fn running(app: &AppBuilder) -> (TestCluster, Vec<InstanceId>) {
    let mut cluster = TestCluster::default();
    for agent in ["a1", "a2"] {
        cluster.record(vec![an_agent(agent).with_proxy().register()]);
    }
    cluster.deploy(app);
    cluster.settle();
    assert!(cluster.state.deployments.is_empty());
    let instances = cluster.counted_instances("/web");
    (cluster, instances)
}

fn phase(cluster: &TestCluster) -> Option<RolloutPhase> {
    Some(cluster.state.apps.get(&id()).unwrap().rollout.as_ref()?.phase)
}

/// Instances that get requests, with their weights.
fn endpoints(cluster: &TestCluster) -> Vec<(InstanceId, u32)> {
    routed(cluster).into_iter().filter(|(_, weight)| *weight > 0).collect()
}

/// Like [`endpoints`], but includes the backups, which have weight 0.
fn routed(cluster: &TestCluster) -> Vec<(InstanceId, u32)> {
    let table = RoutingTable::of(&cluster.state);
    let endpoints = table.services().flat_map(|routes| routes.endpoints.clone());
    endpoints.map(|endpoint| (endpoint.task.parts().unwrap().0, endpoint.weight)).collect()
}

fn with_weight(instances: &[InstanceId], weight: u32) -> Vec<(InstanceId, u32)> {
    instances.iter().map(|id| (id.clone(), weight)).collect()
}

/// Lets the planner and the scheduler act once, and returns the instances that are not in `known`.
fn start_new(cluster: &mut TestCluster, known: &[InstanceId]) -> Vec<InstanceId> {
    cluster.plan();
    cluster.place();
    cluster.counted_instances("/web").into_iter().filter(|id| !known.contains(id)).collect()
}

/// Reports a task that runs, but does not accept connections.
fn run_without_listening(cluster: &mut TestCluster, id: &InstanceId) {
    let task = cluster.row(id).task.clone().unwrap();
    let status = TaskStatus::new(TaskState::Running, cluster.now(), "");
    cluster.record(vec![Command::RecordStatuses { agent: task.agent, statuses: vec![(task.id, status)] }]);
}

fn last_outcome(cluster: &TestCluster) -> DeploymentOutcome {
    cluster.state.ended_deployments.values().last().unwrap().outcome.clone()
}

#[test]
fn moves_all_requests_when_the_whole_new_set_is_ready() {
    let (mut cluster, old) = running(&web(3));
    cluster.deploy(&web(3).cmd("new"));
    let new = start_new(&mut cluster, &old);
    assert_eq!((new.len(), phase(&cluster)), (3, Some(RolloutPhase::Starting)));
    for id in &new[..2] {
        cluster.report_state(id, TaskState::Running);
        cluster.plan();
        assert_eq!(endpoints(&cluster), with_weight(&old, 1));
    }
    cluster.report_state(&new[2], TaskState::Running);
    cluster.plan();
    assert_eq!((endpoints(&cluster), phase(&cluster)), (with_weight(&new, 1), Some(RolloutPhase::Replacing)));
    assert!(old.iter().all(|id| cluster.row(id).task.as_ref().unwrap().drain.is_none()), "drains afterwards");
    cluster.settle();
    assert_eq!((cluster.counted_instances("/web"), phase(&cluster)), (new, None));
    assert_eq!(last_outcome(&cluster), DeploymentOutcome::Succeeded);
}

/// Loses an agent during the upgrade, and checks how many instances of the earlier version are left.
#[track_caller]
fn check_after_lost_agent(new: &AppBuilder, expected: (RolloutPhase, usize)) {
    let (mut cluster, old) = running(&web(4));
    cluster.deploy(new);
    start_new(&mut cluster, &old);
    if phase(&cluster) == Some(RolloutPhase::Starting) && !new.clone().spec().upgrade.options.is_empty() {
        cluster.settle();
    }
    cluster.mark_unreachable("a2");
    cluster.plan();
    cluster.plan();
    cluster.place();
    let serves_or_starts = |row: &&InstanceRow| {
        row.is_counted() && cluster.state.is_outdated(row) && !is_unreachable(row) && row.is_live()
    };
    let left = cluster.state.app_instances(&id()).filter(serves_or_starts).count();
    assert_eq!((phase(&cluster).unwrap(), left), expected);
}

#[test]
fn replaces_old_instances_of_lost_agent_only_while_upgrade_relies_on_them() {
    let with = |options| web(4).cmd("new").rollout(options);
    let canary = Some(Canary { share: 10, duration: None, min_requests: None });
    check_after_lost_agent(&web(4).cmd("new"), (RolloutPhase::Starting, 4));
    check_after_lost_agent(
        &with(RolloutOptions { canary, auto_rollback: Some(false), ..Default::default() }),
        (RolloutPhase::Canary, 4),
    );
    let bake = Some(600 * SECOND);
    check_after_lost_agent(
        &with(RolloutOptions { bake, auto_rollback: Some(false), ..Default::default() }),
        (RolloutPhase::Baking, 2),
    );
    check_after_lost_agent(&web(4).cmd("new").upgrade(1.0, 0.0), (RolloutPhase::Replacing, 2));
}

#[test]
fn restarts_old_instances_without_backoff_of_failing_new_version() {
    let (mut cluster, old) = running(&web(2).backoff(60 * SECOND));
    cluster.deploy(&web(2).backoff(120 * SECOND).cmd("exit 1"));
    for id in start_new(&mut cluster, &old) {
        cluster.report_state(&id, TaskState::Failed);
    }
    let delays = |cluster: &TestCluster| {
        let row = cluster.state.apps.get(&id()).unwrap();
        [row.delay, row.old_delay].map(|delay| delay.map(|delay| delay.pause))
    };
    assert_eq!(delays(&cluster), [Some(120 * SECOND), None]);
    cluster.record(vec![Command::StopTasks {
        tasks: vec![cluster.row(&old[0]).task.as_ref().unwrap().id.clone()],
        reason: "test".to_owned(),
    }]);
    cluster.report_state(&old[0], TaskState::Killed);
    cluster.settle();
    assert_eq!(endpoints(&cluster), with_weight(&old, 1));

    // Failures of old instances increase only the backoff of the old version.
    cluster.report_state(&old[0], TaskState::Failed);
    assert_eq!(delays(&cluster), [Some(120 * SECOND), Some(60 * SECOND)]);
    cluster.settle();
    assert_eq!(endpoints(&cluster), with_weight(&old[1..], 1));
    cluster.advance_time(60 * SECOND);
    cluster.settle();
    assert_eq!(endpoints(&cluster), with_weight(&old, 1));
}

#[test]
fn rolls_back_version_that_crashes_at_once() {
    let (mut cluster, old) = running(&web(2));
    let good = cluster.state.current(&id()).unwrap().spec.clone();
    let failing = cluster.deploy(&web(2).cmd("exit 1"));
    let mut failures = 0;
    while cluster.state.deployments.contains(&failing) {
        for id in start_new(&mut cluster, &old) {
            if cluster.row(&id).is_live() {
                run_without_listening(&mut cluster, &id);
                cluster.plan();
                cluster.report_state(&id, TaskState::Failed);
                failures += 1;
            }
        }
        assert_eq!(endpoints(&cluster), with_weight(&old, 1));
        cluster.advance_time(5 * SECOND);
        assert!(failures < 10);
    }
    assert!((3..=4).contains(&failures), "{failures}");
    let DeploymentOutcome::Failed { reason } = last_outcome(&cluster) else { panic!() };
    assert!(reason.starts_with("new instances failed 3 times; the last one on a"), "{reason}");
    cluster.settle();
    assert_eq!(cluster.counted_instances("/web"), old);
    assert!(old.iter().all(|id| cluster.row(id).task.as_ref().unwrap().attempt == 1));
    assert_eq!(cluster.state.current(&id()).unwrap().spec, good);
    assert!(cluster.state.deployments.is_empty());
}

#[test]
fn rolls_back_after_deadline_without_progress() {
    let upgrade = |options| web(2).cmd("new").rollout(options);
    let (mut cluster, old) = running(&web(2));
    let deployment = cluster.deploy(&upgrade(RolloutOptions::default()));
    let new = start_new(&mut cluster, &old);
    new.iter().for_each(|id| run_without_listening(&mut cluster, id));
    cluster.advance_time(590 * SECOND);
    cluster.plan();
    assert!(cluster.state.deployments.contains(&deployment));
    let (now, leading_since) = (cluster.now().plus(11 * SECOND), cluster.now());
    let failure = |since| super::super::rollout_failure(&cluster.state, &id(), now, since);
    assert!(failure(Timestamp::default()).is_err());
    assert_eq!(
        failure(leading_since),
        Ok(Some(leading_since.plus(600 * SECOND))),
        "after a time without leader"
    );
    let address = cluster.state.unready_address(cluster.row(&new[0])).unwrap();
    cluster.advance_time(11 * SECOND);
    cluster.settle();
    assert_eq!(cluster.counted_instances("/web"), old);
    let outcomes: Vec<_> = cluster.state.ended_deployments.values().map(|it| it.outcome.clone()).collect();
    let reason = format!(
        "0 of 2 new instances are ready, and no other one became ready for 600 s: {address} does not answer; the app \
         must listen on $PORT0"
    );
    assert_eq!(outcomes[1..], [DeploymentOutcome::Failed { reason }, DeploymentOutcome::Succeeded]);

    let options = RolloutOptions { deadline: Some(SECOND), auto_rollback: Some(false), ..Default::default() };
    let deployment = cluster.deploy(&upgrade(options));
    start_new(&mut cluster, &old);
    cluster.advance_time(100 * SECOND);
    cluster.plan();
    assert!(cluster.state.deployments.contains(&deployment));
    assert_eq!(endpoints(&cluster), with_weight(&old, 1));
}

#[test]
fn restores_last_good_version_after_two_bad_ones() {
    let (mut cluster, old) = running(&web(1));
    cluster.deploy(&web(1).cmd("bad"));
    start_new(&mut cluster, &old);
    cluster.deploy(&web(1).cmd("worse"));
    start_new(&mut cluster, &old);
    assert_eq!(endpoints(&cluster), with_weight(&old, 1));
    cluster.advance_time(601 * SECOND);
    cluster.settle();
    assert_eq!(cluster.counted_instances("/web"), old);
}

#[test]
fn keeps_good_instances_if_bad_version_interrupts_rollback() {
    let (mut cluster, old) = running(&web(2));
    for cmd in ["bad", "worse"] {
        let failing = cluster.deploy(&web(2).cmd(cmd).health_check());
        start_new(&mut cluster, &old).iter().for_each(|id| run_without_listening(&mut cluster, id));
        cluster.advance_time(601 * SECOND);
        cluster.plan();
        assert!(!cluster.state.deployments.contains(&failing) && !cluster.state.deployments.is_empty());
        let DeploymentOutcome::Failed { reason } = last_outcome(&cluster) else { panic!() };
        assert!(reason.contains(": no health check on a"), "{reason}");
        assert_eq!(endpoints(&cluster), with_weight(&old, 1));
    }
    cluster.settle();
    assert_eq!(cluster.counted_instances("/web"), old);
}

#[test]
fn replaces_app_that_never_listens_after_it_has_run_for_some_time() {
    let (mut cluster, old) = running(&web(1).instances(0));
    assert_eq!(old, []);
    let old = [cluster.create("/web", 1).remove(0)];
    cluster.place();
    run_without_listening(&mut cluster, &old[0]);
    cluster.deploy(&web(1).cmd("new"));
    let new = start_new(&mut cluster, &old);
    run_without_listening(&mut cluster, &new[0]);
    cluster.plan();
    assert_eq!(cluster.counted_instances("/web").len(), 2);
    cluster.advance_time(5 * SECOND);
    cluster.settle();
    assert_eq!(cluster.counted_instances("/web"), new);
}

#[test]
fn sends_canary_its_share_until_promoted() {
    let canary = Some(Canary { share: 10, duration: None, min_requests: None });
    let (mut cluster, old) = running(&web(2));
    let new = web(2).cmd("new").rollout(RolloutOptions { canary, ..Default::default() });
    let deployment = cluster.deploy(&new);
    cluster.settle();
    cluster.advance_time(3600 * SECOND);
    cluster.settle();
    assert_eq!(phase(&cluster), Some(RolloutPhase::Canary));
    let new: Vec<InstanceId> =
        cluster.counted_instances("/web").into_iter().filter(|id| !old.contains(id)).collect();
    let mut expected = [with_weight(&old, 180), with_weight(&new, 20)].concat();
    expected.sort();
    assert_eq!(endpoints(&cluster), expected);
    let row = cluster.state.deployments.get(&deployment).unwrap().clone();
    let commands = promote(&cluster.state, &row, cluster.now()).unwrap();
    assert_eq!(cluster.record(commands).refusals, []);
    assert_eq!(endpoints(&cluster), with_weight(&new, 1));
    assert_eq!(promote(&cluster.state, &row, cluster.now()), None);
    cluster.settle();
    assert_eq!(cluster.counted_instances("/web"), new);
}

#[test]
fn returns_requests_to_kept_instances_when_new_ones_fail() {
    let options = RolloutOptions { bake: Some(60 * SECOND), ..Default::default() };
    let (mut cluster, old) = running(&web(2).health_check());
    cluster.deploy(&web(2).health_check().cmd("new").rollout(options));
    cluster.settle();
    assert_eq!(phase(&cluster), Some(RolloutPhase::Baking));
    let new: Vec<InstanceId> = endpoints(&cluster).into_iter().map(|(id, _)| id).collect();
    assert!(new.iter().all(|id| !old.contains(id)) && new.len() == 2);
    assert_eq!(routed(&cluster), [with_weight(&new, 1), with_weight(&old, 0)].concat());
    new.iter().for_each(|id| cluster.report_health(id, false));
    for _ in 0..2 {
        assert_eq!(routed(&cluster), with_weight(&old, 0), "the old instances answer before the rollback");
        cluster.plan();
    }
    assert_eq!(endpoints(&cluster), with_weight(&old, 1));
    cluster.settle();
    assert_eq!(cluster.counted_instances("/web"), old);

    cluster.deploy(&web(2).health_check().cmd("new").rollout(options));
    cluster.settle();
    cluster.advance_time(61 * SECOND);
    cluster.settle();
    assert!(cluster.counted_instances("/web").iter().all(|id| !old.contains(id)));
    assert!(cluster.state.deployments.is_empty());
}

fn pause_or_resume(deployment: &DeploymentId, is_paused: bool) -> Command {
    let deployment = deployment.clone();
    if is_paused { Command::PauseUpgrade { deployment } } else { Command::ResumeUpgrade { deployment } }
}

fn set_paused(cluster: &mut TestCluster, deployment: &DeploymentId, is_paused: bool) {
    assert_eq!(cluster.record(vec![pause_or_resume(deployment, is_paused)]).refusals, []);
}

/// Ready instances of the earlier and of the new version.
fn by_version(cluster: &TestCluster) -> (usize, usize) {
    let rows: Vec<&InstanceRow> = cluster.state.instances.values().map(|row| &**row).collect();
    let ready = rows.into_iter().filter(|row| row.is_counted() && row.is_ready());
    let (old, new): (Vec<_>, Vec<_>) = ready.partition(|row| cluster.state.is_outdated(row));
    (old.len(), new.len())
}

#[test]
fn replaces_stopped_instances_while_paused() {
    for (app, expected) in [
        (web(1).upgrade(0.0, 0.0), (0, 1)),
        (web(4).upgrade(0.5, 0.0), (2, 2)),
        (web(2).upgrade(0.5, 0.0).every_agent(), (1, 1)),
    ] {
        let (mut cluster, _) = running(&app);
        let deployment = cluster.deploy(&app.cmd("new"));
        cluster.plan();
        assert_eq!(cluster.counted_instances("/web").len(), expected.0, "stops old ones first");
        set_paused(&mut cluster, &deployment, true);
        for _ in 0..3 {
            cluster.settle();
            cluster.advance_time(60 * SECOND);
        }
        assert_eq!(by_version(&cluster), expected);
        set_paused(&mut cluster, &deployment, false);
        cluster.settle();
        assert_eq!(last_outcome(&cluster), DeploymentOutcome::Succeeded);
    }
}

#[test]
fn replaces_only_lost_instances_while_paused() {
    for new in [web(4).cmd("new"), web(4).cmd("new").upgrade(0.5, 0.5)] {
        let (mut cluster, old) = running(&web(4));
        let deployment = cluster.deploy(&new);
        start_new(&mut cluster, &old);
        set_paused(&mut cluster, &deployment, true);
        cluster.settle();
        cluster.advance_time(3600 * SECOND);
        cluster.settle();
        let (before, phase_before) = (by_version(&cluster), phase(&cluster));
        assert!(before.0 >= 2 && before.1 > 0, "{before:?}");
        let killed = cluster.state.instances.values().find(|row| row.is_ready()).unwrap().id.clone();
        cluster.report_state(&killed, TaskState::Failed);
        cluster.mark_unreachable("a2");
        cluster.settle();
        cluster.advance_time(SECOND);
        cluster.settle();
        assert_eq!((by_version(&cluster), phase(&cluster)), (before, phase_before));

        let row = cluster.state.deployments.get(&deployment).unwrap().clone();
        assert_eq!(promote(&cluster.state, &row, cluster.now()), None);
        set_paused(&mut cluster, &deployment, false);
        cluster.settle();
        assert_eq!((by_version(&cluster), last_outcome(&cluster)), ((0, 4), DeploymentOutcome::Succeeded));
    }
}

#[test]
fn stops_deadline_but_not_rollback_while_paused() {
    let (mut cluster, old) = running(&web(2));
    let deployment = cluster.deploy(&web(2).cmd("new"));
    let new = start_new(&mut cluster, &old);
    new.iter().for_each(|id| run_without_listening(&mut cluster, id));
    cluster.advance_time(590 * SECOND);
    set_paused(&mut cluster, &deployment, true);
    cluster.advance_time(3600 * SECOND);
    cluster.plan();
    set_paused(&mut cluster, &deployment, false);
    cluster.advance_time(9 * SECOND);
    cluster.plan();
    assert!(cluster.state.deployments.contains(&deployment));
    set_paused(&mut cluster, &deployment, true);
    for _ in 0..3 {
        cluster.report_state(&new[0], TaskState::Failed);
        cluster.advance_time(60 * SECOND);
        cluster.place();
    }
    cluster.settle();
    assert!(!cluster.state.deployments.contains(&deployment));
    assert_eq!(cluster.counted_instances("/web"), old);
}

#[test]
fn keeps_new_version_after_restart_of_container_engine() {
    let options = RolloutOptions { bake: Some(600 * SECOND), ..Default::default() };
    let (mut cluster, _) = running(&web(2));
    let deployment = cluster.deploy(&web(2).cmd("new").rollout(options));
    cluster.settle();
    assert_eq!(phase(&cluster), Some(RolloutPhase::Baking));
    let new: Vec<InstanceId> = endpoints(&cluster).into_iter().map(|(id, _)| id).collect();
    new.iter().for_each(|id| {
        cluster.report_state(id, TaskState::Killed);
    });
    cluster.plan();
    cluster.place();
    cluster.plan();
    assert_eq!(phase(&cluster), Some(RolloutPhase::Baking));
    assert_eq!(cluster.state.apps.get(&id()).unwrap().delay, None);
    cluster.advance_time(61 * SECOND);
    cluster.plan();
    assert!(!cluster.state.deployments.contains(&deployment), "they have not started again");
}

#[test]
fn replaces_in_batches_without_room_for_second_set() {
    let large = web(3).cpus(4.0);
    let (mut cluster, old) = running(&large);
    cluster.deploy(&large.clone().cmd("new"));
    cluster.settle();
    assert_eq!((phase(&cluster), endpoints(&cluster)), (Some(RolloutPhase::Starting), with_weight(&old, 1)));
    cluster.advance_time(NO_CAPACITY_AFTER);
    cluster.plan();
    let rollout = cluster.state.apps.get(&id()).unwrap().rollout.clone().unwrap();
    assert_eq!(
        (rollout.phase, rollout.fallback.clone()),
        (RolloutPhase::Replacing, Some(Fallback::no_capacity()))
    );
    cluster.settle_with(|state| {
        let serving = state.app_instances(&id()).filter(|row| state.serves(row)).count();
        assert!(serving >= 3);
    });
    assert!(cluster.counted_instances("/web").iter().all(|id| !old.contains(id)));
}

#[test]
fn waits_for_promotion_of_canary_without_room_for_second_set() {
    let large = web(3).cpus(4.0);
    let (mut cluster, old) = running(&large);
    let canary = Some(Canary { share: 10, duration: None, min_requests: None });
    let options = RolloutOptions { canary, ..Default::default() };
    let deployment = cluster.deploy(&large.clone().cmd("new").rollout(options));
    cluster.settle();
    for time in [NO_CAPACITY_AFTER, 3_600 * SECOND] {
        cluster.advance_time(time);
        cluster.settle();
        assert_eq!(phase(&cluster), Some(RolloutPhase::Canary));
        let weights: Vec<u32> = endpoints(&cluster).into_iter().map(|(_, weight)| weight).collect();
        assert_eq!((weights.len(), weights.iter().sum::<u32>(), weights.iter().min()), (4, 300, Some(&30)));
    }
    let row = cluster.state.deployments.get(&deployment).unwrap().clone();
    cluster.record(promote(&cluster.state, &row, cluster.now()).unwrap());
    cluster.settle_with(|state| {
        assert!(state.app_instances(&id()).filter(|row| state.serves(row)).count() >= 3);
    });
    assert!(cluster.state.deployments.is_empty());
    assert!(cluster.counted_instances("/web").iter().all(|id| !old.contains(id)));
}

#[test]
fn finishes_replacement_after_cancelled_deployment() {
    let (mut cluster, old) = running(&web(2).upgrade(0.5, 0.0));
    let new = web(2).upgrade(0.5, 0.0).cmd("new");
    let deployment = cluster.deploy(&new);
    start_new(&mut cluster, &old);
    cluster.record(vec![Command::CancelDeployment { deployment }]);
    cluster.settle();
    assert!(cluster.counted_instances("/web").iter().any(|id| old.contains(id)));
    cluster.deploy(&new);
    cluster.settle();
    assert!(!cluster.counted_instances("/web").iter().any(|id| old.contains(id)));
}

/// Bounds of `upgradeStrategy`.
const STRATEGIES: [(f64, f64); 5] = [(1.0, 1.0), (1.0, 0.0), (0.5, 0.0), (0.5, 0.5), (0.0, 0.0)];

fn random_app(a: u8, b: u8) -> AppBuilder {
    let (min, over) = STRATEGIES[usize::from(a) % STRATEGIES.len()];
    let options = RolloutOptions {
        canary: a.is_multiple_of(3).then_some(Canary {
            share: 20,
            duration: Some(30 * SECOND),
            min_requests: None,
        }),
        bake: a.is_multiple_of(4).then_some(20 * SECOND),
        ..Default::default()
    };
    web(1 + u32::from(b / 4 % 4)).cmd(&format!("version {}", b % 4)).upgrade(min, over).rollout(options)
}

fn capacity(state: &ClusterState) -> u32 {
    let app = id();
    let serves = state.counts_as_capacity(&app);
    u32::try_from(state.app_instances(&app).filter(|row| serves(row)).count()).unwrap()
}

/// The smallest capacity that the app's bounds allow.
fn floor(state: &ClusterState, missing: u32) -> u32 {
    let spec = &state.current(&id()).unwrap().spec;
    Bounds::of(spec.instances, missing, &spec.upgrade).min_healthy
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// Neither users' changes nor our own decisions lower the capacity below the minimum, and every upgrade ends.
    #[test]
    fn never_lowers_capacity_below_minimum(
        steps in proptest::collection::vec((0u8..13, any::<u8>(), any::<u8>()), 1..60),
    ) {
        let (mut cluster, _) = running(&web(3));
        for (action, a, b) in steps {
            let before = capacity(&cluster.state);
            let missing = rollout_counts(&cluster.state, &id(), cluster.now()).may_miss;
            let live: Vec<InstanceId> = cluster.state.instances.values()
                .filter(|row| row.is_live()).map(|row| row.id.clone()).collect();
            let picked = live.get(usize::from(a) % live.len().max(1));
            let agent = ["a1", "a2"][usize::from(a % 2)];
            match (action, picked) {
                (0..=3, _) => {
                    cluster.plan();
                }
                (4, _) => {
                    cluster.deploy(&random_app(a, b));
                }
                (5, _) => {
                    cluster.place();
                }
                (6 | 7, Some(id)) => {
                    cluster.report_state(id, TaskState::Running);
                }
                (8, Some(id)) => {
                    cluster.report_state(id, TaskState::Failed);
                    continue;
                }
                (9, _) => {
                    cluster.mark_unreachable(agent);
                    continue;
                }
                (10, _) => {
                    cluster.record(vec![an_agent(agent).with_proxy().register()]);
                }
                (11, _) => {
                    let deployment = cluster.state.deployments.iter().next().map(|(id, _)| id.clone());
                    cluster.record(deployment.into_iter().map(|id| pause_or_resume(&id, a % 2 == 0)).collect());
                }
                _ => cluster.advance_time(u32::from(b) * SECOND),
            }
            let (after, floor) = (capacity(&cluster.state), floor(&cluster.state, missing));
            prop_assert!(after >= before.min(floor), "{before} -> {after}, at least {floor}, step {action}");
        }
        for agent in ["a1", "a2"] {
            cluster.record(vec![an_agent(agent).with_proxy().register()]);
        }
        let deployments: Vec<_> = cluster.state.deployments.iter().map(|(id, _)| id.clone()).collect();
        cluster.record(deployments.iter().map(|id| pause_or_resume(id, false)).collect());
        for _ in 0..20 {
            cluster.settle();
            cluster.advance_time(60 * SECOND);
        }
        prop_assert!(cluster.state.deployments.is_empty(), "{:?}", cluster.state.deployments);
        let app = id();
        let rows: Vec<_> = cluster.state.app_instances(&app).collect();
        prop_assert!(rows.iter().all(|row| !cluster.state.is_outdated(row) && row.is_ready()), "{rows:?}");
        prop_assert_eq!(phase(&cluster), None);
    }
}
