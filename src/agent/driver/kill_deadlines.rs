//! Kill deadlines of tasks that are being stopped. A repeated stop can only shorten the grace period.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

use platformd_core::domain::TaskId;

#[derive(Debug, Default)]
pub(crate) struct KillDeadlines(Mutex<BTreeMap<TaskId, Instant>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopRequest {
    /// Send TERM, and KILL at the deadline.
    First,
    /// TERM was sent. Send KILL at the new, earlier deadline.
    Earlier,
    /// The current deadline is not later than the requested one.
    Redundant,
}

impl KillDeadlines {
    pub(crate) fn set(&self, task: &TaskId, deadline: Instant) -> StopRequest {
        let mut deadlines = self.0.lock();
        let request = match deadlines.get(task) {
            None => StopRequest::First,
            Some(current) if *current <= deadline => return StopRequest::Redundant,
            Some(_) => StopRequest::Earlier,
        };
        deadlines.insert(task.clone(), deadline);
        request
    }

    pub(crate) fn contains(&self, task: &TaskId) -> bool {
        self.0.lock().contains_key(task)
    }

    pub(crate) fn remove(&self, task: &TaskId) {
        self.0.lock().remove(task);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn moves_kill_deadline_only_earlier() {
        let (deadlines, task, now) = (KillDeadlines::default(), TaskId::new("t"), Instant::now());
        assert_eq!(deadlines.set(&task, now + Duration::from_secs(5)), StopRequest::First);
        assert_eq!(deadlines.set(&task, now + Duration::from_secs(9)), StopRequest::Redundant);
        assert_eq!(deadlines.set(&task, now), StopRequest::Earlier);
        deadlines.remove(&task);
        assert_eq!(deadlines.set(&task, now), StopRequest::First);
    }
}
