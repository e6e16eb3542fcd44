//! Starts the binary as separate processes, and sends HTTP requests to them.

// Benchmarks include this file by its path.
#[path = "ports.rs"]
mod ports;

use std::cell::RefCell;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use serde_json::Value;

pub use ports::{free_addresses, task_ports};

/// Enough for debug builds on a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Well below [`DEADLINE`], so that [`eventually`] can repeat a request that gets no response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Lines of a daemon's output that a failed test prints.
const OUTPUT_LINES_MAX: usize = 60;

/// Longest wait for the end of the output after an exit. A task or a proxy may keep the pipe open.
const OUTPUT_END_TIMEOUT: Duration = Duration::from_secs(5);

thread_local! {
    /// The latest request of this test, and its outcome.
    static LAST_EXCHANGE: RefCell<String> = RefCell::default();
}

/// Repeats `check` until it returns a value. Panics after [`DEADLINE`], with the last response that `check` got.
#[track_caller]
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + DEADLINE;
    LAST_EXCHANGE.take();
    loop {
        if let Some(found) = check() {
            return found;
        }
        assert!(Instant::now() < until, "timed out: {what}\n{}", LAST_EXCHANGE.take());
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Response {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or(Value::Null)
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }
}

/// Returns `None` if the server cannot be reached.
pub fn http(
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Option<Response> {
    http_within(RESPONSE_TIMEOUT, address, method, path, headers, body).ok()
}

/// For a server that may hold the request for `timeout`. The error says why there was no response.
pub fn http_within(
    timeout: Duration,
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> std::io::Result<Response> {
    let text = exchange(timeout, address, method, path, headers, body);
    let outcome = text.as_ref().map_or_else(ToString::to_string, |text| text.chars().take(4_000).collect());
    LAST_EXCHANGE.set(format!("last request: {method} {address}{path}\n{outcome}"));
    let text = text?;
    parse_response(&text).ok_or_else(|| std::io::Error::other(format!("not a response: {text:?}")))
}

fn exchange(
    timeout: Duration,
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> std::io::Result<String> {
    let to = address.to_socket_addrs()?.find(SocketAddr::is_ipv4).ok_or(std::io::ErrorKind::NotFound)?;
    let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(2))?;
    stream.set_read_timeout(Some(timeout))?;
    let mut head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}\r\n",
        body.len()
    );
    if !body.is_empty() {
        head.push_str("Content-Type: application/json\r\n");
    }
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    write!(stream, "{head}\r\n{body}")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

fn parse_response(text: &str) -> Option<Response> {
    let (head, body) = text.split_once("\r\n\r\n")?;
    let mut lines = head.lines();
    let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
    let headers: Vec<(String, String)> = lines
        .filter_map(|line| line.split_once(": ").map(|(key, value)| (key.to_owned(), value.to_owned())))
        .collect();
    let is_chunked = headers.iter().any(|(key, value)| key == "transfer-encoding" && value == "chunked");
    let body = if is_chunked { decode_chunked(body) } else { body.to_owned() };
    Some(Response { status, headers, body })
}

fn decode_chunked(text: &str) -> String {
    let mut rest = text;
    let mut decoded = String::new();
    while let Some((size, more)) = rest.split_once("\r\n") {
        let Ok(size) = usize::from_str_radix(size, 16) else { break };
        let Some((chunk, more)) = more.split_at_checked(size) else { break };
        decoded.push_str(chunk);
        rest = more.trim_start_matches("\r\n");
    }
    decoded
}

pub fn get(address: &str, path: &str) -> Option<Response> {
    http(address, "GET", path, &[], "")
}

pub fn put(address: &str, app: &str, body: &Value) -> Option<Response> {
    http(address, "PUT", &format!("/v2/apps{app}"), &[], &body.to_string())
}

/// Creates or changes an app. Waits while an earlier deployment locks it or no master leads. Panics if the change is
/// refused.
#[track_caller]
pub fn apply(address: &str, app: &str, body: &Value) -> Response {
    let answer = eventually("a master leads and no deployment locks the app", || {
        let answer = put(address, app, body).expect("the master answers");
        (![409, 502, 503].contains(&answer.status)).then_some(answer)
    });
    assert!(answer.status < 300, "PUT of {app}: {} {}", answer.status, answer.body);
    answer
}

/// The binary under test. `PLATFORMD_TEST_BINARY` names another one, to show that a test fails with an earlier release.
pub fn binary() -> PathBuf {
    std::env::var_os("PLATFORMD_TEST_BINARY").map_or(env!("CARGO_BIN_EXE_platformd").into(), PathBuf::from)
}

/// `XDG_CONFIG_HOME` for the binary. It cannot exist, so tests neither read nor change the developer's logins.
pub const NO_CONFIG_HOME: &str = "/dev/null/config";

/// The binary with these arguments, and without the developer's `PLATFORMD_*` variables and stored logins. In tests it
/// serves DNS only with `--dns`, because they would share the default port. Benchmarks keep the default.
pub fn platformd<S: AsRef<OsStr>>(args: &[S]) -> Command {
    let mut command = Command::new(binary());
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("PLATFORMD_")) {
        command.env_remove(name);
    }
    command.env("XDG_CONFIG_HOME", NO_CONFIG_HOME);
    if env!("CARGO_CRATE_NAME") == "it" {
        command.env("PLATFORMD_DNS", "off");
        // The disk of the machine that runs the tests may be nearly full.
        command.env("PLATFORMD_DISK_WARNING", "100");
    }
    command
}

/// A running platformd and its output. Killed when dropped; if the test has failed, its last output is printed.
pub struct Process {
    child: Child,
    command_line: String,
    output: Arc<Mutex<Vec<String>>>,
    readers: [JoinHandle<()>; 2],
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(lines) = self.output.lock().ok().filter(|_| std::thread::panicking()) {
            let last = lines[lines.len().saturating_sub(OUTPUT_LINES_MAX)..].join("\n");
            eprintln!("--- last output of {}\n{last}", self.command_line);
        }
    }
}

impl Process {
    pub fn start<S: AsRef<OsStr>>(args: &[S]) -> Self {
        Self::spawn(platformd(args))
    }

    /// Ignores SIGXFSZ, so that a write beyond [`Process::limit_files`] fails as on a full disk.
    pub fn start_with_file_limits<S: AsRef<OsStr>>(args: &[S]) -> Self {
        Self::start_after("trap '' XFSZ", args)
    }

    /// Runs a shell command first, for example to set limits.
    pub fn start_after<S: AsRef<OsStr>>(shell_command: &str, args: &[S]) -> Self {
        let binary = platformd(args);
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("{shell_command}; exec \"$0\" \"$@\"")]).arg(binary.get_program());
        command.args(binary.get_args()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        for (name, value) in binary.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        Self::spawn(command)
    }

    pub fn spawn(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let output: Arc<Mutex<Vec<String>>> = Arc::default();
        let (out, err) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
        let readers = [collect(out, Arc::clone(&output)), collect(err, Arc::clone(&output))];
        let args: Vec<_> = command.get_args().map(OsStr::to_string_lossy).collect();
        Self { child, command_line: args.join(" "), output, readers }
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Simulates a full disk: no file can grow beyond `bytes`. `None` removes the limit.
    pub fn limit_files(&self, bytes: Option<u64>) {
        let limit = Rlimit { current: bytes, maximum: None };
        prlimit(Some(self.pid()), Resource::Fsize, limit).unwrap();
    }

    /// Waits until the process handles SIGTERM.
    pub fn wait_for_term_handler(&self) {
        let status = format!("/proc/{}/status", self.pid().as_raw_nonzero());
        eventually("SIGTERM is handled", || {
            let text = std::fs::read_to_string(&status).unwrap();
            let caught = text.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
            let caught = u64::from_str_radix(caught.trim(), 16).unwrap();
            (caught & (1 << (Signal::TERM.as_raw() - 1)) != 0).then_some(())
        });
    }

    /// Sends a signal and waits for the exit code. `None` if the signal killed the process.
    pub fn stop(mut self, signal: Signal) -> Option<i32> {
        self.signal(signal);
        self.wait().code()
    }

    /// Sends SIGKILL and waits for the end.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Waits for the exit and for the rest of the output.
    pub fn wait(&mut self) -> ExitStatus {
        let status = eventually("the process exits", || self.child.try_wait().unwrap());
        let until = Instant::now() + OUTPUT_END_TIMEOUT;
        while !self.readers.iter().all(JoinHandle::is_finished) && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(5));
        }
        status
    }

    /// Everything that the process has printed.
    pub fn text(&self) -> String {
        self.output.lock().unwrap().join("\n")
    }

    /// Waits until the output contains `part`.
    #[track_caller]
    pub fn wait_for_text(&self, part: &str) {
        let until = Instant::now() + DEADLINE;
        while !self.text().contains(part) {
            assert!(Instant::now() < until, "{part:?} is missing in {}", self.text());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits for a line that contains `mark` and returns the next word.
    pub fn word_after(&mut self, mark: &str) -> String {
        eventually(&format!("a line with {mark:?}"), || {
            if let Some(status) = self.child.try_wait().unwrap() {
                panic!("exited with {status}: {}", self.text());
            }
            let lines = self.output.lock().unwrap();
            let line =
                lines.iter().find_map(|line| line.split_once(mark).map(|(_, rest)| rest.to_owned()))?;
            line.split_whitespace().next().map(str::to_owned)
        })
    }
}

fn collect(stream: impl Read + Send + 'static, output: Arc<Mutex<Vec<String>>>) -> JoinHandle<()> {
    std::thread::spawn(move || {
        for line in BufReader::new(stream).lines().map_while(Result::ok) {
            output.lock().unwrap().push(line);
        }
    })
}

/// Writes the example app to `dir`, with a service port of its own: parallel tests cannot share one.
pub fn hello_app(dir: &Path) -> String {
    let example = include_str!("../../examples/hello.json");
    let port = free_addresses(1)[0].replace("127.0.0.1:", "\"port\": ");
    let file = dir.join("hello.json");
    std::fs::write(&file, example.replace("\"port\": 0", &port)).unwrap();
    file.to_string_lossy().into_owned()
}

/// Kills all processes with a working directory or argument below `dir`: the shims and their tasks.
pub fn kill_tasks_below(dir: &Path) {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned()).to_string_lossy().into_owned();
    let is_below = |path: &Path| {
        let read = |name: &str| std::fs::read(path.join(name)).unwrap_or_default();
        let link = std::fs::read_link(path.join("cwd")).unwrap_or_else(|_| PathBuf::new());
        String::from_utf8_lossy(&read("cmdline")).contains(&dir) || link.to_string_lossy().starts_with(&dir)
    };
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        if pid != rustix::process::getpid().as_raw_nonzero().get()
            && is_below(&entry.path())
            && let Some(pid) = rustix::process::Pid::from_raw(pid)
        {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
    }
}
