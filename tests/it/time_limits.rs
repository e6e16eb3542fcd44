//! `.ci/run` and the tests end with an error if Docker or a step hangs, and `.ci/peers` reports and stops
//! its scripts.

use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use super::spawned::{Process, eventually};

/// Like a deadlocked engine, it answers only `version`. Other calls add their process id to `docker.calls`.
const HUNG_DOCKER: &str = r#"#!/bin/sh
[ "$1" != version ] || exit 0
echo $$ >>"$0.calls"
exec sleep 100
"#;
const HUNG_MESSAGE: &str = "Docker did not answer within 1 s; restart the engine";

/// Runs `command`, which must fail. Returns its output and the number of calls that hung, all of which must have ended.
fn fail_with_hung_docker(mut command: Command) -> (String, usize) {
    let dir = tempfile::tempdir().unwrap();
    // Written by a child, because a file cannot be executed while a fork of this process has it open for writing.
    let write = ["-c", r#"printf %s "$0" >docker && chmod +x docker"#, HUNG_DOCKER];
    assert!(Command::new("sh").args(write).current_dir(&dir).status().unwrap().success());
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
    command.env("PATH", path).env("DOCKER_HOST", format!("unix://{}/none", dir.path().display()));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = Process::spawn(command);
    assert!(!process.wait().success(), "{}", process.text());
    let calls = std::fs::read_to_string(dir.path().join("docker.calls")).unwrap_or_default();
    for pid in calls.lines() {
        let has_ended = || std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty();
        eventually("the call ends", || has_ended().then_some(()));
    }
    (process.text(), calls.lines().count())
}

fn ci_run(seconds_max: &str, docker_seconds_max: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci/run"));
    command.env("CI_SECONDS_MAX", seconds_max).env("DOCKER_SECONDS_MAX", docker_seconds_max);
    command
}

#[test]
fn ci_run_reports_hung_docker() {
    let (output, _) = fail_with_hung_docker(ci_run("100", "1"));
    assert!(output.contains(HUNG_MESSAGE) && !output.contains("stopped after"), "{output}");
}

#[test]
fn ci_run_refuses_limits_that_are_not_seconds() {
    for (run, docker, named) in [("5m", "1", "CI_SECONDS_MAX=5m"), ("100", "-1", "DOCKER_SECONDS_MAX=-1")] {
        let (output, _) = fail_with_hung_docker(ci_run(run, docker));
        assert!(output.starts_with(&format!("error: {named} is not a whole number")), "{output}");
    }
}

#[test]
fn ci_run_stops_at_its_time_limit() {
    let (output, _) = fail_with_hung_docker(ci_run("1", "100"));
    assert!(output.contains("error: stopped after 1 s"), "{output}");
}

#[test]
fn tests_wait_for_hung_docker_only_once() {
    let mut tests = Command::new(std::env::current_exe().unwrap());
    tests.arg("drivers::docker::").env("DOCKER_SECONDS_MAX", "1").env("RUST_BACKTRACE", "0");
    let (output, calls) = fail_with_hung_docker(tests);
    assert!(output.matches(HUNG_MESSAGE).count() > 1, "{output}");
    assert!(calls <= 1, "{calls} calls");
}

/// Starts `.ci/peers` with two scripts at once. The scripts are named by their position, and run in `dir`.
fn start_peers(dir: &Path, scripts: &[&str]) -> Process {
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci/peers"));
    command.arg("--not-run").arg(dir.join("not-run"));
    for (n, script) in scripts.iter().enumerate() {
        let (path, text) = (dir.join(n.to_string()), format!("#!/bin/sh\ncd \"${{0%/*}}\"\n{script}\n"));
        // Written by a child, as in `fail_with_hung_docker`.
        let write = ["-c", r#"printf %s "$0" >"$1" && chmod +x "$1""#, text.as_str()];
        assert!(Command::new("sh").args(write).arg(&path).status().unwrap().success());
        command.arg(path);
    }
    command.env("CI_PEERS_MAX", "2").env("PLATFORMD_TEST_BINARY", super::spawned::binary());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Process::spawn(command)
}

#[test]
fn peers_run_side_by_side_and_print_whole_output() {
    let dir = tempfile::tempdir().unwrap();
    let first = "echo a1; touch a; until [ -e b ]; do sleep 0.1; done; echo a2";
    let second = "until [ -e a ]; do sleep 0.1; done; echo b1; touch b";
    let mut peers = start_peers(dir.path(), &[first, second, "exit 77"]);
    assert!(peers.wait().success(), "{}", peers.text());
    let output = peers.text();
    assert!(output.contains("a1\na2\n== done in ") && output.contains("NOT RUN"), "{output}");
    let not_run = std::fs::read_to_string(dir.path().join("not-run")).unwrap();
    assert_eq!(not_run, format!("{}/2\n", dir.path().display()));
}

#[test]
fn peers_fail_if_one_script_fails() {
    let dir = tempfile::tempdir().unwrap();
    let mut peers = start_peers(dir.path(), &["echo the cause; exit 3", "true", "true"]);
    assert_eq!(peers.wait().code(), Some(1), "{}", peers.text());
    assert!(peers.text().contains(&format!("error: failed: {}/0", dir.path().display())), "{}", peers.text());
    assert_eq!(peers.text().matches("the cause").count(), 2, "repeated at the end: {}", peers.text());
}

#[test]
fn stopped_peers_end_their_processes_and_print_their_output() {
    let dir = tempfile::tempdir().unwrap();
    let hanging = "echo waiting; sleep 100 & echo $! >>pids; wait";
    let mut peers = start_peers(dir.path(), &[hanging, hanging, "touch third"]);
    let pids = eventually("two scripts run", || {
        std::fs::read_to_string(dir.path().join("pids")).ok().filter(|pids| pids.lines().count() == 2)
    });
    peers.signal(Signal::TERM);
    assert!(!peers.wait().success());
    assert_eq!(peers.text().matches("waiting").count(), 2, "{}", peers.text());
    assert!(!dir.path().join("third").exists());
    for pid in pids.lines() {
        let has_ended = || std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty();
        eventually("the process ends", || has_ended().then_some(()));
    }
}
