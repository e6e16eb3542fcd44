//! Custom executors: `e` is the executor, and `a` and `b` are its tasks.

use super::*;
use crate::core::executors::ExecutorCall;
use platformd_core::domain::{ExecutorLaunch, FileContent};
use platformd_core::mesos::{self, Id, TaskState as State, executor};

fn an_executor() -> TaskLaunch {
    let (framework_info, executor_info) = (FileContent::new(&[]), FileContent::new(&[]));
    let (framework_id, executor_id) = ("f".to_owned(), "e".to_owned());
    let executor = ExecutorLaunch::Executor { framework_id, executor_id, framework_info, executor_info };
    TaskLaunch { executor: Some(Box::new(executor)), ..a_launch("e") }
}

fn a_task(id: &str) -> TaskLaunch {
    let (executor, task_id, task_info) = (TaskId::new("e"), id.to_owned(), FileContent::new(&[]));
    TaskLaunch {
        executor: Some(Box::new(ExecutorLaunch::Task { executor, task_id, task_info })),
        ..a_launch(id)
    }
}

fn called(call: ExecutorCall) -> Input {
    Input::ExecutorCalled { executor: TaskId::new("e"), call }
}

fn subscribed(tasks: &[&str]) -> Input {
    let tasks = tasks.iter().map(|id| mesos::TaskInfo { task_id: Id::new(id), ..Default::default() });
    called(ExecutorCall::Subscribe(executor::Subscribe {
        unacknowledged_tasks: tasks.collect(),
        ..Default::default()
    }))
}

fn updated(task: &str, state: State, uuid: u8) -> Input {
    let status = mesos::TaskStatus {
        task_id: Id::new(task),
        state,
        uuid: Some(vec![uuid; 16].into()),
        ..Default::default()
    };
    called(ExecutorCall::Update(Box::new(status)))
}

impl TestAgent {
    /// The executor has started, but not subscribed.
    fn with_executor(tasks: &[&str]) -> Self {
        let mut agent = Self::new();
        for launch in [an_executor()].into_iter().chain(tasks.iter().map(|id| a_task(id))) {
            let run = agent.run(launch);
            agent.input(run);
        }
        agent.input(started("e"));
        agent
    }

    fn restart(&self, boot: &str) -> Self {
        let latest: std::collections::BTreeMap<_, _> =
            self.saved.iter().map(|it| (it.task().clone(), it.clone())).collect();
        let mut agent = Self::restarted(latest.into_values().collect(), boot);
        agent.register();
        agent
    }
}

#[test]
fn launches_waiting_tasks_when_executor_subscribes() {
    let mut agent = TestAgent::with_executor(&["a", "b"]);
    let stop = agent.stop("b");
    agent.check(stop, &["save b Killed", "send b.1 Killed"]);
    agent.check(subscribed(&[]), &["save a Staging", "save e Running", "SUBSCRIBED to e", "LAUNCH to e"]);
    let stop = agent.stop("a");
    agent.check(stop, &["save a Staging", "KILL to e"]);
}

#[test]
fn reports_each_update_once_and_acknowledges_after_saving() {
    let mut agent = TestAgent::with_executor(&["a"]);
    agent.input(subscribed(&[]));
    agent
        .check(updated("a", State::Running, 1), &["save a Running", "send a.1 Running", "ACKNOWLEDGED to e"]);
    agent
        .check(updated("a", State::Running, 2), &["save a Running", "send a.2 Running", "ACKNOWLEDGED to e"]);
    agent.check(updated("a", State::Running, 1), &["ACKNOWLEDGED to e"]);
    agent.check(updated("other", State::Running, 3), &["ACKNOWLEDGED to e"]);
    assert_eq!(agent.core.record(&TaskId::new("a")).unwrap().unacknowledged.len(), 2);
    (4..100).for_each(|uuid| drop(agent.input(updated("a", State::Running, uuid))));
    assert_eq!(agent.core.record(&TaskId::new("a")).unwrap().unacknowledged.len(), 16);
}

#[test]
fn sends_no_task_twice_after_restart() {
    let mut agent = TestAgent::with_executor(&["a", "b", "c"]);
    agent.input(subscribed(&[]));
    agent.input(updated("a", State::Running, 1));
    let stop = agent.stop("a");
    agent.input(stop);
    let mut agent = agent.restart("boot");
    assert!(agent.input(Input::AgentStarted).iter().all(|effect| !effect.starts_with("st")));
    agent.check(subscribed(&["b"]), &["save c Dropped", "send c.1 Dropped", "SUBSCRIBED to e", "KILL to e"]);
    agent.check(updated("a", State::Running, 1), &["ACKNOWLEDGED to e"]);
}

#[test]
fn keeps_task_while_executor_is_disconnected() {
    let mut agent = TestAgent::with_executor(&[]);
    agent.input(subscribed(&[]));
    agent.input(called(ExecutorCall::Disconnect));
    let run = agent.run(a_task("a"));
    agent.check(run, &["save a Staging"]);
    agent.check(subscribed(&[]), &["save a Staging", "SUBSCRIBED to e", "LAUNCH to e"]);
}

#[test]
fn ends_tasks_with_their_executor() {
    let mut agent = TestAgent::with_executor(&["a"]);
    agent.input(subscribed(&[]));
    assert!(
        agent.restart("later").input(Input::AgentStarted).contains(&"send e.2 Lost, a.1 Lost".to_owned())
    );
    assert!(agent.input(ended("e", code(0))).contains(&"send e.2 Finished, a.1 Failed".to_owned()));
    let run = agent.run(a_task("b"));
    agent.check(run, &["save b Dropped", "send b.1 Dropped"]);
}

#[test]
fn asks_executor_to_shut_down_before_signalling_it() {
    let mut agent = TestAgent::with_executor(&[]);
    agent.input(subscribed(&[]));
    agent.check(Input::TimerFired(Timer::CheckSubscription(TaskId::new("e"))), &[]);
    let stop = agent.stop("e");
    assert_eq!(agent.input(stop)[..3], ["save e Killing", "send e.2 Killing", "SHUTDOWN to e"]);
    agent.check(Input::TimerFired(Timer::SignalExecutor(TaskId::new("e"))), &["stop e within 3s"]);
}

#[test]
fn stops_executor_that_does_not_subscribe() {
    let mut agent = TestAgent::with_executor(&["a"]);
    let effects = agent.input(Input::TimerFired(Timer::CheckSubscription(TaskId::new("e"))));
    assert!(effects.contains(&"stop e within 3s".to_owned()), "{effects:?}");
    agent.input(ended("e", code(1)));
    let status = &agent.core.record(&TaskId::new("a")).unwrap().status;
    assert!(status.message.starts_with("Executor terminated: it did not subscribe"), "{status:?}");
}
