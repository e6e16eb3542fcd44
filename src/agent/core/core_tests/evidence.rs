//! What the agent tells the leader about failed tasks.

use super::*;
use platformd_core::domain::Evidence;

fn collected(task: &str) -> Input {
    Input::EvidenceCollected { task: TaskId::new(task), evidence: Evidence::default() }
}

/// The effects of the task's end, apart from the status update.
fn effects_of_end(agent: &mut TestAgent, exit: Exit) -> Vec<String> {
    let effects = agent.input(ended("a", exit));
    effects.into_iter().filter(|it| it.contains("evidence")).collect()
}

#[test]
fn sends_evidence_after_status_of_failed_task() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    assert_eq!(effects_of_end(&mut agent, code(3)), ["collect evidence a"]);
    agent.check(collected("a"), &["evidence a"]);
}

#[test]
fn keeps_evidence_until_registered() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    agent.input(Input::Disconnected);
    assert_eq!(effects_of_end(&mut agent, code(3)), ["collect evidence a"]);
    agent.check(collected("a"), &[]);
    let effects = agent.register();
    let position = |text: &str| effects.iter().position(|effect| effect == text).unwrap();
    assert!(position("send a.2 Failed") < position("evidence a"), "{effects:?}");
    assert!(!agent.register().contains(&"evidence a".to_owned()));
}

#[test]
fn collects_evidence_of_stopped_task_only_if_it_is_unhealthy() {
    let launch = a_launch_with_health_check("a", HealthProtocol::Http, 0);
    for (failure, expected) in [(None, &[][..]), (Some("500"), &["collect evidence a"])] {
        let mut agent = TestAgent::with_running_task(launch.clone());
        agent.input(probed(failure));
        let stop = agent.stop("a");
        agent.input(stop);
        assert_eq!(effects_of_end(&mut agent, code(143)), expected, "{failure:?}");
    }
}
