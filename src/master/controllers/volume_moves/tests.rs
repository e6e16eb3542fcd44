//! The steps of a move that need no agent.

use super::*;
use crate::controllers::tests::stalled_log::Log;
use platformd_base::env::ManualClock;
use platformd_base::store::in_memory::InMemoryStore;
use platformd_base::store::{PROPOSE_TIMEOUT, StateStore as _};
use platformd_base::transport::Security;
use platformd_core::domain::{ClusterId, Level};
use platformd_core::planner::volume_moves::plan_move;
use platformd_core::testkit::{TestCluster, an_agent, an_app};

fn state_with_started_move() -> ClusterState {
    let mut cluster = TestCluster::default();
    cluster.record(vec![
        Command::InitializeCluster { cluster: ClusterId::new("c"), epoch: 1 },
        Command::RaiseLevel { level: Level::LATEST },
        an_agent("a1").register(),
    ]);
    cluster.deploy_together(&[an_app("/db").instances(1).volume(5.0)]);
    cluster.settle();
    cluster.record(vec![an_agent("a2").register()]);
    let volume = cluster.state.persistent_volumes(None).remove(0);
    let row = plan_move(&cluster.state, &volume, &AgentId::new("a2"), false).unwrap();
    cluster.record(vec![Command::MoveVolume(Box::new(MoveChange::Start(row)))]);
    cluster.settle();
    cluster.state
}

#[tokio::test(start_paused = true)]
async fn attempt_that_is_committed_after_a_timeout_keeps_its_copy() {
    let (state, clock) = (state_with_started_move(), Arc::new(ManualClock::at(1_000_000)));
    let row = state.volume_moves.running().next().unwrap().clone();
    let copy = InstanceId::new_id(&row.volume.parse_app().unwrap(), random_uuid());
    let log = Arc::new(Log::new(Arc::new(InMemoryStore::new(clock.clone()).with_initial_state(state))));
    let agents = AgentClient::new(log.clone(), Security::off());
    let runner = MoveRunner { store: LeaderStore::new(log.clone(), clock, 1), agents };

    log.stall();
    let commit_late = async {
        sleep(2 * PROPOSE_TIMEOUT).await;
        log.commit();
    };
    tokio::join!(timeout(STEP_TIMEOUT, runner.begin_attempt(&row, &copy)), commit_late).0.unwrap();

    let moves = &log.snapshot().volume_moves;
    let begun = moves.running_move(&row.volume).unwrap();
    assert_eq!((begun.attempts, begun.copy.as_ref()), (1, Some(&copy)));
    assert!(moves.abandoned.is_empty());
}
