//! Starts masters as processes, measures their CPU time and memory, and sends HTTP requests.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

/// `PLATFORMD_TEST_BINARY` names another build, such as that of an earlier release.
pub fn binary() -> PathBuf {
    std::env::var_os("PLATFORMD_TEST_BINARY").map_or(env!("CARGO_BIN_EXE_platformd").into(), PathBuf::from)
}

pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Cluster {
    dir: PathBuf,
    flags: Vec<String>,
    pub http: Vec<String>,
    pub cluster: Vec<String>,
    pub masters: Vec<Process>,
    /// For masters that require credentials.
    pub authorization: Option<String>,
}

impl Cluster {
    pub fn start(dir: &Path, masters: usize) -> Self {
        Self::start_with_flags(dir, masters, Vec::new())
    }

    pub fn start_with_flags(dir: &Path, masters: usize, flags: Vec<String>) -> Self {
        let (http, cluster) = (free_addresses(masters), free_addresses(masters));
        let mut started =
            Self { dir: dir.to_owned(), flags, http, cluster, masters: Vec::new(), authorization: None };
        started.masters = (0..masters).map(|n| started.launch(n)).collect();
        started
    }

    fn launch(&self, n: usize) -> Process {
        let data_dir = self.data_dir(n);
        let data_dir = data_dir.to_string_lossy();
        let listed = self.cluster.join(",");
        let args = [
            "master",
            "--http",
            &self.http[n],
            "--cluster",
            &self.cluster[n],
            "--masters",
            &listed,
            "--data-dir",
            &data_dir,
        ];
        let log = std::fs::File::options().create(true).append(true).open(self.dir.join(format!("m{n}.log")));
        let mut command = Command::new(binary());
        let log = log.expect("a log file");
        let log_copy = log.try_clone().expect("a log file");
        Process(
            command
                .args(args)
                .args(&self.flags)
                .stdout(log)
                .stderr(log_copy)
                .spawn()
                .expect("start a master"),
        )
    }

    /// Restarts all masters. Returns the time until there is a leader.
    pub fn restart(&mut self) -> Duration {
        for master in &self.masters {
            signal("-TERM", master.0.id());
        }
        for master in &mut self.masters {
            let _ = master.0.wait();
        }
        let started_at = Instant::now();
        self.masters = (0..self.http.len()).map(|n| self.launch(n)).collect();
        wait_until("a leader is elected after the restart", Duration::from_secs(120), || {
            self.leader().is_some()
        });
        started_at.elapsed()
    }

    pub fn data_dir(&self, n: usize) -> PathBuf {
        self.dir.join(format!("master-{n}"))
    }

    /// Index of the leader.
    pub fn leader(&self) -> Option<usize> {
        let address = self.http.iter().find_map(|http| {
            let response = http_request_as(self.authorization.as_deref(), http, "GET", "/v2/leader", "");
            response.ok()?.json()["leader"].as_str().map(str::to_owned)
        })?;
        self.http.iter().position(|http| *http == address)
    }
}

pub fn signal(which: &str, pid: u32) {
    let _ = Command::new("kill").args([which, &pid.to_string()]).stderr(Stdio::null()).status();
}

pub struct Response {
    pub status: u16,
    pub body: String,
}

impl Response {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or(Value::Null)
    }
}

pub fn http_request(address: &str, method: &str, path: &str, body: &str) -> std::io::Result<Response> {
    http_request_as(None, address, method, path, body)
}

pub fn http_request_as(
    authorization: Option<&str>,
    address: &str,
    method: &str,
    path: &str,
    body: &str,
) -> std::io::Result<Response> {
    let authorization = authorization.map(|value| format!("Authorization: {value}\r\n")).unwrap_or_default();
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: x\r\n{authorization}Connection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(head.as_bytes())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
    Ok(Response { status, body: body.to_owned() })
}

pub fn wait_until(what: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + timeout;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Ports below the ephemeral range, so that no agent's connection uses one.
pub fn free_addresses(count: usize) -> Vec<String> {
    static NEXT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    let start = std::process::id();
    let next = || 12_000 + (start + NEXT.fetch_add(1, std::sync::atomic::Ordering::SeqCst)) % 18_000;
    let addresses = std::iter::repeat_with(next).map(|port| format!("127.0.0.1:{port}"));
    addresses.filter(|address| TcpListener::bind(address).is_ok()).take(count).collect()
}

/// CPU time of a process in microseconds.
pub fn cpu_us(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let Some((_, rest)) = stat.rsplit_once(") ") else { return 0.0 };
    let fields: Vec<&str> = rest.split_whitespace().collect();
    // The kernel counts in hundredths of a second.
    let ticks = |at: usize| fields.get(at).and_then(|text| text.parse::<f64>().ok()).unwrap_or(0.0);
    (ticks(11) + ticks(12)) * 10_000.0
}

/// A value of `/proc/PID/status` in KiB, such as `VmRSS`.
pub fn memory_kib(pid: u32, line: &str) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find(|it| it.starts_with(line)).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|text| text.parse().ok()).unwrap_or(0.0)
}

/// CPU time of all processes since boot in microseconds.
pub fn busy_us() -> f64 {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = stat.lines().next().unwrap_or_default();
    let ticks: Vec<f64> = line.split_whitespace().skip(1).filter_map(|text| text.parse().ok()).collect();
    // Everything except idle and iowait.
    let idle: f64 = ticks.iter().skip(3).take(2).sum();
    (ticks.iter().take(8).sum::<f64>() - idle) * 10_000.0
}

pub fn metric(address: &str, name: &str) -> f64 {
    let page = http_request(address, "GET", "/metrics", "").map(|response| response.body).unwrap_or_default();
    let line = page.lines().find(|line| line.starts_with(&format!("{name} ")));
    line.and_then(|line| line.split_whitespace().nth(1)).and_then(|text| text.parse().ok()).unwrap_or(0.0)
}
