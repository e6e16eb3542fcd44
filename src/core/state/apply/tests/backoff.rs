use std::time::Duration;

use crate::domain::{AppId, TaskState};
use crate::testkit::{TestCluster, an_app};

const SECOND: Duration = Duration::from_secs(1);

fn running(instances: u32) -> TestCluster {
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&an_app("/web").instances(instances).with(|spec| spec.backoff.factor.0 = 2_000_000));
    cluster.settle();
    cluster
}

/// Ends the first `count` instances, `gap` apart, and returns the pause.
fn crash(cluster: &mut TestCluster, count: usize, gap: Duration) -> Duration {
    for id in cluster.counted_instances("/web").into_iter().take(count) {
        cluster.report_state(&id, TaskState::Failed);
        cluster.advance_time(gap);
    }
    cluster.state.apps.get(&AppId::parse("/web").unwrap()).unwrap().delay.unwrap().pause
}

#[test]
fn takes_one_step_for_one_event() {
    for gap in [Duration::ZERO, SECOND / 4] {
        let mut cluster = running(30);
        for seconds in [1, 2, 4] {
            assert_eq!(crash(&mut cluster, 30, gap), seconds * SECOND);
            cluster.run_for(seconds * SECOND);
        }
    }
}

#[test]
fn lets_a_scale_up_start_at_once_after_the_recovery() {
    let mut cluster = running(3);
    crash(&mut cluster, 3, Duration::ZERO);
    cluster.run_for(SECOND);
    cluster.stage_one("/web");
}

#[test]
fn ends_once_the_new_tasks_have_been_ready_for_a_minute() {
    let mut cluster = running(3);
    for (ready_for, seconds) in [(0, 1), (10, 2), (50, 4), (65, 1), (10, 2)] {
        cluster.run_for(ready_for * SECOND);
        assert_eq!(crash(&mut cluster, 1, Duration::ZERO), seconds * SECOND);
    }
}
