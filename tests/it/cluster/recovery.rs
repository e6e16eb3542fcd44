//! Scheduled backups, old masters that return after a recovery, and a cluster that grows and shrinks.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use platformd::raft::backup::{Backup, Survivor};
use rustix::process::Signal;

use super::harness::{Cluster, Process, eventually, get, http};
use crate::spawned::{free_addresses, platformd};

/// Returns the exit code and the output.
fn run(master: &str, args: &[&str]) -> (Option<i32>, String) {
    let output = platformd(args).env("PLATFORMD_URL", master).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[track_caller]
fn expect(master: &str, args: &[&str], code: i32, part: &str) {
    let (actual, output) = run(master, args);
    assert!(actual == Some(code) && output.contains(part), "{args:?}: {actual:?} {output}");
}

fn put_key(master: &str, key: &str) -> Option<()> {
    http(master, "PUT", &format!("/v1/kv/{key}"), &[], "1").filter(|it| it.status == 200).map(drop)
}

fn metric(master: &str, name: &str) -> Option<f64> {
    let page = get(master, "/metrics")?.body;
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

#[test]
fn writes_scheduled_backups_and_reports_failures() {
    let (root, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2));
    let [data, dir] = ["data", "backups"].map(|name| root.path().join(name).to_string_lossy().into_owned());
    fs::write(&dir, "not a directory").unwrap();
    let api = &addresses[0];
    let schedule = ["--backup-dir", &dir, "--backup-every", "1s", "--backup-keep", "1"];
    let _master = Process::start(
        &[&["master", "--data-dir", &data, "--http", api, "--cluster", &addresses[1]], &schedule[..]]
            .concat(),
    );
    eventually("the failure needs attention", || {
        run(api, &["status"])
            .1
            .contains(&format!("master {api}: scheduled backups fail: cannot write"))
            .then_some(())
    });
    assert!(metric(api, "platformd_backup_failures_total") >= Some(1.0));
    assert_eq!(metric(api, "platformd_backup_age_seconds"), None);

    fs::remove_file(&dir).unwrap();
    eventually("a backup has an age", || metric(api, "platformd_backup_age_seconds"));
    let notes = root.path().join("backups/notes");
    fs::write(&notes, "").unwrap();
    eventually("a key is written", || put_key(api, "later"));
    eventually("a backup with the key has replaced the first", || {
        let files = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
        let files: Vec<_> = files.filter(|file| *file != notes).collect();
        (files.len() == 1 && Backup::load(&files[0]).ok()?.state.kv.entries.len() == 1).then_some(())
    });
    assert!(notes.exists());
    assert!(!run(api, &["status"]).1.contains("backups fail"));
}

#[test]
fn old_masters_stop_when_they_meet_recovered_cluster() {
    let mut cluster = Cluster::start(3, 0, "process");
    let api = cluster.http[0].clone();
    eventually("a key is written", || put_key(&api, "before"));
    let old_index = eventually("the first master has it", || {
        get(&api, "/v1/kv/before?stale").filter(|it| it.status == 200)?.json()[0]["ModifyIndex"].as_u64()
    });
    for n in 1..3 {
        // A master knows its cluster only from committed entries. SIGKILL could end it before it has recorded any as such.
        eventually("it has the key", || {
            get(&cluster.http[n], "/v1/kv/before?stale").filter(|it| it.status == 200)
        });
        cluster.masters[n].take().unwrap().stop(Signal::TERM);
    }
    let file = cluster.data_dir("stale.backup");
    expect(&api, &["backup", "save", &file, "--stale"], 0, "Saved");
    expect(&api, &["backup", "verify", &file], 0, "Keys:         1");
    cluster.masters[0] = None;
    expect(&api, &["recover", "--data-dir", &cluster.data_dir("master0"), "--yes"], 0, "Recovered");
    // The old --masters does no harm.
    cluster.start_master(0);
    eventually("a key is written", || put_key(&api, "after"));
    let index =
        |key: &str| get(&api, &format!("/v1/kv/{key}")).unwrap().json()[0]["ModifyIndex"].as_u64().unwrap();
    assert!(index("before") == old_index && (old_index + 1_000_000..1 << 53).contains(&index("after")));

    // Together they are a majority of the old cluster.
    (1..3).for_each(|n| cluster.start_master(n));
    let expect_refusal = |cluster: &mut Cluster, n: usize| {
        let mut old = cluster.masters[n].take().unwrap();
        assert_eq!(old.wait().code(), Some(3), "{}", old.text());
        assert!(old.text().contains("has restored or recovered the cluster"), "{}", old.text());
    };
    (1..3).for_each(|n| expect_refusal(&mut cluster, n));
    assert_eq!(index("before"), old_index);
    cluster.masters[0] = None;
    let recovered = Survivor::open(cluster.data_dir("master0").as_ref()).unwrap();
    assert_eq!(recovered.contents.state.kv.entries.len(), 2, "one key is in the snapshot, one in the log");
    cluster.start_master(1);
    expect_refusal(&mut cluster, 1);
    expect(&api, &["recover", "--data-dir", &cluster.data_dir("master1")], 1, "without this master");
}

#[test]
fn grows_to_five_masters_and_shrinks_to_one() {
    let (root, apis, peers) = (tempfile::tempdir().unwrap(), free_addresses(5), free_addresses(5));
    let start = |n: usize, masters: usize| {
        let (dir, masters) = (root.path().join(n.to_string()), peers[..masters].join(","));
        let addresses = ["--http", &apis[n], "--cluster", &peers[n], "--masters", &masters];
        Some(Process::start(&[&["master", "--data-dir", dir.to_str().unwrap()], &addresses[..]].concat()))
    };
    let api = &apis[0];
    let mut masters = vec![start(0, 1)];
    eventually("a key is written", || put_key(api, "first"));
    masters.extend([start(1, 3), start(2, 3), start(3, 5), start(4, 5)]);
    let is_done = AtomicBool::new(false);
    let (results, writes) = std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let write = || {
                std::thread::sleep(std::time::Duration::from_millis(5));
                put_key(api, "meanwhile")
            };
            std::iter::repeat_with(write).take_while(|_| !is_done.load(Ordering::Relaxed)).collect::<Vec<_>>()
        });
        let results =
            [[1, 2], [1, 2], [3, 4]].map(|[a, b]| run(api, &["members", "add", &peers[a], &peers[b]]));
        is_done.store(true, Ordering::Relaxed);
        (results, writing.join().unwrap())
    });
    for ((code, output), size) in results.iter().zip([3, 3, 5]) {
        assert!(*code == Some(0) && output.contains(&format!("masters: {size},")), "{output}");
    }
    assert!(!writes.is_empty() && writes.iter().all(Option::is_some), "{writes:?}");

    masters[3].take().unwrap().stop(Signal::TERM);
    masters[4].take().unwrap().stop(Signal::TERM);
    expect(api, &["members", "remove", &peers[2]], 1, "only 2 of the 4 masters");
    let all: Vec<&str> = peers.iter().map(String::as_str).collect();
    expect(api, &[&["members", "remove"], &all[..]].concat(), 1, "at least one master must stay");
    expect(api, &["members", "remove", "nobody:1"], 2, "matches no master");
    expect(api, &["members", "remove", &peers[3], &peers[4]], 0, "masters: 3,");
    let leader = eventually("a master leads", || {
        let leader = get(api, "/v2/leader")?.json();
        apis.iter().position(|api| leader["leader"] == api.as_str())
    });
    let (last, other) = ((leader + 1) % 3, (leader + 2) % 3);
    expect(api, &["members", "remove", &peers[leader], &peers[other]], 0, "masters: 1,");
    (masters[leader], masters[other]) = (None, None);
    eventually("the last master accepts writes", || put_key(&apis[last], "last"));
    assert_eq!(get(&apis[last], "/v1/kv/first?raw").unwrap().body, "1");
}
