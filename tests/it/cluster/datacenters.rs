//! `platformd dev --datacenters 2`, and the command line across its link.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::sync::mpsc;

use hickory_proto::rr::DNSClass;
use rustix::process::Signal;
use serde_json::json;

use super::dns::discovery::ask;
use super::harness::{DEADLINE, Process, eventually, get, kill_tasks_below, task_ports};
use crate::spawned::{free_addresses, hello_app, platformd};

struct Dev {
    dir: tempfile::TempDir,
    /// Of dc1, like `dns`.
    api: String,
    dns: String,
}

impl Drop for Dev {
    fn drop(&mut self) {
        kill_tasks_below(self.dir.path());
    }
}

impl Dev {
    fn new() -> Self {
        let mut addresses = free_addresses(2);
        Self { dir: tempfile::tempdir().unwrap(), api: addresses.remove(0), dns: addresses.remove(0) }
    }

    fn start(&self, more: &[&str]) -> Process {
        let (state, resources) = (self.dir.path().join("state"), format!("cpus:4;mem:2048;{}", task_ports()));
        let addresses = ["--http", &self.api, "--dns", &self.dns, "--cluster", "127.0.0.1:0"];
        let agents = ["--runtime", "process", "--resources", &resources];
        let dev = ["dev", "--data-dir", state.to_str().unwrap()];
        let process = Process::start(&[dev.as_slice(), &addresses, &agents, more].concat());
        process.wait_for_text("State ");
        process
    }

    /// Whether the command has succeeded, and all that it has printed.
    fn run(&self, arguments: &[&str]) -> (bool, String) {
        let output = platformd(arguments).env("PLATFORMD_URL", &self.api).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[track_caller]
    fn expect(&self, arguments: &[&str], is_success: bool, part: &str) {
        let (succeeded, text) = self.run(arguments);
        assert!(succeeded == is_success && text.contains(part), "{arguments:?}: {text}");
    }
}

fn in_dc2(address: &str) -> String {
    address.replace("127.0.0.1", "127.0.2.1")
}

/// A syslog server, and the words that it gets.
fn log_server() -> (String, mpsc::Receiver<String>) {
    let (listener, (sender, received)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let url = format!("syslog://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let sender = sender.clone();
            let words = BufReader::new(stream).split(b' ').map_while(Result::ok);
            let mut words = words.map(|word| String::from_utf8_lossy(&word).into_owned());
            std::thread::spawn(move || words.try_for_each(|word| sender.send(word)));
        }
    });
    (url, received)
}

#[test]
fn dev_runs_two_linked_datacenters() {
    let (dev, (log_sink, logged)) = (Dev::new(), log_server());
    let process = dev.start(&["--datacenters", "2", "--log-sink", &log_sink, &hello_app(dev.dir.path())]);
    let resolves = |server: &str, name: &str, address: &str| {
        eventually(name, || ask(server, name, DNSClass::IN).filter(|(_, found)| *found == [address]));
    };
    resolves(&dev.dns, "hello.service.dc2.consul.", "127.0.2.1");
    resolves(&in_dc2(&dev.dns), "hello.service.dc1.consul.", "127.0.0.1");
    resolves(&in_dc2(&dev.dns), "hello.service.consul.", "127.0.2.1");
    assert_eq!(get(&in_dc2(&dev.api), "/v1/catalog/datacenters").unwrap().json(), json!(["dc2", "dc1"]));

    let script = "echo from-$PLATFORMD_DATACENTER at $PLATFORMD_MASTER_URLS; exec sleep 600";
    dev.expect(&["run", "--dc", "dc2", "--name", "where", "--", script], true, "");
    dev.expect(&["ps", "where"], false, "");
    let line = format!("from-dc2 at http://{}", in_dc2(&dev.api));
    eventually("the output arrives", || {
        dev.run(&["logs", "where", "--dc", "dc2"]).1.contains(&line).then_some(())
    });
    while !logged.recv_timeout(DEADLINE).unwrap().contains("from-dc2") {}
    dev.expect(
        &["exec", "--dc", "dc2", "where", "--", "sh", "-c", "echo in $PLATFORMD_DATACENTER"],
        true,
        "in dc2",
    );
    dev.expect(&["ps", "--dc", "dc3"], false, "There is no link to this datacenter");

    dev.expect(&["datacenters", "disconnect", "dc2"], true, "datacenter dc2 is disconnected");
    dev.expect(&["scale", "where", "2", "--dc", "dc2"], false, "No path to datacenter dc2");
    assert_eq!(get(&in_dc2(&dev.api), "/v1/kv/a?dc=dc1").unwrap().body, "No path to datacenter");
    resolves(&dev.dns, "hello.service.dc2.consul.", "127.0.2.1");
    dev.expect(&["datacenters", "reconnect", "dc2"], true, "datacenter dc2 is");
    eventually("the link is back", || dev.run(&["ps", "where", "--dc", "dc2"]).0.then_some(()));
    assert_eq!(process.stop(Signal::INT), Some(0));

    let process = dev.start(&[]);
    dev.expect(&["ps", "--dc", "dc2"], true, "/where");
    assert_eq!(process.stop(Signal::INT), Some(0));
    let process = dev.start(&["--fresh"]);
    assert_eq!(get(&dev.api, "/v1/catalog/datacenters").unwrap().json(), json!(["dc1"]));
    assert!(!dev.dir.path().join("state/dc2/masters/1").exists());
    assert_eq!(process.stop(Signal::INT), Some(0));
}

/// Such a master ignores `dc` on Marathon's paths.
#[test]
fn command_line_sends_no_change_with_dc_to_an_older_master() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, (sender, requests)) = (listener.local_addr().unwrap().to_string(), mpsc::channel());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head =
                BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            sender.send(head.collect::<Vec<_>>().remove(0)).unwrap();
            std::io::Write::write_all(&mut stream, b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n")
                .unwrap();
        }
    });
    let output = platformd(&["delete", "web", "--dc", "dc2", "--url", &url]).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && text.contains("--dc needs masters that know datacenters"), "{text}");
    assert!(requests.try_iter().all(|line| line == "GET /v1/datacenters HTTP/1.1"));
}
