//! Persistent volumes outlive mistakes: what the state decides, and what agents do with it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use platformd::agent::driver::TaskDriver as _;
use platformd::agent::driver::fake::FakeMachine;
use platformd::agent::{TaskRecord, VolumeManager};
use platformd::domain::{
    AgentId, ClusterId, InstanceId, LaunchVolume, Level, StoredVolume, TaskId, VOLUME_RETENTION,
    VolumeAction, VolumeContent, VolumeSource, VolumeStatus,
};
use platformd::state::Command;
use platformd::testkit::{AppBuilder, TestCluster, an_app};
use platformd::what_if::{Outcome, Simulation, resilience_report};
use tokio_util::sync::CancellationToken;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn db() -> AppBuilder {
    an_app("/db").instances(1).volume(100.0)
}

fn a1() -> AgentId {
    AgentId::new("a1")
}

fn new_cluster() -> TestCluster {
    let mut cluster = TestCluster::default();
    let initialize = Command::InitializeCluster { cluster: ClusterId::new("c"), epoch: 1 };
    cluster.record(vec![initialize, Command::RaiseLevel { level: Level::LATEST }]);
    cluster.register("a1");
    cluster
}

/// Reports these volumes of agent `a1`, with 10 MiB each.
fn report(cluster: &mut TestCluster, instances: &[&InstanceId]) {
    let content = Some(VolumeContent { paths: vec!["data".to_owned()], bytes: 10 << 20 });
    let stored =
        |id: &&InstanceId| StoredVolume { content: content.clone(), ..StoredVolume::new((*id).clone()) };
    let volumes: Vec<_> = instances.iter().map(stored).collect();
    cluster.record(vec![Command::RecordVolumes { agent: a1(), volumes: volumes.clone() }]);
    assert!(!cluster.state.differs_from_volumes(&a1(), &volumes), "a repeated report needs no log entry");
}

fn run_db(cluster: &mut TestCluster) -> InstanceId {
    cluster.deploy(&db());
    cluster.settle();
    cluster.counted_instances("/db").remove(0)
}

fn decision(cluster: &TestCluster, id: &InstanceId) -> (VolumeStatus, VolumeAction) {
    (cluster.state.volume_status(&a1(), id), cluster.state.volume_action(&a1(), id))
}

fn used_disk(cluster: &TestCluster) -> f64 {
    cluster.state.agents.get(&a1()).unwrap().used.disk.to_f64()
}

#[test]
fn volume_counts_as_deleted_only_in_a_history_that_deleted_its_app() {
    let mut cluster = new_cluster();
    let mut before_creation = cluster.clone();
    let id = run_db(&mut cluster);
    report(&mut cluster, &[&id]);
    let mut before_deletion = cluster.clone();
    cluster.remove(&db());
    cluster.settle();
    for cluster in [&mut before_creation, &mut before_deletion, &mut cluster] {
        report(cluster, &[&id]);
    }
    assert_eq!(decision(&before_creation, &id), (VolumeStatus::Unclaimed, VolumeAction::Keep));
    assert_eq!(decision(&before_deletion, &id), (VolumeStatus::InUse, VolumeAction::Keep));
    assert_eq!(decision(&cluster, &id), (VolumeStatus::Deleted, VolumeAction::Keep));
    assert_eq!([&before_creation, &before_deletion, &cluster].map(used_disk), [10.0, 100.0, 10.0]);
    report(&mut cluster, &[]);
    assert_eq!((used_disk(&cluster), cluster.state.persistent_volumes(None)), (0.0, Vec::new()));
}

#[test]
fn purges_volume_in_use_only_together_with_its_task() {
    let mut cluster = new_cluster();
    let id = run_db(&mut cluster);
    let purge = |stop_tasks| vec![Command::PurgeVolumes { volumes: vec![(a1(), id.clone())], stop_tasks }];
    assert!(cluster.record(purge(false)).refusal().is_some());
    assert_eq!(decision(&cluster, &id), (VolumeStatus::InUse, VolumeAction::Keep));
    cluster.record(purge(true));
    report(&mut cluster, &[]);
    assert_eq!(decision(&cluster, &id), (VolumeStatus::Purging, VolumeAction::Keep), "the task still runs");
    cluster.settle();
    assert_eq!(decision(&cluster, &id), (VolumeStatus::Purging, VolumeAction::Purge));
}

#[test]
fn attached_volume_takes_the_place_of_another_one() {
    let mut cluster = new_cluster();
    let empty = run_db(&mut cluster);
    cluster.register("a2");
    let restored = cluster.new_id(&db().id());
    report(&mut cluster, &[&empty, &restored]);
    let attach =
        Command::AttachVolume { agent: a1(), volume: restored.clone(), replace: Some(empty.clone()) };
    assert_eq!(cluster.record(vec![attach.clone()]).refusals, []);
    assert!(cluster.record(vec![attach]).refusal().is_some(), "it is attached already");
    cluster.settle();
    assert_eq!(cluster.counted_instances("/db"), std::slice::from_ref(&restored));
    assert_eq!(decision(&cluster, &restored).0, VolumeStatus::InUse);
    cluster.record(vec![Command::DiscardVolumes {
        volumes: vec![(a1(), empty.clone()), (a1(), restored.clone())],
    }]);
    assert_eq!(decision(&cluster, &empty), (VolumeStatus::Deleted, VolumeAction::Release));
    assert_eq!(decision(&cluster, &restored), (VolumeStatus::InUse, VolumeAction::Keep));
}

#[test]
fn counts_instance_with_volumes_as_lost_with_its_agent() {
    let lose = Command::MarkAgentUnreachable { agent: a1(), run: 1, since: Default::default() };
    let drain = Command::DrainAgent { agent: a1(), deadline: None };
    let lost = |cluster: &TestCluster, command: &Command| {
        let mut simulation = Simulation::start(&cluster.state, Default::default(), cluster.now());
        simulation.record(vec![command.clone()]);
        assert!(simulation.run(&mut || true));
        let outcome = Outcome::of(&cluster.state, &Default::default(), &simulation, true);
        let counts = outcome.apps.first().map_or((0, 0), |app| (app.lost, app.newly_unplaced));
        assert_eq!(outcome.all_placed(), counts.0 == 0);
        counts
    };
    for (app, lost_by_drain) in [(db(), 1), (db().relaunch_after(DAY), 1), (db().instances(0), 0)] {
        let mut cluster = new_cluster();
        run_db(&mut cluster);
        cluster.register("a2");
        cluster.deploy(&app);
        cluster.settle();
        assert_eq!((lost(&cluster, &lose), lost(&cluster, &drain)), ((1, 1), (lost_by_drain, lost_by_drain)));
        assert_eq!(
            lost(&cluster, &Command::DrainAgent { agent: AgentId::new("a2"), deadline: None }),
            (0, 0)
        );
        let report = resilience_report(&cluster.state, &BTreeSet::new(), Default::default(), &mut || true);
        let critical: Vec<_> = report.critical.into_iter().map(|it| (it.agent.id, it.lost)).collect();
        assert_eq!(critical, [(a1(), [(db().id(), 1)].into())]);
    }
}

/// Leaves the volume of an instance on the machine, without a task.
async fn create_volume(machine: &Arc<FakeMachine>, id: &InstanceId) {
    let mut launch = TaskRecord::with_id_only(&TaskId::of(id, 1), "", Default::default()).launch;
    launch.agent_volumes = vec![LaunchVolume {
        container_path: "data".to_owned(),
        source: VolumeSource::Persistent,
        file_mode: None,
    }];
    machine.driver().start(&launch, CancellationToken::new()).await.unwrap();
    machine.reboot();
}

#[tokio::test(start_paused = true)]
async fn counts_retention_in_running_time_across_restarts() {
    let (dir, machine) = (tempfile::tempdir().unwrap(), FakeMachine::new());
    let id = TestCluster::default().new_id(&db().id());
    create_volume(&machine, &id).await;
    let open = || VolumeManager::open(dir.path(), VOLUME_RETENTION, Arc::new(machine.driver()));
    let after = async |volumes: &mut VolumeManager, days: u32, action: VolumeAction| {
        tokio::time::advance(DAY * days).await;
        volumes.perform(vec![(id.clone(), action)]).await;
        let listed = volumes.list(&BTreeSet::new()).await;
        listed.first().map(|volume| volume.retention_left.map(|left| left.as_secs() / DAY.as_secs()))
    };
    let mut volumes = open();
    assert_eq!(after(&mut volumes, 30, VolumeAction::Release).await, Some(Some(7)));
    assert_eq!(after(&mut volumes, 30, VolumeAction::Keep).await, Some(None), "time alone deletes nothing");
    assert_eq!(after(&mut volumes, 0, VolumeAction::Release).await, Some(Some(7)));
    assert_eq!(after(&mut volumes, 4, VolumeAction::Release).await, Some(Some(3)));
    tokio::time::advance(DAY * 100).await;
    let mut volumes = open();
    assert_eq!(after(&mut volumes, 2, VolumeAction::Release).await, Some(Some(1)));
    std::fs::write(dir.path().join("retained-volumes"), "damaged").unwrap();
    let mut volumes = open();
    assert_eq!(after(&mut volumes, 2, VolumeAction::Release).await, Some(Some(7)));
    assert_eq!(after(&mut volumes, 7, VolumeAction::Release).await, None);
    assert_eq!(machine.volumes(), []);
}
