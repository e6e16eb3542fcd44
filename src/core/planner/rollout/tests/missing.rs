//! Upgrades, rollbacks and drains of apps that lack instances.

use super::*;
use crate::domain::AgentId;

const DEADLINE: Duration = Duration::from_secs(30);

fn timed(app: AppBuilder) -> AppBuilder {
    app.rollout(RolloutOptions { deadline: Some(DEADLINE), ..RolloutOptions::default() })
}

/// Runs `app` on three racks with one agent each.
fn on_racks(app: &AppBuilder) -> TestCluster {
    let mut cluster = TestCluster::default();
    for at in 1..=3 {
        let agent = an_agent(&format!("a{at}")).attribute("rack", &format!("r{at}"));
        cluster.record(vec![agent.with_proxy().register()]);
    }
    cluster.deploy(app);
    cluster.settle();
    cluster
}

fn outcome(cluster: &TestCluster, deployment: &DeploymentId) -> Option<DeploymentOutcome> {
    let mut ended = cluster.state.ended_deployments.values();
    ended.find(|it| it.deployment.id == *deployment).map(|it| it.outcome.clone())
}

/// The commands of the instances that get requests.
fn serving(cluster: &TestCluster) -> Vec<String> {
    let cmd = |(id, _)| cluster.state.app_version_of(cluster.row(&id)).unwrap().spec.cmd.clone().unwrap();
    endpoints(cluster).into_iter().map(cmd).collect()
}

fn spread_apps() -> Vec<(AppBuilder, usize)> {
    let apps = [
        (web(3).constraint("rack", "GROUP_BY", Some("3")), 2),
        (web(3).constraint("hostname", "UNIQUE", None), 2),
        (web(6).constraint("rack", "MAX_PER", Some("2")), 4),
    ];
    let strategies = [(1.0, 1.0), (1.0, 0.0), (0.5, 0.0), (0.0, 0.0)];
    let all = apps
        .iter()
        .flat_map(|(app, left)| strategies.map(|(min, over)| (app.clone().upgrade(min, over), *left)));
    all.map(|(app, left)| (timed(app), left)).collect()
}

#[test]
fn finishes_an_upgrade_and_a_rollback_with_one_rack_down() {
    for (app, left) in spread_apps() {
        let mut cluster = on_racks(&app.clone().cmd("v1"));
        cluster.mark_unreachable("a3");
        cluster.run_for(20 * SECOND);
        let strategy = app.clone().spec().upgrade;
        let minimum = strategy.minimum_health_capacity.times_ceil(u32::try_from(left).unwrap()) as usize;
        for cmd in ["v2", "v1"] {
            let deployment = cluster.deploy(&app.clone().cmd(cmd));
            for _ in 0..20 {
                cluster.settle_with(|state| {
                    let serves = |row: &&InstanceRow| row.is_ready() && state.has_traffic(row);
                    assert!(state.app_instances(&id()).filter(serves).count() >= minimum, "{strategy:?}");
                });
                cluster.advance_time(SECOND);
            }
            assert_eq!(outcome(&cluster, &deployment), Some(DeploymentOutcome::Succeeded), "{app:?}");
            assert_eq!(serving(&cluster), vec![cmd; left]);
        }
        cluster.record(vec![an_agent("a3").attribute("rack", "r3").with_proxy().register()]);
        cluster.run_for(SECOND);
        assert_eq!(serving(&cluster), vec!["v1"; left / 2 * 3]);
    }
}

#[test]
fn finishes_if_the_rack_is_lost_during_the_upgrade() {
    for (app, left) in spread_apps() {
        let mut cluster = on_racks(&app);
        let deployment = cluster.deploy(&app.cmd("v2"));
        cluster.plan();
        cluster.place();
        cluster.mark_unreachable("a3");
        cluster.run_for(25 * SECOND);
        assert_eq!(outcome(&cluster, &deployment), Some(DeploymentOutcome::Succeeded));
        assert_eq!(serving(&cluster), vec!["v2"; left]);
    }
}

#[test]
fn rolls_back_a_version_that_runs_on_fewer_agents_than_the_last() {
    for (app, left) in spread_apps() {
        let mut cluster = on_racks(&app.clone().cmd("v1"));
        cluster.mark_unreachable("a3");
        cluster.run_for(20 * SECOND);
        let narrow = app.cmd("v2").constraint("rack", "IS", Some("r1"));
        let deployment = cluster.deploy(&narrow);
        cluster.run_for(3 * DEADLINE);
        assert!(
            matches!(outcome(&cluster, &deployment), Some(DeploymentOutcome::Failed { .. })),
            "{narrow:?}"
        );
        assert!(cluster.state.deployments.is_empty(), "the rollback has ended: {narrow:?}");
        assert_eq!(serving(&cluster), vec!["v1"; left]);
    }
}

#[test]
fn waits_for_the_instances_that_an_upgrade_adds() {
    let app = timed(web(3).constraint("hostname", "UNIQUE", None));
    let mut cluster = on_racks(&app);
    let deployment = cluster.deploy(&app.instances(4).cmd("v2"));
    cluster.run_for(20 * SECOND);
    assert_eq!(outcome(&cluster, &deployment), None);
}

#[test]
fn upgrades_instances_with_volumes_while_their_minimum_holds() {
    for (minimum, is_upgraded) in [(0.3, true), (0.5, false)] {
        let app = timed(web(3).volume(10.0).upgrade(minimum, 0.0));
        let mut cluster = on_racks(&app.clone().cmd("v1"));
        cluster.mark_unreachable("a3");
        let deployment = cluster.deploy(&app.cmd("v2"));
        cluster.run_for(10 * SECOND);
        assert_eq!(outcome(&cluster, &deployment), is_upgraded.then_some(DeploymentOutcome::Succeeded));
        assert_eq!(serving(&cluster), [if is_upgraded { "v2" } else { "v1" }; 2]);
        cluster.record(vec![an_agent("a3").attribute("rack", "r3").with_proxy().register()]);
        cluster.run_for(SECOND);
        assert_eq!(serving(&cluster), ["v2"; 3]);
    }
}

#[test]
fn drains_an_app_that_lacks_instances() {
    for (min, over) in [(1.0, 1.0), (1.0, 0.0), (0.5, 0.0)] {
        let mut cluster = on_racks(&web(3).constraint("rack", "UNIQUE", None).upgrade(min, over));
        cluster.record(vec![an_agent("a4").attribute("rack", "r1").with_proxy().register()]);
        cluster.mark_unreachable("a3");
        cluster.run_for(20 * SECOND);
        let agent = AgentId::new("a1");
        cluster.record(vec![Command::DrainAgent { agent: agent.clone(), deadline: None }]);
        cluster.settle_with(|state| {
            assert!(state.app_instances(&id()).filter(|row| row.is_ready()).count() >= 2);
        });
        cluster.run_for(3 * SECOND);
        assert_eq!(serving(&cluster).len(), 2);
        assert!(cluster.state.is_drained(&agent), "{min} {over}");
    }
}

#[test]
fn stops_no_instance_for_a_drain_unless_its_replacement_fits() {
    let mut cluster = on_racks(&web(3).constraint("hostname", "UNIQUE", None).upgrade(0.0, 0.0));
    for agent in ["a1", "a2"] {
        cluster.record(vec![Command::DrainAgent { agent: AgentId::new(agent), deadline: None }]);
    }
    for drained in 0..=2 {
        cluster.run_for(5 * SECOND);
        let count =
            ["a1", "a2"].into_iter().filter(|agent| cluster.state.is_drained(&AgentId::new(*agent))).count();
        assert_eq!((serving(&cluster).len(), count), (3, drained));
        cluster.register(&format!("new-{drained}"));
    }
}
