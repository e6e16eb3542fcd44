//! Settings of the Raft node, and the errors that prevent its start.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::wal::recover::LogError;
use super::wal::segment::SEGMENT_BYTES;
use platformd_base::transport::Security;

/// Advice in errors about an unusable data directory.
pub(super) const REPLACE_MEMBER: &str = "move the data directory away, start the master with an empty one, \
                                         then run 'platformd members replace'";

/// Does not depend on [`RaftTiming`], so masters with different timeouts keep one leader.
const HEARTBEAT: Duration = Duration::from_millis(100);

/// How patient masters are with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTiming {
    /// A follower without heartbeats starts an election after a random time between this and twice as long.
    pub election_timeout: Duration,
}

impl RaftTiming {
    /// How long an acknowledgement of the quorum is valid, and so the longest useful wait for a reply. It covers two
    /// heartbeats, each of which waits for a round trip and up to two syncs.
    pub(super) fn lease(self) -> Duration {
        self.election_timeout * 2
    }
}

/// As in etcd.
impl Default for RaftTiming {
    fn default() -> Self {
        Self { election_timeout: Duration::from_secs(1) }
    }
}

#[derive(Clone, Debug)]
pub struct RaftSettings {
    /// Each master needs a directory of its own.
    pub data_dir: PathBuf,
    /// Cluster addresses of all masters, as `--masters` lists them. They include this master's
    /// address, unless it joins an existing cluster. Empty for a single master.
    pub masters: Vec<String>,
    /// Whether this master never creates a cluster, and asks the leader to admit it instead. See [`Self::joining`].
    pub is_joining: bool,
    /// Address at which masters and agents reach this master.
    pub advertise_cluster: String,
    /// Address at which clients reach this master.
    pub advertise_http: String,
    pub advertise_https: Option<String>,
    pub security: Security,
    pub timing: RaftTiming,
    /// Log entries between two snapshots.
    pub snapshot_every: u64,
    /// Log entries that stay in the log although a snapshot contains them, so that slow followers can
    /// catch up without a snapshot.
    pub trailing_log_entries: u64,
    pub segment_bytes: u64,
}

impl RaftSettings {
    pub fn new(
        data_dir: PathBuf,
        masters: Vec<String>,
        advertise_cluster: String,
        advertise_http: String,
    ) -> Self {
        Self {
            data_dir,
            masters,
            is_joining: false,
            advertise_cluster,
            advertise_http,
            advertise_https: None,
            security: Security::off(),
            timing: RaftTiming::default(),
            snapshot_every: 50_000,
            trailing_log_entries: 10_000,
            segment_bytes: SEGMENT_BYTES,
        }
    }

    /// For a master that finds a running cluster at `masters`.
    #[must_use]
    pub fn joining(self, masters: Vec<String>) -> Self {
        Self { masters, is_joining: true, ..self }
    }

    pub(super) fn is_single_master(&self) -> bool {
        !self.is_joining && self.masters.iter().all(|address| *address == self.advertise_cluster)
    }

    pub(super) fn openraft_config(&self) -> Result<Config, StartError> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let config = Config {
            cluster_name: "platformd".into(),
            heartbeat_interval: millis(HEARTBEAT),
            election_timeout_min: millis(self.timing.election_timeout),
            election_timeout_max: millis(self.timing.lease()),
            // A follower whose disk has lost the end of its log gets those entries again.
            allow_log_reversion: Some(true),
            enable_pre_vote: Some(true),
            // A leader that restarts would call an election at once, without a pre-vote, and depose its successor.
            enable_leader_restore: Some(false),
            max_payload_entries: 1024,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.trailing_log_entries,
            // How far a new member may lag when it counts as having caught up.
            replication_lag_threshold: self.trailing_log_entries.max(1),
            purge_batch_size: self.trailing_log_entries.clamp(1, 4096),
            backoff: Some("50ms 100ms ...500ms".into()),
            // Enough for a snapshot of a million tasks over a 1 Gbit/s link.
            install_snapshot_timeout: 60_000,
            ..Config::default()
        };
        config.validate().map_err(|error| StartError::Timing(error.to_string()))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "data directory '{}' is in use by another platformd; stop it, or pass another --data-dir",
        dir.display()
    )]
    InUse { dir: PathBuf },
    #[error("cannot use data directory '{}': {source}; check its owner, mode and free space", dir.display())]
    DataDir { dir: PathBuf, source: io::Error },
    #[error(
        "cannot read the id of this master from '{}': {reason}; restore the file from a backup, or {advice}",
        path.display(),
        advice = REPLACE_MEMBER
    )]
    Identity { path: PathBuf, reason: String },
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("cannot load the latest snapshot in '{}': {source}; {advice}", dir.display(), advice = REPLACE_MEMBER)]
    Snapshot { dir: PathBuf, source: io::Error },
    #[error(transparent)]
    TooNew(super::TooNew),
    #[error(transparent)]
    OlderPeer(super::OlderPeer),
    #[error(transparent)]
    Superseded(super::Superseded),
    #[error("invalid election timing: {0}")]
    Timing(String),
    #[error("cannot start raft: {0}")]
    Raft(String),
}
