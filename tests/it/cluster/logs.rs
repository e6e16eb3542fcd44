//! Output of instances, earlier attempts and whole apps, files of sandboxes, and the log sink.

mod lines;
mod past;
mod refused_lines;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, get};
use crate::spawned::platformd;

fn app(cmd: &str, instances: u32) -> Value {
    json!({"cmd": cmd, "cpus": 0.1, "mem": 16, "instances": instances, "portDefinitions": [],
        "backoffSeconds": 1, "backoffFactor": 1.0})
}

#[test]
fn finds_output_of_earlier_attempts() {
    let cluster = Cluster::start(3, 2, "process");
    apply(&cluster.http[0], "/crashes", &app("echo attempt of $MESOS_TASK_ID; exit 3", 1));
    let failed = |api: &str| {
        let found = get(api, "/v2/apps/crashes?embed=app.lastTaskFailure")?.json();
        Some(found["app"]["lastTaskFailure"]["taskId"].as_str()?.to_owned())
    };
    let task = eventually("the third attempt fails", || {
        failed(&cluster.http[0]).filter(|task| task.ends_with(".3"))
    });
    let first = format!("{}.1", task.trim_end_matches(".3"));
    let second = format!("{}.2", task.trim_end_matches(".3"));
    for api in &cluster.http {
        let output = |path: &str| get(api, &format!("/v1/{path}")).map(|answer| answer.body).unwrap();
        assert_eq!(output(&format!("tasks/{first}/logs")), format!("attempt of {first}\n"));
        assert_eq!(output(&format!("tasks/{task}/logs?previous=true")), format!("attempt of {second}\n"));
        assert!(output("apps/crashes/logs?previous=true").starts_with("attempt of "));
        let with_time = output(&format!("tasks/{first}/logs?timestamps=true"));
        assert!(with_time.starts_with("20") && with_time.contains("Z attempt of"), "{with_time}");
    }
    assert_eq!(get(&cluster.http[0], &format!("/v1/tasks/{first}/logs?previous=true")).unwrap().status, 404);
    assert_eq!(get(&cluster.http[0], "/v1/apps/missing/logs").unwrap().status, 404);
}

#[test]
fn shows_output_of_stopped_app() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    let output = |query: &str| get(api, &format!("/v1/apps/web/logs{query}")).unwrap();
    let run_and_stop = |word: &str| {
        apply(api, "/web", &app(&format!("echo {word}; exec sleep 1000"), 1));
        cluster.running("/web", 1);
        eventually("it prints", || (output("").body == format!("{word}\n")).then_some(()));
        apply(api, "/web", &json!({"instances": 0}));
        eventually("it is stopped", || (get(api, "/v2/deployments")?.json() == json!([])).then_some(()));
    };
    run_and_stop("first");
    assert_eq!([output("").body, output("?previous=true").body], ["first\n", "first\n"]);

    apply(api, "/web", &app("echo crash; exit 3", 1));
    eventually("it fails", || (output("?previous=true").body == "crash\n").then_some(()));
    let forced = crate::spawned::put(api, "/web?force=true", &json!({"instances": 0})).unwrap();
    assert_eq!(forced.status, 200, "{forced:?}");
    run_and_stop("second");
    assert_eq!([output("").body, output("?previous=true").body], ["second\n", "crash\n"]);

    assert_eq!(crate::spawned::http(api, "DELETE", "/v2/apps/web", &[], "").unwrap().status, 200);
    eventually("it is deleted", || (get(api, "/v2/deployments")?.json() == json!([])).then_some(()));
    apply(api, "/web", &app("true", 0));
    assert_eq!(output("").status, 404, "the output of the deleted app is not this app's");
}

#[test]
fn shows_output_of_all_stopped_instances() {
    let cluster = Cluster::start(1, 2, "process");
    let api = &cluster.http[0];
    let lines = || Some(get(api, "/v1/apps/web/logs")?.body.lines().map(str::to_owned).collect::<Vec<_>>());
    apply(api, "/web", &app("echo $MESOS_TASK_ID; exec sleep 1000", 2));
    cluster.running("/web", 2);
    let mut before = eventually("both print", || lines().filter(|lines| lines.len() == 2));
    apply(api, "/web", &json!({"instances": 0}));
    eventually("it is stopped", || (get(api, "/v2/deployments")?.json() == json!([])).then_some(()));
    let mut after = lines().unwrap();
    before.sort();
    after.sort();
    assert_eq!(after, before);

    let follower = crate::spawned::Process::start(&["logs", "-f", "web", "--url", &format!("http://{api}")]);
    follower.wait_for_text("no instance of /web is running; waiting for one");
    let gone = platformd(&["logs", &before[0][..8], "--url", &format!("http://{api}")]).output().unwrap();
    let error = String::from_utf8(gone.stderr).unwrap();
    assert!(error.contains("'platformd logs APP' also has the output"), "{error}");
}

#[test]
fn merges_output_of_instances_by_time() {
    let cluster = Cluster::start(1, 2, "process");
    let numbers = "for n in 1 2 3; do echo $n; sleep 0.3; done; exec sleep 1000";
    apply(&cluster.http[0], "/web", &app(numbers, 2));
    cluster.running("/web", 2);
    let lines = eventually("both instances print three lines", || {
        let text = get(&cluster.http[0], "/v1/apps/web/logs?timestamps=true")?.body;
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        (lines.len() == 6).then_some(lines)
    });
    let time = |line: &String| line.split(' ').nth(2).unwrap().to_owned();
    assert!(lines.iter().map(time).is_sorted(), "{lines:?}");
    let instance = |line: &String| line.split(' ').next().unwrap().to_owned();
    assert!(lines.iter().any(|line| instance(line) != instance(&lines[0])), "{lines:?}");

    let mut follow = platformd(&["logs", "--url", &cluster.http[0], "-f", "web"]).spawn().unwrap();
    let mut followed = BufReader::new(follow.stdout.take().unwrap()).lines();
    apply(&cluster.http[0], "/web", &json!({"instances": 3}));
    let shown: Vec<String> = followed.by_ref().take(9).map(Result::unwrap).collect();
    assert_eq!(shown.iter().filter(|line| line.ends_with("| 3")).count(), 3, "{shown:?}");
    follow.kill().unwrap();
    follow.wait().unwrap();
}

#[test]
fn lists_and_prints_files_of_sandbox_only() {
    let cluster = Cluster::start(1, 1, "process");
    let cmd = "mkdir data; echo content > data/note; ln -s ../launch up; exec sleep 1000";
    apply(&cluster.http[0], "/web", &app(cmd, 1));
    let task = cluster.running("/web", 1).remove(0);
    let files = |path: &str| {
        let output = platformd(&["files", "--url", &cluster.http[0], "web", path]).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    eventually("the file is listed", || files("data").contains("note  8 ").then_some(()));
    assert_eq!(files("data/note"), "content\n");
    assert!(files("").contains("data/"), "{}", files(""));
    for path in ["../launch", "up", "/../../identity", "data/../../launch"] {
        let id = task["id"].as_str().unwrap();
        let answer = get(&cluster.http[0], &format!("/v1/tasks/{id}/files?path={path}")).unwrap();
        assert!(answer.status >= 400 && !answer.body.contains("argv"), "{path}: {answer:?}");
    }
}

/// Accepts bulk requests, but not the first one. Returns its address and the received documents.
fn start_elasticsearch() -> (String, Arc<Mutex<Vec<Value>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let documents: Arc<Mutex<Vec<Value>>> = Arc::default();
    let received = Arc::clone(&documents);
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().map_while(Result::ok).enumerate() {
            let mut reader = BufReader::new(stream);
            let mut length = 0;
            loop {
                let mut line = String::new();
                reader.read_line(&mut line).unwrap();
                if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length: ") {
                    length = value.trim().parse().unwrap();
                }
                if line.trim().is_empty() {
                    break;
                }
            }
            let mut body = vec![0; length];
            reader.read_exact(&mut body).unwrap();
            let status = if number == 0 { "503 Service Unavailable" } else { "200 OK" };
            if number > 0 {
                let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
                let lines = lines.map(|line| serde_json::from_slice::<Value>(line).unwrap());
                received.lock().unwrap().extend(lines.filter(|line| line.get("create").is_none()));
            }
            let response = "{\"errors\":false}";
            let length = response.len();
            write!(reader.get_mut(), "HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n{response}")
                .unwrap();
        }
    });
    (address, documents)
}

#[test]
fn sends_output_to_log_sink_after_it_was_unavailable() {
    let (address, documents) = start_elasticsearch();
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.agent_flags = vec!["--log-sink".to_owned(), format!("elasticsearch://{address}/apps")];
    cluster.add_agent();
    // Ends before the agent could notice it by polling.
    apply(&cluster.http[0], "/short", &app("echo out; echo err >&2; exit 1", 1));
    let find = |message: &str| {
        let documents = documents.lock().unwrap();
        documents.iter().find(|document| document["message"] == message).cloned()
    };
    let out = eventually("the output arrives", || find("out"));
    assert_eq!(
        (&out["app"], &out["stream"], &out["agent"]),
        (&json!("/short"), &json!("stdout"), &json!("localhost"))
    );
    assert!(out["instance"].as_str().unwrap().starts_with("short.instance-"), "{out}");
    assert_eq!(eventually("the errors arrive", || find("err"))["stream"], "stderr");
    let agent = cluster.agents[0].as_ref().unwrap();
    for part in ["log sink unavailable", "task started", "task failed"] {
        agent.wait_for_text(part);
    }
}
