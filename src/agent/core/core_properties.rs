//! Property test of the agent's core under reordered, repeated and lost messages, failing drivers and crashes.
//!
//! No task starts twice, no status goes backwards, and no task is stopped unless a master requests it. After all
//! faults end, exactly the desired tasks run, and no other task is left on the machine.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::core_tests::{a_fence, a_handle, a_launch, a_welcome, an_agent};
use super::effect::{Effect, Input, Timer};
use super::record::TaskRecord;
use super::{AgentCore, on_input};
use crate::driver_types::{DriverError, Ended, Started};
use platformd_core::domain::{Exit, TaskId, TaskState, Timestamp, UpdateId};
use platformd_core::protocol::{Assignment, Fence, FromAgent, FromMaster, IdentityToken};

/// Rounds without faults until the agent must have converged.
const RECOVERY_ROUNDS: usize = 60;

#[derive(Clone, Debug)]
enum Step {
    /// The master assigns a new task.
    AssignTask,
    StopTask(usize),
    SendAssignments,
    /// A message of this connection arrives again.
    RepeatMessage(usize),
    /// A message from an old leader arrives.
    OldLeader(usize),
    /// The master acknowledges all status updates.
    Acknowledge,
    /// A driver call returns.
    FinishOperation(usize, Outcome),
    FireTimer(usize),
    TaskExits(usize),
    /// All driver calls succeed and all updates are acknowledged.
    NoFaults,
    Reconnect,
    NewLeader,
    /// The agent crashes and restarts: now, or (`true`) between saving and acting on the next input.
    Crash(bool),
    /// The record of a task is damaged while the agent restarts.
    LoseRecord(usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Success,
    /// Nothing happened, but the agent cannot determine this.
    NoResponse,
    Refused,
    /// Succeeded, but the response says that it failed.
    FalseError,
    /// Succeeded, but the response was lost.
    ResponseLost,
    NotConnected,
}

struct Simulation {
    core: AgentCore,
    disk: BTreeMap<TaskId, TaskRecord>,
    disk_fence: Option<Fence>,
    crash_on_next_input: bool,
    /// Tasks that were started and not removed, with their exit.
    machine: BTreeMap<TaskId, Option<Exit>>,
    starts: BTreeMap<TaskId, u32>,
    operations: Vec<Effect>,
    timers: Vec<Timer>,
    term: u64,
    index: u64,
    /// Tasks of the master: whether each should run, and its last known state.
    desired: BTreeMap<TaskId, (bool, TaskState)>,
    sent: Vec<FromMaster>,
    received: Vec<UpdateId>,
    /// Live tasks in the last registration.
    registered: BTreeSet<TaskId>,
    /// Reported tasks without a record.
    orphans: BTreeSet<TaskId>,
    stopped: BTreeSet<TaskId>,
    last_update: BTreeMap<TaskId, (u64, TaskState)>,
}

impl Simulation {
    fn new() -> Self {
        let mut simulation = Self {
            core: AgentCore::new(an_agent("boot"), IdentityToken::default(), None, Vec::new()),
            disk: BTreeMap::new(),
            disk_fence: None,
            crash_on_next_input: false,
            machine: BTreeMap::new(),
            starts: BTreeMap::new(),
            operations: Vec::new(),
            timers: Vec::new(),
            term: 1,
            index: 0,
            desired: BTreeMap::new(),
            sent: Vec::new(),
            received: Vec::new(),
            registered: BTreeSet::new(),
            orphans: BTreeSet::new(),
            stopped: BTreeSet::new(),
            last_update: BTreeMap::new(),
        };
        simulation.input(Input::AgentStarted);
        simulation.reconnect();
        simulation
    }

    fn input(&mut self, input: Input) {
        let effects = on_input(&mut self.core, input, Timestamp::from_millis(0));
        for effect in &effects {
            match effect {
                Effect::SaveFence(fence) => self.disk_fence = Some(fence.clone()),
                Effect::SaveRecord(record) => {
                    self.disk.insert(record.task().clone(), TaskRecord::clone(record));
                }
                _ => {}
            }
        }
        if std::mem::take(&mut self.crash_on_next_input) {
            return self.crash();
        }
        for effect in effects {
            self.perform(effect);
        }
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Send(FromAgent::Status { updates }) => {
                for update in updates {
                    self.on_status_update(&update.id, update.status.state);
                }
            }
            Effect::Send(FromAgent::Register(register)) => {
                let live = register.tasks.into_iter().filter(|report| !report.status.state.is_terminal());
                self.registered = live.map(|report| report.task).collect();
            }
            Effect::Send(FromAgent::OrphanedTasks { tasks }) => {
                self.orphans = tasks.into_iter().map(|orphan| orphan.task).collect();
            }
            Effect::DeleteRecord(task) => {
                self.disk.remove(&task);
            }
            Effect::StartTimer { timer, .. } => self.timers.push(timer),
            Effect::StopTask { ref handle, .. } => {
                let has_ended =
                    self.last_update.get(&handle.task).is_some_and(|(_, state)| state.is_terminal());
                assert!(
                    self.stopped.contains(&handle.task) || has_ended,
                    "{} was stopped without an assignment",
                    handle.task
                );
                self.operations.push(effect);
            }
            Effect::StartTask { .. } | Effect::WaitForTask(_) | Effect::RemoveTask(_) | Effect::ListTasks => {
                self.operations.push(effect);
            }
            _ => {}
        }
    }

    fn on_status_update(&mut self, id: &UpdateId, state: TaskState) {
        let is_saved = self.disk.get(&id.task).is_some_and(|record| record.seq >= id.seq);
        assert!(is_saved, "{id:?} was sent before it was saved");
        if let Some((seq, last)) = self.last_update.get(&id.task)
            && id.seq > *seq
        {
            let is_forward = state.may_follow(*last) || state == *last;
            assert!(is_forward, "{} went from {last:?} back to {state:?}", id.task);
        }
        let is_newest = self.last_update.get(&id.task).is_none_or(|(seq, _)| id.seq > *seq);
        if is_newest {
            self.last_update.insert(id.task.clone(), (id.seq, state));
        }
        self.received.push(id.clone());
        if let Some((_, known)) = self.desired.get_mut(&id.task)
            && state.may_follow(*known)
        {
            *known = state;
        }
    }

    fn fence(&mut self) -> Fence {
        self.index += 1;
        a_fence(self.term, self.index)
    }

    fn send(&mut self, message: FromMaster) {
        self.sent.push(message.clone());
        self.input(Input::MessageReceived(message));
    }

    fn send_assignments(&mut self) {
        let live = self.desired.iter().filter(|(_, (_, state))| !state.is_terminal());
        let tasks = live
            .map(|(task, (runs, _))| {
                if *runs {
                    Assignment::Run(Box::new(a_launch(task.as_str())))
                } else {
                    Assignment::Stop { task: task.clone(), reason: "scaled down".to_owned(), grace: None }
                }
            })
            .collect();
        let fence = self.fence();
        self.send(FromMaster::Assign { fence, full: true, tasks });
    }

    /// Like the dispatcher, marks tasks that are missing from the agent's registration as lost, and stops registered
    /// tasks that should not run.
    fn reconcile(&mut self) {
        for (task, (_, state)) in &mut self.desired {
            if !self.registered.contains(task) && *state > TaskState::Staging && !state.is_terminal() {
                *state = TaskState::Lost;
            }
        }
        let registered = std::mem::take(&mut self.registered);
        self.stop_unneeded(registered);
    }

    fn stop_unneeded(&mut self, tasks: BTreeSet<TaskId>) {
        let is_needed = |task: &TaskId| self.desired.get(task).is_some_and(|(_, state)| !state.is_terminal());
        let unneeded: Vec<TaskId> = tasks.into_iter().filter(|task| !is_needed(task)).collect();
        self.stopped.extend(unneeded.iter().cloned());
        let stop = |task| Assignment::Stop { task, reason: "unneeded".to_owned(), grace: None };
        let (fence, tasks) = (self.fence(), unneeded.into_iter().map(stop).collect());
        self.send(FromMaster::Assign { fence, full: false, tasks });
    }

    fn acknowledge(&mut self) {
        let updates = std::mem::take(&mut self.received);
        let fence = self.fence();
        self.send(FromMaster::Acknowledge { fence, updates });
        let orphans = std::mem::take(&mut self.orphans);
        self.stop_unneeded(orphans);
    }

    /// Messages of the old connection cannot arrive any more.
    fn reconnect(&mut self) {
        self.sent.clear();
        self.received.clear();
        self.orphans.clear();
        self.input(Input::Disconnected);
        self.input(Input::Connected);
        let fence = self.fence();
        self.send(a_welcome(fence));
        self.reconcile();
        self.send_assignments();
    }

    fn crash(&mut self) {
        self.operations.clear();
        self.timers.clear();
        let records = self.disk.values().cloned().collect();
        self.core =
            AgentCore::new(an_agent("boot"), IdentityToken::default(), self.disk_fence.clone(), records);
        self.input(Input::AgentStarted);
        self.reconnect();
    }

    fn finish_operation(&mut self, at: usize, outcome: Outcome) {
        if self.operations.is_empty() {
            return;
        }
        let at = at % self.operations.len();
        let had_no_effect = outcome == Outcome::NotConnected;
        let unavailable = || DriverError::Unavailable {
            driver_name: "fake",
            reason: "no response".to_owned(),
            had_no_effect,
        };
        let is_done = matches!(outcome, Outcome::Success | Outcome::ResponseLost | Outcome::FalseError);
        let false_error = || DriverError::Failed("status 500".to_owned());
        let response = |result| if outcome == Outcome::Success { result } else { Err(unavailable()) };
        if let Effect::WaitForTask(handle) = &self.operations[at] {
            // A wait does not return while the task runs.
            if matches!(self.machine.get(&handle.task), Some(None)) && outcome == Outcome::Success {
                return;
            }
        }
        match self.operations.remove(at) {
            Effect::StartTask { launch, .. } => {
                let task = launch.task.clone();
                if outcome == Outcome::Refused {
                    let result = Err(DriverError::Refused("no".to_owned()));
                    // A driver never refuses a task that an earlier call has created.
                    let result = if self.machine.contains_key(&task) { Err(unavailable()) } else { result };
                    return self.input(Input::TaskStarted { task, result });
                }
                if is_done && !self.machine.contains_key(&task) {
                    self.machine.insert(task.clone(), None);
                    *self.starts.entry(task.clone()).or_default() += 1;
                }
                let started = Started { handle: a_handle(task.as_str()), ip_addresses: Vec::new() };
                let result = match outcome {
                    Outcome::Success => Ok(started),
                    Outcome::FalseError => Err(false_error()),
                    _ => Err(unavailable()),
                };
                self.input(Input::TaskStarted { task, result });
            }
            Effect::StopTask { handle, .. } => {
                if is_done && let Some(end) = self.machine.get_mut(&handle.task) {
                    end.get_or_insert(Exit { signal: Some(15), ..Exit::default() });
                }
                self.input(Input::StopSent { task: handle.task, result: response(Ok(())) });
            }
            Effect::WaitForTask(handle) => {
                let result = match self.machine.get(&handle.task) {
                    _ if outcome != Outcome::Success => Err(unavailable()),
                    Some(Some(exit)) => Ok(Ended { exit: *exit, at: None, message: String::new() }),
                    _ => Err(DriverError::Missing),
                };
                self.input(Input::TaskEnded { task: handle.task, result });
            }
            Effect::RemoveTask(handle) if self.machine.get(&handle.task) == Some(&None) => {
                self.input(Input::TaskRemoved { task: handle.task, result: Err(false_error()) });
            }
            Effect::RemoveTask(handle) => {
                if is_done {
                    self.machine.remove(&handle.task);
                }
                self.input(Input::TaskRemoved { task: handle.task, result: response(Ok(())) });
            }
            Effect::ListTasks => {
                let handles = self.machine.keys().map(|task| a_handle(task.as_str())).collect();
                let result = if outcome == Outcome::Success { Ok(handles) } else { Err(unavailable()) };
                self.input(Input::TasksListed(result));
            }
            other => panic!("{other:?}"),
        }
    }

    fn step(&mut self, step: Step) {
        let nth = |names: Vec<TaskId>, at: usize| names.get(at % names.len().max(1)).cloned();
        match step {
            Step::AssignTask => {
                let task = TaskId::new(format!("t{:03}", self.desired.len()));
                self.desired.insert(task, (true, TaskState::Staging));
                self.send_assignments();
            }
            Step::StopTask(at) => {
                let Some(task) = nth(self.desired.keys().cloned().collect(), at) else { return };
                if let Some((runs, _)) = self.desired.get_mut(&task) {
                    *runs = false;
                }
                self.stopped.insert(task);
                self.send_assignments();
            }
            Step::SendAssignments => self.send_assignments(),
            Step::RepeatMessage(at) => {
                let Some(message) = self.sent.get(at % self.sent.len().max(1)).cloned() else { return };
                self.input(Input::MessageReceived(message));
            }
            Step::OldLeader(at) => {
                let Some(task) = nth(self.desired.keys().cloned().collect(), at) else { return };
                let stop =
                    Assignment::Stop { task: task.clone(), reason: "old-leader".to_owned(), grace: None };
                let run = Assignment::Run(Box::new(a_launch("old-leader")));
                let fence = a_fence(0, self.index + 1000);
                self.input(Input::MessageReceived(FromMaster::Assign {
                    fence,
                    full: true,
                    tasks: vec![stop, run],
                }));
            }
            Step::Acknowledge => self.acknowledge(),
            Step::FinishOperation(at, outcome) => self.finish_operation(at, outcome),
            Step::FireTimer(at) => {
                if !self.timers.is_empty() {
                    let timer = self.timers.remove(at % self.timers.len());
                    self.input(Input::TimerFired(timer));
                }
            }
            Step::TaskExits(at) => {
                let Some(task) = nth(self.machine.keys().cloned().collect(), at) else { return };
                if let Some(end) = self.machine.get_mut(&task) {
                    end.get_or_insert(Exit { code: Some(0), ..Exit::default() });
                }
            }
            Step::NoFaults => self.run_without_faults(),
            Step::Reconnect => self.reconnect(),
            Step::NewLeader => {
                self.term += 1;
                self.reconnect();
            }
            Step::Crash(true) => self.crash_on_next_input = true,
            Step::Crash(false) => self.crash(),
            Step::LoseRecord(at) => {
                if let Some(task) = nth(self.disk.keys().cloned().collect(), at) {
                    self.disk.remove(&task);
                    self.last_update.remove(&task); // Its sequence numbers restart.
                }
                self.crash();
            }
        }
    }

    fn run_without_faults(&mut self) {
        for _ in 0..self.operations.len() + 1 {
            let is_ready = |effect: &Effect| match effect {
                Effect::WaitForTask(handle) => !matches!(self.machine.get(&handle.task), Some(None)),
                _ => true,
            };
            if let Some(at) = self.operations.iter().position(is_ready) {
                self.finish_operation(at, Outcome::Success);
            }
        }
        self.acknowledge();
    }

    fn recover(&mut self) {
        self.reconnect();
        for _ in 0..RECOVERY_ROUNDS {
            self.run_without_faults();
            for timer in std::mem::take(&mut self.timers) {
                self.input(Input::TimerFired(timer));
            }
        }
    }

    fn check_converged(&self) {
        for (task, (runs, state)) in &self.desired {
            let is_running = self.machine.get(task) == Some(&None);
            assert_eq!(is_running, *runs && !state.is_terminal(), "{task} is {state:?}, desired: {runs}");
            assert!(*runs || state.is_terminal(), "{task} never ended");
        }
        let is_desired =
            |task: &TaskId| self.desired.get(task).is_some_and(|(_, state)| !state.is_terminal());
        let left: Vec<_> = self.machine.keys().filter(|task| !is_desired(task)).collect();
        assert!(left.is_empty(), "left behind: {left:?}");
        let ended: Vec<_> = self.disk.values().filter(|record| record.is_ended()).collect();
        assert!(ended.is_empty(), "not removed: {ended:?}");
    }
}

fn a_step() -> impl Strategy<Value = Step> {
    let outcome = prop_oneof![
        6 => Just(Outcome::Success),
        1 => Just(Outcome::NoResponse),
        1 => Just(Outcome::Refused),
        1 => Just(Outcome::FalseError),
        1 => Just(Outcome::ResponseLost),
        1 => Just(Outcome::NotConnected),
    ];
    prop_oneof![
        3 => Just(Step::AssignTask),
        2 => (0usize..8).prop_map(Step::StopTask),
        1 => Just(Step::SendAssignments),
        3 => (0usize..64).prop_map(Step::RepeatMessage),
        1 => (0usize..8).prop_map(Step::OldLeader),
        3 => Just(Step::Acknowledge),
        12 => (0usize..16, outcome).prop_map(|(at, outcome)| Step::FinishOperation(at, outcome)),
        4 => (0usize..16).prop_map(Step::FireTimer),
        2 => (0usize..8).prop_map(Step::TaskExits),
        4 => Just(Step::NoFaults),
        1 => Just(Step::Reconnect),
        1 => Just(Step::NewLeader),
        1 => any::<bool>().prop_map(Step::Crash),
        1 => (0usize..8).prop_map(Step::LoseRecord),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn starts_tasks_once_and_converges_in_any_order(
        steps in proptest::collection::vec(a_step(), 1..120)
    ) {
        let mut simulation = Simulation::new();
        for step in steps {
            simulation.step(step);
            let twice = simulation.starts.iter().find(|(_, count)| **count > 1);
            prop_assert!(twice.is_none(), "started more than once: {twice:?}");
        }
        simulation.recover();
        simulation.check_converged();
    }
}
