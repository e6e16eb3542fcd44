//! The leader admits masters that were started with `--join`.
//!
//! Each becomes a learner first. Learners get their votes only if that makes the number of voters odd: with two voters,
//! the loss of either would stop the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use super::membership::{Member, Membership, MembershipError};
use platformd_base::store::MASTERS_MAX;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Pause after an attempt that failed. Most causes need an operator.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

impl Membership {
    /// Runs until it is dropped.
    pub(super) async fn admit_joining_masters(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_leader = self.local_node.leadership.borrow().is_leader;
            if !is_leader {
                continue;
            }
            let mut failure = None;
            if self.next_voters().is_some() {
                // Completes the change, unless it is still running.
                failure = self.lock_changes().await.err();
            }
            for (node, address) in self.address_book.empty_joining_peers() {
                failure = self.admit(node, &address).await.err().or(failure);
            }
            if let Some(error) = self.promote().await.err().or(failure) {
                warn!(%error, "failed to admit a master");
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// A master at the address of a member has lost its data directory, and takes the place of that member.
    async fn admit(&self, node: u64, address: &str) -> Result<(), MembershipError> {
        let members = self.members();
        let is_member = members.iter().any(|member| member.node == node);
        let earlier = members.iter().find(|it| it.node != node && it.at.cluster_address == address);
        match earlier {
            None if is_member => return Ok(()),
            None if members.len() >= MASTERS_MAX => return Err(MembershipError::TooMany),
            None => self.add_without_vote(node).await?,
            Some(earlier) if earlier.is_voter => drop(self.replace_member(earlier.node, node).await?),
            Some(earlier) => {
                self.add_without_vote(node).await?;
                self.remove_members(&[earlier.node]).await?;
            }
        }
        info!(node, address, replaces = earlier.map(|member| member.node), "master joined");
        Ok(())
    }

    async fn promote(&self) -> Result<(), MembershipError> {
        let members = self.members();
        let voters = members.iter().filter(|member| member.is_voter).count();
        let is_waiting =
            |member: &&Member| !member.is_voter && self.address_book.is_ready_joiner(member.node);
        let waiting: Vec<(u64, String)> =
            members.iter().filter(is_waiting).map(|it| (it.node, it.at.cluster_address.clone())).collect();
        if promotion_count(voters, waiting.len()) == 0 {
            return Ok(());
        }
        let reachable: BTreeSet<u64> = self.reachable(&waiting).await;
        let promoted: Vec<u64> =
            reachable.iter().copied().take(promotion_count(voters, reachable.len())).collect();
        if !promoted.is_empty() {
            self.add_members(&promoted).await?;
            info!(?promoted, "masters became voters");
        }
        Ok(())
    }
}

/// The most of `waiting` learners that give an odd number of voters.
fn promotion_count(voters: usize, waiting: usize) -> usize {
    let fits = |count: &usize| voters + count <= MASTERS_MAX && !(voters + count).is_multiple_of(2);
    (0..=waiting).rev().find(fits).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_number_of_voters_odd() {
        let cases = [(1, 1, 0), (1, 2, 2), (1, 3, 2), (2, 0, 0), (2, 1, 1), (3, 1, 0), (3, 2, 2), (5, 2, 0)];
        for (voters, waiting, expected) in cases {
            assert_eq!(promotion_count(voters, waiting), expected, "{voters} voters, {waiting} waiting");
        }
    }
}
