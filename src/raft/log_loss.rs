//! Detects on the leader that a follower has lost log entries which it had acknowledged.
//!
//! Heartbeats and log entries use separate connections, and either may be the only one to get the conflict.

use parking_lot::Mutex;

use super::messages::AppendReply;

/// What one follower has acknowledged, on any connection.
#[derive(Default)]
pub(crate) struct LogLoss {
    acknowledged: Mutex<Option<Acknowledged>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Acknowledged {
    /// Between two terms of this leader, another one may have replaced the entry.
    leader_term: u64,
    index: u64,
}

impl LogLoss {
    /// Returns whether this reply to a request of `leader_term` is the first to show a loss.
    pub(crate) fn record(&self, leader_term: u64, reply: &AppendReply) -> bool {
        let mut acknowledged = self.acknowledged.lock();
        match reply {
            AppendReply::Done(upto) => {
                *acknowledged =
                    (*acknowledged).max(upto.map(|id| Acknowledged { leader_term, index: id.index }));
                false
            }
            AppendReply::Conflict(at) => {
                acknowledged.take_if(|it| it.leader_term == leader_term && at.index <= it.index).is_some()
            }
            AppendReply::HigherVote(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::LogIdRecord;

    fn done(index: u64) -> AppendReply {
        AppendReply::Done(Some(LogIdRecord { term: 1, index }))
    }

    fn conflict(index: u64) -> AppendReply {
        AppendReply::Conflict(LogIdRecord { term: 1, index })
    }

    #[test]
    fn reports_each_loss_once() {
        let loss = LogLoss::default();
        // A heartbeat may name an earlier entry than the stream has reached.
        let replies = [done(30), done(20), conflict(30), conflict(15), done(30), conflict(30)];
        assert_eq!(replies.map(|reply| loss.record(1, &reply)), [false, false, true, false, false, true]);
    }

    #[test]
    fn search_for_the_last_common_entry_is_no_loss() {
        let loss = LogLoss::default();
        for (term, reply) in [(1, conflict(40)), (1, done(30)), (1, conflict(31)), (3, conflict(30))] {
            assert!(!loss.record(term, &reply), "{term}: {reply:?}");
        }
    }
}
