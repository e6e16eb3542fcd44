//! Backup files, and what `backup restore` and `recover` do to a data directory.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use platformd::domain::{ClusterId, Level, TaskId, Timestamp};
use platformd::planner::scheduled_backups::{file_name, newest_first, time_until_due};
use platformd::raft::backup::{self, Backup, FormatError, RestoreError, Survivor};
use platformd::state::{ClusterState, Command};
use platformd::testkit::{TestCluster, an_app};
use serde_json::Value;

use crate::spawned::{Process, platformd};

const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

fn cluster(id: &str) -> TestCluster {
    let mut cluster = TestCluster::with_agents(2);
    cluster.record(vec![Command::InitializeCluster { cluster: ClusterId::new(id), epoch: 1 }]);
    cluster.deploy(&an_app("/web").instances(3));
    cluster.settle();
    cluster
}

fn encode(state: &ClusterState) -> Vec<u8> {
    backup::encode(state, NOW).unwrap()
}

fn restore(state: &ClusterState, dir: &Path, now: Timestamp) -> Result<backup::Restored, RestoreError> {
    backup::restore(Backup::decode(&encode(state)).unwrap(), dir, now)
}

/// All files below `dir`, with their content.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| {
        if path.is_dir() { files(&path) } else { BTreeMap::from([(path.clone(), fs::read(path).unwrap())]) }
    };
    entries.flat_map(read).collect()
}

#[test]
fn detects_every_cut_and_every_altered_byte() {
    let state = cluster("c").state;
    let bytes = encode(&state);
    assert_eq!(Backup::decode(&bytes).unwrap().state, state);
    for at in 0..bytes.len() {
        let error = backup::check(&bytes[..at]).unwrap_err();
        assert!(matches!(error, FormatError::Truncated { .. }), "cut at {at}: {error}");
        let mut altered = bytes.clone();
        altered[at] ^= 0x10;
        assert!(Backup::decode(&altered).is_err(), "byte {at}");
    }
}

#[test]
fn epoch_and_index_rise_with_every_restore() {
    let (state, dirs) = (cluster("c").state, [(); 3].map(|()| tempfile::tempdir().unwrap()));
    let first = restore(&state, dirs[0].path(), NOW).unwrap();
    assert!(first.epoch > state.epoch && first.index > state.index && first.kept.is_none(), "{first:?}");
    // The first cluster has written 100,000 entries in a second, and is lost.
    let second = restore(&state, dirs[1].path(), NOW.plus(Duration::from_secs(1))).unwrap();
    assert!(second.epoch > first.epoch && second.index > first.index + 100_000, "{second:?}");
    let survivor = Survivor::open(dirs[1].path()).unwrap();
    let loaded = &survivor.contents.state;
    assert_eq!(
        (loaded.epoch, loaded.index, &loaded.instances),
        (second.epoch, second.index, &state.instances)
    );
    assert!(loaded.is_braked_after_restore());
    // The clock has gone back.
    let third = survivor.recover(Timestamp::from_millis(5)).unwrap();
    assert!(third.epoch > second.epoch && third.index > second.index && third.index < 1 << 53, "{third:?}");
    assert_eq!(Survivor::open(&third.kept.unwrap()).unwrap().contents.state.epoch, second.epoch);
    let error =
        restore(&state, dirs[2].path(), Timestamp::parse("2300-01-01T00:00:00Z").unwrap()).unwrap_err();
    assert!(matches!(error, RestoreError::Clock(_)), "{error}");
}

#[test]
fn completes_restore_that_a_crash_interrupted() {
    let (state, [dir, other]) = (cluster("c").state, [(); 2].map(|()| tempfile::tempdir().unwrap()));
    restore(&state, dir.path(), NOW).unwrap();
    let later = restore(&state, other.path(), NOW.plus(Duration::from_secs(1))).unwrap();
    let (_, snapshot) = files(&other.path().join("snapshots")).pop_first().unwrap();
    fs::write(dir.path().join("snapshots/restored"), snapshot).unwrap();
    assert_eq!(Survivor::open(dir.path()).unwrap().contents.state.epoch, later.epoch);
    let identity = |dir: &Path| fs::read(dir.join("identity.json")).unwrap();
    assert_eq!(identity(dir.path()), identity(other.path()));
}

#[test]
fn restores_over_damaged_directory_and_keeps_it() {
    let (state, dir) = (cluster("c").state, tempfile::tempdir().unwrap());
    restore(&state, dir.path(), NOW).unwrap();
    let (snapshot, _) = files(&dir.path().join("snapshots")).pop_first().unwrap();
    fs::write(snapshot, "damaged").unwrap();
    assert!(matches!(Survivor::open(dir.path()).err(), Some(RestoreError::Unreadable { .. })));
    let kept = restore(&state, dir.path(), NOW).unwrap().kept.unwrap();
    assert_eq!(files(&kept.join("snapshots")).pop_first().unwrap().1, b"damaged");
    assert_eq!(Survivor::open(dir.path()).unwrap().contents.state.apps.len(), 1);
}

#[test]
fn recovers_and_backs_up_data_of_earlier_releases() {
    if !platformd::testkit::has_programs(&["xz"]) {
        return;
    }
    for release in ["fcb3dba", "a0f98b4", "b97b1a4", "123edd4", "9b1a8ac4", "9b1a8ac4-from-123edd4"] {
        let recording = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/golden/releases").join(release);
        let dir = tempfile::tempdir().unwrap();
        let mut tar = std::process::Command::new("tar");
        tar.args(["--no-same-owner", "-xJf"]).arg(recording.join("data.tar.xz")).current_dir(dir.path());
        assert!(tar.status().unwrap().success(), "{tar:?}");
        let data = dir.path().join("master");
        Survivor::open(&data).unwrap().recover(NOW).unwrap();
        let state = Survivor::open(&data).unwrap().contents.state;
        assert_eq!(Backup::decode(&encode(&state)).unwrap().state, state, "{release}");
        let answers: Value =
            serde_json::from_slice(&fs::read(recording.join("answers.json")).unwrap()).unwrap();
        let tasks = answers["/v2/tasks"]["tasks"].as_array().unwrap();
        let is_known = |task: &Value| state.task(&TaskId::new(task["id"].as_str().unwrap())).is_some();
        assert!(!tasks.is_empty() && tasks.iter().all(is_known), "{release}");
        // The first two releases have no backups.
        if !["fcb3dba", "a0f98b4"].contains(&release) {
            let saved = Backup::decode(&fs::read(dir.path().join("cluster.backup")).unwrap()).unwrap().state;
            assert_eq!(saved.versions, state.versions, "{release}");
            assert_eq!(saved.instances, state.instances, "{release}");
            assert_eq!(saved.secret_values, state.secret_values, "{release}");
            assert_eq!(saved.settings, state.settings, "{release}");
            assert_eq!(saved.stored_images, state.stored_images, "{release}");
            assert_eq!(saved.volume_backups, state.volume_backups, "{release}");
            assert_eq!(saved.project_volumes, state.project_volumes, "{release}");
        }
    }
}

#[test]
fn names_bad_input_and_changes_nothing() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name);
    let good = encode(&cluster("c").state);
    let mut altered = good.clone();
    altered[good.len() / 2] ^= 1;
    let mut newer = cluster("c");
    newer.record(vec![Command::RaiseLevel { level: Level(Level::LATEST.0 + 1) }]);
    let mut inconsistent = cluster("c").state;
    inconsistent.agents = Default::default();
    for (name, bytes) in [
        ("good", good.clone()),
        ("cut", good[..good.len() - 1].to_vec()),
        ("longer", [good.as_slice(), b"\n"].concat()),
        ("altered", altered),
        ("text", b"{\"id\": \"/web\", \"cmd\": \"true\"}".to_vec()),
        ("newer", encode(&newer.state)),
        ("foreign", encode(&cluster("d").state)),
        ("inconsistent", encode(&inconsistent)),
    ] {
        fs::write(path(name), bytes).unwrap();
    }
    restore(&cluster("c").state, &path("data"), NOW).unwrap();
    let before = files(root.path());
    let expect = |line: &str, code: i32, part: &str| {
        let args: Vec<&str> = line.split(' ').collect();
        let output = platformd(&args).current_dir(root.path()).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && error.contains(part), "{line}: {output:?}");
        assert!(files(root.path()) == before, "{line} has changed files");
    };
    for (file, part) in [
        ("cut", "is incomplete"),
        ("longer", "other data follows"),
        ("altered", "checksum does not match"),
        ("text", "is not a backup"),
        ("/dev/zero", "is not a backup"),
        ("newer", "needs a newer release"),
        ("missing", "No such file"),
        ("data", "Is a directory"),
    ] {
        expect(&format!("backup verify {file}"), 1, part);
        expect(&format!("backup restore {file} --data-dir data"), 1, part);
    }
    expect("backup verify inconsistent", 1, "is inconsistent");
    expect("backup restore foreign --data-dir data", 3, "is of cluster d");
    expect("backup restore good --data-dir .", 3, "holds other files");
    expect("recover --data-dir nowhere --yes", 3, "holds no state");
    expect("recover --data-dir data", 1, "repeat with --yes");
    expect("master --backup-keep 3", 2, "without --backup-dir");
    expect("master --backup-dir b --backup-keep 0", 2, "expected 1 to");

    let running = Survivor::open(&path("data")).unwrap();
    expect("backup restore good --data-dir data", 3, "in use");
    expect("recover --data-dir data --yes", 3, "in use");
    drop(running);

    let [good, data] = ["good", "data"].map(|name| path(name).to_string_lossy().into_owned());
    let mut on_full_disk =
        Process::start_after("trap '' XFSZ; ulimit -f 1", &["backup", "restore", &good, "--data-dir", &data]);
    assert_eq!(on_full_disk.wait().code(), Some(3));
    assert!(on_full_disk.text().contains("its state is unchanged"), "{}", on_full_disk.text());
    assert!(files(root.path()) == before && !path("data/before-restore-1").exists());
}

#[test]
fn replaces_only_backups() {
    let (dir, bytes) = (tempfile::tempdir().unwrap(), encode(&cluster("c").state));
    let file = dir.path().join("file");
    fs::write(&file, "notes").unwrap();
    for occupied in [file.as_path(), dir.path()] {
        assert!(backup::write(occupied, &bytes).unwrap_err().to_string().contains("is not a backup"));
    }
    fs::write(&file, &bytes[..20]).unwrap();
    backup::write(&file, &bytes).unwrap();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(files(dir.path()), BTreeMap::from([(file, bytes)]));
}

#[test]
fn schedule_counts_only_own_past_backups() {
    let (own, hour) = (ClusterId::new("0777e86a-1"), Duration::from_secs(3_600));
    let at = |hours: u32| NOW.plus(hour * hours);
    let mut names: Vec<String> = [0, 2, 1, 9].map(|hours| file_name(&own, at(hours))).into();
    names.extend([file_name(&ClusterId::new("other"), NOW), format!("{}.gz", names[0]), "notes".to_owned()]);
    let times: Vec<Timestamp> = newest_first(&own, names, at(3)).into_iter().map(|(at, _)| at).collect();
    assert_eq!(times, [at(2), at(1), at(0)]);
    let due = |latest| time_until_due(latest, 2 * hour, at(3));
    assert_eq!(
        [due(Some(at(2))), due(Some(at(1))), due(Some(at(9))), due(None)].map(|it| it.as_secs()),
        [3_600, 0, 0, 0]
    );
}
