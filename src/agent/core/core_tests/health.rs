//! Results of health checks.

use super::*;

#[test]
fn reports_health_only_when_it_changes() {
    let mut agent = TestAgent::with_running_task(a_launch_with_health_check("a", HealthProtocol::Http, 0));
    agent.check(probed(None), &["save a Running", "send a.2 Running", "after 5s ResendStatuses"]);
    agent.check(probed(None), &[]);
    agent.check(probed(Some("no")), &["save a Running", "send a.3 Running"]);
    assert!(!agent.saved.last().unwrap().status.health[0].alive);
}

#[test]
fn reports_cause_of_failures_in_grace_period_once() {
    let mut launch = a_launch_with_health_check("a", HealthProtocol::Http, 3);
    launch.health_checks[0].check.grace_period = Duration::from_secs(300);
    let mut agent = TestAgent::with_running_task(launch);
    agent.check(probed(Some("404")), &["save a Running", "send a.2 Running", "after 5s ResendStatuses"]);
    let status = &agent.saved.last().unwrap().status;
    assert!(status.health.is_empty() && status.message.starts_with("404; "), "{status:?}");
    agent.check(probed(Some("404")), &[]);
    agent.input(probed(None));
    assert_eq!(agent.saved.last().unwrap().status.message, "");
}

#[test]
fn leaves_replacement_of_unhealthy_task_to_leader() {
    let mut agent = TestAgent::with_running_task(a_launch_with_health_check("a", HealthProtocol::Command, 1));
    agent.input(probed(None));
    agent.check(probed(Some("exit 1")), &["save a Running", "send a.3 Running"]);
    assert!(agent.saved.last().unwrap().status.health[0].must_replace);
    agent.check(probed(None), &["save a Running", "send a.4 Running"]);
    assert!(!agent.saved.last().unwrap().status.health[0].must_replace);
}

#[test]
fn keeps_health_results_after_restart() {
    let mut agent = TestAgent::with_running_task(a_launch_with_health_check("a", HealthProtocol::Http, 3));
    agent.input(probed(None));
    agent.input(probed(Some("500")));
    let saved = agent.saved.last().unwrap().clone();
    let mut restarted = TestAgent::restarted(vec![saved.clone()], "boot");
    restarted.check(Input::AgentStarted, &["resume 1 health checks a", "wait a", "list"]);
    restarted.register();
    restarted.input(probed(Some("500")));
    let health = &restarted.saved.last().unwrap().status.health[0];
    assert_eq!(health.first_success, saved.status.health[0].first_success);
    assert_eq!((health.consecutive_failures, health.alive), (2, false));
}

#[test]
fn runs_every_command_check() {
    let mut launch = a_launch_with_health_check("a", HealthProtocol::Command, 1);
    let mut second = launch.health_checks[0].clone();
    second.index = 1;
    launch.health_checks.push(second);
    let saved = TestAgent::with_running_task(launch).core.record(&TaskId::new("a")).unwrap().clone();
    let mut restarted = TestAgent::restarted(vec![saved], "boot");
    restarted.check(Input::AgentStarted, &["resume 2 health checks a", "wait a", "list"]);
}
