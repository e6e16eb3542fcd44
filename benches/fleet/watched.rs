//! Gives the cluster what one in production has: a webhook, and a store for the backups of volumes.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::cluster::{Cluster, Process, binary, http_request, wait_until};

/// Returns the real agent that runs restic. It has too little memory for a task of the benchmark.
pub fn set_up(cluster: &Cluster, dir: &Path) -> Process {
    let http = &cluster.http[cluster.leader().expect("a leader")];
    let mut agent = Command::new(binary());
    agent.args(["agent", "--http", "127.0.0.1:0", "--runtime", "process", "--proxy", "off", "--dns", "off"]);
    agent.args(["--resources", "mem:0.5", "--masters", &cluster.cluster.join(",")]);
    agent.arg("--data-dir").arg(dir.join("agent")).stdout(Stdio::null()).stderr(Stdio::null());
    let agent = Process(agent.spawn().expect("start an agent"));
    wait_until("the real agent registers", Duration::from_secs(60), || {
        http_request(http, "GET", "/v1/status", "").is_ok_and(|status| status.json()["agents"]["ready"] == 1)
    });

    let run = |arguments: &[&str]| {
        let output =
            Command::new(binary()).args(arguments).args(["--url", http]).output().expect("platformd");
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    };
    let store = dir.join("store");
    std::fs::create_dir(&store).expect("a directory");
    run(&["volumes", "backup-to", &store.to_string_lossy()]);
    // Waits for the first backup, so that restic does not run during the measurement.
    run(&["volumes", "backup"]);
    run(&["notify", "add", &serve_webhook()]);
    agent
}

/// Accepts every message. Returns its URL.
fn serve_webhook() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _request = stream.read(&mut vec![0; 1 << 16]);
            let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n");
        }
    });
    url
}
