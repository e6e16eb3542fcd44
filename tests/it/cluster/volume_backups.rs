//! Backups and recoveries with restic, of files that come and go, and on a disk with little room.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;

use platformd::testkit::has_programs;
use serde_json::json;

use super::disks::SmallDisk;
use super::harness::{Cluster, apply, eventually};
use super::readiness::run;

/// Starts `/db`, which is never paused, and sets a store. Returns the directory of its volume.
fn start_app(cluster: &Cluster, cmd: &str) -> PathBuf {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let app = json!({"cmd": format!("echo rows >data/kept; {cmd}"), "cpus": 0.1, "mem": 32, "portDefinitions": [],
        "backup": {"pauseSeconds": 0}, "container": {"type": "MESOS", "volumes": [volume]}});
    apply(&cluster.http[0], "/db", &app);
    run(&cluster.http[0], "wait db", 0);
    let store = cluster.data_dir("store");
    fs::create_dir(&store).unwrap();
    run(&cluster.http[0], &format!("volumes backup-to {store}"), 0);
    eventually("the app has written", || {
        let data = fs::read_dir(cluster.data_dir("agent0/volumes")).ok()?.next()?.ok()?.path().join("data");
        data.join("kept").exists().then_some(data)
    })
}

#[test]
fn backs_up_a_volume_whose_files_come_and_go() {
    if !has_programs(&["restic"]) {
        return;
    }
    let cluster = Cluster::start(1, 1, "process");
    let churn = "cd data; n=0; while :; do n=$((n + 1)); mkdir $n; (cd $n; seq 300 | xargs touch); rm -rf $((n - 2)); done";
    start_app(&cluster, churn);
    run(&cluster.http[0], "volumes backup db", 0);
}

/// Puts a restic on the agent's path that adds the lines of the returned file to each backup of a volume.
fn restic_with_errors(cluster: &mut Cluster) -> PathBuf {
    let dir = PathBuf::from(cluster.data_dir("bin"));
    let (program, errors) = (dir.join("restic"), dir.join("errors"));
    let script = format!(
        "#!/bin/sh\nPATH=${{PATH#*:}}\ncase \"$*\" in backup*data) restic \"$@\" || exit; cat {} >&2; exit 3;; esac\n\
         exec restic \"$@\"\n",
        errors.display()
    );
    fs::create_dir(&dir).unwrap();
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    cluster.prelude = format!("export PATH={}:$PATH", dir.display());
    errors
}

#[test]
fn only_files_that_have_vanished_may_be_missing_in_a_backup() {
    if !has_programs(&["restic"]) {
        return;
    }
    let mut cluster = Cluster::start(1, 0, "process");
    let errors = restic_with_errors(&mut cluster);
    cluster.add_agent();
    start_app(&cluster, "exec sleep 1000");
    let line =
        |item: &str, error| format!("{}\n", json!({"message_type": "error", "error": error, "item": item}));
    // As versions 0.14 and 0.18 write them.
    let vanished = line("data/kept", json!({"Op": "lstat", "Err": 2}))
        + &line("data/gone", json!({}))
        + &line("data/kept", json!({"message": "lstat data/kept: no such file or directory"}));
    for (other, code, expected) in [
        (line("data/kept", json!({"Op": "read", "Err": 5})), 1, "\"data/kept\": Input/output error"),
        (line("data/kept", json!({})), 1, "\"data/kept\": restic names no cause"),
        (String::new(), 0, ""),
    ] {
        fs::write(&errors, format!("{vanished}{other}{vanished}")).unwrap();
        let printed = run(&cluster.http[0], "volumes backup db", code);
        assert!(printed.contains(expected), "{printed}");
    }
}

#[test]
fn recovery_that_would_leave_no_room_to_start_stops_nothing() {
    let Some(disk) = has_programs(&["restic"]).then(|| SmallDisk::with_mebibytes(400)).flatten() else {
        return;
    };
    let mut cluster = Cluster::start(1, 0, "process");
    symlink(disk.0.path(), cluster.data_dir("agent0")).unwrap();
    cluster.add_agent();
    let (api, data) = (&cluster.http[0], start_app(&cluster, "exec sleep 1000"));
    fs::write(data.join("table"), vec![1; 20 << 20]).unwrap();
    run(api, "volumes backup db", 0);
    let task = cluster.running("/db", 1)[0]["id"].clone();

    // The download would leave less than Docker needs.
    let filler = disk.fill(270 << 20);
    let printed = run(api, "volumes recover db --yes --allow-unpaused", 1);
    assert!(printed.contains("must remain to start tasks"), "{printed}");
    assert_eq!(cluster.running("/db", 1)[0]["id"], task);
    assert_eq!(fs::read_dir(cluster.data_dir("agent0/volumes")).unwrap().count(), 1);

    fs::remove_file(filler).unwrap();
    run(api, "volumes recover db --yes --allow-unpaused", 0);
    assert_ne!(cluster.running("/db", 1)[0]["id"], task);
}
