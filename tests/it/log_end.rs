//! A master whose log has lost its last segments does not start.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use platformd::env::ManualClock;
use platformd::raft::backup::Survivor;
use platformd::raft::{self, RaftHandle, RaftSettings, StartError};
use platformd::store::StateStore;
use platformd::testkit::an_agent;

/// Nothing listens: a single master connects to nobody.
const ADDRESS: &str = "127.0.0.1:0";
const AGENTS: usize = 40;

async fn start(dir: &Path) -> Result<RaftHandle, StartError> {
    let mut settings = RaftSettings::new(dir.to_owned(), vec![ADDRESS.into()], ADDRESS.into(), "http".into());
    settings.segment_bytes = 4096;
    let raft = raft::start(settings, Arc::new(ManualClock::at(1_767_225_600_000))).await?;
    let mut leadership = raft.store().leadership();
    let elected = tokio::time::timeout(Duration::from_secs(60), leadership.wait_for(|it| it.is_leader));
    elected.await.unwrap().unwrap();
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
    assert!((1..AGENTS).contains(&count_agents(dir.path()).await));
}
