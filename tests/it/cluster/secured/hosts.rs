//! The `Host` header on servers without passwords.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::Value;

use crate::cluster::harness::{Cluster, DEADLINE, Process, eventually, get};
use crate::spawned::platformd;

const UNKNOWN: &str = "rebound.example:8080";
const BROWSER: &str = "User-Agent: Mozilla/5.0 (X11; Linux x86_64)\r\n";

/// The status of the response, and the body of a refusal. Each line of `headers` ends with a line break.
fn send(address: &str, request: &str, host: &str, headers: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let head = format!("{request} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
    (status, if status == 403 { lines.last().unwrap() } else { String::new() })
}

#[track_caller]
fn check_refused(address: &str, request: &str, host: &str, headers: &str) {
    let (status, body) = send(address, request, host, headers);
    assert!(status == 403 && body.contains("--http-hosts"), "{request} {host} {headers}: {status} {body}");
}

/// Waits for a leader, if the request needs one.
#[track_caller]
fn check_accepted(address: &str, request: &str, host: &str, headers: &str) {
    let response = || Some(send(address, request, host, headers)).filter(|(status, _)| *status < 500);
    assert_eq!(eventually("a master leads", response), (200, String::new()), "{request} {host} {headers}");
}

fn start_dev(dir: &tempfile::TempDir, more: &[&str]) -> (Process, String) {
    let addresses = ["--http", "127.0.0.1:0", "--cluster", "127.0.0.1:0", "--proxy", "off", "--dns", "off"];
    let rest = ["--runtime", "process", "--data-dir", dir.path().to_str().unwrap()];
    let mut dev = Process::start(&[&["dev"], addresses.as_slice(), &rest, more].concat());
    let api = dev.word_after("API      http://");
    (dev, api)
}

fn agent_address(api: &str) -> String {
    eventually("the agent has registered", || {
        get(api, "/v1/agents")?.json().pointer("/agents/0/http").and_then(Value::as_str).map(str::to_owned)
    })
}

#[test]
fn dev_refuses_unknown_hosts_from_all_clients() {
    let dir = tempfile::tempdir().unwrap();
    let (_dev, api) = start_dev(&dir, &[]);
    for (request, headers) in [
        ("POST /v2/apps", ""),
        ("GET /v2/apps", ""),
        ("GET /v2/apps", "X-Marathon-Via: 1.1 127.0.0.1:1\r\n"),
        ("GET /v1/kv/?keys", ""),
        ("GET /ui/", ""),
        ("GET /v2/events", "Accept: text/event-stream\r\n"),
        ("POST /v1/tasks/a/exec", "Upgrade: platformd-exec\r\n"),
    ] {
        check_refused(&api, request, UNKNOWN, headers);
    }
    for host in
        ["localhost.example", "notlocalhost", "127.0.0.1.example", "consul", "a.mesos.example", "[a]", "é"]
    {
        check_refused(&api, "GET /v2/apps", host, "");
    }
    for host in [
        "localhost",
        "LocalHost.:80",
        "a.localhost:1",
        "10.1.2.3",
        "[::1]:8080",
        "[::1]",
        "leader.mesos",
        "a.b.consul",
    ] {
        check_accepted(&api, "GET /v2/apps", host, BROWSER);
    }
    let agent = agent_address(&api);
    check_refused(&agent, "GET /v1/tasks", UNKNOWN, "");
    check_accepted(&agent, "GET /v1/tasks", &agent, "");
}

#[test]
fn dev_accepts_listed_hosts_and_requests_of_its_own_masters() {
    let dir = tempfile::tempdir().unwrap();
    let (_dev, api) = start_dev(&dir, &["--masters", "3", "--http-hosts", "Paas.example, *.test.example"]);
    let masters = eventually("three members", || {
        let members = get(&api, "/v1/members")?.json();
        let addresses = members["members"].as_array()?.iter().filter_map(|member| member["http"].as_str());
        Some(addresses.map(str::to_owned).collect::<Vec<_>>()).filter(|found| found.len() == 3)
    });
    for master in masters {
        check_accepted(&master, "GET /v2/apps", "paas.example:8080", "");
        // A standby asks the leader for its log index.
        check_accepted(&master, "GET /v1/catalog/services?consistent", "a.test.example", "");
        check_refused(&master, "GET /v2/apps", "atest.example", "");
    }
}

#[test]
fn masters_and_agents_refuse_unknown_hosts_only_from_browsers() {
    let cluster = Cluster::start(1, 1, "process");
    let (api, agent) = (&cluster.http[0], &agent_address(&cluster.http[0]));
    let browsers = [
        BROWSER,
        "Origin: http://rebound.example:8080\r\n",
        "Sec-Fetch-Site: same-origin\r\n",
        "User-Agent: curl/8\r\nAccept-Language: *\r\n",
        "Origin: http://rebound.example:8080\r\nX-Marathon-Via: 1.1 127.0.0.1:1\r\n",
    ];
    for headers in browsers {
        check_refused(api, "POST /v2/apps", UNKNOWN, headers);
        for request in ["GET /v1/tasks/a/logs", "GET /v1/tasks/a/files", "POST /v1/exec"] {
            check_refused(agent, request, UNKNOWN, headers);
        }
    }
    let others = [
        "",
        "User-Agent: curl/8\r\n",
        "User-Agent: node\r\nAccept-Language: *\r\nSec-Fetch-Mode: cors\r\n",
        "User-Agent: Mozilla/5.0 (Windows NT 10.0; en-US) PowerShell/7.4.0\r\n",
    ];
    for headers in others {
        check_accepted(api, "GET /v2/apps", UNKNOWN, headers);
        check_accepted(agent, "GET /metrics", UNKNOWN, headers);
    }
}

#[test]
fn leader_accepts_host_that_only_the_forwarding_master_knows() {
    let mut cluster = Cluster::start(3, 0, "process");
    let standby = (cluster.leader() + 1) % 3;
    let masters: Vec<&str> = (0..3).map(|n| cluster.cluster_address(n)).collect();
    let (all, own) = (masters.join(","), masters[standby].to_owned());
    cluster.masters[standby] = None;
    let (dir, http) = (cluster.data_dir(&format!("master{standby}")), &cluster.http[standby]);
    let addresses = ["--http", http, "--cluster", &own, "--masters", &all, "--http-hosts", "standby.example"];
    let _master = Process::start(&[&["master", "--data-dir", &dir], addresses.as_slice()].concat());
    eventually("the standby is ready", || get(http, "/ready").filter(|response| response.status == 200));
    check_accepted(http, "GET /v2/apps", "standby.example", BROWSER);
    check_refused(&cluster.http[(standby + 2) % 3], "GET /v2/apps", "standby.example", BROWSER);
}

#[test]
fn master_accepts_its_advertised_name_and_with_passwords_any_name() {
    let dir = tempfile::tempdir().unwrap();
    let start = |name: &str, more: &[&str]| {
        let (data_dir, http) = (dir.path().join(name), crate::spawned::free_addresses(1).remove(0));
        let flags = ["master", "--http", &http, "--cluster", "127.0.0.1:0", "--dns", "off", "--data-dir"];
        let master = Process::start(&[flags.as_slice(), &[data_dir.to_str().unwrap()], more].concat());
        master.wait_for_text("master listening");
        (master, http)
    };
    let (_open, http) = start("open", &["--advertise-http", "m1.example:8080"]);
    check_accepted(&http, "GET /ping", "m1.example:8080", BROWSER);
    check_refused(&http, "GET /ping", "m2.example:8080", BROWSER);

    let users = dir.path().join("users");
    std::fs::write(&users, "ann:secret").unwrap();
    std::fs::set_permissions(&users, std::fs::Permissions::from_mode(0o600)).unwrap();
    let (_closed, http) = start("closed", &["--http-credentials", users.to_str().unwrap()]);
    check_accepted(&http, "GET /ping", UNKNOWN, BROWSER);
    assert_eq!(send(&http, "GET /v2/apps", UNKNOWN, BROWSER).0, 401);
}

#[test]
fn rejects_invalid_http_hosts() {
    for invalid in ["http://a.example", "a.example:8080", "*", "a.*.example"] {
        let output = platformd(&["dev", "--http-hosts", invalid]).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && text.contains("without scheme and port"), "{text}");
    }
}
