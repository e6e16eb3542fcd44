//! Applies committed log entries to the cluster state and publishes the result.

use std::io;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use futures_util::{Stream, TryStreamExt};
use openraft::OptionalSend;
use openraft::RaftSnapshotBuilder;
use openraft::alias::SnapshotOf;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use tokio::sync::watch;

use super::disk_space::DiskSpace;
use super::level::TooNew;
use super::records::SnapshotMetaRecord;
use super::snapshots::{self, SnapshotFile, Snapshots};
use super::types::{Entry, LogId, Payload, SnapshotMeta, StoredMembership, TypeConfig};
use platformd_base::env;
use platformd_base::store::View;
use platformd_core::state::{Applied, ClusterState, Command, LogEntry, apply, codec};

/// Maximum number of entries between two published views, so that readers see progress during a long
/// replay.
const ENTRIES_PER_VIEW_MAX: usize = 1024;

/// Number of changes after which `apply` yields, so that large entries do not delay heartbeats. Applying
/// them takes about a millisecond.
const CHANGES_PER_YIELD_MAX: usize = 512;

/// The latest state for readers, and its log index.
#[derive(Default)]
pub(crate) struct PublishedState {
    view: ArcSwap<ClusterState>,
    applied: watch::Sender<u64>,
    /// openraft keeps only the text of an error.
    too_new: OnceLock<TooNew>,
}

impl PublishedState {
    pub(crate) fn view(&self) -> View {
        self.view.load_full()
    }

    /// Changes with every new view.
    pub(crate) fn applied_index(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Why no more entries can be applied, if the reason is a newer release.
    pub(crate) fn too_new(&self) -> Option<TooNew> {
        self.too_new.get().cloned()
    }

    fn record_too_new(&self, too_new: TooNew) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self.too_new.get_or_init(|| too_new).clone())
    }

    fn publish(&self, state: &ClusterState) {
        self.view.store(Arc::new(state.clone()));
        self.applied.send_replace(state.index);
    }
}

pub(crate) struct StateMachine {
    state: ClusterState,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    published: Arc<PublishedState>,
    snapshots: Snapshots,
    /// `None` if snapshots never wait for space.
    disk: Option<DiskSpace>,
}

impl StateMachine {
    /// Loads the latest snapshot.
    ///
    /// # Errors
    /// The snapshot cannot be read. An older snapshot cannot replace it, because the log entries after that one
    /// may be purged.
    pub(crate) fn open(snapshots: Snapshots, published: Arc<PublishedState>) -> io::Result<Self> {
        let mut machine = Self {
            state: ClusterState::default(),
            last_applied: None,
            membership: StoredMembership::default(),
            published,
            snapshots,
            disk: None,
        };
        if let Some(path) = machine.snapshots.latest()? {
            let (meta, state) = snapshots::read(&path)?;
            machine.replace(meta, state);
        }
        Ok(machine)
    }

    pub(crate) fn membership(&self) -> &StoredMembership {
        &self.membership
    }

    pub(crate) fn with_disk(self, disk: DiskSpace) -> Self {
        Self { disk: Some(disk), ..self }
    }

    fn replace(&mut self, meta: SnapshotMetaRecord, state: ClusterState) {
        let meta = SnapshotMeta::from(meta);
        self.state = state;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership;
        self.published.publish(&self.state);
    }

    /// Applies one entry. An entry without commands only advances the index.
    pub(super) fn apply_entry(&mut self, entry: &Entry) -> io::Result<Applied> {
        let id = entry.log_id;
        let no_commands = |state: &ClusterState| LogEntry { at: state.now, commands: Vec::new() };
        let content = match &entry.payload {
            Payload::Normal(proposal) => decode_entry(id.index, &proposal.0)
                .map_err(|too_new| self.published.record_too_new(too_new))?,
            Payload::Blank => no_commands(&self.state),
            Payload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(id), membership.clone());
                no_commands(&self.state)
            }
        };
        self.last_applied = Some(id);
        // Entry 0 holds the first membership, and an empty state has index 0 already.
        if id.index == 0 {
            return Ok(Applied::default());
        }
        Ok(apply(&mut self.state, id.index, &content))
    }

    /// Publishes the state, then reports the outcome of `proposals`, which it contains.
    fn publish(&self, proposals: &mut Vec<(ApplyResponder<TypeConfig>, Applied)>) {
        self.published.publish(&self.state);
        for (responder, applied) in proposals.drain(..) {
            responder.send(applied);
        }
    }
}

/// The log has verified the checksum, so an entry that cannot be decoded is from a newer release.
pub(super) fn decode_entry(index: u64, bytes: &[u8]) -> Result<LogEntry, TooNew> {
    let what = || format!("log entry {index}");
    let entry: LogEntry = codec::decode_entry(bytes).map_err(|error| {
        // The rest of the message lists all known commands.
        let why = error.source.to_string().split(", expected").next().unwrap_or_default().to_owned();
        TooNew { what: what(), why }
    })?;
    for command in &entry.commands {
        if let Command::RaiseLevel { level } = command {
            TooNew::check(what, *level)?;
        }
    }
    Ok(entry)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut proposals = Vec::new();
        let (mut unpublished, mut changes) = (0, 0);
        while let Some((entry, responder)) = entries.try_next().await? {
            if changes > CHANGES_PER_YIELD_MAX {
                changes = 0;
                tokio::task::yield_now().await;
            }
            match self.apply_entry(&entry) {
                Ok(applied) => {
                    changes += applied.events.len();
                    proposals.extend(responder.map(|responder| (responder, applied)));
                }
                Err(error) => {
                    self.publish(&mut proposals);
                    return Err(error);
                }
            }
            unpublished += 1;
            if unpublished == ENTRIES_PER_VIEW_MAX {
                self.publish(&mut proposals);
                unpublished = 0;
            }
        }
        self.publish(&mut proposals);
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        let has_room = self.disk.as_ref().is_none_or(DiskSpace::has_room_for_snapshot);
        if force || has_room { Some(self.get_snapshot_builder().await) } else { None }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            meta: SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() },
            state: self.state.clone(),
            snapshots: self.snapshots.clone(),
        }
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, file: SnapshotFile) -> io::Result<()> {
        let snapshots = self.snapshots.clone();
        let read = move || -> io::Result<_> {
            let (meta, state) = snapshots::read(&file.path)?;
            snapshots.publish(&file.path, &meta)?;
            Ok((meta, state))
        };
        let (meta, state) = env::blocking(read).await.map_err(|error| match error.downcast::<TooNew>() {
            Ok(too_new) => self.published.record_too_new(too_new),
            Err(error) => error,
        })?;
        self.replace(meta, state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>> {
        let Some(path) = self.snapshots.latest()? else { return Ok(None) };
        let meta = snapshots::read_meta(&path)?.into();
        Ok(Some(SnapshotOf::<TypeConfig, _> { meta, snapshot: SnapshotFile { path } }))
    }
}

pub(crate) struct SnapshotBuilder {
    meta: SnapshotMeta,
    state: ClusterState,
    snapshots: Snapshots,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, SnapshotFile>> {
        let (state, snapshots) = (self.state.clone(), self.snapshots.clone());
        let record = SnapshotMetaRecord::from(&self.meta);
        let path = env::blocking(move || snapshots.write(&record, &state)).await?;
        Ok(SnapshotOf::<TypeConfig, _> { meta: self.meta.clone(), snapshot: SnapshotFile { path } })
    }
}
