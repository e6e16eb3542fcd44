//! Masters with a low limit of open files, and with many slow clients.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use platformd::env::open_files;
use platformd::testkit::slow_clients::{SlowClientCounts, SlowClients};
use rustix::process::Signal;
use serde_json::json;

use super::spawned::{Process, eventually, get, put};

/// Starts one master with these limits of open files, and waits until it leads.
fn master(dir: &tempfile::TempDir, soft: u32, hard: u32) -> (Process, String) {
    master_after(dir, &format!("ulimit -Sn {soft}; ulimit -Hn {hard}"))
}

fn master_after(dir: &tempfile::TempDir, shell_commands: &str) -> (Process, String) {
    // These tests run at the same time, and together they hold thousands of connections.
    open_files::raise_limit();
    let any = ["--http", "127.0.0.1:0", "--cluster", "127.0.0.1:0", "--data-dir"];
    let arguments = [&["master"], any.as_slice(), &[dir.path().to_str().unwrap()]].concat();
    let mut master = Process::start_after(shell_commands, &arguments);
    let http = master.word_after("http=").trim_matches('"').to_owned();
    eventually("the master becomes leader", || {
        get(&http, "/v2/leader").filter(|answer| answer.status == 200)
    });
    (master, http)
}

#[test]
fn master_serves_others_while_idle_clients_exceed_open_files() {
    let dir = tempfile::tempdir().unwrap();
    let (master, http) = master(&dir, 64, 256);
    assert!(
        get(&http, "/metrics").unwrap().body.contains("process_max_fds 256"),
        "the soft limit was raised"
    );
    // They end by themselves after a minute, which is longer than `put` waits.
    let idle: Vec<TcpStream> = (0..600).map(|_| TcpStream::connect(&http).unwrap()).collect();
    for n in 0..5 {
        let created = put(&http, &format!("/a{n}"), &json!({"cmd": "true", "instances": 0})).unwrap();
        assert_eq!(created.status, 201, "{created:?}");
    }
    drop(idle);
    assert_eq!(master.stop(Signal::TERM), Some(0));
}

#[test]
fn max_connections_decides_how_many_blocking_queries_are_held() {
    let dir = tempfile::tempdir().unwrap();
    // Without the setting, these open files would allow 53 blocking queries.
    let (master, http) = master_after(&dir, "ulimit -n 512; export PLATFORMD_MAX_CONNECTIONS=160");
    let watch = |_| {
        let mut stream = TcpStream::connect(&http).unwrap();
        let request = "GET /v1/kv/a?stale&index=1 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        stream
    };
    let watchers: Vec<TcpStream> = (0..110).map(watch).collect();
    eventually("ten clients are refused", || {
        let refused = r#"route="/v1/kv/{*key}",code="429"} 10"#;
        get(&http, "/metrics").filter(|metrics| metrics.body.lines().any(|line| line.ends_with(refused)))
    });
    assert_eq!(super::spawned::http(&http, "PUT", "/v1/kv/a", &[], "x").unwrap().status, 200);
    let responses = watchers.into_iter().map(|stream| std::io::read_to_string(stream).unwrap());
    assert_eq!(responses.filter(|response| response.starts_with("HTTP/1.1 200")).count(), 100);
    assert_eq!(master.stop(Signal::TERM), Some(0));
}

#[test]
fn idle_connections_do_not_shut_out_agents_and_masters() {
    let dir = tempfile::tempdir().unwrap();
    let (master, http) = master(&dir, 1_024, 4_096);
    let members = get(&http, "/v1/members").unwrap().json();
    let cluster = members["members"][0]["cluster"].as_str().unwrap();
    // If each idle connection could block a handshake until its timeout, every attempt would take 14 s. A busy machine
    // slows down only some.
    eventually("a connection behind idle ones is served without waiting for their timeouts", || {
        let _idle: Vec<TcpStream> = (0..1_000).map(|_| TcpStream::connect(cluster).unwrap()).collect();
        let began = Instant::now();
        let mut other = TcpStream::connect(cluster).unwrap();
        other.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        other.write_all(b"hello").unwrap();
        // The master closes it, since this is no valid handshake.
        assert!(!matches!(other.read(&mut [0]), Ok(1..)));
        let waited = began.elapsed();
        println!("served after {waited:?}");
        (waited < Duration::from_secs(7)).then_some(())
    });
    assert_eq!(master.stop(Signal::TERM), Some(0));
}

#[test]
fn slow_clients_do_not_delay_others() {
    let dir = tempfile::tempdir().unwrap();
    let (master, http) = master(&dir, 1_024, 4_096);
    let apps: Vec<_> =
        (0..500).map(|n| json!({"id": format!("/a{n}"), "cmd": "x".repeat(5_000), "instances": 0})).collect();
    assert_eq!(put(&http, "", &json!(apps)).unwrap().status, 200);
    let counts = SlowClientCounts { idle: 1_500, half_sent: 50, slow_readers: 50 };
    let measure = |_| {
        let began = Instant::now();
        assert_eq!(get(&http, "/v2/apps/a1").unwrap().status, 200);
        began.elapsed()
    };
    // A busy machine slows down only some attempts. Each has new clients, because the master closes them after a while.
    let slow = eventually("nine of ten requests are answered quickly", || {
        let slow = SlowClients::connect(&http, counts).unwrap();
        let mut latencies: Vec<Duration> = (0..200).map(measure).collect();
        latencies.sort_unstable();
        println!("90th percentile: {:?}", latencies[180]);
        // A debug build; `cargo bench --bench clients` measures exactly.
        (latencies[180] < Duration::from_millis(500)).then_some(slow)
    });
    let metrics = get(&http, "/metrics").unwrap().body;
    let resident = metrics.lines().find_map(|line| line.strip_prefix("process_resident_memory_bytes "));
    let resident: f64 = resident.unwrap().parse().unwrap();
    assert!(resident < f64::from(300 << 20), "{resident} bytes");
    drop(slow);
    assert_eq!(master.stop(Signal::TERM), Some(0));
}

#[test]
fn tasks_keep_original_limit_of_open_files() {
    let dir = tempfile::tempdir().unwrap();
    let limit = dir.path().join("limit");
    let any = ["--http", "127.0.0.1:0", "--cluster", "127.0.0.1:0", "--runtime", "process", "--data-dir"];
    let data_dir = dir.path().join("data");
    let arguments = [&["dev"], any.as_slice(), &[data_dir.to_str().unwrap()]].concat();
    let mut dev = Process::start_after("ulimit -Sn 300; ulimit -Hn 1000", &arguments);
    let http = dev.word_after("API      http://");
    let cmd = format!(
        "ulimit -Sn > {0}.new; ulimit -Hn >> {0}.new; mv {0}.new {0}; exec sleep 1000",
        limit.display()
    );
    let app = json!({"cmd": cmd, "cpus": 0.1, "mem": 16, "portDefinitions": []});
    eventually("the app is created", || put(&http, "/a", &app).filter(|answer| answer.status == 201));
    let limits = eventually("the task runs", || std::fs::read_to_string(&limit).ok());
    assert_eq!(limits, "300\n1000\n");
    assert_eq!(dev.stop(Signal::TERM), Some(0));
}
