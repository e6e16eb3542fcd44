//! `platformd dev --datacenters 2`, and the command line across its link.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::sync::mpsc;

use hickory_proto::rr::DNSClass;
use rustix::process::Signal;
use serde_json::json;

use super::dns::discovery::ask;
use super::harness::{Cluster, DEADLINE, Process, eventually, get, kill_tasks_below, task_ports};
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
    dev.expect(&["restart", "hello", "--dc", "dc2"], true, "/hello answers at 127.0.2.1:");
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

/// Repeats the command until it succeeds, and returns its output.
fn succeeds(api: &str, arguments: &[&str]) -> String {
    eventually(&format!("{arguments:?}"), || {
        let output = platformd(arguments).env("PLATFORMD_URL", api).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    })
}

#[test]
fn link_outlives_the_master_that_it_uses() {
    let dc1 = Cluster::start(1, 0, "process");
    let mut dc2 = Cluster::start_with(3, 0, "process", &["--datacenter", "dc2"]);
    let urls: Vec<String> = dc2.http.iter().map(|address| format!("http://{address}")).collect();
    let api = &dc1.http[0];
    succeeds(api, &["datacenters", "add", "dc2", &urls.join(",")]);
    let log = dc1.masters[0].as_ref().unwrap();
    log.wait_for_text("reached datacenter");
    let used = urls.iter().position(|url| log.text().contains(&format!("url=\"{url}\""))).unwrap();
    dc2.masters[used] = None;
    succeeds(api, &["kv", "put", "color", "red", "--dc", "dc2"]);
    assert_eq!(succeeds(&dc2.http[(used + 1) % 3], &["kv", "get", "color"]).trim(), "red");
}

#[test]
fn link_keeps_the_name_and_is_encrypted_once_there_is_a_secret() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(4));
    let private = |name: &str, text: &str| {
        let file = dir.path().join(name);
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        file.to_str().unwrap().to_owned()
    };
    let start = |n: usize, more: &[&str]| {
        let data_dir = dir.path().join(n.to_string());
        let own = ["--http", &addresses[n], "--cluster", &addresses[n + 2], "--dns", "off"];
        Process::start(
            &[["master", "--data-dir", data_dir.to_str().unwrap()].as_slice(), &own, more].concat(),
        )
    };
    let (users, here, there) = (private("users", "ann:secret"), &addresses[0], &addresses[1]);
    let first = start(0, &["--datacenter", "east"]);
    let _other = start(1, &["--datacenter", "west", "--http-credentials", &users]);
    let token =
        succeeds(there, &["token", "create", "link", "--role", "viewer", "--http-credentials", &users]);
    succeeds(here, &["datacenters", "add", "west", &format!("http://{there}"), "--token", token.trim()]);
    assert_eq!(first.stop(Signal::TERM), Some(0));

    let secret = private("secret", &succeeds(here, &["secret", "create"]));
    let second = start(0, &["--datacenter", "north", "--cluster-secret-file", &secret]);
    second.wait_for_text("ignored --datacenter");
    second.wait_for_text("tokens of links encrypted");
    succeeds(here, &["ps", "--dc", "west"]);
    assert_eq!(get(here, "/v1/catalog/datacenters").unwrap().json(), json!(["east", "west"]));
    let backup = dir.path().join("backup");
    succeeds(here, &["backup", "save", backup.to_str().unwrap()]);
    let stored = String::from_utf8_lossy(&std::fs::read(backup).unwrap()).into_owned();
    assert!(stored.contains(there.as_str()) && !stored.contains(token.trim()));
    assert!(!second.text().contains(token.trim()));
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
