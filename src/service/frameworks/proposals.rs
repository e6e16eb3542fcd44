//! The commands that wait for the log. They are recorded in order, one entry at a time, so that frameworks never get more
//! than a share of the log.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::sync::oneshot;

use super::CallError;
use super::accept::PendingLaunch;
use crate::domain::FrameworkId;
use crate::domain::framework::TaskDefinition;
use crate::state::Refusal;
use crate::state::frameworks::{FrameworkCommand, NewTask};

/// An entry ends when it has about this size.
pub(super) const ENTRY_BYTES_MAX: usize = 512 * 1024;

/// A framework gets [`CallError::Busy`] while this much of its commands is waiting.
const WAITING_BYTES_MAX: usize = 8 * ENTRY_BYTES_MAX;

/// Estimated sizes of a command without its definitions, and of what a definition has beyond Mesos' message.
const COMMAND_BYTES: usize = 256;
const DEFINITION_BYTES: usize = 1_024;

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
    waiting_bytes: BTreeMap<FrameworkId, usize>,
    /// The latest launch of each task that is not applied yet.
    launching: BTreeMap<(FrameworkId, String), Arc<TaskDefinition>>,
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
        self.launching.get(&(framework.clone(), task.to_owned()))
    }

    /// Call before anything is changed for a call that needs the log.
    pub(super) fn admit(&self, framework: &FrameworkId) -> Result<(), CallError> {
        let is_busy = self.waiting_bytes.get(framework).is_some_and(|bytes| *bytes >= WAITING_BYTES_MAX);
        if is_busy { Err(CallError::Busy) } else { Ok(()) }
    }

    pub(super) fn push_own(&mut self, command: FrameworkCommand) {
        self.queue.push_back(Proposal { command, launch: None, caller: None, bytes: COMMAND_BYTES });
    }

    pub(super) fn push(
        &mut self,
        framework: &FrameworkId,
        command: FrameworkCommand,
        launch: Option<PendingLaunch>,
    ) -> Recorded {
        let mut bytes = COMMAND_BYTES;
        if let FrameworkCommand::Subscribe { info, .. } = &command {
            bytes += 2 * info.encoded.as_bytes().len();
        }
        for task in tasks_of(&command) {
            bytes += task_bytes(task);
            self.launching
                .insert((framework.clone(), task.definition.id.clone()), Arc::clone(&task.definition));
        }
        *self.waiting_bytes.entry(framework.clone()).or_default() += bytes;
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
        for task in tasks_of(&proposal.command) {
            let key = (framework.clone(), task.definition.id.clone());
            if self.launching.get(&key).is_some_and(|latest| Arc::ptr_eq(latest, &task.definition)) {
                self.launching.remove(&key);
            }
        }
        if let Some(left) = self.waiting_bytes.remove(&framework).filter(|bytes| *bytes > proposal.bytes) {
            self.waiting_bytes.insert(framework, left - proposal.bytes);
        }
        let _caller_may_have_left = sender.send(refusal);
    }
}
