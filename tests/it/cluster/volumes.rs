//! A real database keeps its data through upgrades and restarts, until its app is deleted.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, get, http, put};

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

#[test]
fn database_keeps_its_data_until_app_is_deleted() {
    if Command::new("psql").arg("--version").output().is_err() {
        return platformd::testkit::not_run(
            "persistent volumes with a database",
            "PostgreSQL is not installed",
        );
    }
    let mut cluster = Cluster::start(1, 2, "process");
    // The database runs as another user.
    fs::set_permissions(cluster.dir.path(), fs::Permissions::from_mode(0o711)).unwrap();
    let secrets = PathBuf::from(cluster.data_dir("secrets"));
    fs::create_dir_all(&secrets).unwrap();
    fs::write(secrets.join("postgres"), "pass-word-1\n").unwrap();
    let mut app: Value = serde_json::from_str(include_str!("../../../examples/postgres.json")).unwrap();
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
    let (_, rows) = query(&cluster, &second, "SELECT x FROM t");
    assert_eq!(rows, "42", "after a restart of agents and task");

    let volumes = || {
        let dirs = [0, 1].map(|agent| cluster.data_dir(&format!("agent{agent}/volumes")));
        dirs.iter().filter_map(|dir| Some(fs::read_dir(dir).ok()?.count())).sum::<usize>()
    };
    assert_eq!(volumes(), 1);
    assert_eq!(http(&master, "DELETE", "/v2/apps/postgres", &[], "").unwrap().status, 200);
    eventually("the data is deleted", || (volumes() == 0).then_some(()));
}
