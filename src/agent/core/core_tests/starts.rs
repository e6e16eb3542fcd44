//! Starts: what a task gets, which are refused, and those while the container runtime is unavailable.

use super::*;

fn fire(timer: fn(TaskId) -> Timer) -> Input {
    Input::TimerFired(timer(TaskId::new("a")))
}

/// An agent that is starting task `a`.
fn starting() -> TestAgent {
    let mut agent = TestAgent::new();
    let run = agent.run(a_launch("a"));
    agent.input(run);
    agent
}

impl TestAgent {
    /// Retries the start of task `a` several times without a connection to the runtime.
    fn fail_retries(&mut self, retries: u32) -> Vec<String> {
        let retry = |_| {
            self.input(fire(Timer::RetryStart));
            self.input(not_started("a", not_connected()))
        };
        (0..retries).map(retry).last().unwrap()
    }
}

#[test]
fn refuses_task_without_image_if_it_runs_containers_only() {
    let info = AgentInfo { refuses_processes: true, ..an_agent("boot") };
    let mut agent = TestAgent::new();
    agent.core = AgentCore::new(info, IdentityToken::default(), Some(a_fence(5, 0)), Vec::new());
    agent.register();
    let run = agent.run(a_launch("a"));
    agent.check(run, &["save a Failed", "send a.1 Failed", "after 5s ResendStatuses"]);
    assert!(agent.saved.last().unwrap().status.message.contains("runs containers only"));
}

#[test]
fn fails_undelivered_start_after_several_attempts() {
    let mut agent = starting();
    agent.input(not_started("a", not_connected()));
    assert_eq!(agent.fail_retries(3), ["after 4s RetryStart(a)"]);
    assert_eq!(agent.fail_retries(1), ["save a Dropped", "send a.2 Dropped"]);
    let message = &agent.saved.last().unwrap().status.message;
    assert_eq!(message, "could not be started: docker does not answer: no socket");
    agent.check(fire(Timer::RetryStart), &[]);
}

#[test]
fn starts_task_when_runtime_recovers() {
    let mut agent = starting();
    agent.input(not_started("a", not_connected()));
    agent.fail_retries(3);
    agent.check(fire(Timer::RetryStart), &["start a"]);
    agent
        .check(started("a"), &["save a Running", "send a.2 Running", "after 5s CheckReadiness(a)", "wait a"]);
}

#[test]
fn keeps_retrying_start_that_may_have_reached_driver() {
    let mut agent = starting();
    agent.input(not_started("a", not_answering()));
    agent.check(fire(Timer::RetryStart), &["start a, ports unchecked"]);
    agent.check(
        not_started("a", not_connected()),
        &["save a Staging", "send a.2 Staging", "warn", "after 1s RetryStart(a)"],
    );
    assert_eq!(agent.fail_retries(10), ["after 30s RetryStart(a)"]);
}

#[test]
fn keeps_retrying_start_from_previous_agent_run() {
    let record = TaskRecord::accepted(a_launch("a"), "boot", Timestamp::default());
    let mut agent = TestAgent::restarted(vec![record], "boot");
    agent.input(Input::AgentStarted);
    agent.input(not_started("a", not_connected()));
    assert_eq!(agent.fail_retries(10), ["after 30s RetryStart(a)"]);
}

#[test]
fn does_not_fail_starts_before_drivers_list_tasks() {
    let mut agent = TestAgent::restarted(Vec::new(), "boot");
    agent.register();
    let run = agent.run(a_launch("a"));
    agent.input(run);
    agent.input(not_started("a", not_connected()));
    assert_eq!(agent.fail_retries(10), ["after 30s RetryStart(a)"]);
}

#[test]
fn kills_never_started_task_immediately() {
    let mut agent = starting();
    agent.input(not_started("a", not_connected()));
    let stop = agent.stop("a");
    agent.check(stop, &["save a Killed", "send a.2 Killing, a.3 Killed"]);

    let mut agent = starting();
    let stop = agent.stop("a");
    agent.input(stop);
    agent.check(not_started("a", not_connected()), &["save a Killed", "send a.2 Killed"]);
}

#[test]
fn retries_starts_and_stops_when_runtime_recovers() {
    let container = a_container("x");
    let in_container = |task: &str| TaskLaunch { container: Some(container.clone()), ..a_launch(task) };
    let mut agent = TestAgent::with_running_task(in_container("a"));
    let run = agent.run(in_container("b"));
    agent.input(run);
    agent.input(Input::RuntimeChecked(Some("away".to_owned())));
    agent.input(not_started("b", not_connected()));
    let stop = agent.stop("a");
    agent.input(stop);
    agent.input(Input::StopSent { task: TaskId::new("a"), result: Err(not_answering()) });
    agent.check(Input::RuntimeChecked(None), &["conditions []", "stop a within 3s", "start b"]);
    agent.check(Input::RuntimeChecked(None), &[]);
    agent.input(started("b"));
    agent.check(Input::TimerFired(Timer::RetryStart(TaskId::new("b"))), &[]);
    agent.check(fire(Timer::RetryStop), &[]);
}

#[test]
fn gives_each_gpu_to_one_task() {
    let needing = |task: &str, gpus: u64| {
        let mut launch = a_launch(task);
        launch.resources.gpus = platformd_core::domain::Scalar::from_thousandths(gpus * 1000);
        launch
    };
    let agent = TestAgent::with_running_task(needing("a", 2));
    assert_eq!(agent.core.record(&TaskId::new("a")).unwrap().launch.env["CUDA_VISIBLE_DEVICES"], "0,1");
    let devices = |launch| agent.core.with_gpus(launch).gpu_devices;
    assert_eq!(
        [devices(needing("a", 2)), devices(needing("b", 1)), devices(needing("c", 0))],
        [vec![0, 1], vec![2], vec![]]
    );
}

#[test]
fn rejects_task_ids_unsafe_as_file_names() {
    for bad in ["../x", "", ".hidden", "a/b", "a b"] {
        let mut agent = TestAgent::new();
        let run = agent.run(a_launch(bad));
        agent.check(run, &["warn"]);
    }
}
