//! Protects the agent from former leaders.
//!
//! Every message from a leader contains a [`Fence`]. The agent rejects fences with a lower (epoch, term) than the latest.

use platformd_base::env::injected_bugs;
use platformd_core::protocol::Fence;

#[derive(Debug)]
pub(crate) struct FenceGuard {
    /// Holds the highest log index seen in this epoch. A leader with a lower index was restored from a backup.
    latest: Option<Fence>,
    /// Index of the latest assignments in this term. Ignores acknowledgements, which may overtake assignments.
    assignments_index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FenceCheck {
    Current,
    /// From a newer leader. Save the fence before acting on the message.
    Newer,
    /// From a former leader or another cluster. Contains the reason.
    Stale(String),
}

impl FenceGuard {
    pub(crate) fn new(latest: Option<Fence>) -> Self {
        Self { latest, assignments_index: 0 }
    }

    pub(crate) fn latest(&self) -> Option<&Fence> {
        self.latest.as_ref()
    }

    /// Compares `fence` with the latest one, and replaces the latest one if `fence` is newer.
    pub(crate) fn verify(&mut self, fence: &Fence) -> FenceCheck {
        let Some(latest) = &mut self.latest else {
            self.latest = Some(fence.clone());
            return FenceCheck::Newer;
        };
        if latest.cluster != fence.cluster {
            return FenceCheck::Stale(format!(
                "agent belongs to cluster {}, master to {}; correct --masters, or move the agent by giving it an \
                 empty --data-dir",
                latest.cluster, fence.cluster
            ));
        }
        let (known, received) = ((latest.epoch, latest.term), (fence.epoch, fence.term));
        if received < known && !injected_bugs::skips_term_check() {
            return FenceCheck::Stale(format!(
                "master is a former leader: its term is {}, the latest is {}",
                fence.term, latest.term
            ));
        }
        // `!=` instead of `>`, so that an older fence takes effect if a mutation test disables the check above.
        if received != known {
            let index = if latest.epoch == fence.epoch { latest.index.max(fence.index) } else { fence.index };
            *latest = Fence { index, ..fence.clone() };
            self.assignments_index = 0;
            return FenceCheck::Newer;
        }
        latest.index = latest.index.max(fence.index);
        FenceCheck::Current
    }

    /// Returns whether assignments with this fence are at least as new as the last accepted ones.
    pub(crate) fn accepts_assignments(&mut self, fence: &Fence) -> bool {
        let is_accepted = fence.index >= self.assignments_index;
        if is_accepted {
            self.assignments_index = fence.index;
        }
        is_accepted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::domain::ClusterId;

    fn fence(epoch: u64, term: u64, index: u64) -> Fence {
        Fence { cluster: ClusterId::new("c"), epoch, term, index }
    }

    #[test]
    fn rejects_fences_older_than_latest_seen() {
        let mut fences = FenceGuard::new(None);
        assert_eq!(fences.verify(&fence(1, 3, 10)), FenceCheck::Newer);
        assert_eq!(fences.verify(&fence(1, 3, 4)), FenceCheck::Current);
        assert!(matches!(fences.verify(&fence(1, 2, 99)), FenceCheck::Stale(_)));
        assert_eq!(fences.verify(&fence(1, 4, 2)), FenceCheck::Newer);
        assert_eq!(fences.latest(), Some(&fence(1, 4, 10)));
        assert_eq!(fences.verify(&fence(2, 1, 0)), FenceCheck::Newer);
        assert!(matches!(fences.verify(&fence(1, 9, 99)), FenceCheck::Stale(_)));
        let other = Fence { cluster: ClusterId::new("d"), ..fence(9, 9, 9) };
        assert!(matches!(fences.verify(&other), FenceCheck::Stale(_)));
        assert_eq!(fences.latest(), Some(&fence(2, 1, 0)));
    }

    #[test]
    fn rejects_older_assignment_lists_within_term() {
        let mut fences = FenceGuard::new(None);
        fences.verify(&fence(1, 1, 5));
        assert!(fences.accepts_assignments(&fence(1, 1, 5)) && fences.accepts_assignments(&fence(1, 1, 5)));
        assert!(!fences.accepts_assignments(&fence(1, 1, 4)));
        fences.verify(&fence(1, 2, 1));
        assert!(fences.accepts_assignments(&fence(1, 2, 1)));
    }
}
