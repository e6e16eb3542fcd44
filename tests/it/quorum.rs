//! Raft with real sockets and disks: several masters within this process.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use platformd::env::SystemClock;
use platformd::raft::{self, MembershipError, MembershipStatus, RaftHandle, RaftSettings, ReplaceOutcome};
use platformd::state::{Command, digest};
use platformd::store::{Leadership, ProposeError, ReadError, StateStore};
use platformd::testkit::an_agent;
use platformd::transport::{Purpose, Security};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// Enough for a busy machine.
const DEADLINE: Duration = Duration::from_secs(30);

/// Waits until `condition` holds.
#[track_caller]
fn eventually<'a>(what: &'a str, mut condition: impl FnMut() -> bool + 'a) -> impl Future<Output = ()> + 'a {
    let caller = std::panic::Location::caller();
    async move {
        let until = Instant::now() + DEADLINE;
        while !condition() {
            assert!(Instant::now() < until, "{caller}: timed out: {what}");
            sleep(Duration::from_millis(5)).await;
        }
    }
}

struct Master {
    raft: RaftHandle,
    address: String,
    serving: JoinSet<()>,
}

impl Master {
    async fn start(dir: &Path, listener: TcpListener, masters: &[String]) -> Self {
        Self::start_with(dir, listener, masters, |_| {}).await
    }

    async fn start_with(
        dir: &Path,
        listener: TcpListener,
        masters: &[String],
        change: impl FnOnce(&mut RaftSettings),
    ) -> Self {
        let address = listener.local_addr().unwrap().to_string();
        let http = format!("http-of-{address}");
        let mut settings = RaftSettings::new(dir.to_owned(), masters.to_vec(), address.clone(), http);
        change(&mut settings);
        let raft = raft::start(settings, Arc::new(SystemClock)).await.unwrap();
        let mut master = Self { raft, address, serving: JoinSet::new() };
        master.listen(listener);
        master
    }

    fn listen(&mut self, listener: TcpListener) {
        let raft = self.raft.clone();
        self.serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let raft = raft.clone();
                connections.spawn(async move {
                    if let Ok((connection, Purpose::Masters)) = Security::off().accept(stream).await {
                        let _ = raft.serve(connection).await;
                    }
                });
            }
        });
    }

    async fn stop(mut self) {
        self.serving.shutdown().await;
        self.raft.shutdown().await;
    }

    fn leadership(&self) -> Leadership {
        self.raft.store().leadership().borrow().clone()
    }

    fn is_leader(&self) -> bool {
        self.leadership().is_leader
    }

    fn agents(&self) -> usize {
        self.raft.store().snapshot().agents.len()
    }
}

/// Data directories of three masters.
struct DataDirs([TempDir; 3]);

impl DataDirs {
    fn new() -> Self {
        Self([(); 3].map(|()| TempDir::new().unwrap()))
    }

    /// Starts three masters on free ports.
    async fn start(&self) -> Vec<Master> {
        self.start_with(|_| {}).await
    }

    async fn start_with(&self, change: impl Fn(&mut RaftSettings)) -> Vec<Master> {
        let mut listeners = Vec::new();
        for _ in &self.0 {
            listeners.push(listen().await);
        }
        let addresses: Vec<String> =
            listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
        let mut masters = Vec::new();
        for (dir, listener) in self.0.iter().zip(listeners) {
            masters.push(Master::start_with(dir.path(), listener, &addresses, &change).await);
        }
        masters
    }
}

async fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

fn addresses(masters: &[Master]) -> Vec<String> {
    masters.iter().map(|master| master.address.clone()).collect()
}

fn register(name: &str) -> Vec<Command> {
    vec![an_agent(name).register()]
}

async fn leader(masters: &[Master]) -> usize {
    eventually("a master becomes leader", || masters.iter().any(Master::is_leader)).await;
    masters.iter().position(Master::is_leader).unwrap()
}

/// Registers an agent. Retries if the leader changes.
async fn write(masters: &[Master], name: &str) {
    let until = Instant::now() + DEADLINE;
    loop {
        let at = leader(masters).await;
        match masters[at].raft.store().propose(register(name), None).await {
            Ok(_) => return,
            Err(error) => assert!(Instant::now() < until, "{error}"),
        }
        sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until all masters have this number of agents, and compares their states.
async fn expect_same_state(masters: &[Master], agents: usize) {
    eventually("all masters have all agents", || masters.iter().all(|master| master.agents() == agents))
        .await;
    let index = masters.iter().map(|master| master.raft.store().snapshot().index).max().unwrap();
    eventually("all masters have applied the same index", || {
        masters.iter().all(|master| master.raft.store().snapshot().index >= index)
    })
    .await;
    let states: Vec<_> = masters.iter().map(|master| master.raft.store().snapshot()).collect();
    for pair in states.windows(2).filter(|pair| pair[0].index == pair[1].index) {
        assert_eq!(digest::digest(&pair[0]), digest::digest(&pair[1]), "at index {}", pair[0].index);
    }
}

async fn stop_all(masters: Vec<Master>) {
    for master in masters {
        master.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn single_master_leads_immediately_after_every_start() {
    let dir = TempDir::new().unwrap();
    // A master that waits for an election timeout misses the deadline.
    let slow_elections = |settings: &mut RaftSettings| {
        settings.timing.election_timeout = Duration::from_secs(60);
    };
    for run in 0..3 {
        let listener = listen().await;
        let address = listener.local_addr().unwrap().to_string();
        let started = Instant::now();
        let master = Master::start_with(dir.path(), listener, &[address], slow_elections).await;
        eventually("the master becomes leader", || master.is_leader()).await;
        println!("run {run}: leader after {:?}", started.elapsed());
        let applied = master.raft.store().propose(register(&format!("agent-{run}")), None).await.unwrap();
        assert_eq!(applied.index, master.raft.store().snapshot().index);
        assert_eq!(master.raft.store().consistent_snapshot().await.unwrap().agents.len(), run + 1);
        assert_eq!(master.leadership().leader.unwrap().http, format!("http-of-{}", master.address));
        master.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn single_master_does_not_reinitialize_without_log() {
    let dir = TempDir::new().unwrap();
    let listener = listen().await;
    let address = listener.local_addr().unwrap().to_string();
    let master = Master::start(dir.path(), listener, std::slice::from_ref(&address)).await;
    eventually("the master becomes leader", || master.is_leader()).await;
    master.raft.store().propose(register("agent"), None).await.unwrap();
    master.stop().await;
    for segment in std::fs::read_dir(dir.path().join("log")).unwrap() {
        std::fs::remove_file(segment.unwrap().path()).unwrap();
    }
    let settings =
        RaftSettings::new(dir.path().to_owned(), vec![address.clone()], address, "http".to_owned());
    let Err(error) = raft::start(settings, Arc::new(SystemClock)).await else {
        panic!("started without a log")
    };
    assert!(error.to_string().contains("missing or empty"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replicates_writes_and_continues_after_leader_loss() {
    let data_dirs = DataDirs::new();
    let mut masters = data_dirs.start().await;
    for n in 0..20 {
        write(&masters, &format!("agent-{n}")).await;
    }
    expect_same_state(&masters, 20).await;
    let at = leader(&masters).await;
    let old = masters[at].leadership();
    assert!(masters.iter().all(|master| master.leadership().leader == old.leader));
    masters.remove(at).stop().await;
    let since = Instant::now();
    write(&masters, "after").await;
    println!("first write {:?} after the leader stopped", since.elapsed());
    let at = leader(&masters).await;
    assert!(masters[at].leadership().term > old.term);
    expect_same_state(&masters, 21).await;
    stop_all(masters).await;
}

/// In its old term, the leader could reuse the index of an entry that its disk has lost.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_leader_needs_new_election() {
    let data_dirs = DataDirs::new();
    // The restart has to be faster than an election.
    let slow_elections = |settings: &mut RaftSettings| {
        settings.timing.election_timeout = Duration::from_millis(1_500);
    };
    let mut masters = data_dirs.start_with(slow_elections).await;
    write(&masters, "before").await;
    let at = leader(&masters).await;
    let (old, all) = (masters[at].leadership().term, addresses(&masters));
    let stopped = masters.remove(at);
    let address = stopped.address.clone();
    stopped.stop().await;
    let listener = TcpListener::bind(&address).await.unwrap();
    let restarted = Master::start_with(data_dirs.0[at].path(), listener, &all, slow_elections).await;
    masters.push(restarted);
    let at = leader(&masters).await;
    let new = masters[at].leadership().term;
    assert!(new > old, "term {new} after term {old}");
    write(&masters, "after").await;
    expect_same_state(&masters, 2).await;
    stop_all(masters).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_state_after_restart_on_new_ports() {
    let data_dirs = DataDirs::new();
    let masters = data_dirs.start().await;
    for n in 0..10 {
        write(&masters, &format!("agent-{n}")).await;
    }
    let before: Vec<u64> = masters.iter().map(|master| master.raft.node()).collect();
    stop_all(masters).await;
    let masters = data_dirs.start().await;
    write(&masters, "later").await;
    expect_same_state(&masters, 11).await;
    let after: Vec<u64> = masters.iter().map(|master| master.raft.node()).collect();
    assert_eq!(before, after);
    let at = leader(&masters).await;
    let reported = masters[at].leadership().leader.unwrap();
    assert_eq!((reported.node, reported.cluster), (after[at], masters[at].address.clone()));
    stop_all(masters).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_proposals_of_another_term() {
    let data_dirs = DataDirs::new();
    let masters = data_dirs.start().await;
    let at = leader(&masters).await;
    let store = masters[at].raft.store();
    let term = masters[at].leadership().term;
    assert_eq!(store.propose(register("old"), Some(term - 1)).await, Err(ProposeError::TermEnded));
    assert_eq!(store.propose(register("future"), Some(term + 1)).await, Err(ProposeError::TermEnded));
    store.propose(register("now"), Some(term)).await.unwrap();
    let follower = &masters[(at + 1) % 3];
    let follower = follower.raft.store();
    assert_eq!(follower.propose(register("no"), None).await, Err(ProposeError::NotLeader));
    assert_eq!(follower.propose(register("no"), Some(term)).await, Err(ProposeError::TermEnded));
    assert_eq!(follower.consistent_snapshot().await.err(), Some(ReadError::NotLeader));
    expect_same_state(&masters, 1).await;
    stop_all(masters).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_leadership_on_request() {
    let data_dirs = DataDirs::new();
    let masters = data_dirs.start().await;
    let at = leader(&masters).await;
    let since = Instant::now();
    assert!(masters[at].raft.transfer_leadership().await);
    eventually("another master becomes leader", || {
        masters.iter().enumerate().any(|(n, master)| n != at && master.is_leader())
    })
    .await;
    println!("transferred in {:?}", since.elapsed());
    assert!(!masters[at].is_leader());
    write(&masters, "after").await;
    stop_all(masters).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_steps_down_without_quorum() {
    let data_dirs = DataDirs::new();
    let mut masters = data_dirs.start().await;
    write(&masters, "before").await;
    let at = leader(&masters).await;
    let isolated = masters.remove(at);
    stop_all(masters).await;
    let since = Instant::now();
    eventually("the leader steps down", || !isolated.is_leader()).await;
    println!("stepped down {:?} after it lost its quorum", since.elapsed());
    let refused = timeout(Duration::from_secs(5), isolated.raft.store().consistent_snapshot()).await.unwrap();
    assert!(refused.is_err());
    sleep(Duration::from_millis(500)).await;
    assert!(!isolated.is_leader());
    isolated.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_master_reports_no_leader_until_election() {
    let data_dirs = DataDirs::new();
    let mut masters = data_dirs.start().await;
    write(&masters, "agent").await;
    let at = leader(&masters).await;
    let survivor = masters.remove((at + 1) % 3);
    eventually("it reports the leader", || survivor.leadership().leader.is_some()).await;
    let stopped = masters.remove(0);
    let (address, node) = (stopped.address.clone(), stopped.raft.node());
    let all = [addresses(&masters), vec![address.clone(), survivor.address.clone()]].concat();
    stopped.stop().await;
    stop_all(masters).await;
    eventually("it reports no leader", || survivor.leadership().leader.is_none()).await;
    let data_dir = data_dirs.0.iter().find(|dir| {
        let text = std::fs::read_to_string(dir.path().join("identity.json")).unwrap();
        text.contains(&node.to_string())
    });
    let listener = TcpListener::bind(&address).await.unwrap();
    let restarted = Master::start(data_dir.unwrap().path(), listener, &all).await;
    eventually("one of the two becomes leader", || {
        [&survivor, &restarted].iter().all(|master| master.leadership().leader.is_some())
    })
    .await;
    stop_all(vec![survivor, restarted]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_master_joins_only_after_member_replacement() {
    let data_dirs = DataDirs::new();
    let small_log = |settings: &mut RaftSettings| {
        settings.snapshot_every = 20;
        settings.trailing_log_entries = 5;
        settings.segment_bytes = 8192;
    };
    let mut masters = data_dirs.start_with(small_log).await;
    for n in 0..60 {
        write(&masters, &format!("agent-{n}")).await;
    }
    // Wipe a follower and start it at the same address.
    let at = (leader(&masters).await + 1) % 3;
    let lost = masters.remove(at);
    let (old, address) = (lost.raft.node(), lost.address.clone());
    lost.stop().await;
    let all: Vec<String> =
        masters.iter().map(|master| master.address.clone()).chain([address.clone()]).collect();
    let empty = TempDir::new().unwrap();
    let listener = TcpListener::bind(&address).await.unwrap();
    let wiped = Master::start_with(empty.path(), listener, &all, small_log).await;
    let new = wiped.raft.node();
    assert_ne!(old, new);
    let at = leader(&masters).await;
    let members = masters[at].raft.membership();
    eventually("the leader lists the wiped master", || {
        members.non_members().iter().any(|(node, _)| *node == new)
    })
    .await;
    for n in 60..70 {
        write(&masters, &format!("agent-{n}")).await;
    }
    assert_eq!(wiped.agents(), 0, "it has received log entries");
    eventually("it reports the leader", || {
        let Leadership { is_leader, leader, .. } = wiped.leadership();
        !is_leader && leader.is_some_and(|leader| masters.iter().any(|one| one.raft.node() == leader.node))
    })
    .await;
    let wiped_membership = wiped.raft.membership();
    assert_eq!(wiped_membership.membership_status(), MembershipStatus::NotAMember);
    assert_eq!(masters[0].raft.membership().membership_status(), MembershipStatus::Member);

    let at = leader(&masters).await;
    let members = masters[at].raft.membership();
    let own = masters[at].raft.node();
    assert_eq!(members.replace_member(12345, new).await, Err(MembershipError::NotAMember(12345)));
    assert_eq!(members.replace_member(old, 12345).await, Err(MembershipError::UnknownMaster(12345)));
    assert_eq!(members.replace_member(own, new).await, Err(MembershipError::IsLeader(own)));
    assert_eq!(members.replace_member(old, own).await, Err(MembershipError::AlreadyAMember(own)));
    let follower = masters[(at + 1) % 2].raft.membership();
    assert_eq!(follower.replace_member(old, new).await, Err(MembershipError::NotLeader));

    assert_eq!(members.replace_member(old, new).await, Ok(ReplaceOutcome::Replaced));
    assert_eq!(members.replace_member(old, new).await, Ok(ReplaceOutcome::AlreadyReplaced));
    masters.push(wiped);
    eventually("the new master has the state", || {
        wiped_membership.membership_status() == MembershipStatus::Member
    })
    .await;
    let now: Vec<u64> =
        members.members().iter().filter(|member| member.is_voter).map(|member| member.node).collect();
    assert_eq!(now.len(), 3);
    assert!(now.contains(&new) && !now.contains(&old), "{now:?}");
    expect_same_state(&masters, 70).await;
    let files = std::fs::read_dir(empty.path().join("snapshots")).unwrap().count();
    assert!(files > 0, "it has received a snapshot");
    // The new master is part of the quorum.
    masters.remove(0).stop().await;
    write(&masters, "after").await;
    expect_same_state(&masters, 71).await;
    stop_all(masters).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adds_and_removes_voters() {
    let data_dirs = DataDirs::new();
    let mut masters = data_dirs.start().await;
    write(&masters, "before").await;
    let all = addresses(&masters);
    let dir = TempDir::new().unwrap();
    let fourth = Master::start(dir.path(), listen().await, &all).await;
    let new = fourth.raft.node();
    let at = leader(&masters).await;
    let members = masters[at].raft.membership();
    eventually("the leader lists the new master", || {
        members.non_members().iter().any(|(node, _)| *node == new)
    })
    .await;
    members.add_members(&[new]).await.unwrap();
    masters.push(fourth);
    let leaving = (at + 1) % 3;
    let old = masters[leaving].raft.node();
    members.remove_members(&[old]).await.unwrap();
    masters.remove(leaving).stop().await;
    assert_eq!(members.members().len(), 3);
    write(&masters, "after").await;
    expect_same_state(&masters, 2).await;
    stop_all(masters).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_state_from_snapshot_and_purged_log() {
    let data_dirs = DataDirs::new();
    let small_log = |settings: &mut RaftSettings| {
        settings.snapshot_every = 10;
        settings.trailing_log_entries = 2;
        settings.segment_bytes = 4096;
    };
    let masters = data_dirs.start_with(small_log).await;
    for n in 0..50 {
        write(&masters, &format!("agent-{n}")).await;
    }
    expect_same_state(&masters, 50).await;
    let at = leader(&masters).await;
    let stats = masters[at].raft.stats();
    assert!(stats.snapshots > 0 && stats.snapshot_bytes > 0, "{stats:?}");
    assert!(stats.log_entries < 50 && stats.last_index >= 50, "{stats:?}");
    assert!(stats.fsync_buckets.iter().sum::<u64>() > 0, "{stats:?}");
    stop_all(masters).await;
    let masters = data_dirs.start_with(small_log).await;
    expect_same_state(&masters, 50).await;
    write(&masters, "after").await;
    expect_same_state(&masters, 51).await;
    stop_all(masters).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_of_the_leader_starts_an_election_without_a_timeout() {
    let data_dirs = DataDirs::new();
    let patient = |settings: &mut RaftSettings| settings.timing.election_timeout = DEADLINE * 2;
    let mut masters = data_dirs.start_with(patient).await;
    write(&masters, "before").await;
    expect_same_state(&masters, 1).await;
    let at = leader(&masters).await;
    // Heartbeats have their own connections, which follow the first entries.
    masters[at].raft.store().consistent_snapshot().await.unwrap();
    masters.remove(at).stop().await;
    write(&masters, "after").await;
    stop_all(masters).await;
}
