//! Mesos' operator and executor APIs, and the commands about frameworks. The tests play scheduler and executor.

mod containers;
mod executors;
mod operator;
mod tokens;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use platformd::mesos::split_record;
use serde_json::{Value, json};

use super::harness::{Cluster, DEADLINE, eventually, http};

/// The events of a subscription.
struct Events {
    reader: BufReader<TcpStream>,
    head: String,
    received: Vec<u8>,
    /// Those that no test has asked for yet.
    skipped: Vec<Value>,
}

impl Events {
    /// `Err` has the head of a response that is not 200. `headers` are whole lines.
    fn open(address: &str, path: &str, headers: &str, call: &Value) -> Result<Self, String> {
        let mut stream = TcpStream::connect(address).map_err(|error| error.to_string())?;
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let body = call.to_string();
        let head =
            format!("POST {path} HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\n{headers}");
        write!(stream, "{head}Content-Length: {}\r\n\r\n{body}", body.len()).unwrap();
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while reader.read_line(&mut head).unwrap() > 2 {}
        if !head.starts_with("HTTP/1.1 200") {
            return Err(head);
        }
        Ok(Self { reader, head, received: Vec::new(), skipped: Vec::new() })
    }

    /// The first event that matches.
    #[track_caller]
    fn find(&mut self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let until = std::time::Instant::now() + DEADLINE;
        loop {
            while let Some((record, rest)) = split_record(&self.received) {
                self.skipped.push(serde_json::from_slice(record).unwrap());
                self.received = rest.to_vec();
            }
            if let Some(at) = self.skipped.iter().position(&is_wanted) {
                return self.skipped.remove(at);
            }
            let mut line = String::new();
            let size = self
                .reader
                .read_line(&mut line)
                .ok()
                .and_then(|_| usize::from_str_radix(line.trim(), 16).ok());
            let size = size.filter(|size| *size > 0 && std::time::Instant::now() < until);
            let mut chunk =
                vec![0; size.unwrap_or_else(|| panic!("no such event among {:?}", self.skipped)) + 2];
            self.reader.read_exact(&mut chunk).unwrap();
            self.received.extend(&chunk[..chunk.len() - 2]);
        }
    }

    /// The content of the first event of this type.
    #[track_caller]
    fn next(&mut self, kind: &str) -> Value {
        self.find(|event| event["type"] == kind)[kind.to_lowercase()].take()
    }
}

/// The framework `batch`.
struct Scheduler {
    master: String,
    id: Value,
    events: Events,
    /// Empty without a token.
    authorization: String,
}

impl Scheduler {
    fn subscribe(cluster: &Cluster) -> Self {
        let master = cluster.http[cluster.leader()].clone();
        let call =
            json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": {"name": "batch", "user": ""}}});
        let mut events =
            eventually("it subscribes", || Events::open(&master, "/api/v1/scheduler", "", &call).ok());
        Self {
            id: events.next("SUBSCRIBED")["framework_id"].take(),
            master,
            events,
            authorization: String::new(),
        }
    }

    fn call(&self, kind: &str, content: Value) {
        let call = json!({"type": kind, "framework_id": self.id, kind.to_lowercase(): content});
        let stream =
            self.events.head.lines().find_map(|line| line.strip_prefix("mesos-stream-id: ")).unwrap();
        let answer = http(
            &self.master,
            "POST",
            "/api/v1/scheduler",
            &[("Mesos-Stream-Id", stream), ("Authorization", &self.authorization)]
                [..if self.authorization.is_empty() { 1 } else { 2 }],
            &call.to_string(),
        );
        let answer = answer.unwrap();
        assert_eq!(answer.status, 202, "{}", answer.body);
    }

    /// Each task is an id, and `command` or `executor` with its value. Returns the id of the agent.
    fn launch(&mut self, tasks: &[(&str, &str, Value)]) -> Value {
        let tasks: Vec<_> = tasks.iter().map(|(id, field, value)| (*id, json!({*field: value}))).collect();
        self.launch_with(&tasks)
    }

    /// Each task is an id and its further fields.
    fn launch_with(&mut self, tasks: &[(&str, Value)]) -> Value {
        let offer = self.events.next("OFFERS")["offers"][0].take();
        let task = |(id, fields): &(&str, Value)| {
            let resources = [("cpus", 0.5), ("mem", 32.0)]
                .map(|(name, value)| json!({"name": name, "type": "SCALAR", "scalar": {"value": value}}));
            let mut task = json!({"name": id, "task_id": {"value": id}, "agent_id": offer["agent_id"], "resources": resources});
            task.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            task
        };
        let launch =
            json!({"type": "LAUNCH", "launch": {"task_infos": tasks.iter().map(task).collect::<Value>()}});
        self.call("ACCEPT", json!({"offer_ids": [offer["id"]], "operations": [launch]}));
        offer["agent_id"].clone()
    }

    /// The next update of a task, which is acknowledged.
    #[track_caller]
    fn update(&mut self, task: &str) -> Value {
        let status =
            self.events.find(|it| it["update"]["status"]["task_id"]["value"] == task)["update"]["status"]
                .take();
        if status["uuid"].is_string() {
            self.call(
                "ACKNOWLEDGE",
                json!({"agent_id": status["agent_id"], "task_id": status["task_id"], "uuid": status["uuid"]}),
            );
        }
        status
    }
}

/// The address of the only agent.
fn agent_address(cluster: &Cluster) -> String {
    eventually("the agent answers", || {
        let address = cluster.ask("/v1/agents")?.json()["agents"][0]["http"].as_str()?.to_owned();
        (super::harness::get(&address, "/ping").is_some()).then_some(address)
    })
}

/// Standard output and standard error of a command.
fn command(cluster: &Cluster, line: &str) -> String {
    let mut command = crate::spawned::platformd(&line.split(' ').collect::<Vec<_>>());
    let output = command.env("PLATFORMD_URL", &cluster.http[0]).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}
