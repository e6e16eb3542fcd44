//! `.ci/run` and the tests end with an error if Docker or a step hangs.

use std::path::Path;
use std::process::{Command, Stdio};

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
