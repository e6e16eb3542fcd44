//! When a task is ready for traffic.

use super::*;
use platformd_core::domain::{LaunchReadinessCheck, ReadinessCheck, ReadinessResult};

fn is_ready(agent: &TestAgent) -> bool {
    agent.saved.last().unwrap().status.ready
}

fn ports_checked(is_listening: bool) -> Input {
    Input::PortsChecked { task: TaskId::new("a"), is_listening }
}

fn timer() -> Input {
    Input::TimerFired(Timer::CheckReadiness(TaskId::new("a")))
}

fn a_listening_launch() -> TaskLaunch {
    let port = |host, transport| PortBinding { host, container: host, transport };
    let ports = vec![port(31000, PortProtocol::Tcp), port(31001, PortProtocol::Udp)];
    TaskLaunch { ports, ..a_launch("a") }
}

#[test]
fn task_without_checks_is_ready_once_it_listens() {
    let mut agent = TestAgent::with_running_task(a_listening_launch());
    agent.check(timer(), &["check ports [31000] of a"]);
    agent.check(ports_checked(false), &["after 250ms CheckReadiness(a)"]);
    agent.check(timer(), &["check ports [31000] of a"]);
    agent.check(ports_checked(true), &["save a Running", "send a.2 Running", "after 5s ResendStatuses"]);
    assert!(is_ready(&agent));
    agent.check(timer(), &[]);
    agent.check(ports_checked(true), &[]);
    // The task stays ready after a restart of the agent.
    let mut restarted = TestAgent::restarted(vec![agent.saved.last().unwrap().clone()], "boot");
    restarted.check(Input::AgentStarted, &["wait a", "list"]);
    let stop = agent.stop("a");
    agent.input(stop);
    assert!(!is_ready(&agent));
    agent.check(ports_checked(true), &[]);
}

#[test]
fn task_without_tcp_ports_is_ready_after_min_ready() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    agent.check(timer(), &["save a Running", "send a.2 Running", "after 5s ResendStatuses"]);
    assert!(is_ready(&agent));
}

#[test]
fn task_with_health_checks_is_ready_while_all_pass() {
    let mut launch = a_launch_with_health_check("a", HealthProtocol::Http, 0);
    let mut second = launch.health_checks[0].clone();
    second.index = 1;
    launch.health_checks.push(second);
    let mut agent = TestAgent::with_running_task(launch);
    let probed = |check, failure: Option<&str>| {
        let result =
            ProbeResult { check, failure: failure.map(str::to_owned), response: None, is_early: false };
        Input::ProbeFinished { task: TaskId::new("a"), result }
    };
    for (check, failure, expected) in
        [(0, None, false), (1, None, true), (0, Some("500"), false), (0, None, true)]
    {
        agent.input(probed(check, failure));
        assert_eq!(is_ready(&agent), expected, "after {failure:?} of check {check}");
    }
}

#[test]
fn task_with_readiness_check_is_ready_once_it_has_passed() {
    let check = ReadinessCheck {
        name: "ready".to_owned(),
        is_https: false,
        path: "/".to_owned(),
        port_name: "api".to_owned(),
        interval: Duration::from_secs(30),
        timeout: Duration::from_secs(10),
        ready_statuses: vec![200],
        preserve_last_response: false,
    };
    let readiness_check = Some(LaunchReadinessCheck {
        check,
        host_port: 31000,
        container_port: None,
        host_name: None,
        repeats: false,
    });
    let checked = |result| Input::ReadinessChecked { task: TaskId::new("a"), result };
    let passed = ReadinessResult { is_ready: true, ..ReadinessResult::default() };

    let mut agent = TestAgent::with_running_task(TaskLaunch {
        readiness_check: readiness_check.clone(),
        ..a_launch("a")
    });
    agent.check(timer(), &[]);
    agent.check(checked(ReadinessResult::default()), &[]);
    agent.check(checked(passed.clone()), &["save a Running", "send a.2 Running", "after 5s ResendStatuses"]);
    assert!(is_ready(&agent));
    agent.check(checked(ReadinessResult::default()), &[]);

    let repeated = readiness_check.clone().map(|check| LaunchReadinessCheck { repeats: true, ..check });
    let mut agent = TestAgent::with_running_task(TaskLaunch { readiness_check: repeated, ..a_launch("a") });
    for result in [passed.clone(), ReadinessResult::default(), passed.clone()] {
        agent.input(checked(result.clone()));
        assert_eq!(is_ready(&agent), result.is_ready);
    }

    let launch = TaskLaunch { readiness_check, ..a_launch_with_health_check("a", HealthProtocol::Http, 0) };
    let mut agent = TestAgent::with_running_task(launch);
    for (input, expected) in
        [(probed(None), false), (checked(passed), true), (probed(Some("500")), false), (probed(None), true)]
    {
        agent.input(input);
        assert_eq!(is_ready(&agent), expected);
    }
}
