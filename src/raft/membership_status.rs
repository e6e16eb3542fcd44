//! Determines whether this master may serve its copy of the state.
//!
//! The log on disk contains the members at the time when it was written. If this master was replaced while
//! it was down, it learns this only from the leader or another member.

use super::messages::LeaderRecord;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MembershipStatus {
    /// A member that has not yet applied the log entry that added it, so its state may lack older writes.
    /// Also the initial status, until the other masters have been queried once.
    #[default]
    CatchingUp,
    /// Never added to a cluster, or removed.
    NotAMember,
    /// A member according to its own log, but removed according to another master's newer log.
    Replaced,
    /// A member according to its own log, but no leader has contacted it since it started.
    NoLeaderContact,
    /// A member with the cluster's state, which may lag behind the leader's.
    Member,
}

/// Reports of other masters since this master started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerReports {
    /// Whether all other masters have been queried once. Some may not have answered.
    pub(crate) has_queried_peers: bool,
    /// Number of log entries up to the latest membership that does not include this master.
    pub(crate) excluded_in_version: Option<u64>,
    /// The reported leader with the latest term.
    pub(crate) leader: Option<LeaderRecord>,
}

/// State of this master, independent of reports from others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalState {
    /// Whether the latest membership in its log includes it.
    pub(crate) is_member: bool,
    /// Number of log entries up to that membership.
    pub(crate) membership_version: u64,
    /// Whether it has applied the log up to that membership.
    pub(crate) has_applied: bool,
    pub(crate) is_leader: bool,
    /// Whether a leader has contacted it since it started.
    pub(crate) has_leader_contact: bool,
}

impl MembershipStatus {
    /// The status that follows `self`. A [`MembershipStatus::Member`] does not fall back to catching up:
    /// otherwise every later membership change would cause that, because it is in the log before it is applied.
    pub(crate) fn next(self, local: LocalState, peer_reports: &PeerReports) -> Self {
        if !local.is_member {
            return Self::NotAMember;
        }
        if peer_reports.excluded_in_version.is_some_and(|at| at > local.membership_version) {
            return Self::Replaced;
        }
        match self {
            Self::Member => Self::Member,
            _ if !local.has_applied => Self::CatchingUp,
            _ if local.is_leader || local.has_leader_contact => Self::Member,
            _ if peer_reports.has_queried_peers => Self::NoLeaderContact,
            _ => Self::CatchingUp,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: LocalState = LocalState {
        is_member: true,
        membership_version: 10,
        has_applied: true,
        is_leader: false,
        has_leader_contact: false,
    };
    const CONTACTED: LocalState = LocalState { has_leader_contact: true, ..LOCAL };

    #[test]
    fn requires_leader_contact_to_become_member() {
        let start = MembershipStatus::default();
        let silent = PeerReports::default();
        let queried = PeerReports { has_queried_peers: true, ..PeerReports::default() };
        assert_eq!(start.next(LOCAL, &silent), MembershipStatus::CatchingUp);
        assert_eq!(start.next(LOCAL, &queried), MembershipStatus::NoLeaderContact);
        assert_eq!(MembershipStatus::NoLeaderContact.next(CONTACTED, &queried), MembershipStatus::Member);
        assert_eq!(start.next(LocalState { is_leader: true, ..LOCAL }, &silent), MembershipStatus::Member);
        let behind = LocalState { has_applied: false, ..CONTACTED };
        assert_eq!(MembershipStatus::NoLeaderContact.next(behind, &queried), MembershipStatus::CatchingUp);
        assert_eq!(MembershipStatus::Member.next(behind, &queried), MembershipStatus::Member);
    }

    #[test]
    fn detects_removal_from_newer_membership_only() {
        let excluded =
            |at| PeerReports { has_queried_peers: true, excluded_in_version: Some(at), leader: None };
        assert_eq!(MembershipStatus::NoLeaderContact.next(LOCAL, &excluded(11)), MembershipStatus::Replaced);
        assert_eq!(MembershipStatus::Member.next(CONTACTED, &excluded(11)), MembershipStatus::Replaced);
        assert_eq!(MembershipStatus::Member.next(CONTACTED, &excluded(10)), MembershipStatus::Member);
        let added_again = LocalState { membership_version: 12, has_applied: false, ..CONTACTED };
        assert_eq!(MembershipStatus::Replaced.next(added_again, &excluded(11)), MembershipStatus::CatchingUp);
        let removed = LocalState { is_member: false, ..CONTACTED };
        assert_eq!(MembershipStatus::Member.next(removed, &excluded(11)), MembershipStatus::NotAMember);
    }
}
