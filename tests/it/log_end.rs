//! A single master whose log has lost its end does not start.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use platformd::domain::{ClusterId, Timestamp};
use platformd::env::ManualClock;
use platformd::raft::backup::Survivor;
use platformd::raft::{self, RaftHandle, RaftSettings, StartError};
use platformd::state::Command;
use platformd::store::StateStore;
use platformd::testkit::an_agent;

/// Nothing listens: a single master connects to nobody.
const ADDRESS: &str = "127.0.0.1:0";
const AGENTS: usize = 40;
const NOW: Timestamp = Timestamp::from_millis(1_767_225_600_000);

async fn start(dir: &Path) -> Result<RaftHandle, StartError> {
    let mut settings = RaftSettings::new(dir.to_owned(), vec![ADDRESS.into()], ADDRESS.into(), "http".into());
    settings.segment_bytes = 4096;
    let raft = raft::start(settings, Arc::new(ManualClock::at(1_767_225_600_000))).await?;
    let mut leadership = raft.store().leadership();
    let elected = tokio::time::timeout(Duration::from_secs(60), leadership.wait_for(|it| it.is_leader));
    elected.await.unwrap().unwrap();
    if raft.store().consistent_snapshot().await.unwrap().cluster.is_none() {
        let initialize = Command::InitializeCluster { cluster: ClusterId::new("c"), epoch: 1 };
        raft.store().propose(vec![initialize], None).await.unwrap();
    }
    Ok(raft)
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = files.filter(|file| file.extension().is_some_and(|it| it == "wal")).collect();
    segments.sort();
    segments
}

async fn count_agents(dir: &Path) -> usize {
    let raft = start(dir).await.unwrap();
    let count = raft.store().consistent_snapshot().await.unwrap().agents.len();
    raft.shutdown().await;
    count
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_to_start_without_the_last_segments() {
    let dir = tempfile::tempdir().unwrap();
    let raft = start(dir.path()).await.unwrap();
    for n in 0..AGENTS {
        raft.store().propose(vec![an_agent(&format!("a{n}")).register()], None).await.unwrap();
    }
    raft.shutdown().await;
    // The next start adds the marker to the log of an older release.
    let marker = dir.path().join("log/last-segment");
    fs::remove_file(&marker).unwrap();
    assert_eq!(count_agents(dir.path()).await, AGENTS);

    let all = segments(dir.path());
    assert!(all.len() > 2, "{all:?}");
    let last = all.last().unwrap();
    let expect_refusal = async || {
        let Err(error) = start(dir.path()).await else { panic!("the master started") };
        let Err(recovery) = Survivor::open(dir.path()) else { panic!("the loss is not shown") };
        for text in [error.to_string(), recovery.to_string()] {
            let parts = ["the end of the log is lost", last.to_str().unwrap(), marker.to_str().unwrap()];
            assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        }
    };
    fs::write(last, "").unwrap();
    expect_refusal().await;
    for segment in all.iter().rev().take(2) {
        fs::remove_file(segment).unwrap();
        expect_refusal().await;
    }
    fs::remove_file(&marker).unwrap();
    Survivor::open(dir.path()).unwrap().recover(NOW).unwrap();
    assert!((1..AGENTS).contains(&count_agents(dir.path()).await));
}

async fn register(dir: &Path, agent: &str) {
    let raft = start(dir).await.unwrap();
    raft.store().propose(vec![an_agent(agent).register()], None).await.unwrap();
    raft.shutdown().await;
}

/// Returns the last segment, and where the name of `agent` begins in it.
fn find_entry(dir: &Path, agent: &str) -> (PathBuf, Vec<u8>, usize) {
    let last = segments(dir).pop().unwrap();
    let bytes = fs::read(&last).unwrap();
    let at = bytes.windows(agent.len()).position(|it| it == agent.as_bytes()).unwrap();
    (last, bytes, at)
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_to_start_without_an_acknowledged_change_until_it_is_recovered() {
    let dir = tempfile::tempdir().unwrap();
    register(dir.path(), "kept").await;
    let earlier = fs::read(segments(dir.path()).pop().unwrap()).unwrap();
    register(dir.path(), "acknowledged").await;
    let (last, whole, at) = find_entry(dir.path(), "acknowledged");
    let zeroed = [&whole[..at], &vec![0; whole.len() - at]].concat();
    for damaged in [earlier, zeroed, whole[..at].to_vec()] {
        fs::write(&last, &damaged).unwrap();
        for _ in 0..2 {
            let Err(error) = start(dir.path()).await else { panic!("the master started") };
            let (text, parts) = (error.to_string(), [last.to_str().unwrap(), "'platformd recover'"]);
            assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        }
        assert!(Survivor::open(dir.path()).unwrap().contents.damage.is_some());
        assert_eq!(fs::read(&last).unwrap(), damaged, "a refusal changes nothing");
    }
    Survivor::open(dir.path()).unwrap().recover(NOW).unwrap();
    assert_eq!(count_agents(dir.path()).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_after_a_crash_in_a_write_that_was_not_acknowledged() {
    for is_marker_torn in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        register(dir.path(), "kept").await;
        let marker = dir.path().join("log/synced-end");
        let mut before_the_write = fs::read(&marker).unwrap();
        register(dir.path(), "interrupted").await;
        let (last, whole, at) = find_entry(dir.path(), "interrupted");
        fs::write(last, &whole[..at]).unwrap();
        if is_marker_torn {
            before_the_write[20] = b'f';
        }
        fs::write(marker, before_the_write).unwrap();
        assert_eq!([count_agents(dir.path()).await, count_agents(dir.path()).await], [1, 1]);
    }
}
