//! Random histories of full clusters with priorities and lost racks.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::domain::{AgentId, RolloutOptions};
use crate::state::{ClusterState, DeploymentOutcome, InstanceRow};

const APPS: u8 = 5;
const DEADLINE: Duration = Duration::from_secs(20);

fn agent(at: u8) -> Command {
    let agent = an_agent(&format!("a{at}")).cpus(2.0 + f64::from(at % 2)).with_proxy();
    agent.attribute("rack", &format!("r{}", at % 3)).register()
}

/// Size and constraints depend only on `at`, so that each version fits where another has run.
fn random_app(at: u8, (a, b): (u8, u8)) -> AppBuilder {
    let app = app(&format!("/app-{at}"), u32::from(a % 8) + 1, f64::from(at % 3 + 1) / 2.0);
    let app = app.priority([0, 0, 10, -5][usize::from(b % 4)]).upgrade(0.0, f64::from(at % 2));
    let app = app.rollout(RolloutOptions { deadline: Some(DEADLINE), ..RolloutOptions::default() });
    match at {
        0 => app.constraint("rack", "MAX_PER", Some("2")),
        1 => app.constraint("hostname", "UNIQUE", None).service_ports(&[10_001]),
        2 => app.service_ports(&[10_002]),
        _ => app,
    }
}

fn is_up(row: &InstanceRow) -> bool {
    row.is_counted()
        && row.task.as_ref().is_some_and(|task| task.is_live() && task.unreachable_since.is_none())
}

fn running(state: &ClusterState) -> BTreeMap<AppId, usize> {
    state
        .apps
        .iter()
        .map(|(app, _)| (app.clone(), state.app_instances(app).filter(|row| is_up(row)).count()))
        .collect()
}

/// Runs the cluster while stopping tasks end one at a time. Returns by how many instances each app was stopped for others.
fn run_checked(cluster: &mut TestCluster, seconds: u64) -> BTreeMap<AppId, usize> {
    let mut preempted = BTreeMap::new();
    for _ in 0..seconds {
        loop {
            let (planned, before) = (cluster.plan(), cluster.state.clone());
            let scheduled = cluster.schedule();
            let state = &cluster.state;
            for change in state.rooms.stopped_for.changes_since(&before.rooms.stopped_for) {
                let (Some(other), Some(app)) = (change.after, change.key.app()) else { continue };
                assert!(state.priority_of(&app) < state.priority_of(other));
                let row = state.instances.get(change.key).unwrap();
                let has_served =
                    before.instances.get(change.key).unwrap().is_ready() && state.has_routed_ports(row);
                assert!(!has_served || state.app_instances(&app).any(InstanceRow::is_ready), "{app} is down");
                // Nothing is stopped in vain: the instance needs all that is stopped on the agent.
                let agent: &AgentId = &row.task.as_ref().unwrap().agent;
                let room = state.rooms.awaited.get(&**other).unwrap();
                let need = room.resources.cpus.thousandths()
                    * room.agents.iter().filter(|it| *it == agent).count() as u64;
                let is_for_it = |it: &&InstanceRow| state.rooms.stopped_for.get(&it.id) == Some(other);
                let sizes = state.live_instances_on(agent).filter(is_for_it);
                let freed: u64 = sizes.map(|it| it.task.as_ref().unwrap().resources.cpus.thousandths()).sum();
                assert!(
                    freed - row.task.as_ref().unwrap().resources.cpus.thousandths() < need,
                    "{app} for {other}"
                );
                *preempted.entry(app).or_default() += 1;
            }
            let mut updates =
                crate::testkit::simulated_agent_updates(&cluster.state, cluster.now(), |_| true);
            updates.truncate(1);
            let is_idle = planned + scheduled + updates.len() == 0;
            cluster.record(updates);
            if is_idle {
                break;
            }
        }
        assert!(
            cluster.state.rooms.awaited.is_empty(),
            "room was made, and not used: {:?}",
            cluster.state.rooms
        );
        cluster.advance_time(SECOND);
    }
    preempted
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn keeps_room_stops_nothing_in_vain_and_ends_each_upgrade(
        steps in proptest::collection::vec((0u8..8, 0..APPS, any::<(u8, u8)>()), 1..12),
    ) {
        let mut cluster = TestCluster::default();
        cluster.record((0..6).map(agent).collect());
        let mut apps: Vec<AppBuilder> = (0..APPS).map(|at| random_app(at, (7, 0))).collect();
        run(&mut cluster, &apps);
        for (step, (kind, at, bytes)) in steps.into_iter().enumerate() {
            let (app, before) = (&mut apps[usize::from(at)], running(&cluster.state));
            let (id, mut upgrade) = (app.id(), None);
            match kind {
                0 | 1 => {
                    let cmd = app.clone().spec().cmd.unwrap();
                    *app = random_app(at, bytes).cmd(&cmd);
                    cluster.put(app);
                }
                2 => {
                    (0..6).for_each(|at| drop(cluster.record(vec![agent(at)])));
                    [at % 3, at % 3 + 3].into_iter().for_each(|at| cluster.mark_unreachable(&format!("a{at}")));
                }
                3..=5 => {
                    let up = cluster.state.instances.values().filter(|row| is_up(row)).map(|row| row.id.clone());
                    for id in up.step_by(usize::from(bytes.0 % 5) + 1).collect::<Vec<_>>() {
                        cluster.report_state(&id, TaskState::Failed);
                    }
                }
                _ => {
                    *app = app.clone().cmd(&format!("v{step}"));
                    upgrade = Some(cluster.deploy(app)).filter(|_| before[&id] > 0);
                }
            }
            let preempted = run_checked(&mut cluster, if kind < 6 { 6 } else { 30 });
            let (state, after) = (&cluster.state, running(&cluster.state));
            if kind > 2 {
                // A higher priority may take room that is held, without stopping anything.
                let gainers = after.iter().filter(|(app, count)| **count > before[*app]);
                let highest = gainers.map(|(app, _)| state.priority_of(app)).max();
                for (app, count) in before.iter().filter(|(app, _)| Some(state.priority_of(app)) >= highest) {
                    prop_assert!(after[app] + preempted.get(app).unwrap_or(&0) >= *count, "{app}: {before:?} {after:?}");
                }
            }
            if let Some(upgrade) = upgrade.filter(|_| after[&id] >= before[&id]) {
                let ended = state.ended_deployments.values().find(|it| it.deployment.id == upgrade);
                prop_assert_eq!(ended.map(|it| &it.outcome), Some(&DeploymentOutcome::Succeeded));
                prop_assert!(!state.has_outdated_instances(&id));
            }
        }
    }
}
