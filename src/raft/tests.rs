//! Tests the log with openraft's storage suite, with simulated crashes and with corrupt files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::StorageError;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use tempfile::TempDir;

use super::data_dir;
use super::log_store::LogStore;
use super::records::{LogIdRecord, VoteRecord};
use super::snapshots::Snapshots;
use super::state_machine::{PublishedState, StateMachine};
use super::stats::Counters;
use super::types::{Entry, LogId, Payload, Proposal, TypeConfig, Vote};
use super::wal::recover::{LogError, recover};
use super::wal::segment::{self, SEGMENT_BYTES};
use platformd_base::env::fs;

struct TestStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for TestStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = TempDir::new().unwrap();
        let counters = Arc::new(Counters::default());
        let (log, files) = (dir.path().join("log"), dir.path().join("snapshots"));
        fs::create_dir_all(&log).unwrap();
        fs::create_dir_all(&files).unwrap();
        let snapshots = Snapshots::open(&files, Arc::clone(&counters)).unwrap();
        let machine = StateMachine::open(snapshots, Arc::new(PublishedState::default())).unwrap();
        let (log, _) = LogStore::open(&log, recover(&log).unwrap(), SEGMENT_BYTES, counters, None).unwrap();
        Ok((dir, log, machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn passes_openraft_storage_suite() {
    Suite::test_all(TestStoreBuilder).await.unwrap();
}

fn id(term: u64, index: u64) -> LogId {
    LogIdRecord { term, index }.into()
}

fn entry(term: u64, index: u64, bytes: &[u8]) -> Entry {
    Entry::new(id(term, index), Payload::Normal(Proposal(bytes.to_vec().into())))
}

fn vote(term: u64, node: u64) -> Vote {
    VoteRecord { term, node, committed: true }.into()
}

async fn append(log: &mut LogStore, entries: Vec<Entry>) {
    let (done, outcome) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::<TypeConfig>::signal(done)).await.unwrap();
    outcome.await.unwrap().unwrap();
}

struct LogDir {
    dir: TempDir,
    segment_bytes: u64,
}

impl LogDir {
    fn new(segment_bytes: u64) -> Self {
        Self { dir: TempDir::new().unwrap(), segment_bytes }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn try_open(&self) -> Result<LogStore, LogError> {
        let counters = Arc::new(Counters::default());
        LogStore::open(self.path(), recover(self.path())?, self.segment_bytes, counters, None)
            .map(|(log, _)| log)
    }

    /// Opens the log, runs `work` and closes the log.
    async fn with_log<T>(&self, work: impl AsyncFnOnce(&mut LogStore) -> T) -> T {
        let counters = Arc::new(Counters::default());
        let (mut log, closed) =
            LogStore::open(self.path(), recover(self.path()).unwrap(), self.segment_bytes, counters, None)
                .unwrap();
        let output = work(&mut log).await;
        drop(log);
        closed.await.unwrap();
        output
    }

    fn segments(&self) -> Vec<PathBuf> {
        segment::list(self.path()).unwrap().into_iter().map(|n| segment::path(self.path(), n)).collect()
    }
}

async fn indexes(log: &mut LogStore) -> Vec<u64> {
    let entries = log.get_log_reader().await.try_get_log_entries(..).await.unwrap();
    entries.iter().map(openraft::entry::RaftEntry::index).collect()
}

#[tokio::test]
async fn restores_vote_log_and_purge_after_reopen() {
    let dir = LogDir::new(SEGMENT_BYTES);
    dir.with_log(async |log| {
        log.save_vote(&vote(3, 7)).await.unwrap();
        append(log, (1..=9).map(|index| entry(3, index, b"abc")).collect()).await;
        log.truncate_after(Some(id(3, 8))).await.unwrap();
        log.purge(id(3, 2)).await.unwrap();
        log.save_committed(Some(id(3, 5))).await.unwrap();
    })
    .await;
    dir.with_log(async |log| {
        assert_eq!(log.get_log_reader().await.read_vote().await.unwrap(), Some(vote(3, 7)));
        assert_eq!(log.read_committed().await.unwrap(), Some(id(3, 5)));
        assert_eq!(indexes(log).await, [3, 4, 5, 6, 7, 8]);
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_purged_log_id, Some(id(3, 2)));
        assert_eq!(state.last_log_id, Some(id(3, 8)));
    })
    .await;
}

#[tokio::test]
async fn rotates_segments_and_deletes_purged_ones() {
    let dir = LogDir::new(4096);
    dir.with_log(async |log| {
        log.save_vote(&vote(1, 7)).await.unwrap();
        for index in 1..=40 {
            append(log, vec![entry(1, index, &[u8::try_from(index).unwrap(); 500])]).await;
        }
    })
    .await;
    let before = dir.segments().len();
    assert!(before > 5, "{before} segments");
    dir.with_log(async |log| {
        assert_eq!(indexes(log).await, (1..=40).collect::<Vec<_>>());
        log.purge(id(1, 30)).await.unwrap();
    })
    .await;
    assert!(dir.segments().len() < before / 2, "{} of {before} segments are left", dir.segments().len());
    dir.with_log(async |log| {
        assert_eq!(indexes(log).await, (31..=40).collect::<Vec<_>>());
        assert_eq!(log.get_log_reader().await.read_vote().await.unwrap(), Some(vote(1, 7)));
    })
    .await;
}

#[tokio::test]
async fn truncates_torn_record_and_continues_log() {
    let dir = LogDir::new(SEGMENT_BYTES);
    dir.with_log(async |log| append(log, vec![entry(1, 1, b"first")]).await).await;
    let path = dir.segments().pop().unwrap();
    let before = fs::read(&path).unwrap();
    dir.with_log(async |log| append(log, vec![entry(1, 2, b"second")]).await).await;
    let whole = fs::read(&path).unwrap();
    assert!(whole.len() > before.len());
    for len in before.len()..whole.len() {
        // Truncated, or padded with zeros as in a preallocated segment.
        for filler in [0, 4096] {
            let mut bytes = whole[..len].to_vec();
            bytes.resize(len + filler, 0);
            std::fs::write(&path, &bytes).unwrap();
            dir.with_log(async |log| {
                assert_eq!(indexes(log).await, [1], "cut at {len}");
                append(log, vec![entry(2, 2, b"again")]).await;
            })
            .await;
            dir.with_log(async |log| assert_eq!(indexes(log).await, [1, 2], "cut at {len}")).await;
        }
    }
}

#[tokio::test]
async fn refuses_to_open_corrupt_segment() {
    let dir = LogDir::new(2048);
    dir.with_log(async |log| {
        for index in 1..=20 {
            append(log, vec![entry(1, index, &[7; 300])]).await;
        }
    })
    .await;
    let first = dir.segments().remove(0);
    let whole = fs::read(&first).unwrap();
    for at in [0, 9, 60, whole.len() / 2] {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x40;
        std::fs::write(&first, &bytes).unwrap();
        let Err(error) = dir.try_open() else { panic!("opened with byte {at} flipped") };
        let text = error.to_string();
        assert!(text.contains(first.to_str().unwrap()) && text.contains("at byte"), "{text}");
        assert!(text.contains("members replace"), "{text}");
    }
    std::fs::write(&first, &whole).unwrap();
    std::fs::remove_file(&dir.segments()[1]).unwrap();
    let Err(error) = dir.try_open() else { panic!("opened with a segment missing") };
    assert!(error.to_string().contains("missing"), "{error}");
}

#[tokio::test]
async fn distinguishes_corruption_from_torn_write() {
    let dir = LogDir::new(SEGMENT_BYTES);
    let mut ends = Vec::new();
    for index in 1..=3 {
        dir.with_log(async |log| append(log, vec![entry(1, index, b"recorded")]).await).await;
        ends.push(fs::read(&dir.segments()[0]).unwrap().len());
    }
    let path = dir.segments().pop().unwrap();
    let whole = fs::read(&path).unwrap();
    for at in [8, 20, ends[0] - 1, ends[0], ends[1] - 1] {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        assert!(dir.try_open().is_err(), "opened with byte {at} of {ends:?} flipped");
    }
    let mut bytes = whole.clone();
    bytes[ends[2] - 1] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    dir.with_log(async |log| assert_eq!(indexes(log).await, [1, 2])).await;
}

#[tokio::test]
async fn keeps_vote_when_last_segment_lacks_header() {
    for header in [0, 4, 8, 12] {
        let dir = LogDir::new(2048);
        dir.with_log(async |log| {
            log.save_vote(&vote(4, 9)).await.unwrap();
            append(log, (1..=3).map(|index| entry(4, index, &[7; 300])).collect()).await;
        })
        .await;
        // A crash right after a rotation leaves the new segment with an incomplete header.
        let mut bytes = fs::read(&dir.segments()[0]).unwrap()[..header].to_vec();
        bytes.resize(2048, 0);
        std::fs::write(segment::path(dir.path(), 1), bytes).unwrap();
        dir.with_log(async |log| {
            append(log, vec![entry(4, 4, &[7; 300])]).await;
            log.purge(id(4, 3)).await.unwrap();
        })
        .await;
        assert_eq!(dir.segments().len(), 1, "the first segment was deleted");
        dir.with_log(async |log| {
            assert_eq!(log.get_log_reader().await.read_vote().await.unwrap(), Some(vote(4, 9)));
            assert_eq!(indexes(log).await, [4]);
        })
        .await;
    }
}

#[tokio::test]
async fn returns_error_for_unreadable_log_entry() {
    let (_dir, _log, mut machine) = TestStoreBuilder.build().await.unwrap();
    let error = machine.apply_entry(&entry(1, 1, b"unknown format")).unwrap_err().to_string();
    assert!(error.contains("log entry 1") && error.contains("newer release"), "{error}");
}

#[test]
fn locks_data_directory_and_keeps_node_id() {
    let dir = TempDir::new().unwrap();
    let first = data_dir::open(dir.path()).unwrap();
    let Err(error) = data_dir::open(dir.path()) else { panic!("opened twice") };
    assert!(error.to_string().contains("is in use"), "{error}");
    let node = first.node;
    drop(first);
    assert_eq!(data_dir::open(dir.path()).unwrap().node, node);
}

#[tokio::test]
async fn distinguishes_lost_log_from_new_log() {
    let dir = TempDir::new().unwrap();
    let open = || {
        let data_dir = data_dir::open(dir.path()).unwrap();
        let counters = Arc::new(Counters::default());
        let (log, closed) = LogStore::open(
            &data_dir.log,
            recover(&data_dir.log).unwrap(),
            SEGMENT_BYTES,
            counters,
            data_dir.lock,
        )
        .unwrap();
        (log.with_identity(data_dir.identity, &data_dir.log), closed)
    };
    let node = data_dir::open(dir.path()).unwrap().node;
    // Earlier versions wrote no `has_log`.
    std::fs::write(dir.path().join("identity.json"), format!(r#"{{"node":{node}}}"#)).unwrap();
    for _ in 0..2 {
        let (log, closed) = open();
        drop(log.unwrap());
        let _ = closed.await;
    }
    let (log, closed) = open();
    let mut log = log.unwrap();
    log.save_vote(&vote(1, node)).await.unwrap();
    drop(log);
    let _ = closed.await;
    let (log, closed) = open();
    drop(log.unwrap());
    let _ = closed.await;
    for segment in std::fs::read_dir(dir.path().join("log")).unwrap() {
        std::fs::write(segment.unwrap().path(), b"").unwrap();
    }
    for _ in 0..2 {
        let (log, closed) = open();
        let Err(error) = log else { panic!("opened a lost log as a new one") };
        assert!(error.to_string().contains("missing or empty"), "{error}");
        let _ = closed.await;
    }
    assert_eq!(data_dir::open(dir.path()).unwrap().node, node);
}

#[test]
fn largest_proposal_fits_into_one_message() {
    // A message to a follower holds the largest proposal and a batch of smaller ones.
    const { assert!(super::store::PROPOSAL_BYTES_MAX + (8 << 20) < platformd_base::transport::FRAME_BYTES_MAX) };
}
