//! The brake of a restored cluster.

use std::time::Duration;

use platformd::api_types::brake::{AppDifference, BrakeStatus};
use platformd::controllers::LivenessLimits;
use platformd::domain::{AgentId, InstanceId, StoredVolume, TaskId, TaskState, TaskStatus, Volume};
use platformd::planner::plan_restored_volumes;
use platformd::service::app_health;
use platformd::state::{Command, codec};
use platformd::testkit::{AppBuilder, TestCluster, an_app};

use super::{Leader, release};

fn restored(apps: &[AppBuilder]) -> TestCluster {
    let mut cluster = TestCluster::with_agents(1);
    cluster.deploy_together(apps);
    cluster.settle();
    let now = cluster.now();
    cluster.state.engage_brake_after_restore(now);
    cluster
}

fn report_unknown(cluster: &mut TestCluster, tasks: &[TaskId]) {
    cluster.record(vec![Command::RecordUnknownTasks { agent: AgentId::new("a1"), tasks: tasks.to_vec() }]);
}

fn report_end(cluster: &mut TestCluster, task: &TaskId) {
    let statuses = vec![(task.clone(), TaskStatus::new(TaskState::Killed, cluster.now(), ""))];
    cluster.record(vec![Command::RecordStatuses { agent: AgentId::new("a1"), statuses }]);
}

#[tokio::test(start_paused = true)]
async fn starts_and_replaces_nothing_until_released() {
    let mut cluster = restored(&[an_app("/web").instances(2).backoff(Duration::from_secs(3_000))]);
    let missing = cluster.counted_instances("/web").remove(0);
    cluster.report_state(&missing, TaskState::Lost);
    let leader = Leader::start_with(2, cluster.state, LivenessLimits::default()).await;
    let before = leader.tasks();
    leader.deploy(&an_app("/new")).await;
    leader.cut(1);
    leader.wait(200).await;
    assert_eq!((leader.is_braked(), leader.tasks()), (true, before));
    leader.store.record(release(&leader.state()));
    leader.wait(5).await;
    assert_eq!(leader.ready(), 3);
}

#[test]
fn lists_what_the_release_stops_and_starts() {
    let mut cluster = restored(&[an_app("/deleted"), an_app("/same"), an_app("/upgraded")]);
    let differences = |cluster: &TestCluster| match BrakeStatus::of(&cluster.state) {
        Some(BrakeStatus::Restored { agents_not_reported, differences, .. }) => {
            let row = |it: AppDifference| (it.app, it.is_known, it.stops, it.starts);
            (agents_not_reported, differences.into_iter().map(row).collect::<Vec<_>>())
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(differences(&cluster), (1, vec![]));
    for app in ["/deleted", "/upgraded"] {
        let missing = cluster.counted_instances(app).remove(0);
        cluster.report_state(&missing, TaskState::Lost);
    }
    let unknown = ["/shop/created", "/upgraded"].map(|app| TaskId::of(&cluster.new_id(&an_app(app).id()), 1));
    report_unknown(&mut cluster, &unknown);
    let mut expected = vec![
        ("/deleted".to_owned(), true, 0, 1),
        ("/shop/created".to_owned(), false, 1, 0),
        ("/upgraded".to_owned(), true, 1, 1),
    ];
    assert_eq!(differences(&cluster), (0, expected.clone()));
    cluster.state = codec::decode("state", &codec::encode(&cluster.state)).unwrap();
    report_end(&mut cluster, &unknown[0]);
    expected.remove(1);
    assert_eq!(differences(&cluster), (0, expected));
}

#[test]
fn old_version_does_not_start_if_the_new_one_is_deployed_before_the_release() {
    let mut cluster = restored(&[an_app("/web").instances(2)]);
    for missing in cluster.counted_instances("/web") {
        cluster.report_state(&missing, TaskState::Lost);
    }
    cluster.deploy(&an_app("/web").instances(2).cmd("new"));
    cluster.record(release(&cluster.state));
    cluster.settle_with(|state| assert!(state.instances.values().all(|row| !state.is_outdated(row))));
    assert_eq!((cluster.counted_instances("/web").len(), cluster.state.deployments.len()), (2, 0));
}

#[test]
fn next_task_of_a_volume_starts_only_after_the_unknown_one_has_ended() {
    let mut cluster = restored(&[an_app("/db").volume(10.0)]);
    let instance: InstanceId = cluster.counted_instances("/db").remove(0);
    cluster.report_state(&instance, TaskState::Lost);
    let unknown = TaskId::of(&instance, 3);
    report_unknown(&mut cluster, std::slice::from_ref(&unknown));
    cluster.record(release(&cluster.state));
    cluster.plan();
    assert_eq!(cluster.place().placements, []);
    assert!(cluster.state.task(&unknown).unwrap().1.stop.is_some());
    report_end(&mut cluster, &unknown);
    cluster.settle();
    assert!(cluster.state.task(&TaskId::of(&instance, 4)).unwrap().0.is_ready());
}

#[test]
fn counts_no_instance_as_ready_until_its_agent_has_listed_its_tasks() {
    let mut cluster = restored(&[an_app("/web").instances(2)]);
    let ready = |cluster: &TestCluster| app_health(&cluster.state, None, cluster.now())[0].ready;
    assert_eq!(ready(&cluster), 0);
    report_unknown(&mut cluster, &[]);
    assert_eq!(ready(&cluster), 2);
}

#[test]
fn plans_which_volumes_the_instances_of_a_restored_app_get() {
    // Instances with a volume in the backup, desired ones, unclaimed volumes in use and idle; adopted, empty, goes back.
    let cases = [
        ((0, 1, 1, 0), (1, 0, false)),
        ((0, 1, 0, 1), (1, 0, false)),
        ((0, 1, 1, 1), (1, 0, false)),
        ((1, 3, 1, 0), (1, 1, false)),
        ((0, 1, 0, 0), (0, 1, false)),
        ((0, 1, 0, 2), (0, 1, false)),
        ((0, 1, 2, 0), (0, 1, false)),
        ((1, 1, 1, 0), (0, 0, true)),
        ((1, 1, 0, 1), (0, 0, false)),
    ];
    for (case @ (before, desired, used, idle), expected) in cases {
        let app = |instances| an_app("/db").volume(10.0).instances(instances);
        let mut cluster = restored(&[app(before)]);
        for missing in cluster.counted_instances("/db") {
            cluster.report_state(&missing, TaskState::Killed);
        }
        cluster.deploy(&app(desired));
        let volumes: Vec<StoredVolume> = (0..used + idle)
            .map(|n| StoredVolume { has_task: n < used, ..StoredVolume::new(cluster.new_id(&app(0).id())) })
            .collect();
        let users: Vec<TaskId> = volumes.iter().take(used).map(|it| TaskId::of(&it.instance, 1)).collect();
        report_unknown(&mut cluster, &users);
        cluster.record(vec![Command::RecordVolumes { agent: AgentId::new("a1"), volumes: volumes.clone() }]);
        let plan = plan_restored_volumes(&cluster.state).into_values().next().unwrap_or_default();
        assert_eq!((plan.adoptions.len(), plan.empty, plan.goes_back), expected, "{case:?}");

        cluster.record([plan.adoptions, release(&cluster.state)].concat());
        if expected.0 == 1 && used == 1 {
            assert!(cluster.state.task(&users[0]).unwrap().1.stop.is_some(), "{case:?}");
            report_end(&mut cluster, &users[0]);
        }
        cluster.settle();
        let instances = cluster.counted_instances("/db");
        let adopted = volumes.iter().filter(|it| instances.contains(&it.instance)).count();
        assert_eq!((instances.len(), adopted), (desired as usize, expected.0), "{case:?}");
    }
}

#[test]
fn plans_whether_a_restored_project_has_its_data() {
    // Whether the agent has the recorded volume and another one, each in use or idle; empty, goes back.
    let cases = [
        ((Some(true), None), (0, false)),
        ((Some(false), None), (0, false)),
        ((Some(true), Some(false)), (0, false)),
        ((Some(false), Some(true)), (0, true)),
        ((Some(false), Some(false)), (0, true)),
        ((None, Some(true)), (1, false)),
        ((None, None), (1, false)),
    ];
    for (case @ (recorded, other), expected) in cases {
        let mount =
            Volume { container_path: "/data".into(), project: Some("data".into()), ..Volume::default() };
        let db = an_app("/shop/db")
            .bridged("db:1", &[])
            .with(|spec| spec.container.as_mut().unwrap().volumes.push(mount));
        let shop = db.id().project().unwrap();
        let mut cluster = restored(&[db]);
        assert!(plan_restored_volumes(&cluster.state).is_empty(), "it would wait for its agent");
        let own = cluster.state.project_volumes.get(&shop).unwrap().volume.clone();
        let stored = |(id, has_task): (_, Option<bool>)| {
            Some(StoredVolume { has_task: has_task?, ..StoredVolume::new(id) })
        };
        let volumes =
            [(own, recorded), (cluster.new_id(&shop), other)].into_iter().filter_map(stored).collect();
        report_unknown(&mut cluster, &[]);
        cluster.record(vec![Command::RecordVolumes { agent: AgentId::new("a1"), volumes }]);
        let plan = plan_restored_volumes(&cluster.state).into_values().next().unwrap_or_default();
        assert_eq!((plan.empty, plan.goes_back), expected, "{case:?}");
    }
}
