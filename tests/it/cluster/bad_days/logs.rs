//! The log of a master on a bad disk.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::{problem, wait_for_no_problem};
use crate::cluster::disks::{SlowDisk, SmallDisk};
use crate::cluster::harness::{Cluster, apply, eventually, get, http};
use crate::cluster::readiness::run;

fn segment(cluster: &Cluster, master: usize) -> PathBuf {
    Path::new(&cluster.data_dir(&format!("master{master}"))).join("log/0000000000000000.wal")
}

fn put_key(api: &str, key: &str, value: &str) {
    eventually("the key is written", || {
        http(api, "PUT", &format!("/v1/kv/{key}"), &[], value).filter(|it| it.status == 200)
    });
}

fn has_key(api: &str, key: &str) -> bool {
    get(api, &format!("/v1/kv/{key}?stale")).is_some_and(|it| it.status == 200)
}

fn cut(file: &Path, bytes: u64) {
    fs::File::options().write(true).open(file).unwrap().set_len(bytes).unwrap();
}

#[test]
fn master_on_a_full_disk_restarts_and_deletes_apps() {
    let Some(disk) = SmallDisk::new() else { return };
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.wipe_master(0);
    std::os::unix::fs::symlink(disk.0.path(), cluster.data_dir("master0")).unwrap();
    cluster.start_master(0);
    cluster.add_agent();
    let api = cluster.http[0].clone();
    apply(&api, "/db", &json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16}));
    cluster.running("/db", 1);
    let filler = disk.fill(0);
    problem(&cluster, "master_disk_full");

    // Keys get the first half of the reserve.
    let put = |n: usize| http(&api, "PUT", "/v1/kv/large", &[], &n.to_string().repeat(400_000 / 2)).unwrap();
    let refused = (10..100).map(put).find(|it| it.status != 200).expect("the reserve is limited");
    assert!(refused.body.contains("disk is full"), "{refused:?}");
    cluster.masters[0] = None;
    cluster.start_master(0);
    cluster.wait_for_agents(1);
    assert_eq!(disk.free_bytes(), 0);
    run(&api, "stop db", 0);
    run(&api, "delete db", 0);

    fs::remove_file(filler).unwrap();
    eventually("the reserve is complete again", || {
        apply(&api, "/next", &json!({"cmd": "true", "instances": 0}));
        (put(99).status == 200).then_some(())
    });
}

#[test]
fn elects_a_leader_with_syncs_of_300_ms() {
    let mut cluster = Cluster::start(3, 0, "process");
    let disk = SlowDisk::new(cluster.dir.path());
    cluster.prelude = disk.prelude();
    disk.set_millis(300);
    (0..3).for_each(|n| cluster.masters[n] = None);
    (0..3).for_each(|n| cluster.start_master(n));
    let leader = cluster.leader();
    put_key(&cluster.http[leader], "before", "1");
    cluster.masters[leader] = None;
    let api = &cluster.http[(leader + 1) % 3];
    put_key(api, "after", "1");
    eventually("doctor shows the syncs", || {
        let report = crate::spawned::platformd(&["doctor", "--url", api]).output().unwrap().stdout;
        let report = String::from_utf8(report).unwrap();
        let millis: f64 = report.split_once("syncs up to ")?.1.split(' ').next()?.parse().ok()?;
        (millis >= 300.0 && report.contains("round trips take up to")).then_some(())
    });
}

#[test]
fn follower_that_lost_the_end_of_its_log_catches_up() {
    let mut cluster = Cluster::start(3, 0, "process");
    let leader = cluster.leader();
    let (api, follower, third) = (cluster.http[leader].clone(), (leader + 1) % 3, (leader + 2) % 3);
    let wait_for_key = |cluster: &Cluster, master: usize, key: &str| {
        eventually(&format!("master {master} has {key}"), || {
            has_key(&cluster.http[master], key).then_some(())
        });
    };
    let warnings = |cluster: &Cluster, master: usize| {
        let text = cluster.masters[leader].as_ref().unwrap().text();
        let losses = text.lines().filter(|line| line.contains("has lost the end of its log"));
        losses.filter(|line| line.contains(cluster.cluster_address(master))).count()
    };
    put_key(&api, "first", "1");
    (0..3).for_each(|master| wait_for_key(&cluster, master, "first"));

    // An idle leader finds the loss with a heartbeat. One with entries to send may find it with those.
    for (round, is_idle) in [true, false, false, false].into_iter().enumerate() {
        let bytes = segment(&cluster, follower).metadata().unwrap().len();
        // A follower may show a key before it has acknowledged it. Without the third master, each write waits for that.
        cluster.masters[third] = None;
        (0..30).for_each(|n| put_key(&api, &format!("{round}/{n}"), "1"));
        let last = format!("{round}/29");
        cluster.start_master(third);
        wait_for_key(&cluster, third, &last);

        let before = warnings(&cluster, follower);
        cluster.masters[follower] = None;
        cut(&segment(&cluster, follower), bytes);
        if !is_idle {
            put_key(&api, &format!("{round}/missed"), "1");
        }
        cluster.start_master(follower);
        wait_for_key(&cluster, follower, &last);
        eventually("the leader warns", || (warnings(&cluster, follower) > before).then_some(()));
    }
    assert_eq!(warnings(&cluster, third), 0);
}

#[test]
fn status_lists_a_follower_whose_disk_hangs() {
    let mut cluster = Cluster::start(3, 0, "process");
    let (leader, disk) = (cluster.leader(), SlowDisk::new(cluster.dir.path()));
    let (api, follower) = (cluster.http[leader].clone(), (leader + 1) % 3);
    cluster.prelude = disk.prelude();
    cluster.masters[follower] = None;
    cluster.start_master(follower);
    put_key(&api, "first", "1");
    eventually("the follower has the first key", || has_key(&cluster.http[follower], "first").then_some(()));
    disk.hang();
    put_key(&api, "second", "1");
    assert_eq!(problem(&cluster, "master_lagging")["master"], cluster.http[follower]);
    disk.set_millis(0);
    wait_for_no_problem(&cluster, "master_lagging");
}

#[test]
fn single_master_that_lost_the_end_of_its_log_refuses_to_start_or_turns_the_brake_on() {
    let mut cluster = Cluster::start(1, 1, "process");
    let api = cluster.http[0].clone();
    put_key(&api, "first", "1");
    let bytes = segment(&cluster, 0).metadata().unwrap().len();
    (0..30).for_each(|n| put_key(&api, &format!("key{n}"), "1"));
    let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16});
    apply(&api, "/lost", &app);
    cluster.running("/lost", 1);
    cluster.masters[0] = None;
    cut(&segment(&cluster, 0), bytes);
    cluster.start_master(0);
    let master = cluster.masters[0].as_mut().unwrap();
    assert_eq!(master.wait().code(), Some(3));
    assert!(master.text().contains("the end of the log is lost"), "{}", master.text());

    // As when the whole disk was set back: only an agent knows better.
    fs::remove_file(segment(&cluster, 0).with_file_name("synced-end")).unwrap();
    cluster.start_master(0);
    let differs = problem(&cluster, "app_differs");
    assert_eq!(differs["message"], "is not in the restored state; the release stops 1 task");

    apply(&api, "/lost", &app);
    run(&api, "brake release", 0);
    cluster.running("/lost", 1);
    // The index is still below the one that the agent had seen.
    cluster.masters[0] = None;
    cluster.start_master(0);
    cluster.wait_for_agents(1);
    assert!(cluster.ask("/v1/brake").unwrap().json()["brake"].is_null());
}

#[test]
fn recover_keeps_what_precedes_a_damaged_entry() {
    let mut cluster = Cluster::start(1, 0, "process");
    let (api, dir) = (cluster.http[0].clone(), cluster.data_dir("master0"));
    for key in ["before", "damaged", "after", "last"] {
        put_key(&api, key, "1");
    }
    cluster.masters[0] = None;
    let mut log = fs::read(segment(&cluster, 0)).unwrap();
    let at = log.windows(7).position(|bytes| bytes == b"damaged").unwrap();
    log[at] ^= 1;
    fs::write(segment(&cluster, 0), &log).unwrap();
    cluster.start_master(0);
    let master = cluster.masters[0].as_mut().unwrap();
    assert_eq!(master.wait().code(), Some(3));
    assert!(master.text().contains("'platformd recover' keeps"), "{}", master.text());

    let asked = run(&api, &format!("recover --data-dir {dir}"), 1);
    assert!(
        asked.contains("The log is damaged") && fs::read(segment(&cluster, 0)).unwrap() == log,
        "{asked}"
    );
    run(&api, &format!("recover --data-dir {dir} --yes"), 0);
    cluster.start_master(0);
    problem(&cluster, "brake_on");
    assert_eq!(["before", "damaged", "after"].map(|key| has_key(&api, key)), [true, false, false]);
}

#[test]
fn interrupted_restore_can_be_repeated_and_says_when_it_is_staged() {
    let mut cluster = Cluster::start(1, 0, "process");
    let (api, dir, backup) =
        (cluster.http[0].clone(), cluster.data_dir("master0"), cluster.data_dir("backup"));
    put_key(&api, "saved", "1");
    run(&api, &format!("backup save {backup}"), 0);
    cluster.wipe_master(0);
    fs::create_dir_all(format!("{dir}/log")).unwrap();
    let restore = format!("backup restore {backup} --data-dir {dir}");
    run(&api, &restore, 0);

    // The identity is written after the new state has been staged.
    let obstacle = format!("{dir}/.identity.json.tmp");
    fs::create_dir(&obstacle).unwrap();
    let printed = run(&api, &restore, 3);
    assert!(
        printed.contains("the new state is staged, and takes effect when the master starts"),
        "{printed}"
    );
    fs::remove_dir(obstacle).unwrap();
    cluster.start_master(0);
    eventually("the key is restored", || has_key(&api, "saved").then_some(()));
}
