//! The rules by which versions keep the digests of their images. `tests/peers/registry.sh` tests them with a registry.

use std::time::Duration;

use platformd::domain::{
    AgentId, AppId, DeploymentId, ImageDigests, InstanceId, PinnedImages, SpecVersion, TaskState,
};
use platformd::planner::{SpecSource, change_app, next_version, plan_deployment, rollout_failure};
use platformd::state::packed::{Unpacker, pack};
use platformd::state::{Command, GroupChanges, StartDeployment};
use platformd::testkit::{AppBuilder, TestCluster, an_app};

const IMAGE: &str = "team/web:live";

fn web() -> AppBuilder {
    an_app("/web").bridged(IMAGE, &[]).instances(2)
}

fn id() -> AppId {
    web().id()
}

fn digest(digit: char) -> String {
    format!("sha256:{}", digit.to_string().repeat(64))
}

fn digests(digit: char) -> ImageDigests {
    ImageDigests::from([(IMAGE.to_owned(), digest(digit))])
}

fn pin(cluster: &mut TestCluster, instance: &InstanceId, digit: char) {
    let task = cluster.row(instance).task.clone().unwrap();
    cluster.record(vec![Command::PinImages { agent: task.agent, task: task.id, digests: digests(digit) }]);
}

fn pinned(cluster: &TestCluster) -> Option<PinnedImages> {
    cluster.state.pinned_images(cluster.state.current(&id()).unwrap()).cloned()
}

fn version(cluster: &TestCluster) -> SpecVersion {
    cluster.state.apps.get(&id()).unwrap().version
}

/// Runs the current version with the image `digit`.
fn settle(cluster: &mut TestCluster, digit: char) {
    cluster.settle();
    for instance in cluster.counted_instances("/web") {
        pin(cluster, &instance, digit);
    }
}

/// A cluster in which `app` runs the image `a`.
fn running(app: &AppBuilder) -> TestCluster {
    let mut cluster = TestCluster::with_agents(2);
    cluster.deploy(app);
    settle(&mut cluster, 'a');
    cluster
}

fn change(cluster: &mut TestCluster, app: AppBuilder, source: SpecSource) {
    let (state, spec) = (&cluster.state, app.spec());
    let version = next_version(state, cluster.now());
    let start = StartDeployment {
        id: DeploymentId::new(version.to_string()),
        version,
        changes: vec![change_app(state, &id(), spec.clone(), version, source).unwrap()],
        plan: plan_deployment(state, &[(id(), Some((spec, true)))], &GroupChanges::new()).unwrap(),
        groups: GroupChanges::new(),
        assigned_ports: Vec::new(),
        force: true,
        secrets: Vec::new(),
        request: None,
        origin: None,
        is_rollback: false,
        failed: None,
    };
    assert_eq!(cluster.record(vec![Command::StartDeployment(Box::new(start))]).refusals, []);
}

#[test]
fn keeps_digest_for_scaling_and_in_snapshots() {
    let mut cluster = running(&web());
    cluster.deploy(&web().instances(5));
    assert_eq!(pinned(&cluster).unwrap().digests, digests('a'));
    let mut chunks = pack(&cluster.state);
    let mut unpacker = Unpacker::begin(&chunks.next().unwrap()).unwrap();
    chunks.for_each(|chunk| unpacker.add(&chunk).unwrap());
    assert_eq!(unpacker.end().images, cluster.state.images);
}

#[test]
fn replaces_instance_that_started_after_the_tag_had_moved() {
    let mut cluster = running(&web());
    let instances = cluster.counted_instances("/web");
    pin(&mut cluster, &instances[1], 'b');
    let is_stopping = |instance| cluster.row(instance).task.as_ref().unwrap().is_stopping();
    assert_eq!((is_stopping(&instances[0]), is_stopping(&instances[1])), (false, true));
    assert_eq!(pinned(&cluster).unwrap().digests, digests('a'));
}

#[test]
fn ignores_invalid_digests_and_those_of_other_agents() {
    let mut cluster = running(&web());
    change(&mut cluster, web(), SpecSource::Restarted);
    cluster.settle();
    let task = cluster.row(&cluster.counted_instances("/web")[0]).task.clone().unwrap();
    for (agent, digests) in [
        (AgentId::new("other"), digests('b')),
        (task.agent.clone(), digests('x')),
        (task.agent.clone(), ImageDigests::from([("other:1".to_owned(), digest('b'))])),
    ] {
        cluster.record(vec![Command::PinImages { agent, task: task.id.clone(), digests }]);
        assert_eq!(pinned(&cluster), Some(PinnedImages::default()));
    }
}

#[test]
fn rollback_replaces_instances_with_equal_definition_but_other_image() {
    for source in [SpecSource::Restored, SpecSource::PutBack] {
        let mut cluster = running(&web());
        let first = version(&cluster);
        change(&mut cluster, web(), SpecSource::Restarted);
        settle(&mut cluster, 'b');
        change(&mut cluster, web(), source(first));
        assert_eq!(pinned(&cluster), Some(PinnedImages { digests: digests('a'), is_restored: true }));
        let instances = cluster.counted_instances("/web");
        assert_eq!(instances.iter().filter(|it| cluster.state.is_outdated(cluster.row(it))).count(), 2);
    }
}

#[test]
fn earlier_definition_keeps_its_digest_only_while_its_instances_run() {
    let mut cluster = running(&web());
    let instances = cluster.counted_instances("/web");
    cluster.deploy(&web().cmd("other"));
    cluster.deploy(&web());
    cluster.settle();
    assert_eq!(
        (cluster.counted_instances("/web"), pinned(&cluster).unwrap().digests),
        (instances, digests('a'))
    );
    cluster.deploy(&web().cmd("other"));
    settle(&mut cluster, 'b');
    cluster.deploy(&web());
    assert_eq!(pinned(&cluster), Some(PinnedImages::default()));
}

#[test]
fn needs_images_of_current_and_last_good_versions_until_the_app_is_gone() {
    let mut cluster = running(&web());
    cluster.put(&an_app("/web").bridged("nginx", &[]));
    cluster.deploy(&an_app("/pod").pod(&[("a", an_app("/x").bridged("a.example/side:1", &[]))]));
    let good = format!("docker.io/team/web@{}", digest('a'));
    let expected = ["a.example/side:1", "docker.io/library/nginx:latest", "docker.io/team/web:live", &good];
    assert_eq!(Vec::from_iter(cluster.state.needed_images()), expected);
    cluster.remove(&web());
    cluster.settle();
    assert_eq!(Vec::from_iter(cluster.state.needed_images()), ["a.example/side:1"]);
}

#[test]
fn names_the_deadline_to_raise_for_a_slow_start() {
    let mut cluster = running(&web());
    cluster.deploy(&web().cmd("other"));
    cluster.plan();
    for placement in cluster.place().placements {
        cluster.report_state(&placement.instance, TaskState::Starting);
    }
    cluster.advance_time(Duration::from_secs(601));
    let failure =
        |cluster: &TestCluster| rollout_failure(&cluster.state, &id(), cluster.now(), Default::default());
    assert!(failure(&cluster).unwrap_err().ends_with("raise upgradeStrategy.deadlineSeconds"));
    cluster.record(vec![Command::ExtendDeadline { app: id() }]);
    assert!(failure(&cluster).is_ok());
}
