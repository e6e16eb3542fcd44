use super::*;
use crate::domain::{Goal, StoredVolume, Volume, VolumeContent, VolumeStatus};
use crate::state::{Command, Refusal};
use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app};

fn writer(id: &str) -> AppBuilder {
    let volume = Volume { container_path: "/data".into(), project: Some("data".into()), ..Volume::default() };
    let app = an_app(id).bridged("db:1", &[]).upgrade(0.0, 0.0).never_replace();
    app.with(|spec| spec.container.as_mut().unwrap().volumes.push(volume))
}

fn shop() -> AppId {
    AppId::parse("/shop").unwrap()
}

fn agents_of_tasks(state: &ClusterState) -> Vec<&str> {
    let live = state.instances.values().filter(|row| row.is_live());
    live.map(|row| row.task.as_ref().unwrap().agent.as_str()).collect()
}

/// A cluster with a running `/shop/db`, whose volume its agent has reported.
fn with_database() -> (TestCluster, AgentId, InstanceId) {
    let mut cluster = TestCluster::with_agents(3);
    cluster.deploy(&writer("/shop/db"));
    cluster.settle();
    let row = cluster.state.project_volumes.get(&shop()).unwrap();
    let (agent, volume) = (row.agent.clone(), row.volume.clone());
    report(&mut cluster, &agent, &[&volume]);
    (cluster, agent, volume)
}

fn report(cluster: &mut TestCluster, agent: &AgentId, volumes: &[&InstanceId]) {
    let content = Some(VolumeContent { paths: vec!["data".into()], bytes: 1 });
    let stored =
        |id: &&InstanceId| StoredVolume { content: content.clone(), ..StoredVolume::new((*id).clone()) };
    cluster.record(vec![Command::RecordVolumes {
        agent: agent.clone(),
        volumes: volumes.iter().map(stored).collect(),
    }]);
}

fn note_of(cluster: &TestCluster, app: &str) -> String {
    note(&cluster.state, cluster.state.current(&AppId::parse(app).unwrap()).unwrap(), &BTreeSet::new())
        .unwrap()
}

#[test]
fn chooses_one_agent_that_suits_all_apps_with_the_volume() {
    let mut cluster = TestCluster::with_agents(3);
    let late = writer("/shop/worker").after("/shop/db").instances(2).constraint("disk", "IS", Some("ssd"));
    cluster.deploy_together(&[writer("/shop/db"), late]);
    cluster.settle();
    assert_eq!(agents_of_tasks(&cluster.state), [""; 0]);
    assert!(note_of(&cluster, "/shop/db").contains("none suits all of them: /shop/db, /shop/worker"));
    cluster.record(vec![an_agent("ssd").attribute("disk", "ssd").register()]);
    cluster.settle();
    assert_eq!(agents_of_tasks(&cluster.state), ["ssd"; 3]);
}

#[test]
fn never_runs_two_versions_of_a_writer() {
    let (mut cluster, agent, _) = with_database();
    let has_one_version = |state: &ClusterState| {
        let live = state.instances.values().filter(|row| row.is_live());
        assert!(live.map(|row| state.config_of(row)).collect::<BTreeSet<_>>().len() <= 1);
    };
    for (cmd, instances) in [("two", 3), ("three", 3)] {
        cluster.deploy(&writer("/shop/db").cmd(cmd).instances(instances));
        cluster.settle_with(has_one_version);
        assert!(cluster.state.deployments.is_empty());
        assert_eq!(agents_of_tasks(&cluster.state), [agent.as_str(); 3]);
    }
}

#[test]
fn waits_for_the_writer_of_a_removed_app() {
    let (mut cluster, agent, _) = with_database();
    cluster.remove(&writer("/shop/db"));
    cluster.deploy(&writer("/shop/postgres"));
    cluster.plan();
    assert_eq!(cluster.place().placements, []);
    assert!(note_of(&cluster, "/shop/postgres").contains("must stop first"));
    cluster.settle();
    assert_eq!(agents_of_tasks(&cluster.state), [agent.as_str()]);
}

#[test]
fn keeps_instances_with_the_volume_when_their_agent_drains_or_is_lost() {
    let (mut cluster, agent, _) = with_database();
    cluster.record(vec![Command::DrainAgent { agent: agent.clone(), deadline: None }]);
    cluster.settle();
    assert_eq!(agents_of_tasks(&cluster.state), [agent.as_str()]);
    let instances = cluster.counted_instances("/shop/db");
    cluster.record(vec![Command::SetGoal { instances, goal: Goal::Decommissioned, reason: String::new() }]);
    cluster.settle();
    cluster.mark_unreachable(agent.as_str());
    cluster.settle();
    assert_eq!(agents_of_tasks(&cluster.state), [""; 0]);
    let removed = cluster.record(vec![Command::RemoveAgent { agent: agent.clone() }]);
    assert_eq!(removed.refusal(), Some(&Refusal::AgentInUse(agent.clone())));
    cluster.record(vec![
        Command::SetProjectVolume { project: shop(), volume: None },
        Command::RecordVolumes { agent: agent.clone(), volumes: Vec::new() },
        Command::RemoveAgent { agent },
    ]);
    cluster.settle();
    assert_eq!(agents_of_tasks(&cluster.state).len(), 1);
}

#[test]
fn gives_a_deleted_volume_back_until_its_agent_has_deleted_it() {
    let (mut cluster, agent, volume) = with_database();
    assert_eq!(cluster.state.volume_status(&agent, &volume), VolumeStatus::InUse);
    let delete = |cluster: &mut TestCluster| {
        cluster.remove(&writer("/shop/db"));
        cluster.settle();
        assert_eq!(cluster.state.volume_status(&agent, &volume), VolumeStatus::Deleted);
    };
    delete(&mut cluster);
    cluster.deploy(&writer("/shop/db").instances(0));
    cluster.settle();
    assert_eq!(cluster.state.volume_status(&agent, &volume), VolumeStatus::Stopped);
    delete(&mut cluster);
    let mut restored = cluster.state.clone();
    restored.epoch += 1;
    assert_eq!(
        restored.volume_status(&agent, &volume),
        VolumeStatus::Unclaimed,
        "it may have been used after the backup"
    );
    report(&mut cluster, &agent, &[]);
    assert!(cluster.state.project_volumes.is_empty());
}

#[test]
fn creates_no_empty_volume_beside_an_unclaimed_one() {
    let mut cluster = TestCluster::with_agents(3);
    let (agent, volume) = (AgentId::new("a2"), cluster.new_id(&shop()));
    report(&mut cluster, &agent, &[&volume]);
    cluster.deploy(&writer("/shop/db"));
    cluster.settle();
    assert!(note_of(&cluster, "/shop/db").contains(&format!("volumes restore {}", volume.short())));
    cluster.record(vec![Command::SetProjectVolume { project: shop(), volume: Some((agent, volume)) }]);
    cluster.settle();
    assert_eq!(agents_of_tasks(&cluster.state), ["a2"]);
}
