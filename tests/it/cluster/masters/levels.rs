//! The level of a cluster: when it rises, the way back, and data of a newer release.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use platformd::domain::{Level, Timestamp};
use platformd::env::ManualClock;
use platformd::raft::{self, RaftSettings};
use platformd::state::{self, LogEntry, codec};
use platformd::store::StateStore as _;
use platformd::transport::Security;
use serde_json::json;
use tempfile::TempDir;

use crate::cluster::harness::{Cluster, Process, eventually, get};
use crate::spawned::free_addresses;

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-rT").args([from, to]).status().unwrap().success());
}

/// The data directory of a single master of `a0f98b4`, with 20 agents.
fn directory_of_level_0() -> TempDir {
    let dir = TempDir::new().unwrap();
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/golden/log/data-1"), dir.path());
    dir
}

/// Returns the master and the address of its API.
fn start_master(dir: &Path) -> (Process, String) {
    let [http, cluster] = <[String; 2]>::try_from(free_addresses(2)).unwrap();
    let dir = dir.to_str().unwrap();
    (
        Process::start(&[
            "master",
            "--data-dir",
            dir,
            "--http",
            &http,
            "--cluster",
            &cluster,
            "--dns",
            "off",
        ]),
        http,
    )
}

fn latest_snapshot(dir: &Path) -> PathBuf {
    std::fs::read_dir(dir.join("snapshots")).unwrap().map(|entry| entry.unwrap().path()).max().unwrap()
}

/// Runs Raft without controllers on `dir`, and proposes `command`.
fn propose(dir: &Path, command: state::Command) {
    let address = "127.0.0.1:1".to_owned();
    let settings = RaftSettings::new(dir.to_owned(), Vec::new(), address.clone(), address);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let raft = raft::start(settings, Arc::new(ManualClock::at(1_767_225_600_000))).await.unwrap();
        raft.store().leadership().wait_for(|now| now.is_leader).await.unwrap();
        // Fails if this release cannot apply the command.
        let _ = raft.store().propose(vec![command], None).await;
        raft.shutdown().await;
    });
}

#[track_caller]
fn expect_advice_to_upgrade(dir: &Path, what: &str) {
    let (mut master, _) = start_master(dir);
    let (code, text) = (master.wait().code(), master.text());
    let error = text.lines().find(|line| line.starts_with("error: ")).unwrap_or_default();
    assert!(error.contains(what) && error.contains("needs a newer release"), "{text}");
    assert!(!error.contains("disk") && !error.contains("members replace"), "{error}");
    assert_eq!(code, Some(3));
}

#[test]
fn starts_new_cluster_at_latest_level() {
    let cluster = Cluster::start(3, 1, "process");
    eventually("the cluster, its masters and its agent have the latest level", || {
        let (members, agents) = (cluster.ask("/v1/members")?.json(), cluster.ask("/v1/agents")?.json());
        let machines = members["members"].as_array()?.iter().chain(agents["agents"].as_array()?);
        let latest = machines
            .filter(|it| it["level"] == Level::LATEST.0 && it["version"] == env!("CARGO_PKG_VERSION"));
        (members["level"] == Level::LATEST.0 && latest.count() == 4).then_some(())
    });
}

#[test]
fn keeps_state_in_previous_format_before_raising_level() {
    let dir = directory_of_level_0();
    let cluster = platformd::domain::ClusterId::new("c");
    propose(dir.path(), state::Command::InitializeCluster { cluster, epoch: 1 });
    let (mut master, api) = start_master(dir.path());
    eventually("the level rises", || {
        (get(&api, "/v1/members")?.json()["level"] == Level::LATEST.0).then_some(())
    });
    master.kill();

    let before = |level: Level| dir.path().join(format!("before-level-{level}"));
    assert!(std::fs::read(latest_snapshot(&before(Level::LATEST))).unwrap().starts_with(b"PDSNP009"));
    let kept = before(Level::MIN);
    assert!(std::fs::read(latest_snapshot(&kept)).unwrap().starts_with(b"PDSNP002"));
    for name in ["log", "snapshots"] {
        std::fs::remove_dir_all(dir.path().join(name)).unwrap();
        copy(&kept.join(name), &dir.path().join(name));
    }
    let (_master, api) = start_master(dir.path());
    let agents = eventually("the copy is served", || get(&api, "/v1/agents").filter(|it| it.status == 200));
    assert_eq!(agents.json()["agents"].as_array().unwrap().len(), 20);
}

/// Answers as a master of 0.3.0, until the runtime is dropped. Returns its cluster address.
fn serve_as_old_master(runtime: &tokio::runtime::Runtime) -> String {
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let info = json!({
        "node": 7, "at": {"cluster": address, "http": ""}, "empty": false, "members": {},
        "release": {"version": "0.3.0", "level": 6},
    });
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok((mut connection, _)) = Security::off().accept(stream).await else { continue };
            let _ = connection.receive::<serde::de::IgnoredAny>().await;
            let _ = connection.send(&json!({"number": 0, "reply": {"PeerInfo": info}})).await;
        }
    });
    address
}

#[test]
fn refuses_to_start_beside_a_master_that_is_too_old() {
    let (runtime, dir) = (tokio::runtime::Runtime::new().unwrap(), TempDir::new().unwrap());
    let old = serve_as_old_master(&runtime);
    let [http, cluster, down] = <[String; 3]>::try_from(free_addresses(3)).unwrap();
    let (dir, masters) = (dir.path().to_str().unwrap(), format!("{cluster},{old},{down}"));
    let flags = ["--http", &http, "--cluster", &cluster, "--masters", &masters, "--dns", "off"];
    let mut master = Process::start(&[&["master", "--data-dir", dir], flags.as_slice()].concat());
    let (code, text) = (master.wait().code(), master.text());
    assert!(text.contains(&format!("error: master {old} runs 0.3.0, which is too old")), "{text}");
    assert_eq!(code, Some(3));
}

#[test]
fn asks_for_newer_release_at_log_entry_of_higher_level() {
    let dir = directory_of_level_0();
    propose(dir.path(), state::Command::RaiseLevel { level: Level(Level::LATEST.0 + 1) });
    expect_advice_to_upgrade(dir.path(), "log entry");
}

#[test]
fn asks_for_newer_release_at_snapshot_of_higher_level() {
    let dir = directory_of_level_0();
    let path = latest_snapshot(dir.path());
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[..8].copy_from_slice(b"PDSNP999");
    std::fs::write(&path, bytes).unwrap();
    expect_advice_to_upgrade(dir.path(), "snapshot");
}

#[test]
fn reads_golden_entry_that_raises_level() {
    let commands = vec![state::Command::RaiseLevel { level: Level::V0_2 }];
    let stored = b"\x82\xa2at\x01\xa8commands\x91\x81\xaaRaiseLevel\x81\xa5level\x01";
    assert_eq!(
        codec::decode::<LogEntry>("log entry", stored).unwrap(),
        LogEntry { at: Timestamp::from_millis(1), commands }
    );
}
