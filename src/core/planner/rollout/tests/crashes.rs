//! Crashes during the canary and bake phases.

use super::*;

#[test]
fn rolls_back_crash_even_if_the_instance_restarts_before_the_next_plan() {
    let canary = Some(Canary { share: 10, duration: Some(30 * SECOND), min_requests: None });
    for options in [
        RolloutOptions { canary, ..Default::default() },
        RolloutOptions { bake: Some(30 * SECOND), ..Default::default() },
    ] {
        let (mut cluster, old) = running(&web(1));
        cluster.deploy(&web(1).cmd("new").rollout(options));
        let new = start_new(&mut cluster, &old);
        cluster.settle();
        cluster.report_state(&new[0], TaskState::Failed);
        cluster.advance_time(2 * SECOND);
        cluster.place();
        assert!(cluster.row(&new[0]).is_live());
        cluster.plan();
        let reason = "only 0 of 1 new instances are still ready".to_owned();
        assert_eq!(last_outcome(&cluster), DeploymentOutcome::Failed { reason });
    }
}
