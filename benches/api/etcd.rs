//! Three etcd members on this machine, for comparison. Clients use etcd's HTTP gateway.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use crate::cluster::{Process, free_addresses, http_request, wait_until};
use crate::load::{Load, Request, Samples};

pub struct Etcd {
    leader: String,
    _members: Vec<Process>,
}

impl Etcd {
    /// Returns `None` if the program `etcd` is not installed.
    pub fn start(dir: &Path, members: usize) -> Option<Self> {
        Command::new("etcd").arg("--version").stdout(Stdio::null()).status().ok()?;
        let (http, peers) = (free_addresses(members), free_addresses(members));
        let name = |n: usize| format!("etcd-{n}");
        let url = |address: &String| format!("http://{address}");
        let cluster: Vec<String> =
            peers.iter().enumerate().map(|(n, peer)| format!("{}={}", name(n), url(peer))).collect();
        let start = |n: usize| {
            let mut command = Command::new("etcd");
            command.args(["--name", &name(n), "--log-level", "error"]);
            command.arg("--data-dir").arg(dir.join(name(n)));
            command.args(["--listen-client-urls", &url(&http[n]), "--advertise-client-urls", &url(&http[n])]);
            command.args(["--listen-peer-urls", &url(&peers[n])]);
            command.args(["--initial-advertise-peer-urls", &url(&peers[n])]);
            command.args(["--initial-cluster", &cluster.join(","), "--initial-cluster-state", "new"]);
            Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("start etcd"))
        };
        let started: Vec<Process> = (0..members).map(start).collect();
        let mut leader = None;
        wait_until("etcd elects a leader", Duration::from_secs(60), || {
            leader = http.iter().find(|address| is_leader(address)).cloned();
            leader.is_some()
        });
        Some(Self { leader: leader?, _members: started })
    }

    /// Writes one key with each request.
    pub fn put(&self, load: &Load, value: &str) -> Samples {
        let value = BASE64.encode(value);
        load.run(&self.leader, move |number| {
            let key = BASE64.encode(format!("keys/{number}"));
            let body = json!({"key": key, "value": value}).to_string();
            Request { method: "POST", path: "/v3/kv/put".to_owned(), body }
        })
    }
}

fn is_leader(address: &str) -> bool {
    let status = http_request(address, "POST", "/v3/maintenance/status", "{}");
    let status = status.map_or(Value::Null, |response| response.json());
    status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
}
