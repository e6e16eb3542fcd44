//! Persistent volumes keep their data through upgrades, restarts, moves and mistakes, until they are purged.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use platformd::testkit::{has_programs, has_root};
use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, get, http, put};
use crate::spawned::platformd;

/// Runs a command, checks its exit code, and returns what it printed.
#[track_caller]
fn run(cluster: &Cluster, line: &str, code: i32) -> String {
    let mut command = platformd(&line.split(' ').collect::<Vec<_>>());
    let output =
        command.env("PLATFORMD_URL", &cluster.http[0]).current_dir(cluster.dir.path()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "platformd {line}\n{text}");
    text
}

/// Waits until a volume has this status and no task, and returns its id.
fn unused_volume(cluster: &Cluster, status: &str) -> String {
    eventually(status, || {
        let listed = cluster.ask("/v1/volumes")?.json();
        let found = listed["volumes"]
            .as_array()?
            .iter()
            .find(|it| it["status"] == status && it["usedBytes"].is_u64());
        Some(found?["id"].as_str()?.to_owned())
    })
}

/// Runs a statement as soon as the database of a new task answers. Returns the task's id and the result.
fn query(cluster: &Cluster, previous: &str, statement: &str) -> (String, String) {
    eventually("the database answers", || {
        let app = get(&cluster.http[0], "/v2/apps/postgres")?.json();
        let task = app["app"]["tasks"].as_array()?.iter().find(|task| task["id"] != previous)?;
        let port = task["ports"][0].to_string();
        let mut psql = Command::new("psql");
        psql.args(["-h", "127.0.0.1", "-p", &port, "-U", "postgres", "-Atqc", statement]);
        let output = psql.env("PGPASSWORD", "pass-word-1").output().unwrap();
        let result = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then(|| (task["id"].as_str().unwrap().to_owned(), result))
    })
}

/// `examples/postgres.json` runs Debian's PostgreSQL 15 as the user `postgres`.
pub(super) fn can_run_postgres() -> bool {
    has_root() && has_programs(&["psql", "/usr/lib/postgresql/15/bin/initdb"])
}

/// Returns the definition of the app.
fn prepare_postgres(cluster: &Cluster) -> Value {
    // The database runs as another user.
    fs::set_permissions(cluster.dir.path(), fs::Permissions::from_mode(0o711)).unwrap();
    let secrets = PathBuf::from(cluster.data_dir("secrets"));
    fs::create_dir_all(&secrets).unwrap();
    fs::write(secrets.join("postgres"), "pass-word-1\n").unwrap();
    serde_json::from_str(include_str!("../../../examples/postgres.json")).unwrap()
}

#[test]
fn database_keeps_its_data_until_it_is_purged() {
    if !can_run_postgres() {
        return;
    }
    let mut cluster = Cluster::start(1, 2, "process");
    let mut app = prepare_postgres(&cluster);
    let master = cluster.http[0].clone();
    let created = put(&master, "/postgres", &app).unwrap();
    assert_eq!(created.status, 201, "{}", created.body);
    let (first, _) = query(&cluster, "", "CREATE TABLE t AS SELECT 42 AS x");
    let before = cluster.running("/postgres", 1).remove(0);
    assert_eq!(before["localVolumes"][0]["containerPath"], "data");

    app["mem"] = json!(300);
    assert_eq!(apply(&master, "/postgres", &app).status, 200);
    let (second, rows) = query(&cluster, &first, "SELECT x FROM t");
    assert_eq!(rows, "42", "after an upgrade");
    let after = cluster.running("/postgres", 1).remove(0);
    assert_eq!((&after["slaveId"], &after["localVolumes"]), (&before["slaveId"], &before["localVolumes"]));

    for agent in 0..2 {
        cluster.agents[agent] = None;
        cluster.start_agent(agent);
    }
    let killed = http(&master, "DELETE", &format!("/v2/apps/postgres/tasks/{second}"), &[], "").unwrap();
    assert_eq!(killed.status, 200, "{}", killed.body);
    let (third, rows) = query(&cluster, &second, "SELECT x FROM t");
    assert_eq!(rows, "42", "after a restart of agents and task");

    let volumes = || {
        let dirs = [0, 1].map(|agent| cluster.data_dir(&format!("agent{agent}/volumes")));
        dirs.iter().filter_map(|dir| Some(fs::read_dir(dir).ok()?.count())).sum::<usize>()
    };
    assert_eq!(volumes(), 1);
    let agent = after["slaveId"].as_str().unwrap();
    assert!(run(&cluster, &format!("what-if --lose {agent}"), 5).contains("1 instance would be lost"));
    let id = third.split("._app").next().unwrap();
    assert!(run(&cluster, &format!("volumes export {id} db.tar"), 1).contains("is in use"));
    assert!(run(&cluster, &format!("volumes purge {id}"), 1).contains("is in use"));

    run(&cluster, "stop postgres", 0);
    run(&cluster, &format!("volumes export {} db.tar", unused_volume(&cluster, "stopped")), 0);
    let agents = cluster.ask("/v1/agents").unwrap().json();
    let other =
        agents["agents"].as_array().unwrap().iter().find(|it| it["id"] != agent).unwrap()["id"].clone();
    let import =
        |file: &str| format!("volumes import {file} --app postgres --agent {}", other.as_str().unwrap());
    assert!(run(&cluster, &import("db.tar"), 1).contains("--replace"));
    let archive = fs::read(cluster.data_dir("db.tar")).unwrap();
    fs::write(cluster.data_dir("cut.tar"), &archive[..archive.len() / 2]).unwrap();
    assert!(run(&cluster, &format!("{} --add", import("cut.tar")), 1).contains("the archive is incomplete"));
    run(&cluster, &format!("{} --replace {id}", import("db.tar")), 0);
    run(&cluster, "start postgres --detach", 0);
    let (moved, rows) = query(&cluster, &third, "SELECT x FROM t");
    assert_eq!(
        (rows.as_str(), &cluster.running("/postgres", 1)[0]["slaveId"]),
        ("42", &other),
        "after a move"
    );

    assert_eq!((unused_volume(&cluster, "deleted").as_str(), volumes()), (id, 2));
    run(&cluster, &format!("volumes purge {id}"), 0);
    let wiped =
        http(&master, "DELETE", &format!("/v2/apps/postgres/tasks/{moved}?wipe=true"), &[], "").unwrap();
    assert_eq!(wiped.status, 200, "{}", wiped.body);
    eventually("the app has a new instance", || {
        let listed = cluster.ask("/v1/volumes")?.json()["volumes"].as_array()?.clone();
        (listed.len() == 1 && listed[0]["status"] == "inUse" && !moved.starts_with(listed[0]["id"].as_str()?))
            .then_some(())
    });
    run(&cluster, "delete postgres --purge", 0);
    eventually("the data is deleted", || (volumes() == 0).then_some(()));
}

#[test]
fn keeps_volume_that_an_older_copy_of_the_master_does_not_know() {
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.agent_flags = vec!["--volume-retention=0s".to_owned()];
    cluster.add_agent();
    cluster.masters[0] = None;
    cluster.copy_data_dir("master0", "copy");
    cluster.start_master(0);
    cluster.wait_for_agents(1);
    let mut app: Value = serde_json::from_str(include_str!("../../../examples/notes.json")).unwrap();
    let wait_for_start = |cluster: &Cluster, number: u32| {
        cluster.running("/notes", 1);
        eventually("the task writes", || {
            (run(cluster, "logs notes", 0) == format!("start number {number}\n")).then_some(())
        });
    };
    apply(&cluster.http[0], "/notes", &app);
    wait_for_start(&cluster, 1);
    run(&cluster, "stop notes", 0);
    unused_volume(&cluster, "stopped");

    cluster.wipe_master(0);
    cluster.copy_data_dir("copy", "master0");
    // Agents follow the copy only in a later term than they have seen.
    for _ in 0..2 {
        cluster.masters[0] = None;
        cluster.start_master(0);
        cluster.leader();
    }
    let id = unused_volume(&cluster, "unclaimed");
    assert!(
        run(&cluster, "status", 0).contains(&format!("unclaimed volumes: {} of /notes", &id[id.len() - 8..]))
    );
    assert!(run(&cluster, "brake release", 0).contains("Released the brake"));
    assert!(run(&cluster, &format!("volumes restore {id}"), 1).contains("deploy it first"));
    app["instances"] = json!(0);
    apply(&cluster.http[0], "/notes", &app);
    run(&cluster, &format!("volumes restore {id}"), 0);
    run(&cluster, "start notes", 0);
    wait_for_start(&cluster, 2);
}

#[test]
fn database_starts_empty_only_after_its_loss_is_accepted() {
    if !can_run_postgres() {
        return;
    }
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.agent_flags = vec!["--volume-retention=0s".to_owned()];
    cluster.add_agent();
    let app = prepare_postgres(&cluster);
    apply(&cluster.http[0], "/postgres", &app);
    let (first, _) = query(&cluster, "", "CREATE TABLE t AS SELECT 42 AS x");
    assert!(run(&cluster, "status", 0).contains("the data of /postgres is in no backup"));
    run(&cluster, "volumes backup-to --off", 0);
    assert!(!run(&cluster, "status", 0).contains("no backup"));

    run(&cluster, "delete postgres", 0);
    unused_volume(&cluster, "deleted");
    assert!(run(&cluster, "status", 0).contains("MiB) has no backup, so it stays"));
    assert!(run(&cluster, "volumes list", 0).ends_with("never\n"));
    cluster.add_agent();
    apply(&cluster.http[0], "/postgres", &app);
    let (second, rows) = query(&cluster, &first, "SELECT x FROM t");
    assert_eq!(rows, "42", "after a deletion");

    let agent = cluster.running("/postgres", 1)[0]["slaveId"].as_str().unwrap().to_owned();
    run(&cluster, "stop postgres --force", 0);
    cluster.agents[0] = None;
    let path = format!("/v1/agents/{agent}?force=true");
    eventually("the agent is removed", || {
        http(&cluster.http[0], "DELETE", &path, &[], "").filter(|it| it.status == 200)
    });
    assert!(run(&cluster, "start postgres --timeout 2s", 6).contains("not done"));
    assert!(run(&cluster, "explain postgres", 0).contains("waits for its data"));
    run(&cluster, "volumes accept-loss postgres", 0);
    assert_eq!(query(&cluster, &second, "SELECT to_regclass('t') IS NULL").1, "t");
}
