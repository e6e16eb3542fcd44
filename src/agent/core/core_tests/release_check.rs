//! What a new version of a Compose service must show before it is ready.

use super::*;
use crate::core::release_check::Obstacle;
use platformd_core::domain::{DataTrial, ReleaseCheck, TaskStatus};

const DEADLINE: Duration = Duration::from_secs(20);

fn in_release(launch: TaskLaunch) -> TaskLaunch {
    TaskLaunch { release_check: Some(ReleaseCheck { runs_image_check: true, deadline: DEADLINE }), ..launch }
}

fn status(agent: &TestAgent) -> &TaskStatus {
    &agent.core.record(&TaskId::new("a")).unwrap().status
}

fn is_overdue(agent: &TestAgent) -> bool {
    status(agent).readiness.as_ref().unwrap().is_overdue
}

/// `output` is that of a failure.
fn checked(output: Option<&str>) -> Input {
    let obstacle = output.map(|output| Obstacle { cause: "it fails".to_owned(), output: output.to_owned() });
    Input::ReleaseChecked { task: TaskId::new("a"), obstacle }
}

#[test]
fn a_task_without_checks_is_ready_only_after_it_has_passed_once() {
    let mut agent = TestAgent::with_running_task(in_release(a_launch("a")));
    let min_ready = || Input::TimerFired(Timer::CheckReadiness(TaskId::new("a")));
    agent.check(min_ready(), &[]);
    agent.input(checked(Some("no\ntable\n")));
    let obstacle = status(&agent).readiness.as_ref().unwrap().release_obstacle.as_deref();
    assert_eq!(obstacle, Some("it fails; its output ends with: table"));
    agent.check(checked(Some("other")), &["after 250ms CheckRelease(a)"]);

    let mut restarted = TestAgent::restarted(agent.saved.clone(), "boot");
    restarted.check(Input::AgentStarted, &["check release of a", "wait a", "list"]);

    agent.check(checked(None), &["save a Running", "send a.3 Running", "after 5s CheckReadiness(a)"]);
    assert!(!status(&agent).ready && status(&agent).readiness.is_none());
    agent.input(min_ready());
    agent.check(checked(Some("later")), &[]);
    assert!(status(&agent).ready);
}

#[test]
fn with_health_checks_it_begins_at_their_first_success() {
    let launch = a_launch_with_health_check("a", HealthProtocol::Command, 3);
    let mut agent = TestAgent::with_running_task(in_release(launch));
    agent.now = agent.now.plus(DEADLINE);
    agent.input(probed(Some("exit 1")));
    assert_eq!(status(&agent).readiness, None);
    assert!(agent.input(probed(None)).contains(&"check release of a".to_owned()));
    agent.input(checked(Some("")));
    assert!(!is_overdue(&agent) && !status(&agent).ready);
    agent.now = agent.now.plus(DEADLINE);
    agent.input(checked(Some("")));
    assert!(is_overdue(&agent));
    agent.input(checked(None));
    agent.input(probed(Some("exit 1")));
    agent.input(probed(None));
    assert!(status(&agent).ready);
}

#[test]
fn a_writer_is_overdue_only_after_its_trial() {
    let data_trial = Some(DataTrial { deadline: Some(2 * DEADLINE) });
    let mut agent = TestAgent::with_running_task(in_release(TaskLaunch { data_trial, ..a_launch("a") }));
    agent.now = agent.now.plus(DEADLINE);
    agent.check(checked(Some("")), &["withdraw a", "after 2s CheckRelease(a)"]);
    agent.check(checked(None), &["after 2s CheckRelease(a)"]);
    agent.input(Input::TaskKept(TaskId::new("a")));
    assert!(!is_overdue(&agent));
    agent.input(checked(Some("")));
    assert!(is_overdue(&agent));
}
