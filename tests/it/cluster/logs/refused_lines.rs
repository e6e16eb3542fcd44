//! Lines that Elasticsearch refuses within a batch that it accepts.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use crate::cluster::harness::{Cluster, apply, eventually, get};

/// Refuses lines that start with `busy` once, and `invalid` always. Returns its address and the stored lines.
fn start_elasticsearch() -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, stored) =
        (listener.local_addr().unwrap().to_string(), Arc::<Mutex<Vec<String>>>::default());
    let (index, mut seen) = (Arc::clone(&stored), BTreeSet::new());
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let (mut reader, mut head) = (BufReader::new(stream), String::new());
            while reader.read_line(&mut head).unwrap() > 2 {}
            let head = head.to_ascii_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap()];
            reader.read_exact(&mut body).unwrap();
            let item = |document: &str| {
                let document: Value = serde_json::from_str(document).unwrap();
                let message = document["message"].as_str().unwrap().to_owned();
                let mut result = match message.as_str() {
                    "invalid" => json!({"status": 400, "error": {"reason": "failed to parse field"}}),
                    busy if busy.starts_with("busy") && seen.insert(message.clone()) => {
                        json!({"status": 429, "error": {"reason": "rejected execution"}})
                    }
                    _ => {
                        index.lock().unwrap().push(message);
                        json!({"status": 201})
                    }
                };
                // As `filter_path` does.
                if !head.contains("items.*.status") {
                    result.as_object_mut().unwrap().remove("status");
                }
                (result != json!({})).then(|| json!({"create": result}))
            };
            let body = String::from_utf8(body).unwrap();
            let items: Vec<Value> = body.lines().skip(1).step_by(2).filter_map(item).collect();
            let has_errors = items.iter().any(|item| item["create"].get("error").is_some());
            let response = json!({"errors": has_errors, "items": items}).to_string();
            write!(
                reader.get_mut(),
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{response}",
                response.len()
            )
            .unwrap();
        }
    });
    (address, stored)
}

#[test]
fn retries_lines_of_an_overloaded_server_and_counts_invalid_ones() {
    let (address, stored) = start_elasticsearch();
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.agent_flags = vec!["--log-sink".to_owned(), format!("elasticsearch://{address}/apps")];
    cluster.add_agent();
    let cmd = r"printf 'first\nbusy1\ninvalid\nsecond\nbusy2\n'; exec sleep 1000";
    apply(&cluster.http[0], "/web", &json!({"cmd": cmd, "cpus": 0.1, "mem": 16}));
    let mut lines = eventually("four lines are stored", || {
        Some(stored.lock().unwrap().clone()).filter(|lines| lines.len() >= 4)
    });
    lines.sort();
    assert_eq!(lines, ["busy1", "busy2", "first", "second"]);
    cluster.agents[0].as_ref().unwrap().wait_for_text("400: failed to parse field");
    let agents = cluster.ask("/v1/agents").unwrap().json();
    let metrics = get(agents["agents"][0]["http"].as_str().unwrap(), "/metrics").unwrap().body;
    assert!(metrics.contains("\nplatformd_log_sink_lost_lines_total 1.0\n"), "{metrics}");
}
