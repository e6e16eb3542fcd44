//! The commands that wait for the log. They are recorded in order, one entry at a time, so that frameworks never get more
//! than a share of the log.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use tokio::sync::oneshot;

use super::CallError;
use super::accept::PendingLaunch;
use platformd_core::domain::framework::TaskDefinition;
use platformd_core::domain::{FrameworkId, InstanceId};
use platformd_core::state::Refusal;
use platformd_core::state::frameworks::{FrameworkCommand, NewTask};

/// An entry ends when it has about this size.
pub(super) const ENTRY_BYTES_MAX: usize = 512 * 1024;

/// A framework gets [`CallError::Busy`] while this much of its commands is waiting.
const WAITING_BYTES_MAX: usize = 8 * ENTRY_BYTES_MAX;

/// Estimated sizes of a command without its definitions, and of what a definition has beyond Mesos' message.
const COMMAND_BYTES: usize = 256;
const DEFINITION_BYTES: usize = 1_024;

/// Maximum number of acknowledgements in one command.
const ACKNOWLEDGEMENTS_MAX: usize = 256;

/// Completes when the command is applied, with its first refusal.
pub(super) type Recorded = oneshot::Receiver<Option<Refusal>>;

pub(super) struct Proposal {
    pub(super) command: FrameworkCommand,
    pub(super) launch: Option<PendingLaunch>,
    /// `None` for the leader's own commands and for acknowledgements, whose number the state bounds.
    caller: Option<(FrameworkId, oneshot::Sender<Option<Refusal>>)>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Proposals {
    queue: VecDeque<Proposal>,
    waiting: BTreeMap<FrameworkId, Waiting>,
}

/// The commands of one framework that are not applied yet.
#[derive(Default)]
struct Waiting {
    bytes: usize,
    /// The latest launch of each task.
    launching: HashMap<String, Arc<TaskDefinition>>,
}

/// Both the message and what was made of it are stored.
pub(super) fn task_bytes(task: &NewTask) -> usize {
    let encoded =
        [Some(&task.definition.encoded), task.executor.as_ref().map(|(_, executor)| &executor.encoded)];
    encoded.into_iter().flatten().map(|encoded| DEFINITION_BYTES + 2 * encoded.as_bytes().len()).sum()
}

fn tasks_of(command: &FrameworkCommand) -> &[NewTask] {
    if let FrameworkCommand::Launch(launch) = command { &launch.tasks } else { &[] }
}

impl Proposals {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn launching(&self, framework: &FrameworkId, task: &str) -> Option<&Arc<TaskDefinition>> {
        self.waiting.get(framework)?.launching.get(task)
    }

    /// Call before anything is changed for a call that needs the log.
    pub(super) fn admit(&self, framework: &FrameworkId) -> Result<(), CallError> {
        let is_busy = self.waiting.get(framework).is_some_and(|waiting| waiting.bytes >= WAITING_BYTES_MAX);
        if is_busy { Err(CallError::Busy) } else { Ok(()) }
    }

    pub(super) fn push_own(&mut self, command: FrameworkCommand) {
        self.queue.push_back(Proposal { command, launch: None, caller: None, bytes: COMMAND_BYTES });
    }

    /// Joins the last command if it can, which keeps the order.
    pub(super) fn push_acknowledgement(&mut self, task: InstanceId, number: u64) {
        match self.queue.back_mut() {
            Some(Proposal { command: FrameworkCommand::AcknowledgeAll(all), bytes, .. })
                if all.len() < ACKNOWLEDGEMENTS_MAX =>
            {
                all.push((task, number));
                *bytes += COMMAND_BYTES;
            }
            _ => self.push_own(FrameworkCommand::AcknowledgeAll(vec![(task, number)])),
        }
    }

    pub(super) fn push(
        &mut self,
        framework: &FrameworkId,
        command: FrameworkCommand,
        launch: Option<PendingLaunch>,
    ) -> Recorded {
        let (waiting, mut bytes) = (self.waiting.entry(framework.clone()).or_default(), COMMAND_BYTES);
        if let FrameworkCommand::Subscribe { info, .. } = &command {
            bytes += 2 * info.encoded.as_bytes().len();
        }
        for task in tasks_of(&command) {
            bytes += task_bytes(task);
            waiting.launching.insert(task.definition.id.clone(), Arc::clone(&task.definition));
        }
        waiting.bytes += bytes;
        let (sender, recorded) = oneshot::channel();
        self.queue.push_back(Proposal { command, launch, caller: Some((framework.clone(), sender)), bytes });
        recorded
    }

    /// The commands of the next entry. Each has to be [finished](Self::finish).
    pub(super) fn take_entry(&mut self) -> Vec<Proposal> {
        let (mut entry, mut bytes) = (Vec::new(), 0);
        while bytes < ENTRY_BYTES_MAX {
            let Some(proposal) = self.queue.pop_front() else { break };
            bytes += proposal.bytes;
            entry.push(proposal);
        }
        entry
    }

    pub(super) fn finish(&mut self, proposal: Proposal, refusal: Option<Refusal>) {
        let Some((framework, sender)) = proposal.caller else { return };
        if let Some(waiting) = self.waiting.get_mut(&framework).filter(|it| it.bytes > proposal.bytes) {
            waiting.bytes -= proposal.bytes;
            for NewTask { definition, .. } in tasks_of(&proposal.command) {
                if waiting.launching.get(&definition.id).is_some_and(|latest| Arc::ptr_eq(latest, definition))
                {
                    waiting.launching.remove(&definition.id);
                }
            }
        } else {
            self.waiting.remove(&framework);
        }
        let _caller_may_have_left = sender.send(refusal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins_acknowledgements_without_overtaking_other_commands() {
        let (mut proposals, task) = (Proposals::default(), InstanceId::new("task"));
        let expire = FrameworkCommand::Expire { task: task.clone() };
        let joined = |numbers: std::ops::Range<u64>| {
            FrameworkCommand::AcknowledgeAll(numbers.map(|number| (task.clone(), number)).collect())
        };
        (0..300).for_each(|number| proposals.push_acknowledgement(task.clone(), number));
        proposals.push_own(expire.clone());
        proposals.push_acknowledgement(task.clone(), 300);
        let commands: Vec<_> = proposals.take_entry().into_iter().map(|it| it.command).collect();
        assert_eq!(commands, [joined(0..256), joined(256..300), expire, joined(300..301)]);
    }
}
