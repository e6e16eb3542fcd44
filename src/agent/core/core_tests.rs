//! Tests of the agent's core. They compare the effects of single inputs, formatted by [`describe`].

use std::time::Duration;

use super::effect::{Effect, Input, PortInUse, Timer};
use super::health_evaluation::ProbeResult;
use super::record::TaskRecord;
use super::{AgentCore, on_input};
use crate::driver_types::{DriverError, Ended, Started, TaskHandle};
use platformd_core::domain::{
    AgentId, AgentInfo, Attributes, ClusterId, Exit, HealthCheck, HealthProtocol, Incarnation, LaunchCheck,
    PortBinding, PortProtocol, PortRanges, Resources, TaskId, TaskLaunch, Timestamp, UpdateId,
};
use platformd_core::protocol::{Assignment, Fence, FromAgent, FromMaster, IdentityToken, OrphanedTask};
use platformd_core::testkit::a_container;

mod conditions;
mod data_trial;
mod evidence;
mod executors;
mod health;
mod orphans;
mod readiness;
mod release_check;
mod restarts;
mod routes;
mod starts;

pub(crate) fn an_agent(boot: &str) -> AgentInfo {
    AgentInfo {
        id: AgentId::new("agent"),
        hostname: "localhost".to_owned(),
        http: String::new(),
        ip_address: None,
        totals: Resources::default(),
        reserved: Default::default(),
        attributes: Attributes::new(),
        incarnation: Incarnation {
            boot_id: boot.to_owned(),
            started: Timestamp::default(),
            run: 1,
            data_dir_id: String::new(),
        },
        has_docker: false,
        has_proxy: false,
        version: String::new(),
        level: platformd_core::domain::Level::LATEST,
        refuses_processes: false,
        firewall_problem: None,
        projects: Default::default(),
        architecture: None,
    }
}

pub(crate) fn a_launch(task: &str) -> TaskLaunch {
    TaskRecord::with_id_only(&TaskId::new(task), "", Timestamp::default()).launch
}

pub(crate) fn a_handle(task: &str) -> TaskHandle {
    TaskHandle { pid: Some(7), pid_started: Some(1), ..TaskHandle::new(TaskId::new(task)) }
}

pub(crate) fn a_fence(term: u64, index: u64) -> Fence {
    Fence { cluster: ClusterId::new("c"), epoch: 1, term, index }
}

pub(crate) fn a_welcome(fence: Fence) -> FromMaster {
    FromMaster::Welcome { protocol: super::PROTOCOL_VERSION, fence, heartbeat_millis: 1000 }
}

fn a_launch_with_health_check(task: &str, protocol: HealthProtocol, failures_max: u32) -> TaskLaunch {
    let check = HealthCheck {
        protocol,
        path: None,
        port_index: Some(0),
        port: None,
        command: None,
        grace_period: Duration::ZERO,
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        max_consecutive_failures: failures_max,
        delay: Duration::ZERO,
        ignore_http_1xx: false,
        argv: Vec::new(),
        ipv6: false,
        headers: std::collections::BTreeMap::new(),
    };
    let check = LaunchCheck { index: 0, check, host_port: Some(31000) };
    TaskLaunch { health_checks: vec![check], ..a_launch(task) }
}

struct TestAgent {
    core: AgentCore,
    /// Index of the last assignment.
    index: u64,
    now: Timestamp,
    saved: Vec<TaskRecord>,
}

impl TestAgent {
    /// An agent without tasks, registered with the leader of term 5.
    fn new() -> Self {
        let mut agent = Self::restarted(Vec::new(), "boot");
        agent.input(Input::TasksListed(Ok(Vec::new())));
        agent.register();
        agent
    }

    fn restarted(records: Vec<TaskRecord>, boot: &str) -> Self {
        let core = AgentCore::new(an_agent(boot), IdentityToken::default(), Some(a_fence(5, 0)), records);
        Self { core, index: 0, now: Timestamp::from_millis(1000), saved: Vec::new() }
    }

    fn register(&mut self) -> Vec<String> {
        self.input(Input::Connected);
        self.input(Input::MessageReceived(a_welcome(a_fence(5, 1))))
    }

    fn input(&mut self, input: Input) -> Vec<String> {
        let effects = on_input(&mut self.core, input, self.now);
        for effect in &effects {
            if let Effect::SaveRecord(record) = effect {
                self.saved.push(TaskRecord::clone(record));
            }
        }
        effects.iter().map(describe).collect()
    }

    #[track_caller]
    fn check(&mut self, input: Input, expected: &[&str]) {
        assert_eq!(self.input(input), expected);
    }

    fn assign(&mut self, assignment: Assignment) -> Input {
        self.index += 1;
        let fence = a_fence(5, self.index);
        Input::MessageReceived(FromMaster::Assign { fence, full: false, tasks: vec![assignment] })
    }

    fn run(&mut self, launch: TaskLaunch) -> Input {
        self.assign(Assignment::Run(Box::new(launch)))
    }

    fn stop(&mut self, task: &str) -> Input {
        self.assign(Assignment::Stop {
            task: TaskId::new(task),
            reason: "scaled down".to_owned(),
            grace: None,
        })
    }

    /// An agent with a running task `a`, whose updates are acknowledged.
    fn with_running_task(launch: TaskLaunch) -> Self {
        let mut agent = Self::new();
        let run = agent.run(launch);
        agent.input(run);
        agent.input(started("a"));
        agent.input(acknowledged("a", 1));
        agent.input(Input::TimerFired(Timer::ResendStatuses));
        agent.saved.clear();
        agent
    }
}

fn started(task: &str) -> Input {
    let started = Started { handle: a_handle(task), ip_addresses: Vec::new() };
    Input::TaskStarted { task: TaskId::new(task), result: Ok(started) }
}

fn not_started(task: &str, error: DriverError) -> Input {
    Input::TaskStarted { task: TaskId::new(task), result: Err(error) }
}

fn not_answering() -> DriverError {
    DriverError::Unavailable { driver_name: "docker", reason: "no answer".to_owned(), had_no_effect: false }
}

fn not_connected() -> DriverError {
    DriverError::Unavailable { driver_name: "docker", reason: "no socket".to_owned(), had_no_effect: true }
}

fn ended(task: &str, exit: Exit) -> Input {
    Input::TaskEnded { task: TaskId::new(task), result: Ok(Ended { exit, at: None, message: String::new() }) }
}

fn code(code: i32) -> Exit {
    Exit { code: Some(code), ..Exit::default() }
}

fn acknowledged(task: &str, seq: u64) -> Input {
    let updates = vec![UpdateId { task: TaskId::new(task), seq }];
    Input::MessageReceived(FromMaster::Acknowledge { fence: a_fence(5, 0), updates })
}

fn probed(failure: Option<&str>) -> Input {
    let result =
        ProbeResult { check: 0, failure: failure.map(str::to_owned), response: None, is_early: false };
    Input::ProbeFinished { task: TaskId::new("a"), result }
}

fn describe(effect: &Effect) -> String {
    match effect {
        Effect::SaveFence(fence) => format!("save term {}", fence.term),
        Effect::SaveRecord(record) => format!("save {} {:?}", record.task(), record.status.state),
        Effect::DeleteRecord(task) => format!("delete record {task}"),
        Effect::Send(FromAgent::Status { updates }) => {
            let one = |update: &platformd_core::protocol::StatusUpdate| {
                format!("{}.{} {:?}", update.id.task, update.id.seq, update.status.state)
            };
            format!("send {}", updates.iter().map(one).collect::<Vec<_>>().join(", "))
        }
        Effect::Send(FromAgent::Register(register)) => format!("register {} tasks", register.tasks.len()),
        Effect::Send(FromAgent::HeldPorts { ports }) => format!("held {ports}"),
        Effect::Send(FromAgent::Conditions { conditions }) => {
            format!("conditions {:?}", conditions.messages().collect::<Vec<_>>())
        }
        Effect::Send(FromAgent::Heartbeat { .. }) => "heartbeat".to_owned(),
        Effect::Send(FromAgent::Machine(report)) => format!("{report:?}"),
        Effect::ClearRoutes => "clear routes".to_owned(),
        Effect::ExpireImageVolumes { statuses, .. } => format!("{statuses:?}"),
        Effect::ApplySettings(settings) => format!("{settings:?}"),
        Effect::Send(FromAgent::ExecutorMessage { .. }) => "executor message".to_owned(),
        Effect::Send(FromAgent::Measured(report)) => format!("{report:?}"),
        Effect::Send(FromAgent::OrphanedTasks { tasks }) => {
            let one = |orphan: &OrphanedTask| format!("{} of {}", orphan.task, orphan.agent);
            format!("orphans {}", tasks.iter().map(one).collect::<Vec<_>>().join(", "))
        }
        Effect::Send(FromAgent::RoutesApplied(report)) => {
            format!("routes applied {:?}", report.fence.as_ref().map(|fence| fence.index))
        }
        Effect::UpdateRoutes(routes) => format!("update routes {}", routes.fence.index),
        Effect::SendCatalog | Effect::Send(FromAgent::Catalog(_)) => "send catalog".to_owned(),
        Effect::UpdateCatalog(changes) => format!("update catalog {}", changes.fence.index),
        Effect::Disconnect(_) => "disconnect".to_owned(),
        Effect::StartTask { launch, check_ports } => {
            format!("start {}{}", launch.task, if *check_ports { "" } else { ", ports unchecked" })
        }
        Effect::SendToExecutor { executor, event } => {
            format!("{} to {executor}", event.r#type.unwrap().name())
        }
        Effect::CancelStart(task) => format!("cancel start {task}"),
        Effect::WaitForTask(handle) => format!("wait {}", handle.task),
        Effect::StopTask { handle, grace } => format!("stop {} within {grace:?}", handle.task),
        Effect::ReloadTask { handle, launch } => format!("reload {} {}", handle.task, launch.reload_index),
        Effect::CollectEvidence { handle, .. } => format!("collect evidence {}", handle.task),
        Effect::Send(FromAgent::Evidence { task, .. }) => format!("evidence {task}"),
        Effect::RemoveTask(handle) => format!("remove {}", handle.task),
        Effect::ListTasks => "list".to_owned(),
        Effect::Send(FromAgent::Images(report)) => format!("images {report:?}"),
        Effect::RemoveImages(images) => format!("remove {} images", images.len()),
        Effect::PullImages(pull) => format!("pull for {}", pull.task),
        Effect::ListVolumes => "list volumes".to_owned(),
        Effect::ChangeVolumes(actions) => format!("change volumes {actions:?}"),
        Effect::Send(FromAgent::Volumes { volumes }) => format!("volumes {volumes:?}"),
        Effect::StartHealthChecks { task, checks, is_new_task, .. } => {
            format!(
                "{} {} health checks {}",
                if *is_new_task { "start" } else { "resume" },
                checks.len(),
                task
            )
        }
        Effect::CheckPorts { task, ports, .. } => format!("check ports {ports:?} of {task}"),
        Effect::CheckRelease { network, .. } => format!("check release of {}", network.handle.task),
        Effect::WithdrawTask(handle) => format!("withdraw {}", handle.task),
        Effect::StopHealthChecks(task) => format!("stop health checks {task}"),
        Effect::StartTimer { delay, timer } => format!("after {delay:?} {timer:?}"),
        Effect::Warn(_) => "warn".to_owned(),
    }
}

#[test]
fn saves_task_before_start_and_reports_running() {
    let mut agent = TestAgent::new();
    let run = agent.run(a_launch("a"));
    agent.check(run, &["save a Staging", "start a", "after 1s ReportSlowStart(a)"]);
    agent.check(
        started("a"),
        &[
            "save a Running",
            "send a.1 Running",
            "after 5s CheckReadiness(a)",
            "wait a",
            "after 5s ResendStatuses",
        ],
    );
    agent.check(Input::TimerFired(Timer::ReportSlowStart(TaskId::new("a"))), &[]);
}

#[test]
fn reports_slow_task_start() {
    let mut agent = TestAgent::new();
    let run = agent.run(a_launch("a"));
    agent.input(run);
    agent.check(
        Input::TimerFired(Timer::ReportSlowStart(TaskId::new("a"))),
        &["save a Starting", "send a.1 Starting", "after 5s ResendStatuses"],
    );
    agent
        .check(started("a"), &["save a Running", "send a.2 Running", "after 5s CheckReadiness(a)", "wait a"]);
}

#[test]
fn ignores_repeated_assignment() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    let again = agent.run(a_launch("a"));
    agent.check(again, &[]);
}

#[test]
fn ignores_older_assignment_list_of_same_term() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    let old = FromMaster::Assign {
        fence: a_fence(5, 0),
        full: true,
        tasks: vec![Assignment::Stop { task: TaskId::new("a"), reason: String::new(), grace: None }],
    };
    agent.check(Input::MessageReceived(old), &[]);
}

#[test]
fn disconnects_from_leader_of_older_term() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    let old = FromMaster::Assign {
        fence: a_fence(4, 999),
        full: true,
        tasks: vec![Assignment::Stop { task: TaskId::new("a"), reason: String::new(), grace: None }],
    };
    agent.check(Input::MessageReceived(old), &["disconnect"]);
    assert_eq!(agent.core.last_fence().map(|fence| fence.term), Some(5));
}

#[test]
fn disconnects_from_master_of_another_cluster() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    let fence = Fence { cluster: ClusterId::new("other"), epoch: 9, term: 9, index: 9 };
    let stop = Assignment::Stop { task: TaskId::new("a"), reason: String::new(), grace: None };
    agent.check(
        Input::MessageReceived(FromMaster::Assign { fence, full: true, tasks: vec![stop] }),
        &["disconnect"],
    );
}

#[test]
fn saves_new_term_before_acting_on_it() {
    let mut agent = TestAgent::new();
    let assign = FromMaster::Assign {
        fence: a_fence(6, 0),
        full: true,
        tasks: vec![Assignment::Run(Box::new(a_launch("a")))],
    };
    agent.check(
        Input::MessageReceived(assign),
        &["save term 6", "save a Staging", "start a", "after 1s ReportSlowStart(a)"],
    );
    assert_eq!(agent.core.last_fence(), Some(&a_fence(6, 0)));
}

#[test]
fn keeps_tasks_missing_from_full_assignment_list() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    let empty = FromMaster::Assign { fence: a_fence(5, 99), full: true, tasks: Vec::new() };
    agent.check(Input::MessageReceived(empty), &["warn"]);
}

#[test]
fn resends_final_status_until_acknowledged_then_removes_task() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    agent.check(
        ended("a", code(0)),
        &["save a Finished", "send a.2 Finished", "collect evidence a", "after 5s ResendStatuses"],
    );
    agent.check(Input::TimerFired(Timer::ResendStatuses), &["send a.2 Finished", "after 5s ResendStatuses"]);
    agent.check(acknowledged("a", 1), &[]);
    agent.check(acknowledged("a", 2), &["remove a"]);
    agent.check(acknowledged("a", 2), &[]);
    agent.check(Input::TaskRemoved { task: TaskId::new("a"), result: Ok(()) }, &["delete record a"]);
    agent.check(Input::TimerFired(Timer::ResendStatuses), &[]);
}

#[test]
fn stops_ended_task_that_still_runs_at_removal() {
    let mut agent = TestAgent::new();
    let run = agent.run(a_launch("a"));
    agent.input(run);
    agent.input(not_started("a", DriverError::Failed("status 500".to_owned())));
    agent.check(acknowledged("a", 1), &["remove a"]);
    let removed = |result| Input::TaskRemoved { task: TaskId::new("a"), result };
    let still_runs = DriverError::Failed("still runs".to_owned());
    agent.check(removed(Err(still_runs)), &["stop a within 3s", "after 500ms RetryRemove(a)"]);
    agent.check(Input::StopSent { task: TaskId::new("a"), result: Ok(()) }, &[]);
    agent.check(Input::TimerFired(Timer::RetryRemove(TaskId::new("a"))), &["remove a"]);
    agent.check(removed(Ok(())), &["delete record a"]);
}

#[test]
fn does_not_restart_finished_task_on_late_assignment() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    agent.input(ended("a", code(0)));
    agent.input(acknowledged("a", 2));
    agent.input(Input::TaskRemoved { task: TaskId::new("a"), result: Ok(()) });
    let run = agent.run(a_launch("a"));
    agent.check(run, &["save a Finished", "send a.1 Finished"]);
}

#[test]
fn derives_final_state_and_message_from_exit() {
    let check = |exit: Exit, state: &str, message: &str| {
        let mut agent = TestAgent::with_running_task(a_launch("a"));
        let effects = agent.input(ended("a", exit));
        assert_eq!(effects.get(1), Some(&format!("send a.2 {state}")));
        assert_eq!(agent.saved.last().unwrap().status.message, message);
    };
    check(code(0), "Finished", "Command exited with status 0");
    check(code(3), "Failed", "Command exited with status 3");
    let signal = Exit { signal: Some(11), ..Exit::default() };
    check(signal, "Failed", "Command terminated with signal SIGSEGV");
    let memory = Exit { signal: Some(9), out_of_memory: true, ..Exit::default() };
    check(memory, "Failed", "Killed by the kernel: the host ran out of memory");
}

#[test]
fn reports_missing_task_as_lost() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    let vanished = Input::TaskEnded { task: TaskId::new("a"), result: Err(DriverError::Missing) };
    agent.check(vanished, &["save a Lost", "send a.2 Lost", "after 5s ResendStatuses"]);
}

#[test]
fn reports_killing_before_stop_and_stops_once() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    let stop = agent.stop("a");
    agent.check(stop, &["save a Killing", "send a.2 Killing", "stop a within 3s", "after 5s ResendStatuses"]);
    let again = agent.stop("a");
    agent.check(again, &[]);
    agent.check(Input::StopSent { task: TaskId::new("a"), result: Ok(()) }, &[]);
    agent.check(ended("a", code(0)), &["save a Killed", "send a.3 Killed"]);
    assert_eq!(agent.saved.last().unwrap().status.message, "scaled down");
}

#[test]
fn defers_stop_while_start_is_in_progress() {
    let mut agent = TestAgent::new();
    let run = agent.run(a_launch("a"));
    agent.input(run);
    let stop = agent.stop("a");
    agent.check(stop, &["save a Killing", "send a.1 Killing", "cancel start a", "after 5s ResendStatuses"]);
    agent.check(started("a"), &["save a Killing", "stop a within 3s", "wait a"]);
}

#[test]
fn reports_cancelled_start_as_killed_if_task_is_missing() {
    let mut agent = TestAgent::new();
    let run = agent.run(a_launch("a"));
    agent.input(run);
    let stop = agent.stop("a");
    agent.input(stop);
    agent.check(not_started("a", not_answering()), &["stop a within 3s", "wait a"]);
    agent.input(Input::StopSent { task: TaskId::new("a"), result: Ok(()) });
    agent.check(
        Input::TaskEnded { task: TaskId::new("a"), result: Err(DriverError::Missing) },
        &["save a Killed", "send a.2 Killed"],
    );
}

#[test]
fn retries_stop_of_unstarted_task_until_driver_confirms() {
    let mut agent = TestAgent::new();
    let run = agent.run(a_launch("a"));
    agent.input(run);
    agent.input(not_started("a", not_answering()));
    let stop = agent.stop("a");
    agent.check(stop, &["save a Killing", "send a.2 Killing", "stop a within 3s", "wait a"]);
    agent.check(Input::TimerFired(Timer::RetryStart(TaskId::new("a"))), &[]);
    agent.check(
        Input::StopSent { task: TaskId::new("a"), result: Err(not_answering()) },
        &["warn", "after 1s RetryStop(a)"],
    );
    agent.check(Input::TimerFired(Timer::RetryStop(TaskId::new("a"))), &["stop a within 3s"]);
    agent.check(
        Input::TaskEnded { task: TaskId::new("a"), result: Err(DriverError::Missing) },
        &["save a Killed", "send a.3 Killed"],
    );
}

#[test]
fn reports_unknown_task_as_killed_on_stop() {
    let mut agent = TestAgent::new();
    let stop = agent.stop("a");
    agent.check(stop, &["save a Killed", "send a.1 Killed", "after 5s ResendStatuses"]);
    agent.check(acknowledged("a", 1), &["remove a"]);
}

#[test]
fn fails_rejected_launch_with_driver_message() {
    let mut agent = TestAgent::new();
    let run = agent.run(a_launch("a"));
    agent.input(run);
    let refused = DriverError::Refused("image 'x' does not exist".to_owned());
    agent.check(not_started("a", refused), &["save a Failed", "send a.1 Failed", "after 5s ResendStatuses"]);
    assert_eq!(agent.saved.last().unwrap().status.message, "image 'x' does not exist");
}

#[test]
fn retries_start_with_backoff_while_driver_is_not_answering() {
    let mut agent = TestAgent::new();
    let run = agent.run(a_launch("a"));
    agent.input(run);
    agent.check(
        not_started("a", not_answering()),
        &[
            "save a Staging",
            "send a.1 Staging",
            "warn",
            "after 500ms RetryStart(a)",
            "after 5s ResendStatuses",
        ],
    );
    for delay in ["1s", "2s", "4s", "8s", "16s", "30s", "30s"] {
        agent.check(Input::TimerFired(Timer::RetryStart(TaskId::new("a"))), &["start a, ports unchecked"]);
        agent.check(not_started("a", not_answering()), &[&format!("after {delay} RetryStart(a)")]);
    }
}

#[test]
fn keeps_task_running_while_driver_is_not_answering() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    let unknown = || Input::TaskEnded { task: TaskId::new("a"), result: Err(not_answering()) };
    agent.check(unknown(), &["after 500ms RetryWait(a)"]);
    agent.check(Input::TimerFired(Timer::RetryWait(TaskId::new("a"))), &["wait a"]);
}

#[test]
fn reports_occupied_port_and_drops_task() {
    let mut agent = TestAgent::new();
    let ports = vec![PortBinding { host: 31000, container: 31000, transport: PortProtocol::Tcp }];
    let resources = Resources { ports: PortRanges::of([31000]), ..Resources::default() };
    let run = agent.run(TaskLaunch { ports, resources, ..a_launch("a") });
    agent.input(run);
    let ports = vec![PortInUse { port: 31000, process: Some("nginx, process 7".to_owned()) }];
    agent.check(
        Input::PortConflict { task: TaskId::new("a"), ports },
        &["save a Dropped", "held [31000-31000]", "send a.1 Dropped", "after 5s ResendStatuses"],
    );
    let message = &agent.saved.last().unwrap().status.message;
    assert!(message.contains("31000") && message.contains("nginx, process 7"), "{message}");
    agent.check(Input::PortsScanned(PortRanges::of([31000])), &[]);
    agent.check(Input::PortsScanned(PortRanges::default()), &["held []"]);
}

#[test]
fn excludes_own_task_ports_from_occupied_ports() {
    let resources = Resources { ports: PortRanges::of([31000]), ..Resources::default() };
    let mut agent = TestAgent::with_running_task(TaskLaunch { resources, ..a_launch("a") });
    agent.check(Input::PortsScanned(PortRanges::of([31000, 31001])), &["held [31001-31001]"]);
}

#[test]
fn keeps_tasks_and_latest_status_while_disconnected() {
    let mut agent = TestAgent::with_running_task(a_launch_with_health_check("a", HealthProtocol::Http, 0));
    agent.check(Input::Disconnected, &[]);
    for _ in 0..50 {
        agent.check(probed(None), &["save a Running"]);
        agent.check(probed(Some("no")), &["save a Running"]);
    }
    assert_eq!(agent.saved.last().unwrap().unacknowledged.len(), 1);
    agent.check(Input::Connected, &["register 1 tasks"]);
    let welcome = a_welcome(a_fence(5, 200));
    agent.check(
        Input::MessageReceived(welcome),
        &["conditions []", "send a.101 Running", "after 5s ResendStatuses"],
    );
}

#[test]
fn derives_container_handle_when_only_name_is_known() {
    let container = a_container("x");
    let launch = TaskLaunch { container: Some(container), ..a_launch("a") };
    let record = TaskRecord::accepted(launch, "boot", Timestamp::default());
    assert_eq!(record.handle_or_id_only().container.as_deref(), Some(""));
}

#[test]
fn stops_tasks_and_ignores_assignments_during_shutdown() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    agent.check(
        Input::StopAllTasks,
        &["save a Killing", "send a.2 Killing", "stop a within 3s", "after 5s ResendStatuses"],
    );
    let run = agent.run(a_launch("b"));
    agent.check(run, &[]);
}
