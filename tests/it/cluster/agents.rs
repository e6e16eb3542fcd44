//! Restarted, copied and lost agents, full disks, and tasks that cannot run.

use serde_json::{Value, json};

use super::disks::SmallDisk;
use super::harness::{Cluster, Process, apply, eventually, get, http, put};

/// Waits until the master counts its only agent as connected, or no longer does.
fn wait_for_connection(cluster: &Cluster, is_connected: bool) {
    eventually(&format!("the agent is connected: {is_connected}"), || {
        let metrics = get(&cluster.http[0], "/metrics")?.body;
        let line = "platformd_agents{status=\"ready\"} 1";
        (metrics.contains(line) == is_connected).then_some(())
    });
}

#[test]
fn keeps_tasks_after_agent_restart() {
    let mut cluster = Cluster::start(1, 1, "process");
    let app = json!({"id": "/a", "cmd": "echo $$ > pid; exec sleep 1000", "cpus": 0.1, "mem": 16});
    apply(&cluster.http[0], "/a", &app);
    let before = cluster.running("/a", 1);
    let pid = || {
        let tasks = std::path::Path::new(&cluster.data_dir("agent0")).join("tasks");
        find(&tasks, "pid")
            .and_then(|path| std::fs::read_to_string(path).ok())
            .filter(|pid| pid.ends_with('\n'))
    };
    let first = eventually("the task writes its process id", pid);
    cluster.agents[0].as_mut().unwrap().kill();
    assert!(std::path::Path::new(&format!("/proc/{}", first.trim())).exists(), "the task survives its agent");
    cluster.start_agent(0);
    wait_for_connection(&cluster, true);
    let after = cluster.running("/a", 1);
    assert_eq!(before[0]["id"], after[0]["id"]);
    let still = std::fs::read_to_string(format!("/proc/{}/cmdline", first.trim())).unwrap();
    assert!(still.contains("sleep"), "{still}");
    // The restarted agent can stop it.
    http(&cluster.http[0], "DELETE", "/v2/apps/a", &[], "").unwrap();
    eventually("the task ends", || {
        (!std::path::Path::new(&format!("/proc/{}", first.trim())).exists()).then_some(())
    });
}

#[test]
fn rejects_agent_with_copied_data_directory() {
    let mut cluster = Cluster::start(1, 1, "process");
    let sleeps = |n| json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "instances": n});
    apply(&cluster.http[0], "/a", &sleeps(1));
    let before = cluster.running("/a", 1);
    cluster.copy_data_dir("agent0", "copy");
    let mut copy = cluster.spawn_agent(0, "copy");
    copy.word_after("registration refused");
    assert!(copy.text().contains("this data directory is a copy"), "{}", copy.text());
    for round in 2..6 {
        cluster.agents[0].as_mut().unwrap().kill();
        cluster.start_agent(0);
        cluster.agents[0].as_mut().unwrap().word_after("registered with the");
        apply(&cluster.http[0], "/a", &sleeps(round));
        let tasks = cluster.running("/a", round);
        assert!(tasks.iter().any(|task| task["id"] == before[0]["id"]));
        for task in tasks.iter().filter(|task| task["id"] != before[0]["id"]) {
            let has = |dir: &str| {
                contains_file(std::path::Path::new(&cluster.data_dir(dir)), task["id"].as_str().unwrap())
            };
            assert!(has("agent0") && !has("copy"), "{task}");
        }
    }
    assert!(!copy.text().contains("registered with the"), "{}", copy.text());
}

#[test]
fn accepts_original_agent_after_copy_stops() {
    let mut cluster = Cluster::start(1, 1, "process");
    cluster.agents[0].take().unwrap().stop(rustix::process::Signal::TERM);
    wait_for_connection(&cluster, false);
    cluster.copy_data_dir("agent0", "copy");
    let mut copy = cluster.spawn_agent(0, "copy");
    copy.word_after("registered with the");
    // The master opens the session after its response. Until then, the original would win.
    wait_for_connection(&cluster, true);
    cluster.start_agent(0);
    let original = cluster.agents[0].as_mut().unwrap();
    original.word_after("registration refused");
    copy.kill();
    original.word_after("registered with the");
    apply(&cluster.http[0], "/a", &json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16}));
    cluster.running("/a", 1);
}

#[test]
fn reports_disk_pressure_once_while_disk_is_not_writable() {
    let cluster = Cluster::start(1, 1, "process");
    let sleeps = |n| json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "instances": n});
    apply(&cluster.http[0], "/a", &sleeps(1));
    let before = cluster.running("/a", 1);
    let agent = cluster.agents[0].as_ref().unwrap();
    agent.limit_files(Some(1));
    eventually("the agent reports disk pressure", || {
        agent.text().contains("accepting no new tasks").then_some(())
    });
    apply(&cluster.http[0], "/a", &sleeps(2));
    eventually("explain names the disk pressure", || {
        let explanation = get(&cluster.http[0], "/v2/apps/a/explain")?.body;
        explanation.contains("disk pressure: cannot write to ").then_some(())
    });
    agent.limit_files(None);
    let after = cluster.running("/a", 2);
    assert!(after.iter().any(|task| task["id"] == before[0]["id"]), "the first task keeps running");
    assert_eq!(agent.text().matches("accepting no new tasks").count(), 1);
    assert_eq!(agent.text().matches("accepting tasks again").count(), 1);
}

#[test]
fn names_invalid_data_directory_in_error() {
    let cluster = Cluster::start(1, 1, "process");
    std::fs::write(cluster.data_dir("file"), "").unwrap();
    let mut refused = cluster.spawn_agent(0, "file");
    assert_eq!(refused.wait().code(), Some(3));
    eventually("the error is printed", || {
        let text = refused.text();
        let reason = "File exists (os error 17)";
        (text.contains("error: failed to use data directory") && text.matches(reason).count() == 1)
            .then_some(())
    });
}

#[test]
fn warns_quickly_about_unresponsive_master_address() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let masters = silent.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().to_str().unwrap();
    let args = ["agent", "--data-dir", data_dir, "--http", "127.0.0.1:0", "--masters", &masters];
    let agent = Process::start(&[args.as_slice(), &["--runtime", "process"]].concat());
    let _connection = silent.accept().unwrap();
    agent.wait_for_text("no leader found");
    // After the registration has timed out, that would be the last error.
    assert!(agent.text().contains(r#"last_error="no response""#), "{}", agent.text());
}

/// A cluster whose only agent has its data directory on `disk`.
fn cluster_on(disk: &SmallDisk) -> Cluster {
    let mut cluster = Cluster::start(1, 0, "process");
    std::os::unix::fs::symlink(disk.0.path(), cluster.data_dir("agent0")).unwrap();
    cluster.add_agent();
    cluster
}

#[test]
fn deletes_app_that_filled_agent_disk() {
    let Some(disk) = SmallDisk::new() else { return };
    let mut cluster = cluster_on(&disk);
    let api = cluster.http[0].clone();
    let fill = "exec 2>/dev/null; while :; do yes >> big; done";
    // Fills the disk before the agent has recorded that the task runs, and after.
    for cmd in [fill.to_owned(), format!("sleep 2; {fill}")] {
        // The memory limit of a task includes its files in a tmpfs.
        apply(&api, "/full", &json!({"cmd": cmd, "cpus": 0.1, "mem": 256}));
        eventually("the disk is full", || (disk.free_bytes() == 0).then_some(()));
        cluster.agents[0].as_mut().unwrap().kill();
        cluster.start_agent(0);
        let deleted = http(&api, "DELETE", "/v2/apps/full?force=true", &[], "").unwrap();
        assert_eq!(deleted.status, 200, "{}", deleted.body);
        eventually("the task is gone", || {
            (get(&api, "/v2/tasks")?.json()["tasks"] == json!([])).then_some(())
        });
        eventually("its files are removed", || (disk.free_bytes() > 32 << 20).then_some(()));
    }
    apply(&api, "/next", &json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16}));
    cluster.running("/next", 1);
}

#[test]
fn accepts_no_new_tasks_under_disk_pressure() {
    let Some(disk) = SmallDisk::new() else { return };
    let mut cluster = cluster_on(&disk);
    let api = cluster.http[0].clone();
    let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16});
    apply(&api, "/a", &app);
    let before = cluster.running("/a", 1);
    for free_bytes in [16 << 20, 0] {
        let filler = disk.fill(free_bytes);
        eventually("the agent reports disk pressure", || {
            let agent = get(&api, "/v1/agents")?.json()["agents"][0].clone();
            let metrics = get(agent["http"].as_str()?, "/metrics")?.body;
            let condition = agent["conditions"][0].as_str()?;
            (condition.starts_with("disk pressure: ") && metrics.contains("platformd_agent_disk_pressure 1"))
                .then_some(())
        });
        cluster.agents[0].as_mut().unwrap().kill();
        cluster.start_agent(0);
        apply(&api, "/b", &app);
        eventually("explain names the disk pressure", || {
            get(&api, "/v2/apps/b/explain")?.body.contains("disk pressure: ").then_some(())
        });
        assert_eq!(before[0]["id"], cluster.running("/a", 1)[0]["id"], "the task keeps running");
        std::fs::remove_file(filler).unwrap();
        cluster.running("/b", 1);
        assert_eq!(http(&api, "DELETE", "/v2/apps/b?force=true", &[], "").unwrap().status, 200);
        eventually("the second app is gone", || {
            (get(&api, "/v2/tasks")?.json()["tasks"].as_array()?.len() == 1).then_some(())
        });
    }
}

fn find(dir: &std::path::Path, name: &str) -> Option<std::path::PathBuf> {
    let entries: Vec<_> = std::fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path()).collect();
    entries.iter().find_map(|path| {
        if path.is_dir() { find(path, name) } else { path.ends_with(name).then(|| path.clone()) }
    })
}

#[test]
fn relaunches_ended_task_under_same_instance() {
    let cluster = Cluster::start(1, 1, "process");
    let app = json!({"id": "/a", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "backoffSeconds": 0});
    apply(&cluster.http[0], "/a", &app);
    let task = cluster.running("/a", 1).remove(0);
    let id = task["id"].as_str().unwrap().to_owned();
    let killed = http(&cluster.http[0], "DELETE", &format!("/v2/apps/a/tasks/{id}"), &[], "").unwrap();
    assert_eq!(killed.status, 200, "{}", killed.body);
    let next = id.replace("._app.1", "._app.2");
    eventually("the second attempt runs", || {
        let tasks = cluster.ask("/v2/tasks")?.json();
        let task = tasks["tasks"].as_array()?.iter().find(|task| task["id"] == next.as_str())?.clone();
        (task["state"] == "TASK_RUNNING").then_some(())
    });
}

#[test]
fn accepts_agent_with_changed_resources_and_attributes() {
    let mut cluster = Cluster::start(1, 1, "process");
    let api = cluster.http[0].clone();
    let app = |id: &str, cpus: f64, more: Value| {
        let mut body = json!({"id": id, "cmd": "exec sleep 1000", "cpus": cpus, "mem": 16});
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let answer = put(&api, id, &body).unwrap();
        assert_eq!(answer.status, 201, "{}", answer.body);
    };
    app("/a", 3.0, json!({}));
    let before = cluster.running("/a", 1).remove(0);
    let only_db = json!({"role": "db", "acceptedResourceRoles": ["db"], "portDefinitions": []});
    app("/db/one", 0.5, only_db);
    app("/there", 0.1, json!({"constraints": [["rack", "LIKE", "r9"]]}));
    eventually("explain reports the reservation", || {
        let reason = get(&api, "/v2/apps/db/one/explain")?.json()["reasons"][0].clone();
        (reason["reason"] == "reserved" && reason["message"].as_str()?.contains("accepts only db"))
            .then_some(())
    });
    cluster.agents[0].as_mut().unwrap().kill();
    cluster.configure_agent(0, "cpus:1;cpus(db):1;mem:512;mem(db):256;disk:1000", "rack:r9");
    cluster.start_agent(0);
    let available = |role: &str, name: &str| -> Option<Value> {
        let offer = get(&api, "/v1/offers")?.json()["offers"][0].clone();
        let all = offer["resources"].as_array()?.clone();
        let one = all.into_iter().find(|one| one["role"] == role && one["name"] == name)?;
        Some(one["scalar"].clone())
    };
    eventually("the offer shrinks to nothing", || {
        (available("*", "cpus")? == 0 && available("db", "cpus")? == 0 && available("db", "mem")? == 256)
            .then_some(())
    });
    let agent = cluster.ask("/v1/agents").unwrap().json()["agents"][0].clone();
    assert_eq!((&agent["totals"]["cpus"], &agent["used"]["cpus"]), (&json!(2.0), &json!(3.0)));
    assert_eq!((&agent["reserved"]["db"]["cpus"], &agent["attributes"]["rack"]), (&json!(1.0), &json!("r9")));
    let after = cluster.running("/a", 1).remove(0);
    assert_eq!(before["id"], after["id"], "running tasks are kept");
    for id in ["/db/one", "/there"] {
        let tasks = get(&api, &format!("/v2/apps{id}")).unwrap().json()["app"]["tasks"].clone();
        assert_eq!(tasks, json!([]), "{id} does not fit yet");
    }
    http(&api, "DELETE", "/v2/apps/a", &[], "").unwrap();
    cluster.running("/db/one", 1);
    cluster.running("/there", 1);
    let agent = cluster.ask("/v1/agents").unwrap().json()["agents"][0].clone();
    assert_eq!(agent["usedReserved"]["db"]["cpus"], json!(0.5));
    eventually("both roles have free resources", || {
        (available("*", "cpus")? == 0.9 && available("db", "cpus")? == 0.5).then_some(())
    });
}

#[test]
fn explains_unrunnable_apps_and_runs_others() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    let app = |id: &str, more: Value| {
        let mut body = json!({"id": id, "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16});
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        assert_eq!(put(api, id, &body).unwrap().status, 201);
    };
    app("/no-command", json!({"cmd": null, "args": ["/nonexistent/program"]}));
    app("/too-big", json!({"cpus": 12345}));
    app("/no-user", json!({"user": "nobody-of-that-name"}));
    app("/fine", json!({}));
    cluster.running("/fine", 1);
    let failure = |id: &'static str, word: &'static str| {
        eventually(&format!("the failure of {id} names {word}"), || {
            let found = get(api, &format!("/v2/apps{id}"))?.json();
            let message = found["app"]["lastTaskFailure"]["message"].as_str()?.to_owned();
            message.contains(word).then_some(())
        });
    };
    failure("/no-command", "/nonexistent/program");
    failure("/no-user", "No such user 'nobody-of-that-name'");
    let queue = get(api, "/v2/queue").unwrap().json();
    let waiting = queue["queue"].as_array().unwrap();
    let too_big = waiting.iter().find(|item| item["app"]["id"] == "/too-big").expect("it is pending").clone();
    let reasons = too_big["processedOffersSummary"]["rejectSummaryLastOffers"].as_array().unwrap();
    let cpus = reasons.iter().find(|reason| reason["reason"] == "InsufficientCpus").unwrap();
    assert_eq!((&cpus["declined"], &cpus["processed"]), (&json!(1), &json!(1)));
}

#[test]
fn replaces_tasks_of_lost_agent_without_duplicates() {
    let mut cluster =
        Cluster::start_with(1, 2, "process", &["--agent-timeout", "3s", "--agent-restart-grace", "1s"]);
    let app = json!({"id": "/a", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16});
    apply(&cluster.http[0], "/a", &app);
    let before = cluster.running("/a", 1).remove(0);
    let agents = cluster.ask("/v1/agents").unwrap().json();
    let holder = before["slaveId"].as_str().unwrap().to_owned();
    let n = agent_of(&cluster, before["id"].as_str().unwrap());
    assert_eq!(agents["agents"].as_array().unwrap().len(), 2);
    cluster.agents[n].as_mut().unwrap().kill();
    let moved = eventually("the task runs elsewhere", || {
        let found = get(&cluster.http[0], "/v2/apps/a")?.json();
        let task = found["app"]["tasks"].as_array()?.first()?.clone();
        (task["slaveId"] != holder.as_str() && task["state"] == "TASK_RUNNING").then_some(task)
    });
    cluster.start_agent(n);
    let live = || {
        let pids = std::fs::read_dir("/proc").unwrap().flatten();
        let below = cluster.dir.path().to_string_lossy().into_owned();
        pids.filter(|entry| {
            std::fs::read_link(entry.path().join("cwd"))
                .is_ok_and(|cwd| cwd.to_string_lossy().starts_with(&below))
        })
        .count()
    };
    eventually("only one instance runs", || {
        let tasks = get(&cluster.http[0], "/v2/tasks")?.json();
        (tasks["tasks"].as_array()?.len() == 1 && live() == 1).then_some(())
    });
    let after = cluster.running("/a", 1).remove(0);
    assert_eq!(after["id"], moved["id"]);
}

/// The number of the agent that has the data of a task.
pub fn agent_of(cluster: &Cluster, task: &str) -> usize {
    let has_task = |n: &usize| {
        let dir = cluster.data_dir(&format!("agent{n}"));
        contains_file(std::path::Path::new(&dir), task)
    };
    (0..cluster.agents.len()).find(has_task).expect("an agent has the task")
}

fn contains_file(dir: &std::path::Path, name: &str) -> bool {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).any(|path| {
        path.file_name().is_some_and(|file| file.to_string_lossy().contains(name))
            || (path.is_dir() && contains_file(&path, name))
    })
}
