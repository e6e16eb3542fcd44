//! Implements traits of `api` with types of `raft` and `controllers`, which `api` must not depend on.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use crate::api::{self, ReplaceError, ReplaceOutcome};
use crate::controllers::{AgentEligibility, MemberLevels};
use crate::dispatcher::{MasterAddresses, MasterUrls, Proxies, Pulls};
use crate::domain::{AgentId, FileContent, Level, TaskId};
use crate::endpoints::{ClosedPort, Ingresses};
use crate::env;
use crate::image_store::Peer;
use crate::protocol::MasterAddress;
use crate::raft::{self, MasterNode, Membership, MembershipError, MembershipStatus, RaftHandle};
use crate::scheduler::IneligibleAgents;
use crate::service::status::KnownMaster;
use crate::state::ClusterState;
use crate::store::Master;

pub(super) struct Members(pub(super) Membership);

impl api::Members for Members {
    fn list(&self) -> BoxFuture<'_, Vec<api::Member>> {
        Box::pin(async move {
            let members = self
                .0
                .members()
                .into_iter()
                .map(|member| (member.node, member.at, member.is_voter, member.entries_behind));
            let non_members = self.0.non_members().into_iter().map(|(node, at)| (node, at, false, None));
            let all: Vec<_> = members.chain(non_members).collect();
            let addresses: Vec<_> =
                all.iter().map(|(node, at, ..)| (*node, at.cluster_address.clone())).collect();
            let reachable = self.0.reachable(&addresses).await;
            let member =
                |(node, at, is_voter, entries_behind): (u64, MasterNode, bool, Option<u64>)| api::Member {
                    master: Master { node, http: at.http, https: at.https, cluster: at.cluster_address },
                    is_voter,
                    is_reachable: reachable.contains(&node),
                    entries_behind,
                    release: self.0.release(node).map(|release| (release.version, release.level)),
                    health: self.0.health(node),
                };
            all.into_iter().map(member).collect()
        })
    }

    fn replace(&self, old: u64, new: u64) -> BoxFuture<'_, Result<ReplaceOutcome, ReplaceError>> {
        Box::pin(async move {
            let replaced = self.0.replace_member(old, new).await;
            Ok(match replaced.map_err(|error| change_error("replace the master", &error))? {
                raft::ReplaceOutcome::Replaced => ReplaceOutcome::Replaced,
                raft::ReplaceOutcome::AlreadyReplaced => ReplaceOutcome::AlreadyReplaced,
            })
        })
    }

    fn add(&self, new: Vec<u64>) -> BoxFuture<'_, Result<(), ReplaceError>> {
        Box::pin(async move {
            self.0.add_members(&new).await.map_err(|error| change_error("add masters", &error))
        })
    }

    fn remove(&self, old: Vec<u64>) -> BoxFuture<'_, Result<(), ReplaceError>> {
        Box::pin(async move {
            self.0.remove_members(&old).await.map_err(|error| change_error("remove masters", &error))
        })
    }

    fn non_member_reason(&self) -> Option<String> {
        let reason = match self.0.membership_status() {
            MembershipStatus::Member | MembershipStatus::NoLeaderContact => return None,
            MembershipStatus::CatchingUp => {
                "This master is still copying the cluster's state from the leader. Use another master, or try \
                 again later."
            }
            MembershipStatus::NotAMember => {
                "This master is not a member of a cluster yet. It joins once all masters in --masters are \
                 running, or with 'platformd members add' or 'platformd members replace'. Use another master."
            }
            MembershipStatus::Replaced => {
                "This master was replaced or removed, and its state is outdated. Use another master. Stop this \
                 one, or add it again with 'platformd members add'."
            }
        };
        Some(reason.to_owned())
    }

    fn known(&self) -> Vec<KnownMaster> {
        let known = |raft::Member { node, at, is_reachable, .. }: raft::Member| KnownMaster {
            master: Master { node, http: at.http, https: at.https, cluster: at.cluster_address },
            is_reachable,
            health: self.0.health(node),
            report: self.0.report(node),
        };
        self.0.members().into_iter().map(known).collect()
    }

    fn awaited(&self) -> Vec<String> {
        self.0.awaited_masters()
    }

    fn clocks(&self) -> Vec<(String, crate::domain::Timestamp)> {
        self.0.clocks()
    }

    fn no_leader_reason(&self) -> Option<String> {
        (self.0.membership_status() == MembershipStatus::NoLeaderContact).then(|| {
            "This master has found no leader since it started. Check that a majority of masters runs and can \
             reach it; stale=true reads the state on this master's disk."
                .to_owned()
        })
    }
}

pub(super) fn peers(raft: &RaftHandle) -> impl Fn() -> Vec<Peer> + use<> {
    let (membership, own) = (raft.membership(), raft.node());
    let peer = |raft::Member { node, at, is_voter, .. }: raft::Member| Peer {
        master: Master { node, http: at.http, https: at.https, cluster: at.cluster_address },
        is_voter,
    };
    move || membership.members().into_iter().filter(|member| member.node != own).map(peer).collect()
}

fn change_error(action: &str, error: &MembershipError) -> ReplaceError {
    let message = format!("Cannot {action}: {error}.");
    match error {
        MembershipError::NotAMember(_) => ReplaceError::NotAMember(message),
        MembershipError::NotLeader | MembershipError::TimedOut(_) => ReplaceError::Unavailable(message),
        MembershipError::AlreadyAMember(_)
        | MembershipError::UnknownMaster(_)
        | MembershipError::Unreachable { .. }
        | MembershipError::OtherCluster(_)
        | MembershipError::TooOld { .. }
        | MembershipError::IsLeader(_)
        | MembershipError::LastMember
        | MembershipError::TooMany
        | MembershipError::NoMajority { .. }
        | MembershipError::Refused(_) => ReplaceError::Conflict(message),
    }
}

pub(super) struct Levels(pub(super) RaftHandle);

impl MemberLevels for Levels {
    fn common_level(&self) -> Option<Level> {
        self.0.membership().common_level()
    }

    fn has_https(&self) -> bool {
        self.0.membership().members().iter().any(|member| member.at.https.is_some())
    }

    fn keep_state_before(&self, level: Level) -> BoxFuture<'_, io::Result<PathBuf>> {
        Box::pin(self.0.keep_state_before(level))
    }
}

/// The masters for the service catalog.
pub(super) fn master_addresses(raft: &RaftHandle) -> MasterAddresses {
    let membership = raft.membership();
    // Stays first while there is no leader, as in the copies of agents.
    let last_leader = AtomicU64::new(0);
    Arc::new(move || {
        let mut members = membership.members();
        if let Some(leader) = members.iter().find(|member| member.is_leader) {
            last_leader.store(leader.node, Ordering::Relaxed);
        }
        members.sort_by_key(|member| (member.node != last_leader.load(Ordering::Relaxed), member.node));
        let address = |member: raft::Member| {
            let (host, port) = member.at.cluster_address.rsplit_once(':')?;
            let (_, http_port) = member.at.http.rsplit_once(':')?;
            Some(MasterAddress {
                node: member.node,
                host: host.trim_matches(['[', ']']).to_owned(),
                port: port.parse().ok()?,
                http_port: http_port.parse().ok()?,
                is_reachable: member.is_reachable,
            })
        };
        members.into_iter().filter_map(address).collect()
    })
}

/// The URLs of the masters' API, for tasks.
pub(super) fn master_urls(raft: &RaftHandle) -> MasterUrls {
    let membership = raft.membership();
    let url = |raft::Member { node, at, .. }: raft::Member| {
        Master { node, http: at.http, https: at.https, cluster: at.cluster_address }.url()
    };
    MasterUrls::new(move || membership.members().into_iter().map(url).collect())
}

pub(super) struct FrameworkAgents {
    pub(super) eligibility: AgentEligibility,
    pub(super) sessions: Arc<crate::dispatcher::Sessions>,
}

impl crate::frameworks::FrameworkAgents for FrameworkAgents {
    fn ineligible_agents(&self, state: &ClusterState) -> IneligibleAgents {
        self.eligibility.ineligible_agents(state)
    }

    fn send_to_executor(&self, agent: &AgentId, executor: TaskId, data: FileContent) {
        self.sessions.send_to_executor(agent, executor, data);
    }

    fn executor_messages(&self) -> BoxFuture<'_, Vec<(TaskId, FileContent)>> {
        Box::pin(async { self.sessions.from_executors.next().await.into() })
    }
}

pub(super) struct StepDown {
    pub(super) raft: RaftHandle,
    pub(super) runtime: Option<Handle>,
}

impl api::StepDown for StepDown {
    fn step_down(&self) {
        let raft = self.raft.clone();
        let transfer = async move {
            if !raft.transfer_leadership().await {
                tracing::warn!("no other master took over leadership");
            }
        };
        match &self.runtime {
            Some(runtime) => drop(runtime.spawn(transfer)),
            None => drop(env::spawn(transfer)),
        }
    }
}

pub(super) struct AvailabilitySource {
    pub(super) eligibility: AgentEligibility,
    pub(super) proxies: Arc<Proxies>,
    pub(super) pulls: Arc<Pulls>,
    pub(super) revoked_key_calls: Arc<crate::dispatcher::RevokedKeyCalls>,
}

impl api::AvailabilitySource for AvailabilitySource {
    fn ineligible_agents(&self, state: &ClusterState) -> IneligibleAgents {
        self.eligibility.ineligible_agents(state)
    }

    fn closed_ports(&self) -> Vec<(AgentId, ClosedPort)> {
        self.proxies.closed_ports()
    }

    fn ingresses(&self, state: &ClusterState) -> Ingresses {
        Ingresses {
            reports: self.proxies.ingresses(state),
            app_hosts: self.proxies.app_hosts(),
            password_problems: self.proxies.password_problems(),
        }
    }

    fn revoked_keys_in_use(&self) -> Vec<String> {
        self.revoked_key_calls.keys()
    }

    fn pulls(&self) -> Vec<crate::domain::PullProgress> {
        self.pulls.list()
    }

    fn agents_with_stale_routes(&self, state: &ClusterState, index: u64) -> Vec<AgentId> {
        self.proxies.agents_behind(state, index)
    }
}
