//! Tests that packing and unpacking preserves the state.

use proptest::prelude::*;

use super::*;
use crate::domain::Exit;
use crate::state::TaskDrain;
use crate::testkit::{TestCluster, an_agent, an_app};

fn unpacked(state: &ClusterState) -> ClusterState {
    let mut chunks = pack(state);
    let mut unpacker = Unpacker::begin(&chunks.next().unwrap()).unwrap();
    chunks.for_each(|chunk| unpacker.add(&chunk).unwrap());
    unpacker.end()
}

/// Returns the total number of rows and the number of rows that are encoded with field names.
fn row_counts(state: &ClusterState) -> (usize, usize) {
    let chunks = pack(state).skip(1).map(|chunk| codec::decode::<Chunk>("chunk", &chunk).unwrap());
    chunks.fold((0, 0), |(all, named), chunk| (all + chunk.rows.len(), named + chunk.other_rows.len()))
}

fn a_state(instances: u32) -> ClusterState {
    let mut test_cluster = TestCluster::with_agents(2);
    test_cluster.record(vec![an_agent("big").cpus(1e5).mem(1e7).register()]);
    test_cluster.deploy(&an_app("/a/web").instances(3).any_ports(2));
    test_cluster.deploy(&an_app("/db").cpus(0.001).mem(0.1).instances(instances));
    test_cluster.settle();
    test_cluster.state.clone()
}

#[test]
fn packs_typical_instances_compactly_and_losslessly() {
    let state = a_state(9_000);
    assert_eq!(row_counts(&state), (9_003, 0));
    assert!(unpacked(&state) == state);
    let bytes: usize = pack(&state).skip(1).map(|chunk| chunk.len()).sum();
    // More than half of this is health check results.
    assert!(bytes < 9_003 * 150, "{bytes} bytes");
}

#[test]
fn round_trips_empty_state() {
    assert!(unpacked(&ClusterState::default()) == ClusterState::default());
}

#[test]
fn reads_tasks_without_readiness() {
    let at = Timestamp::from_millis(5);
    let old = (1u32, 2u32, 3u32, vec![31_000u16], at, Some(6i64), TaskState::Running, 7i64, None::<u8>);
    let read: CompactTask = codec::decode("task", &codec::encode_by_position(&old)).unwrap();
    assert_eq!((read.attempt, read.status_after, read.ready_after), (1, 7, None));
}

#[test]
fn rejects_dangling_references() {
    let state = a_state(1);
    let head = pack(&state).next().unwrap();
    let instance = CompactInstance {
        definition: 0,
        uuid: 1,
        created_at: Timestamp::default(),
        pending_after: 0,
        task: None,
    };
    for (row, missing) in [(Some(instance), "definition"), (None, "row")] {
        let chunk = codec::encode_by_position(&Chunk { rows: vec![row], ..Chunk::default() });
        let error = Unpacker::begin(&head).unwrap().add(&chunk).unwrap_err();
        assert!(error.source.to_string().contains(&format!("missing {missing}")), "{}", error.source);
    }
}

proptest! {
    /// Includes rows that no command writes.
    #[test]
    fn round_trips_arbitrary_instance_rows(changes in proptest::collection::vec((0usize..9, 0u8..18, any::<i32>()), 0..20)) {
        let mut state = a_state(6);
        let ids: Vec<InstanceId> = state.instances.iter().map(|(id, _)| id.clone()).collect();
        for (at, what, number) in changes {
            let Some(mut row) = ids.get(at).and_then(|id| state.instances.get(id)).map(|row| (**row).clone()) else { continue };
            let moment = Timestamp::from_millis(i64::from(number));
            if let Some(task) = &mut row.task {
                match what {
                    0 => task.stop = Some("why".into()),
                    1 => task.unreachable_since = Some(moment),
                    2 => task.inactive = true,
                    3 => task.status.exit = Some(Exit::default()),
                    4 => task.status.message = "message".into(),
                    5 => task.status.health = vec![HealthResult { alive: true, last_success: Some(moment), ..HealthResult::default() }],
                    6 => task.status.ip_addresses = vec!["10.0.0.1".into()],
                    7 => task.status.at = moment,
                    8 => task.started_at = Some(moment),
                    9 => task.hostname = "another".into(),
                    10 => drop(task.reserved_part.insert("db".into(), Resources::default())),
                    11 => row.task = None,
                    12 => row.relocation_reason = Some("why".into()),
                    13 => row.expunged = true,
                    14 => task.ready_at = Some(moment),
                    16 => task.drain = Some(TaskDrain { index: 1, since: moment, reason: "why".into(), is_final: false }),
                    15 => task.status.ready = !task.status.ready,
                    _ => row.goal = Goal::Decommissioned,
                }
            }
            state.instances.insert(row.id.clone(), row);
        }
        // Decoding rebuilds the index by agent.
        let state: ClusterState = codec::decode("state", &codec::encode(&state)).unwrap();
        prop_assert!(unpacked(&state) == state);
    }
}
