//! Replacing masters: lost ones, wiped ones, and replaced ones that restart.

use std::process::Output;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::disks::SlowDisk;
use super::harness::{Cluster, Process, eventually, get, http};
use crate::spawned::{free_addresses, platformd};

/// Runs `platformd members`. Returns its exit code and output.
fn members(url: &str, args: &[&str]) -> (Option<i32>, String) {
    let url = format!("http://{url}");
    let args = [&["members"], args, &["--url", &url]].concat();
    let Output { status, stdout, stderr } = platformd(&args).output().unwrap();
    let output = [stdout, stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    (status.code(), output)
}

/// Creates an app without instances. Retries until a master acknowledges it.
fn write(cluster: &Cluster, id: &str) {
    let body = json!({"cmd": "true", "instances": 0}).to_string();
    eventually("a write is acknowledged", || {
        let mut masters = cluster.http.iter();
        masters.find_map(|master| {
            let answer = http(master, "PUT", &format!("/v2/apps{id}"), &[("Idempotency-Key", id)], &body)?;
            (answer.status < 300).then_some(())
        })
    });
}

/// Status and message of `/ready`.
fn ready(master: &str) -> Option<(u16, String)> {
    let answer = get(master, "/ready")?;
    Some((answer.status, answer.json()["message"].as_str().unwrap_or_default().to_owned()))
}

/// Number of apps in the local state of a master. `None` if it does not serve its state.
fn local_apps(master: &str) -> Option<usize> {
    Some(get(master, "/v2/apps?stale=true")?.json()["apps"].as_array()?.len())
}

/// The members with a cluster address, according to the master at `http`.
fn listed(http: &str, cluster: &str) -> Vec<Value> {
    let answer = get(http, "/v1/members").unwrap().json();
    let all = answer["members"].as_array().unwrap();
    all.iter().filter(|member| member["cluster"] == cluster).cloned().collect()
}

/// Starts a cluster and wipes one follower. Returns its index.
fn cluster_with_lost_master() -> (Cluster, usize) {
    let mut cluster = Cluster::start(3, 0, "process");
    for n in 0..5 {
        write(&cluster, &format!("/written/n{n}"));
    }
    let lost = (cluster.leader() + 1) % 3;
    cluster.masters[lost].as_mut().unwrap().kill();
    cluster.wipe_master(lost);
    (cluster, lost)
}

#[test]
fn replaces_lost_master_with_new_one() {
    let (mut cluster, lost) = cluster_with_lost_master();
    let old = cluster.cluster_address(lost).to_owned();
    cluster.move_master(lost);
    cluster.start_master(lost);
    let new = cluster.cluster_address(lost).to_owned();
    let leader = cluster.leader();
    let leader_http = cluster.http[leader].clone();
    eventually("the leader lists the new master", || (!listed(&leader_http, &new).is_empty()).then_some(()));
    assert_eq!(listed(&leader_http, &new)[0]["isVoter"], false);

    let (code, message) = members(&leader_http, &["replace", &old, &new]);
    assert_eq!(code, Some(0), "{message}");
    assert_eq!(listed(&leader_http, &new)[0]["isVoter"], true);
    assert_eq!(listed(&leader_http, &old).iter().filter(|member| member["isVoter"] == true).count(), 0);
    eventually("it has the full state", || {
        assert_eq!(local_apps(&cluster.http[lost])?, 5, "it serves an incomplete state");
        Some(())
    });
    eventually("it is ready", || (ready(&cluster.http[lost])?.0 == 200).then_some(()));
    let (code, message) = members(&leader_http, &["replace", &old, &new]);
    assert_eq!(code, Some(0), "{message}");
    assert!(message.contains("already"), "{message}");

    // The new master is part of the quorum: one of the old ones can fail.
    let other = (0..3).find(|n| *n != lost && *n != leader).unwrap();
    cluster.masters[other].as_mut().unwrap().kill();
    write(&cluster, "/after");
    eventually("it has the new write", || (local_apps(&cluster.http[lost])? == 6).then_some(()));
    eventually("the lost master is not listed", || {
        let (code, message) = members(&leader_http, &["list"]);
        (code == Some(0) && !message.contains(&old)).then_some(())
    });
}

#[test]
fn wiped_master_rejoins_only_after_member_replacement() {
    let (mut cluster, lost) = cluster_with_lost_master();
    cluster.start_master(lost);
    let at = cluster.cluster_address(lost).to_owned();
    // A standby forwards the request to the leader.
    let standby = (0..3).find(|n| *n != lost && *n != cluster.leader()).unwrap();
    let leader_http = cluster.http[standby].clone();
    let wiped = eventually("the leader lists the wiped master", || {
        listed(&leader_http, &at).into_iter().find(|member| member["isVoter"] == false)
    });
    write(&cluster, "/meanwhile");
    let answer = get(&cluster.http[lost], "/v2/apps?stale=true").unwrap();
    assert_eq!(answer.status, 503, "{}", answer.body);
    assert!(answer.body.contains("members replace"), "{}", answer.body);
    let (status, message) = ready(&cluster.http[lost]).unwrap();
    assert!(status == 503 && message.contains("member"), "{status} {message}");
    assert_eq!(get(&cluster.http[lost], "/ping").unwrap().status, 200);
    let list = get(&cluster.http[lost], "/v1/members").unwrap().json();
    let voters = list["members"].as_array().unwrap().iter().filter(|it| it["isVoter"] == true);
    assert_eq!(voters.filter(|it| it["id"] != wiped["id"]).count(), 3, "{list}");

    let (code, message) = members(&leader_http, &["replace", &at, &at]);
    assert_eq!(code, Some(0), "{message}");
    eventually("it is the only member at this address, and a voter", || {
        let now = listed(&leader_http, &at);
        (now.len() == 1 && now[0]["id"] == wiped["id"] && now[0]["isVoter"] == true).then_some(())
    });
    eventually("it has the full state", || {
        assert_eq!(local_apps(&cluster.http[lost])?, 6, "it serves an incomplete state");
        Some(())
    });
    let (code, message) = members(&leader_http, &["replace", &at, &at]);
    assert_eq!(code, Some(0), "{message}");
    assert!(message.contains("already"), "{message}");
    let (code, message) = members(&leader_http, &["replace", "12345", "54321"]);
    assert_eq!(code, Some(2), "{message}");
}

#[test]
fn explains_rejected_member_replacement() {
    let (mut cluster, lost) = cluster_with_lost_master();
    let leader = cluster.leader();
    let leader_http = cluster.http[leader].clone();
    let id = |member: &Value| member["id"].as_str().unwrap().to_owned();
    let old = id(&listed(&leader_http, cluster.cluster_address(lost))[0]);
    let own = id(&listed(&leader_http, cluster.cluster_address(leader))[0]);
    let expect_error = |old: &str, new: &str, status: u16, parts: &[&str]| {
        let body = json!({"old": old, "new": new}).to_string();
        let answer = http(&leader_http, "POST", "/v1/members/replace", &[], &body).unwrap();
        assert_eq!(answer.status, status, "{}", answer.body);
        let message = answer.json()["message"].as_str().unwrap().to_owned();
        for part in parts {
            assert!(message.contains(part), "{part:?} is missing in {message:?}");
        }
    };
    expect_error("12345", "54321", 422, &["member 12345", "members list"]);
    expect_error(&old, "12345", 409, &["master 12345", "--masters"]);
    expect_error(&own, "12345", 409, &[&own, "the leader", "DELETE /v2/leader"]);
    expect_error(&old, &own, 409, &[&own, "already a member"]);

    // A new master that has stopped again.
    cluster.move_master(lost);
    cluster.start_master(lost);
    let at = cluster.cluster_address(lost).to_owned();
    let new =
        id(&eventually("the leader lists the new master", || listed(&leader_http, &at).first().cloned()));
    cluster.masters[lost].as_mut().unwrap().kill();
    expect_error(&old, &new, 409, &[&new, &at, "check that it is running"]);

    // A master that belongs to another cluster.
    cluster.wipe_master(lost);
    let dir = cluster.data_dir(&format!("master{lost}"));
    let args = ["master", "--data-dir", &dir, "--http", &cluster.http[lost], "--cluster", &at];
    let mut other_cluster = Process::start(&args);
    eventually("the other cluster has a leader", || {
        get(&cluster.http[lost], "/v2/leader").filter(|it| it.status == 200)
    });
    other_cluster.kill();
    cluster.start_master(lost);
    let new = id(&eventually("the leader lists the new master", || {
        listed(&leader_http, &at).into_iter().find(|member| id(member) != new)
    }));
    expect_error(&old, &new, 409, &[&new, "another cluster", "empty"]);
}

#[test]
fn replaced_master_does_not_serve_old_state() {
    let mut cluster = Cluster::start(3, 0, "process");
    write(&cluster, "/old");
    let leader = cluster.leader();
    let lost = (leader + 1) % 3;
    eventually("the write is replicated", || (local_apps(&cluster.http[lost])? == 1).then_some(()));
    cluster.masters[lost].as_mut().unwrap().kill();
    let (old, old_http) = (cluster.cluster_address(lost).to_owned(), cluster.http[lost].clone());
    let start_old = cluster.supersede_master(lost);
    cluster.start_master(lost);
    let new = cluster.cluster_address(lost).to_owned();
    let leader_http = cluster.http[leader].clone();
    eventually("the leader lists the new master", || (!listed(&leader_http, &new).is_empty()).then_some(()));
    let (code, message) = members(&leader_http, &["replace", &old, &new]);
    assert_eq!(code, Some(0), "{message}");
    // The new master is ready when the command returns.
    assert_eq!(ready(&cluster.http[lost]), Some((200, String::new())));
    write(&cluster, "/new");

    let _old = start_old();
    eventually("it reports that it was replaced", || {
        assert_eq!(local_apps(&old_http), None, "it serves outdated state");
        let (status, message) = ready(&old_http)?;
        assert_eq!(status, 503, "it reports ready");
        message.contains("replaced").then_some(())
    });
    let members_with = |key: &str| {
        let listed = get(&old_http, "/v1/members")?.json();
        let listed = listed["members"].as_array()?.clone();
        Some(listed.into_iter().filter(|member| member[key] == true).collect::<Vec<_>>())
    };
    eventually("it lists the members and the leader", || {
        let voters = members_with("isVoter")?;
        let is_new = |member: &Value| member["cluster"] == new.as_str();
        (voters.len() == 3 && voters.iter().any(is_new) && members_with("isLeader")?.len() == 1).then_some(())
    });
    // It forwards requests to the leader, also after a leader change.
    for _ in 0..2 {
        let before = cluster.leader();
        assert_eq!(http(&cluster.http[before], "DELETE", "/v2/leader", &[], "").unwrap().status, 200);
        eventually("another master becomes leader", || (cluster.leader() != before).then_some(()));
        eventually("it forwards a request", || {
            let apps = get(&old_http, "/v2/apps").filter(|answer| answer.status == 200)?.json();
            (apps["apps"].as_array()?.len() == 2).then_some(())
        });
    }
}

#[test]
fn survives_loss_of_first_master_as_soon_as_three_voters_are_listed() {
    let mut cluster = Cluster::start(1, 0, "process");
    let disk = SlowDisk::new(cluster.dir.path());
    disk.set_millis(300);
    cluster.prelude = disk.prelude();
    cluster.masters[0] = None;
    cluster.start_master(0);
    let addresses = free_addresses(4);
    let _joined = [0, 2].map(|n| {
        let (dir, first) = (cluster.data_dir(&format!("joined{n}")), cluster.cluster_address(0));
        let (api, at) = (&addresses[n], &addresses[n + 1]);
        Process::start(&["master", "--data-dir", &dir, "--http", api, "--cluster", at, "--join", first])
    });
    eventually("three masters vote", || {
        let list = get(&cluster.http[0], "/v1/members")?.json();
        (list["members"].as_array()?.iter().filter(|it| it["isVoter"] == true).count() == 3).then_some(())
    });
    cluster.masters[0] = None;
    eventually("the other two accept a write", || {
        http(&addresses[0], "PUT", "/v1/kv/after", &[], "1").filter(|it| it.status == 200)
    });
}

#[test]
fn deduplicates_concurrent_member_replacements() {
    let (mut cluster, lost) = cluster_with_lost_master();
    let old = cluster.cluster_address(lost).to_owned();
    cluster.move_master(lost);
    cluster.start_master(lost);
    let new = cluster.cluster_address(lost).to_owned();
    let leader_http = cluster.http[cluster.leader()].clone();
    let id = |at: &str| Some(listed(&leader_http, at).first()?["id"].as_str()?.to_owned());
    let new = eventually("the leader lists the new master", || id(&new));
    let body = json!({"old": id(&old).unwrap(), "new": new}).to_string();
    let replace = || http(&leader_http, "POST", "/v1/members/replace", &[], &body).unwrap();
    let answers = std::thread::scope(|scope| {
        let requests = std::array::from_fn::<_, 6, _>(|_| scope.spawn(replace));
        requests.map(|request| request.join().unwrap())
    });
    for answer in &answers {
        assert_eq!(answer.status, 200, "{}", answer.body);
    }
}

#[test]
fn master_without_quorum_serves_only_stale_reads() {
    let mut cluster = Cluster::start(3, 0, "process");
    write(&cluster, "/a");
    let alone = cluster.leader();
    let last = cluster.masters[alone].take().unwrap();
    for master in cluster.masters.iter_mut().flatten() {
        master.kill();
    }
    // SIGKILL could end it before it has recorded that the write is committed.
    last.stop(Signal::TERM);
    cluster.start_master(alone);
    let message = eventually("it reports that there is no leader", || {
        let (status, message) = ready(&cluster.http[alone])?;
        assert_eq!(status, 503, "it reports ready");
        message.contains("leader").then_some(message)
    });
    assert!(message.contains("stale=true"), "{message}");
    assert_eq!(local_apps(&cluster.http[alone]), Some(1));
    let listed = get(&cluster.http[alone], "/v1/members").unwrap().json();
    let listed = listed["members"].as_array().unwrap();
    assert!(
        listed.len() == 3 && listed.iter().all(|it| it["isLeader"] == false),
        "it reports a leader: {listed:?}"
    );
    let (code, text) = members(&cluster.http[alone], &["list"]);
    assert!(code == Some(1) && text.contains("no majority: 1 of 3 masters reachable"), "{code:?} {text}");
    assert_eq!(text.matches(" unreachable ").count(), 2, "{text}");
    cluster.start_master((alone + 1) % 3);
    for n in [alone, (alone + 1) % 3] {
        eventually("it is ready again", || (ready(&cluster.http[n])?.0 == 200).then_some(()));
    }
}
