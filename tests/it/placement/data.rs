//! Apps stay with their data: in host paths, in the `VOLUME` of an image, and during upgrades.

use std::time::Duration;

use platformd::api::wire::app::{decode_app, decode_update, definition_json};
use platformd::domain::image_volume::{ImageVolume, ImageVolumeContent, ImageVolumeUsage};
use platformd::domain::{
    AgentConditions, AgentId, AppId, Goal, HazardKind, Level, MachineReport, RunSpec, TaskId, TaskState,
};
use platformd::planner::{Edit, unready_reason};
use platformd::state::{Command, DeploymentOutcome, ReleaseReason, codec};
use platformd::testkit::{TestCluster, an_agent, an_app};
use platformd_core::requests::hazards::hazards_of;
use platformd_core::requests::{Change, Request, RequestError};
use serde_json::{Value, json};

use super::{by_agent, cluster};
use crate::api::test_api::TestApi;

const APP: &str = "/shop/db";

fn id() -> AppId {
    AppId::parse(APP).unwrap()
}

fn a1() -> AgentId {
    AgentId::new("a1")
}

fn with(mut definition: Value, more: &Value) -> Value {
    definition.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    definition
}

fn with_volumes(volumes: &Value) -> Value {
    json!({"container": {"type": "DOCKER", "docker": {"image": "db:1"}, "volumes": volumes}})
}

fn writing(host_path: &str) -> Value {
    with_volumes(&json!([{"containerPath": "/data", "hostPath": host_path, "mode": "RW"}]))
}

fn on_host() -> Value {
    writing("/srv/db")
}

fn resident() -> Value {
    with_volumes(&json!([{"containerPath": "data", "mode": "RW", "persistent": {"size": 10}}]))
}

fn in_project() -> Value {
    with_volumes(&json!([{"containerPath": "/data", "mode": "RW", "project": "data"}]))
}

fn in_image() -> Value {
    with(with_volumes(&json!([])), &json!({"labels": {"compose.service": "db"}}))
}

fn put(definition: &Value) -> Edit {
    Edit::Put(Box::new(decode_app(definition, "/").unwrap().spec))
}

fn request(edit: Edit) -> Request {
    Change::Apps(vec![(id(), edit)]).into()
}

fn send(cluster: &mut TestCluster, edit: Edit) {
    cluster.request(request(edit)).unwrap();
    cluster.settle();
}

/// Expects a refusal for `kind` alone, and repeats the request with consent.
fn accept(cluster: &mut TestCluster, edit: Edit, kind: HazardKind) {
    let Err(RequestError::Hazards(hazards)) = cluster.request(request(edit.clone())) else {
        panic!("no hazard in {edit:?}");
    };
    assert_eq!(hazards.iter().map(|it| it.kind).collect::<Vec<_>>(), [kind]);
    cluster.request(Request { accepted: [kind].into(), ..request(edit) }).unwrap();
    cluster.settle();
}

fn kinds(cluster: &TestCluster, commands: Vec<Command>) -> Vec<HazardKind> {
    hazards_of(&cluster.state, cluster.now(), commands).iter().map(|it| it.kind).collect()
}

fn spec(cluster: &TestCluster) -> RunSpec {
    cluster.state.current(&id()).unwrap().spec.clone()
}

fn task(cluster: &TestCluster) -> TaskId {
    cluster.row(&cluster.counted_instances(APP)[0]).task.as_ref().unwrap().id.clone()
}

/// The app runs on `a1`, and the scheduler would prefer `a2`.
fn running(definition: &Value) -> TestCluster {
    let mut cluster = cluster(1);
    cluster.deploy(&an_app("/other"));
    send(&mut cluster, put(definition));
    cluster.record(vec![an_agent("a2").hostname("a2").register()]);
    if spec(&cluster).is_compose_service() {
        report_volume(&mut cluster, "/data", ImageVolumeContent::Files);
    }
    cluster
}

fn report_volume(cluster: &mut TestCluster, path: &str, content: ImageVolumeContent) {
    let usage = ImageVolumeUsage::Mounted;
    let volume = ImageVolume { name: "v".into(), app: id(), path: path.into(), usage, epoch: None, content };
    let report = MachineReport { image_volumes: vec![volume], ..MachineReport::default() }.into();
    cluster.record(vec![Command::RecordMachine { agent: a1(), report }]);
}

fn drain(cluster: &mut TestCluster, is_overdue: bool) {
    let deadline = is_overdue.then(|| cluster.now());
    cluster.record(vec![Command::DrainAgent { agent: a1(), deadline }]);
    cluster.settle();
}

/// Whether it keeps its image, its attempts, and whether it stays on its agent.
type Care = (bool, Option<u32>, bool);

fn care(spec: &RunSpec) -> Care {
    (spec.upgrade.options.keeps_image(), spec.max_attempts(), spec.lifecycle.stays_on_agent)
}

const NONE: Care = (false, None, false);

fn defaults() -> Vec<(Value, Care)> {
    let stateless = || with_volumes(&json!([]));
    let mut pulled = resident();
    pulled["container"]["docker"]["forcePullImage"] = json!(true);
    let host_ports = json!({
        "labels": {"compose.service": "db"},
        "upgradeStrategy": {"minimumHealthCapacity": 0, "maximumOverCapacity": 0, "keepImage": true},
    });
    vec![
        (stateless(), NONE),
        (resident(), (true, None, false)),
        (in_project(), (true, None, false)),
        (pulled, NONE),
        (with(resident(), &json!({"upgradeStrategy": {"keepImage": false}})), NONE),
        (with(in_project(), &json!({"upgradeStrategy": {"maximumOverCapacity": 1}})), NONE),
        (with(stateless(), &json!({"completion": "required"})), (false, Some(1), false)),
        (on_host(), (true, None, true)),
        (with(on_host(), &json!({"upgradeStrategy": {"minReadySeconds": 0}})), (true, None, true)),
        (with(on_host(), &host_ports), (true, None, true)),
        (with(on_host(), &json!({"upgradeStrategy": {"maximumOverCapacity": 1}})), NONE),
        (with(on_host(), &json!({"unreachableStrategy": {}})), NONE),
        (with(on_host(), &json!({"instances": 2})), NONE),
        (writing("/var/log/db"), NONE),
        (writing("/tmp/db"), NONE),
    ]
}

#[test]
fn new_definition_gets_defaults_and_deploys_again_unchanged() {
    for (definition, expected) in defaults() {
        let mut first = cluster(1);
        first.request(request(put(&definition))).unwrap();
        let stored = spec(&first);
        assert_eq!(care(&stored), expected, "{definition}");
        let response = Value::Object(definition_json(&id(), &stored));
        let update =
            Box::new(decode_update(&json!({"instances": stored.instances})).unwrap().merge(&stored).unwrap());
        for edit in [put(&definition), put(&response), Edit::Put(update)] {
            first.request(Request { force: true, ..request(edit) }).unwrap();
            assert_eq!(spec(&first), stored, "{definition}");
        }
        let mut second = cluster(1);
        second.request(request(put(&response))).unwrap();
        assert_eq!(care(&spec(&second)), expected, "{response}");
    }
}

#[test]
fn app_that_was_stored_without_the_defaults_keeps_its_behaviour() {
    let stated = json!({
        "upgradeStrategy": {"minimumHealthCapacity": 0, "maximumOverCapacity": 0},
        "unreachableStrategy": "disabled",
    });
    for definition in defaults().into_iter().map(|(it, _)| it).chain([with(on_host(), &stated)]) {
        let mut stored = decode_app(&definition, "/").unwrap().spec;
        stored.lifecycle.omits_strategies = false;
        let mut cluster = cluster(1);
        cluster.put(&an_app(APP).with(|spec| *spec = stored.clone()));
        cluster.request(request(put(&with(definition.clone(), &json!({"mem": 64}))))).unwrap();
        let spec = spec(&cluster);
        assert_eq!(
            (care(&spec), spec.upgrade, spec.unreachable),
            (care(&stored), stored.upgrade, stored.unreachable)
        );
    }
}

#[test]
fn update_that_adds_the_first_host_path_gets_the_defaults() {
    let mut cluster = running(&with_volumes(&json!([])));
    let merged = decode_update(&on_host()).unwrap().merge(&spec(&cluster)).unwrap();
    send(&mut cluster, Edit::Put(Box::new(merged)));
    assert_eq!(care(&spec(&cluster)), (true, None, true));
}

#[test]
fn migration_keeps_the_image_that_a_service_keeps() {
    let migration = AppId::parse("/shop/migrate").unwrap();
    for (service, is_kept) in [(in_project(), true), (with_volumes(&json!([])), false)] {
        let mut cluster = cluster(1);
        let definition = with(with_volumes(&json!([])), &json!({"completion": "required"}));
        cluster
            .request(Change::Apps(vec![(id(), put(&service)), (migration.clone(), put(&definition))]))
            .unwrap();
        assert_eq!(cluster.state.current(&migration).unwrap().spec.upgrade.options.keeps_image(), is_kept);
    }
}

#[test]
fn new_app_with_a_host_path_waits_for_the_level() {
    let refused = TestCluster::at_level(Level::V0_4).request(request(put(&on_host())));
    assert_eq!(refused.err(), Some(RequestError::NeedsLevel(Level::V0_5)));
}

#[test]
fn app_with_a_host_path_runs_once_and_only_on_its_agent() {
    let mut cluster = running(&on_host());
    let settle = |cluster: &mut TestCluster, expected: [usize; 2]| {
        cluster.settle_with(|state| {
            assert!(state.app_instances(&id()).filter(|row| row.is_live()).count() <= 1);
        });
        assert_eq!(by_agent(cluster, APP), expected);
    };
    let changed = put(&with(on_host(), &json!({"env": {"A": "1"}})));
    for (edit, count) in [(changed, 1), (Edit::Restart, 1), (Edit::Scale(0), 0), (Edit::Scale(1), 1)] {
        cluster.state = codec::decode("state", &codec::encode(&cluster.state)).unwrap();
        cluster.request(request(edit)).unwrap();
        settle(&mut cluster, [count, 0]);
    }
    let instances = cluster.counted_instances(APP);
    cluster.record(vec![Command::SetGoal { instances, goal: Goal::Decommissioned, reason: "wiped".into() }]);
    cluster.plan();
    assert_eq!(cluster.place().placements, [], "the earlier task has not ended");
    settle(&mut cluster, [1, 0]);
    drain(&mut cluster, false);
    settle(&mut cluster, [1, 0]);
    drain(&mut cluster, true);
    settle(&mut cluster, [0, 0]);
    cluster.record(vec![Command::ActivateAgent { agent: a1() }]);
    settle(&mut cluster, [1, 0]);
    cluster.mark_unreachable("a1");
    cluster.advance_time(Duration::from_secs(3600));
    settle(&mut cluster, [1, 0]);
}

#[test]
fn second_instance_on_a_host_path_and_leaving_it_are_hazards() {
    let mut cluster = running(&on_host());
    accept(&mut cluster, Edit::Scale(2), HazardKind::SecondWriter);
    assert_eq!(by_agent(&cluster, APP), [2, 0]);

    let mut cluster = running(&on_host());
    let overlapping = json!({"instances": 2, "upgradeStrategy": {"maximumOverCapacity": 1}});
    accept(&mut cluster, put(&with(on_host(), &overlapping)), HazardKind::StartsEmpty);

    let mut cluster = running(&on_host());
    let elsewhere = json!({"constraints": [["hostname", "IS", "a2"]]});
    accept(&mut cluster, put(&with(on_host(), &elsewhere)), HazardKind::StartsEmpty);
    send(&mut cluster, put(&on_host()));
    assert_eq!(by_agent(&cluster, APP), [0, 1]);

    send(&mut cluster, Edit::Scale(0));
    cluster.mark_unreachable("a2");
    let removal = vec![Command::RemoveAgent { agent: AgentId::new("a2") }];
    assert_eq!(kinds(&cluster, removal.clone()), [HazardKind::StartsEmpty]);
    cluster.record(removal);
    send(&mut cluster, Edit::Scale(1));
    assert_eq!(by_agent(&cluster, APP), [1]);
}

#[test]
fn drain_leaves_an_instance_with_data_in_its_image_until_that_is_accepted() {
    for is_overdue in [false, true] {
        let mut cluster = running(&in_image());
        drain(&mut cluster, is_overdue);
        assert_eq!(by_agent(&cluster, APP), [usize::from(!is_overdue), 0]);
        let consent = vec![Command::LeaveImageVolumes { agent: a1() }];
        assert_eq!(kinds(&cluster, consent.clone()), [HazardKind::StartsEmpty]);
        cluster.record(consent);
        cluster.settle();
        assert_eq!(by_agent(&cluster, APP), [0, 1]);
    }
    for (path, content) in [("/data", ImageVolumeContent::Empty), ("/tmp", ImageVolumeContent::Files)] {
        let mut cluster = running(&in_image());
        report_volume(&mut cluster, path, content);
        drain(&mut cluster, false);
        assert_eq!(by_agent(&cluster, APP), [0, 1], "{path}");
    }
}

#[test]
fn database_runs_until_its_successor_can_be_placed() {
    let pressure = |text: Option<&str>| Command::SetAgentConditions {
        agent: a1(),
        conditions: AgentConditions { disk_pressure: text.map(str::to_owned), ..AgentConditions::default() },
    };
    let obstacles = [
        (
            Command::DrainAgent { agent: a1(), deadline: None },
            Command::ActivateAgent { agent: a1() },
            "is draining",
        ),
        (pressure(Some("full")), pressure(None), "cannot start tasks"),
    ];
    for definition in [resident(), in_project(), on_host(), in_image()] {
        for (obstacle, remedy, reason) in obstacles.clone() {
            let mut cluster = running(&definition);
            let first = task(&cluster);
            cluster.record(vec![obstacle]);
            send(&mut cluster, put(&with(definition.clone(), &json!({"mem": 64}))));
            let why = unready_reason(&cluster.state, &id(), cluster.now()).unwrap_or_default();
            assert!(task(&cluster) == first && why.contains(reason), "{definition}: {why}");
            cluster.record(vec![remedy]);
            cluster.settle();
            assert!(task(&cluster) != first && cluster.state.deployments.is_empty(), "{definition}");
        }
        let mut cluster = running(&definition);
        let first = task(&cluster);
        let started = cluster.request(request(put(&with(definition.clone(), &json!({"mem": 1e6}))))).unwrap();
        assert!(
            started.warnings.iter().any(|(_, it)| it.contains("too little free memory"))
                || definition == in_image()
        );
        cluster.settle();
        cluster.advance_time(Duration::from_secs(601));
        cluster.settle();
        let mut ended = cluster.state.ended_deployments.values();
        assert!(ended.any(
            |it| matches!(&it.outcome, DeploymentOutcome::Failed { reason } if reason.contains("memory"))
        ));
        assert!(task(&cluster) == first && cluster.state.deployments.is_empty(), "{definition}");
    }
}

#[test]
fn release_of_the_brake_asks_before_it_replaces_a_running_writer() {
    let stateless = with_volumes(&json!([]));
    for definition in [resident(), in_project(), on_host(), in_image(), stateless.clone()] {
        let mut cluster = running(&definition);
        let (now, instance) = (cluster.now(), cluster.counted_instances(APP).remove(0));
        cluster.state.engage_brake_after_restore(now);
        let release = || vec![Command::ReleaseBrake { since: now, reason: ReleaseReason::User }];
        assert_eq!(kinds(&cluster, release()), []);
        cluster.report_state(&instance, TaskState::Killed);
        let later = if definition == resident() { instance } else { cluster.new_id(&id()) };
        cluster.record(vec![Command::RecordUnknownTasks { agent: a1(), tasks: vec![TaskId::of(&later, 2)] }]);
        let expected = Vec::from_iter((definition != stateless).then_some(HazardKind::OlderVersion));
        assert_eq!(kinds(&cluster, release()), expected, "{definition}");
        cluster.advance_time(Duration::from_secs(1));
        cluster.request(request(put(&with(definition, &json!({"mem": 64}))))).unwrap();
        assert_eq!(kinds(&cluster, release()), []);
    }
}

#[tokio::test]
async fn rebalance_and_what_if_know_data_outside_volumes() {
    let cases = [(on_host(), "writes to this host"), (in_image(), "a VOLUME of its image")];
    for (definition, reason) in cases {
        let mut cluster = cluster(0);
        let agent = |id, rack| an_agent(id).hostname(id).attribute("rack", rack).register();
        cluster.record(vec![agent("a1", "r1")]);
        send(&mut cluster, put(&with(definition, &json!({"constraints": [["rack", "IS", "r1"]]}))));
        report_volume(&mut cluster, "/data", ImageVolumeContent::Files);
        cluster.record(vec![agent("a1", "r2"), agent("a2", "r1")]);
        let api = TestApi::with_state(cluster.state);
        let plan = api.get("/v1/rebalance").await.json();
        assert!(plan["moves"] == json!([]) && plan.to_string().contains(reason), "{plan}");
        for scenario in ["lose", "drain"] {
            let outcome = api.post("/v1/what-if", json!({scenario: ["a1"]})).await.expect_status(200).json();
            assert_eq!(outcome["allPlaced"], false, "{scenario}: {outcome}");
        }
    }
}

#[tokio::test]
async fn drain_says_why_an_instance_stays_and_asks_before_it_moves() {
    let api = TestApi::with_state(running(&in_image()).state);
    let drain = api.post("/v1/agents/a1/drain", json!({})).await.expect_status(200);
    assert!(drain.text.contains("which has its data in /data"), "{}", drain.text);
    api.post("/v1/agents/a1/drain", json!({"moveVolumes": true})).await.expect_status(422);
    api.post("/v1/agents/a1/drain?accept=startsEmpty", json!({})).await.expect_status(200);
    assert!(api.state().drains.get(&a1()).unwrap().leaves_image_volumes);
}

#[tokio::test]
async fn status_says_that_an_app_is_empty_after_the_loss_of_its_machine() {
    let mut cluster = running(&in_image());
    cluster.mark_unreachable("a1");
    cluster.settle();
    assert_eq!(by_agent(&cluster, APP)[1], 1);
    let status = TestApi::with_state(cluster.state).get("/v1/status").await.text;
    assert!(status.contains("started empty, because its data in /data"), "{status}");
}
