//! What the agent reports about the data of a writer with a new image.

use super::*;
use platformd_core::domain::{DataTrial, DataVerdict, TaskState, TaskStatus};

const DEADLINE: Duration = Duration::from_secs(20);

fn a_writer(deadline: Option<Duration>) -> TaskLaunch {
    let data_trial = Some(DataTrial { deadline });
    TaskLaunch { data_trial, ..a_launch_with_health_check("a", HealthProtocol::Command, 2) }
}

fn status(agent: &TestAgent) -> &TaskStatus {
    &agent.core.record(&TaskId::new("a")).unwrap().status
}

fn outcome(agent: &TestAgent) -> (TaskState, Option<DataVerdict>) {
    (status(agent).state, status(agent).data_verdict)
}

fn unchanged() -> Input {
    Input::DataUnchanged(TaskId::new("a"))
}

fn timer() -> Input {
    Input::TimerFired(Timer::EndTrial(TaskId::new("a")))
}

fn at_deadline() -> TestAgent {
    let mut agent = TestAgent::with_running_task(a_writer(Some(DEADLINE)));
    agent.input(probed(Some("exit 1")));
    agent.check(timer(), &["after 20s EndTrial(a)"]);
    agent.now = agent.now.plus(DEADLINE);
    agent.check(timer(), &["stop health checks a", "withdraw a"]);
    agent
}

#[test]
fn an_end_counts_as_a_change_unless_the_comparison_says_otherwise() {
    for (launch, is_unchanged, expected) in [
        (a_writer(None), true, Some(DataVerdict::Unchanged)),
        (a_writer(None), false, Some(DataVerdict::Changed)),
        (a_launch("a"), true, None),
    ] {
        let mut agent = TestAgent::with_running_task(launch);
        if is_unchanged {
            agent.input(unchanged());
        }
        agent.input(ended("a", code(1)));
        assert_eq!(outcome(&agent), (TaskState::Failed, expected));
    }
}

#[test]
fn a_task_that_has_certainly_never_started_has_changed_nothing() {
    for (is_certain, expected) in [(true, DataVerdict::Unchanged), (false, DataVerdict::Changed)] {
        let mut agent = TestAgent::new();
        let run = agent.run(a_writer(None));
        agent.input(run);
        agent.input(not_started("a", if is_certain { not_connected() } else { not_answering() }));
        agent.input(Input::TimerFired(Timer::RetryStart(TaskId::new("a"))));
        agent.input(not_started("a", DriverError::Refused("no such command".to_owned())));
        assert_eq!(outcome(&agent), (TaskState::Failed, Some(expected)));
    }
}

#[test]
fn withdraws_an_unready_task_with_unchanged_data() {
    let mut agent = at_deadline();
    agent.check(probed(None), &[]);
    agent.input(unchanged());
    agent.input(ended("a", code(137)));
    assert_eq!(outcome(&agent), (TaskState::Failed, Some(DataVerdict::Withdrawn)));
    assert_eq!(
        status(&agent).message,
        "not ready after 20 s: exit 1; it was stopped, and had changed no data"
    );
}

#[test]
fn a_change_just_before_the_kill_is_no_withdrawal() {
    let mut agent = at_deadline();
    agent.input(ended("a", code(137)));
    assert_eq!(outcome(&agent), (TaskState::Failed, Some(DataVerdict::Changed)));
}

#[test]
fn a_task_with_changed_data_runs_on_and_can_become_ready() {
    let mut agent = at_deadline();
    let effects = agent.input(Input::TaskKept(TaskId::new("a")));
    assert!(effects.contains(&"resume 1 health checks a".to_owned()), "{effects:?}");
    assert_eq!(outcome(&agent), (TaskState::Running, Some(DataVerdict::Changed)));
    agent.check(timer(), &[]);
    agent.input(probed(None));
    assert!(status(&agent).ready);
}

#[test]
fn failed_checks_end_the_trial_early_unless_the_task_was_ready() {
    for (deadline, was_ready, expected) in
        [(Some(DEADLINE), false, true), (Some(DEADLINE), true, false), (None, false, false)]
    {
        let mut agent = TestAgent::with_running_task(a_writer(deadline));
        if was_ready {
            agent.input(probed(None));
        }
        agent.input(probed(Some("exit 1")));
        assert_eq!(agent.input(probed(Some("exit 1"))).contains(&"withdraw a".to_owned()), expected);
    }
}

#[test]
fn the_deadline_outlasts_a_restart_of_the_agent() {
    let mut agent = TestAgent::with_running_task(a_writer(Some(DEADLINE)));
    agent.input(probed(Some("exit 1")));
    let mut restarted = TestAgent::restarted(agent.saved.split_off(0), "boot");
    restarted.now = agent.now.plus(Duration::from_secs(5));
    assert!(restarted.input(Input::AgentStarted).contains(&"after 15s EndTrial(a)".to_owned()));
}

#[test]
fn a_launch_without_the_deadline_lifts_it_and_restarts_nothing() {
    let mut agent = TestAgent::with_running_task(a_writer(Some(DEADLINE)));
    let run = agent.run(a_writer(None));
    agent.check(run, &["save a Running"]);
    agent.now = agent.now.plus(DEADLINE);
    agent.check(timer(), &[]);
}
