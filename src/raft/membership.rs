//! Lists and changes the members of the cluster.
//!
//! A new master first joins as a learner, which receives the log without a vote. Once it has caught
//! up, it becomes a voter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{sleep, timeout};

use super::address_book::AddressBook;
use super::local_node::LocalNode;
use super::membership_status::MembershipStatus;
use super::peer_discovery::exchange_peer_info;
use super::types::{MasterNode, Metrics, TypeConfig};
use platformd_base::store::MASTERS_MAX;
use platformd_base::transport::Security;

// The sum of these timeouts is below the timeout of an API request. A repeated request continues the change.

/// Maximum time to wait for another membership change.
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum time for a new master to receive the snapshot and the log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(25);

/// Maximum time for a majority to commit a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time for a new voter to report that it is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum time for another voter to take over from a leader that is to be removed.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

const READY_POLL_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: u64,
    pub at: MasterNode,
    /// False for learners, and until the change that gives a master its vote is complete.
    pub is_voter: bool,
    /// May be outdated if this master is not the leader.
    pub is_leader: bool,
    /// Whether it answers the queries that this master sends every few seconds.
    pub is_reachable: bool,
    /// Number of log entries that the member has not received yet. `None` unless this master is the leader.
    pub entries_behind: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("this master is not the leader; send the request to the leader")]
    NotLeader,
    #[error("member {0} not found; see 'platformd members list'")]
    NotAMember(u64),
    #[error("master {0} is already a member")]
    AlreadyAMember(u64),
    /// The master has not reported to this master since this master started.
    #[error("master {0} not found; start it with --masters listing this cluster, then retry")]
    UnknownMaster(u64),
    #[error("cannot reach master {node} at {address}: {why}; check that it is running and listens there")]
    Unreachable { node: u64, address: String, why: String },
    #[error("master {0} belongs to another cluster; start it with an empty data directory")]
    OtherCluster(u64),
    #[error("master {node} runs {version}, which is too old for this cluster; upgrade it, then retry")]
    TooOld { node: u64, version: String },
    #[error("master {0} is the leader; transfer leadership with DELETE /v2/leader, then retry")]
    IsLeader(u64),
    #[error("at least one master must stay")]
    LastMember,
    #[error(
        "a cluster has at most {MASTERS_MAX} masters; remove one first, or use 'platformd members replace'"
    )]
    TooMany,
    #[error(
        "only {reachable} of the {voters} masters that would be left are reachable, which is no majority; start or \
         remove the unreachable ones first"
    )]
    NoMajority { reachable: usize, voters: usize },
    #[error("timed out waiting for {0}; retry to continue, the change may still complete")]
    TimedOut(&'static str),
    #[error("membership change failed: {0}")]
    Refused(String),
}

#[derive(Clone)]
pub struct Membership {
    pub(super) local_node: LocalNode,
    pub(super) address_book: Arc<AddressBook>,
    pub(super) security: Security,
    /// Held during a membership change.
    pub(super) lock: Arc<Mutex<()>>,
}

/// Outcome of [`Membership::replace_member`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplaceOutcome {
    Replaced,
    /// An earlier request has already replaced the member.
    AlreadyReplaced,
}

impl Membership {
    pub fn membership_status(&self) -> MembershipStatus {
        *self.local_node.membership_status.borrow()
    }

    /// Members by node id. If this master is not a member, these are the members that others have reported.
    pub fn members(&self) -> Vec<Member> {
        let leader = self.local_node.leadership.borrow().leader.as_ref().map(|leader| leader.node);
        let metrics = self.local_node.raft.metrics().borrow_watched().clone();
        let entries_behind = |node: u64| {
            let replicated = metrics.replication.as_ref()?.get(&node)?.as_ref().map_or(0, |last| last.index);
            Some(metrics.last_log_index.unwrap_or(0).saturating_sub(replicated))
        };
        let member = |node: u64, recorded: MasterNode, is_voter: bool| Member {
            node,
            at: self.address_book.get(node).unwrap_or(recorded),
            is_voter,
            is_leader: leader == Some(node),
            is_reachable: self.address_book.is_reachable(node),
            entries_behind: entries_behind(node),
        };
        if matches!(self.membership_status(), MembershipStatus::NotAMember | MembershipStatus::Replaced) {
            let reported = self.address_book.latest_members().nodes.into_iter();
            return reported.map(|(node, recorded)| member(node, recorded, true)).collect();
        }
        let config = &metrics.membership_config;
        let voters = settled_voters(&metrics);
        config.nodes().map(|(node, at)| member(*node, at.clone(), voters.contains(node))).collect()
    }

    /// While the cluster forms: the addresses in `--masters` that do not answer.
    pub fn awaited_masters(&self) -> Vec<String> {
        self.address_book.awaited().clone()
    }

    /// Running masters that are not members.
    pub fn non_members(&self) -> Vec<(u64, MasterNode)> {
        let members: BTreeSet<u64> = self.members().iter().map(|member| member.node).collect();
        let live = self.address_book.live_peers(self.local_node.node).into_iter();
        live.filter(|(node, _)| !members.contains(node)).collect()
    }

    /// Queries `masters` (id and cluster address) and returns the ids of the masters that answer. Takes at most 4 s.
    pub async fn reachable(&self, masters: &[(u64, String)]) -> BTreeSet<u64> {
        let own = self.local_node.peer_info().await;
        let queries = masters.iter().map(|(node, address)| {
            let own = &own;
            async move {
                let is_reachable = *node == own.node
                    || exchange_peer_info(&self.security, address, own)
                        .await
                        .is_ok_and(|peer| peer.node == *node);
                is_reachable.then_some(*node)
            }
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    /// Replaces the voter `old`, which may have failed, with `new`.
    ///
    /// # Errors
    /// After [`MembershipError::TimedOut`] the change may still complete. It is safe to retry.
    pub async fn replace_member(&self, old: u64, new: u64) -> Result<ReplaceOutcome, MembershipError> {
        let _lock = self.lock_changes().await?;
        self.check_is_leader()?;
        let mut voters = self.voters();
        if voters.contains(&new) && !voters.contains(&old) {
            return Ok(ReplaceOutcome::AlreadyReplaced);
        }
        self.check_removable(old)?;
        self.add_learner(new).await?;
        voters = self.voters();
        if voters.remove(&old) {
            voters.insert(new);
        }
        self.set_voters(voters).await?;
        self.wait_until_ready(new).await;
        Ok(ReplaceOutcome::Replaced)
    }

    /// Makes all of `new` voters in one step, once they have the state. Skips those that are voters already.
    ///
    /// # Errors
    /// As [`Membership::replace_member`].
    pub async fn add_members(&self, new: &[u64]) -> Result<(), MembershipError> {
        let _lock = self.lock_changes().await?;
        self.check_is_leader()?;
        let before = self.voters();
        let voters: BTreeSet<u64> = before.iter().chain(new).copied().collect();
        if voters.len() > MASTERS_MAX {
            return Err(MembershipError::TooMany);
        }
        let new = &voters - &before;
        for node in &new {
            self.check_joinable(*node).await?;
        }
        for node in &new {
            self.add_learner(*node).await?;
        }
        // Writes would wait for a voter that is still catching up.
        join_all(new.iter().map(|node| self.wait_until_ready(*node))).await;
        self.check_majority(&voters).await?;
        self.set_voters(voters).await
    }

    /// Makes `new` a learner.
    pub(super) async fn add_without_vote(&self, new: u64) -> Result<(), MembershipError> {
        let _lock = self.lock_changes().await?;
        self.check_is_leader()?;
        self.add_learner(new).await
    }

    /// Removes voters and learners.
    ///
    /// # Errors
    /// As [`Membership::replace_member`]. If this master is one of `old`, it transfers leadership to one that stays and
    /// returns [`MembershipError::NotLeader`].
    pub async fn remove_members(&self, old: &[u64]) -> Result<(), MembershipError> {
        let _lock = self.lock_changes().await?;
        self.check_is_leader()?;
        let members: BTreeSet<u64> = self.members().iter().map(|member| member.node).collect();
        let old: BTreeSet<u64> = old.iter().copied().collect();
        if let Some(unknown) = old.difference(&members).next() {
            return Err(MembershipError::NotAMember(*unknown));
        }
        let (voters, learners) = (&self.voters() - &old, &old - &self.voters());
        if voters.is_empty() {
            return Err(MembershipError::LastMember);
        }
        let reachable = self.check_majority(&voters).await?;
        if old.contains(&self.local_node.node) {
            self.transfer_leadership(&reachable).await;
            return Err(MembershipError::NotLeader);
        }
        self.set_voters(voters).await?;
        if learners.is_empty() { Ok(()) } else { self.change(ChangeMembers::RemoveNodes(learners)).await }
    }

    /// Returns those of `voters` that are reachable, if they are a majority.
    async fn check_majority(&self, voters: &BTreeSet<u64>) -> Result<BTreeSet<u64>, MembershipError> {
        let members = self.members().into_iter().filter(|member| voters.contains(&member.node));
        let addresses: Vec<_> = members.map(|member| (member.node, member.at.cluster_address)).collect();
        let reachable = self.reachable(&addresses).await;
        if 2 * reachable.len() <= voters.len() {
            return Err(MembershipError::NoMajority { reachable: reachable.len(), voters: voters.len() });
        }
        Ok(reachable)
    }

    /// Waits until the most up-to-date of `candidates` has taken over, or for [`TRANSFER_TIMEOUT`].
    async fn transfer_leadership(&self, candidates: &BTreeSet<u64>) {
        let members = self.members().into_iter().filter(|member| candidates.contains(&member.node));
        let Some(target) = members.min_by_key(|member| member.entries_behind) else { return };
        if self.local_node.raft.trigger().transfer_leader(target.node).await.is_ok() {
            let mut leadership = self.local_node.leadership.clone();
            let _ = timeout(TRANSFER_TIMEOUT, leadership.wait_for(|now| !now.is_leader)).await;
        }
    }

    /// Serializes membership changes, so that each is based on the result of the previous one.
    pub(super) async fn lock_changes(&self) -> Result<OwnedMutexGuard<()>, MembershipError> {
        let lock = timeout(LOCK_TIMEOUT, Arc::clone(&self.lock).lock_owned()).await;
        let lock = lock.map_err(|_| MembershipError::TimedOut("another membership change"))?;
        // A leader that fails between the two steps of a change leaves a cluster that needs a majority of both sets.
        if let Some(voters) = self.next_voters() {
            self.set_voters(voters).await?;
        }
        Ok(lock)
    }

    /// The new voters, while a change has taken only its first step.
    pub(super) fn next_voters(&self) -> Option<BTreeSet<u64>> {
        let config = Arc::clone(&self.local_node.raft.metrics().borrow_watched().membership_config);
        config.membership().get_joint_config().get(1).cloned()
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.local_node.raft.metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    fn check_is_leader(&self) -> Result<(), MembershipError> {
        if self.local_node.raft.is_leader() { Ok(()) } else { Err(MembershipError::NotLeader) }
    }

    fn check_removable(&self, old: u64) -> Result<(), MembershipError> {
        if !self.voters().contains(&old) {
            return Err(MembershipError::NotAMember(old));
        }
        if old == self.local_node.node { Err(MembershipError::IsLeader(old)) } else { Ok(()) }
    }

    /// Adds `new` as a learner and waits until it has caught up.
    async fn add_learner(&self, new: u64) -> Result<(), MembershipError> {
        if self.voters().contains(&new) {
            return Err(MembershipError::AlreadyAMember(new));
        }
        let addresses = self.check_joinable(new).await?;
        self.record_own_addresses().await?;
        let adding = timeout(CATCH_UP_TIMEOUT, self.local_node.raft.add_learner(new, addresses, true)).await;
        adding
            .map_err(|_| MembershipError::TimedOut("the new master to receive the log"))?
            .map_err(|error| membership_error(&error))?;
        Ok(())
    }

    /// A restored master has no addresses in the membership, and a single one may have moved.
    async fn record_own_addresses(&self) -> Result<(), MembershipError> {
        let LocalNode { node, addresses, raft, .. } = &self.local_node;
        let config = Arc::clone(&raft.metrics().borrow_watched().membership_config);
        if config.get_node(node) == Some(addresses) {
            return Ok(());
        }
        self.change(ChangeMembers::SetNodes(BTreeMap::from([(*node, addresses.clone())]))).await
    }

    /// Waits until `new` reports that it serves the cluster's state. A timeout is not an error, because `new`
    /// is already a voter.
    async fn wait_until_ready(&self, new: u64) {
        let Some(addresses) = self.address_book.get(new) else { return };
        let polling = async {
            let own = self.local_node.peer_info().await;
            let is_ready = async || {
                exchange_peer_info(&self.security, &addresses.cluster_address, &own)
                    .await
                    .is_ok_and(|peer| peer.is_ready)
            };
            while !is_ready().await {
                sleep(READY_POLL_PAUSE).await;
            }
        };
        let _ = timeout(READY_TIMEOUT, polling).await;
    }

    /// Checks that `new` is running and has no log of another cluster. Returns its addresses.
    async fn check_joinable(&self, new: u64) -> Result<MasterNode, MembershipError> {
        let addresses = self.address_book.get(new).ok_or(MembershipError::UnknownMaster(new))?;
        let unreachable = |why: String| MembershipError::Unreachable {
            node: new,
            address: addresses.cluster_address.clone(),
            why,
        };
        let own = self.local_node.peer_info().await;
        let peer = exchange_peer_info(&self.security, &addresses.cluster_address, &own)
            .await
            .map_err(|error| unreachable(error.to_string()))?;
        if peer.node != new {
            return Err(unreachable(format!("master {} runs there now", peer.node)));
        }
        // The level of the cluster may be about to rise to that of its members.
        if peer.release.level
            < self.local_node.published.view().level().max(self.common_level().unwrap_or_default())
        {
            return Err(MembershipError::TooOld { node: new, version: peer.release.version });
        }
        // An earlier attempt may have copied a part of this cluster's log.
        if peer.empty || peer.members.contains_key(&self.local_node.node) {
            Ok(addresses)
        } else {
            Err(MembershipError::OtherCluster(new))
        }
    }

    async fn set_voters(&self, voters: BTreeSet<u64>) -> Result<(), MembershipError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    async fn change(&self, change: ChangeMembers<u64, MasterNode>) -> Result<(), MembershipError> {
        let raft = &self.local_node.raft;
        let changing = async {
            let changed =
                raft.change_membership(change, false).await.map_err(|error| membership_error(&error))?;
            // The list of members comes from the metrics, which may follow the response.
            let is_listed = |now: &Metrics| *now.committed_membership_config.log_id() >= Some(changed.log_id);
            let _raft_may_have_stopped = raft.wait(None).metrics(is_listed, "membership is committed").await;
            Ok(())
        };
        let changing = timeout(CHANGE_TIMEOUT, changing).await;
        changing.map_err(|_| MembershipError::TimedOut("a majority to commit the change"))?
    }
}

/// While the voters change, these are the old ones, because the cluster still needs a majority of them.
fn settled_voters(metrics: &Metrics) -> BTreeSet<u64> {
    // Only the leader is sure to know what is committed. A new cluster has committed nothing yet.
    let committed = metrics.state.is_leader().then_some(&metrics.committed_membership_config);
    let mut configs = committed.into_iter().chain([&metrics.membership_config]);
    configs.find_map(|config| config.membership().get_joint_config().first().cloned()).unwrap_or_default()
}

fn membership_error(error: &RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> MembershipError {
    if error.forward_to_leader().is_some() {
        return MembershipError::NotLeader;
    }
    MembershipError::Refused(error.to_string())
}
