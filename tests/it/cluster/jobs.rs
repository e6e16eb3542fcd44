//! Jobs on the command line.

mod warnings;

use std::io::Read;
use std::process::Stdio;

use platformd::testkit::image::TestImage;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, get};
use crate::spawned::{Process, platformd};

/// Runs a command to its end and returns its exit code, output and errors.
fn run(api: &str, arguments: &[&str]) -> (i32, String, String) {
    let output = platformd(arguments).env("PLATFORMD_URL", api).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// The agent removes the container while its output is read.
#[test]
fn prints_whole_output_of_short_container_runs() {
    let Some(image) = TestImage::shared("v1") else { return };
    let cluster = Cluster::start(1, 1, "docker");
    for round in 0..20 {
        let word = format!("word-{round}");
        let ran = run(&cluster.http[0], &["job", "run", "--image", image.name(), "--", "echo", &word, "end"]);
        assert_eq!(ran, (0, format!("{word}\nend\n"), String::new()));
    }
}

#[test]
fn prints_output_of_earlier_runs() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    let schedule = |arguments: &[&str]| run(api, &[&["job", "schedule", "report"], arguments].concat());
    let (code, _, errors) = schedule(&["@never", "--", "echo one"]);
    assert!(code == 2 && errors.contains("@never"), "{errors}");
    let (code, _, errors) = schedule(&["@daily", "--timezone", "Mars", "--", "echo one"]);
    assert!(code == 1 && errors.contains("Mars"), "{errors}");
    assert_eq!(get(api, "/v1/jobs/report").unwrap().status, 404, "a failed command creates nothing");

    let (code, _, errors) = schedule(&["@daily", "--mem", "64", "--", "echo one"]);
    assert_eq!(code, 0, "{errors}");
    let (code, _, errors) = run(api, &["job", "logs", "report"]);
    assert!(code == 1 && errors.contains("has not run yet"), "{errors}");
    let start = || run(api, &["job", "run", "report"]).1;
    assert_eq!(start(), "one\n");
    let first = get(api, "/v1/jobs/report/history").unwrap().json()["runs"][0]["id"].clone();
    assert_eq!(schedule(&["@hourly", "--", "echo two; echo three"]).0, 0);
    let job = get(api, "/v1/jobs/report?embed=schedules").unwrap().json();
    assert_eq!((&job["run"]["mem"], &job["schedules"][0]["cron"]), (&json!(64), &json!("0 * * * *")));
    assert_eq!(start(), "two\nthree\n");

    let logs = |arguments: &[&str]| run(api, &[&["job", "logs", "report"], arguments].concat()).1;
    assert_eq!(logs(&[]), "two\nthree\n");
    assert_eq!(logs(&["--tail", "1"]), "three\n");
    assert_eq!(logs(&["-f", first.as_str().unwrap()]), "one\n");
    let (code, _, errors) = run(api, &["logs", "report"]);
    assert!(code == 1 && errors.contains("'platformd job logs report'"), "{errors}");
}

#[test]
fn keeps_settings_of_schedule_that_flags_do_not_name() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    let schedule = |arguments: &[&str]| {
        assert_eq!(run(api, &[&["job", "schedule", "report"], arguments].concat()).0, 0);
        let schedules = get(api, "/v1/jobs/report/schedules").unwrap().json();
        json!([schedules[0]["timezone"], schedules[0]["concurrencyPolicy"]])
    };
    assert_eq!(schedule(&["@daily", "--", "true"]), json!(["UTC", "ALLOW"]));
    schedule(&["@daily", "--timezone", "Europe/Vienna", "--concurrency", "forbid"]);
    assert_eq!(schedule(&["@weekly"]), json!(["Europe/Vienna", "FORBID"]));
}

#[test]
fn keeps_schedule_from_standard_input_disabled_until_enabled() {
    let cluster = Cluster::start(1, 1, "process");
    let (api, file) = (&cluster.http[0], cluster.data_dir("job.json"));
    let job = json!({"id": "report", "run": {"cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0},
        "schedules": [{"id": "default", "cron": "0 3 * * *", "enabled": false}]});
    std::fs::write(&file, job.to_string()).unwrap();
    let input = std::fs::File::open(&file).unwrap();
    let deployed =
        platformd(&["job", "deploy", "-"]).env("PLATFORMD_URL", api).stdin(input).output().unwrap();
    assert!(deployed.status.success(), "{deployed:?}");
    for (argument, enabled) in [("@weekly", false), ("--enable", true), ("--disable", false)] {
        let (code, output, errors) = run(api, &["job", "schedule", "report", argument]);
        assert_eq!((code, output.contains("is disabled")), (0, !enabled), "{output}{errors}");
        let schedules = get(api, "/v1/jobs/report/schedules").unwrap().json();
        assert_eq!(json!([schedules[0]["cron"], schedules[0]["enabled"]]), json!(["0 0 * * 0", enabled]));
    }
}

#[test]
fn runs_job_on_every_agent_and_fails_if_one_run_fails() {
    let cluster = Cluster::start(1, 1, "process");
    let (api, dir, file) = (&cluster.http[0], cluster.data_dir("other"), cluster.data_dir("job.json"));
    let agent = "agent --hostname 127.0.0.1 --http 127.0.0.1:0 --runtime process --proxy off --dns off";
    let flags = ["--data-dir", &dir, "--masters", cluster.cluster_address(0)];
    let _other = Process::start(&agent.split(' ').chain(flags).collect::<Vec<_>>());
    cluster.wait_for_agents(2);
    let cmd = "echo $HOST; test $HOST != localhost || exit 3";
    let task = json!({"cmd": cmd, "cpus": 0.1, "mem": 32, "disk": 0, "placement": {"everyAgent": true}});
    std::fs::write(&file, json!({"id": "all", "run": task}).to_string()).unwrap();
    assert_eq!(run(api, &["job", "deploy", &file]).2, "");
    assert_eq!(get(api, "/v1/jobs/all").unwrap().json()["run"]["placement"]["everyAgent"], true);
    for _ in 0..2 {
        let (code, output, errors) = run(api, &["job", "run", "all"]);
        assert_eq!((code, output.as_str()), (3, "127.0.0.1\nlocalhost\n"), "{errors}");
        assert!(errors.contains("failed on localhost"), "{errors}");
    }
}

#[test]
fn stops_run_on_sigterm() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    let mut command = platformd(&["job", "run", "long", "--", "echo started; exec sleep 1000"]);
    let mut child = command.env("PLATFORMD_URL", api).stdout(Stdio::piped()).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert_eq!(get(api, "/v1/jobs/long/runs").unwrap().json(), json!([]));
}

#[test]
fn refuses_to_delete_keys_with_empty_prefix() {
    for prefix in ["", "/"] {
        let (code, _, errors) = run("http://127.0.0.1:1", &["kv", "delete", "-r", prefix]);
        assert!(code == 2 && errors.contains("the prefix is empty"), "{errors}");
    }
}

#[test]
fn names_cause_of_automatic_changes() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    assert_eq!(run(api, &["kv", "put", "greeting", "hello"]), (0, String::new(), String::new()));
    let command = "test $GREETING != bad && exec sleep 1000";
    let (code, _, errors) =
        run(api, &["run", "--name", "greet", "--env-key", "GREETING=greeting", "--", command]);
    assert_eq!(code, 0, "{errors}");
    let change = |value: &str| run(api, &["kv", "put", "greeting", value, "-d"]).2;
    assert_eq!(change("hello"), "");
    assert_eq!(change("bad"), "note: /greet restarts, because it uses key greeting\n");
    let messages = eventually("the restart is rolled back", || {
        let events = get(api, "/v1/events?kind=change&app=/greet")?.json();
        let messages: Vec<Value> =
            events["events"].as_array()?.iter().map(|it| it["message"].clone()).collect();
        (messages.len() == 3).then_some(messages)
    });
    assert_eq!(messages[1], "restarted, because key greeting changed");
    let rollback = messages[0].as_str().unwrap();
    assert!(
        rollback.starts_with("was rolled back automatically, because new instances failed"),
        "{rollback}"
    );
}

#[test]
fn replaces_tasks_of_removed_agent() {
    let cluster = Cluster::start(1, 2, "process");
    let api = cluster.http[0].clone();
    let waits = json!({"inactiveAfterSeconds": 3600, "expungeAfterSeconds": 3600});
    let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "instances": 4, "unreachableStrategy": waits});
    apply(&api, "/a", &app);
    let tasks = cluster.running("/a", 4);
    let agents = || Some(get(&api, "/v1/agents")?.json()["agents"].as_array()?.clone());
    let id = |task: &Value| task["slaveId"].as_str().unwrap().to_owned();
    let remove = |agent: &str, flags: &[&str]| run(&api, &[&["agents", "remove", agent], flags].concat());
    let (code, _, errors) = remove(&id(&tasks[0]), &["--force"]);
    assert!(code == 1 && errors.contains("is still in service; stop it"), "{errors}");
    // A silent agent is unreachable sooner than one that ended.
    cluster.agents[0].as_ref().unwrap().signal(Signal::STOP);
    let lost = eventually("the agent is unreachable", || {
        let agent = agents()?.into_iter().find(|agent| agent["status"] == "unreachable")?;
        Some(agent["id"].as_str()?.to_owned())
    });
    let (code, _, errors) = remove(&lost, &[]);
    assert!(code == 1 && errors.contains("With --force, they count as lost"), "{errors}");
    let (code, output, errors) = remove(&lost, &["--force"]);
    assert!(code == 0 && output.contains("was removed; 2 tasks are replaced"), "{output}{errors}");
    assert!(cluster.running("/a", 4).iter().all(|task| id(task) != lost));
    assert_eq!(agents().unwrap().len(), 1);

    cluster.agents[1].as_ref().unwrap().signal(Signal::KILL);
    let stopped = eventually("the other agent is disconnected", || {
        let agent = agents()?.into_iter().find(|agent| agent["status"] == "disconnected")?;
        Some(agent["id"].as_str()?.to_owned())
    });
    let (code, _, errors) = remove(&stopped, &["--force"]);
    assert_eq!(code, 0, "{errors}");
}
