//! Event streams of whole clusters.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, SystemTime};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::harness::{Cluster, eventually, get, http, put};
use crate::spawned::platformd;

/// Longest wait for the next line, which may be a comment.
const LINE_TIMEOUT: Duration = Duration::from_secs(30);

struct Stream(BufReader<TcpStream>);

impl Stream {
    fn open(master: &str, path: &str, last_event_id: &str) -> Self {
        let mut stream = TcpStream::connect(master).unwrap();
        stream.set_read_timeout(Some(LINE_TIMEOUT)).unwrap();
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nHost: x\r\nAccept: text/event-stream\r\nAccept-Encoding: gzip\r\n\
             Last-Event-ID: {last_event_id}\r\n\r\n"
        )
        .unwrap();
        let mut reader = BufReader::new(stream);
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        assert!(line.starts_with("HTTP/1.1 200"), "{line}");
        Self(reader)
    }

    /// The next event for which `is_wanted` returns true.
    fn next(&mut self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        loop {
            let mut line = String::new();
            assert_ne!(self.0.read_line(&mut line).unwrap(), 0, "the stream ended");
            let event = line.strip_prefix("data: ").map(|data| serde_json::from_str(data).unwrap());
            if let Some(event) = event.filter(&is_wanted) {
                return event;
            }
        }
    }

    fn next_of(&mut self, app: &str, event_type: &str) -> Value {
        self.next(|event| event["appId"] == app && event["eventType"] == event_type)
    }
}

fn app(cmd: &str) -> Value {
    json!({"cmd": cmd, "cpus": 0.1, "mem": 16, "portDefinitions": []})
}

fn create(cluster: &Cluster, id: &str) {
    eventually("the app is created", || {
        cluster.http.iter().find_map(|http| put(http, id, &app("sleep 1000")).filter(|it| it.status < 300))
    });
}

#[test]
fn continues_after_last_event_on_every_master_when_leader_fails() {
    let mut cluster = Cluster::start(3, 1, "process");
    let leader = cluster.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let mut on_leader = Stream::open(&cluster.http[leader], "/v1/events?kind=change", "");
    let mut on_standby = Stream::open(&cluster.http[others[0]], "/v1/events?kind=change", "");
    create(&cluster, "/first");
    let first = on_leader.next_of("/first", "app_created");
    assert_eq!(on_standby.next_of("/first", "app_created"), first);
    cluster.masters[leader].as_mut().unwrap().kill();
    create(&cluster, "/second");
    let second = on_standby.next_of("/second", "app_created");
    let id = first["id"].as_str().unwrap();
    for master in others {
        let mut resumed = Stream::open(&cluster.http[master], "/v1/events?kind=change", id);
        assert_eq!(resumed.next(|_| true), second);
    }
    cluster.start_master(leader);
    eventually("the restarted master lists both changes", || {
        let list = get(&cluster.http[leader], "/v1/events?kind=change&stale=true")?.json();
        (list["events"] == json!([second, first])).then_some(())
    });
    let mut command = platformd(&["events", "--kind", "change,cluster"]);
    let output = command.env("PLATFORMD_URL", &cluster.http[leader]).output().unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    assert!(output.contains("/second: was created") && output.contains("became leader"), "{output}");
}

#[test]
fn reports_task_killing_before_process_gets_signal() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    let signalled = cluster.dir.path().join("signalled");
    let script = format!(
        "trap 'date +%s%N > {0}.new; mv {0}.new {0}; exit 0' TERM; : > {0}.$MESOS_TASK_ID; while :; do sleep 0.01; done",
        signalled.display()
    );
    put(api, "/web", &app(&script)).unwrap();
    let mut events = Stream::open(api, "/v2/events?event_type=status_update_event", "");
    let agent = cluster.agents[0].as_ref().unwrap();
    // Returns whether the event arrived before the signal.
    let mut kill_task = |pauses_agent: bool| {
        let task = cluster.running("/web", 1)[0]["id"].as_str().unwrap().to_owned();
        let trapped = cluster.dir.path().join(format!("signalled.{task}"));
        eventually("the task handles SIGTERM", || trapped.exists().then_some(()));
        if pauses_agent {
            agent.signal(Signal::STOP);
        }
        let killed = http(api, "DELETE", &format!("/v2/apps/web/tasks/{task}"), &[], "").unwrap();
        assert_eq!(killed.status, 200, "{}", killed.body);
        events.next(|event| event["taskId"] == *task && event["taskStatus"] == "TASK_KILLING");
        let arrived = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_nanos();
        agent.signal(Signal::CONT);
        let signalled_at = eventually("the process is signalled", || {
            std::fs::read_to_string(&signalled).ok()?.trim().parse::<u128>().ok()
        });
        std::fs::remove_file(&signalled).unwrap();
        events.next(|event| event["taskId"] == *task && event["taskStatus"] == "TASK_KILLED");
        arrived < signalled_at
    };
    assert!(kill_task(true), "the event does not depend on the agent");
    // On a busy machine, this test may read an event late.
    eventually("the event is faster than a running agent", || kill_task(false).then_some(()));
}
