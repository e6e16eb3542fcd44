//! `.ci/test` and `.ci/stress` report what has failed and what has not run. Small scripts stand in for cargo and the tests.

use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use super::spawned::{Process, eventually};

/// A test binary. Its tests do what their names say, and `waits` ends once the file `go` exists.
const TESTS: &str = r#"
if [ "$1" = --list ]; then
    printf '%s: test\n' a::passes a::fails a::crashes a::skips b::waits | grep "$2"
    exit 0
fi
case $2 in
*passes) grep -q delays.so /proc/$$/maps ;;
*fails) echo "the cause" && exit 101 ;;
*crashes) kill -KILL $$ ;;
*skips) echo "$2: needs root" >>"$CI_NOT_RUN_FILE" ;;
*waits) echo $$ >"$0.pid" && until [ -e "${0%/*}/go" ]; do sleep 0.1; done ;;
esac"#;

fn write_script(path: &Path, text: &str) {
    // Written by a child, because a file cannot be executed while a fork of this process has it open for writing.
    let write = ["-c", r##"printf '#!/bin/sh\n%s\n' "$0" >"$1" && chmod +x "$1""##, text];
    assert!(Command::new("sh").args(write).arg(path).status().unwrap().success());
}

fn script(name: &str) -> Command {
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci").join(name));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// The exit code and output of `.ci/test` if the tests report `line`, and cargo exits with `status`.
fn run_tests(ci: &str, line: &str, status: i32) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    write_script(&dir.path().join("cargo"), &format!("echo '{line}' >>\"$CI_NOT_RUN_FILE\"; exit {status}"));
    write_script(&dir.path().join("promtool"), "");
    let mut command = script("test");
    command.env("CI", ci).env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap()));
    let mut process = Process::spawn(command);
    (process.wait().code(), process.text())
}

#[test]
fn test_that_does_not_run_fails_ci_unless_it_is_listed() {
    let listed = include_str!("../../.ci/may-not-run").lines().find(|line| !line.starts_with('#')).unwrap();
    let (name, _) = listed.split_once(": ").unwrap();
    let (part, whole) = (format!("{name} (part): no dig"), format!("{name}: no dig"));
    for (ci, line, status, expected) in [
        ("", "a::b: needs root", 0, 0),
        ("true", "a::b: needs root", 0, 1),
        ("true", whole.as_str(), 0, 0),
        ("true", part.as_str(), 0, 1),
        ("true", whole.as_str(), 101, 101),
    ] {
        let (code, output) = run_tests(ci, line, status);
        assert_eq!(code, Some(expected), "CI={ci} {line}: {output}");
        assert!(output.contains(&format!("NOT RUN: {line}")), "{output}");
    }
}

#[test]
fn second_run_of_the_tests_builds_in_the_mode_of_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let cargo = r#"mkdir -p "$CARGO_TARGET_DIR/debug/incremental"; echo "incremental: ${CARGO_INCREMENTAL:-default}""#;
    write_script(&dir.path().join("cargo"), cargo);
    write_script(&dir.path().join("promtool"), "");
    let first_line = || {
        let mut command = script("test");
        command.env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap()));
        command.env("CARGO_TARGET_DIR", dir.path()).env_remove("CARGO_INCREMENTAL");
        let mut process = Process::spawn(command);
        assert!(process.wait().success(), "{}", process.text());
        process.text().lines().next().unwrap().to_owned()
    };
    assert_eq!([first_line(), first_line()], ["incremental: 0", "incremental: 0"]);
    std::fs::create_dir(dir.path().join("debug/incremental/platformd-1")).unwrap();
    assert_eq!(first_line(), "incremental: default");
}

fn start_stress(dir: &Path, arguments: &[&str]) -> Process {
    write_script(&dir.join("tests"), TESTS);
    let mut command = script("stress");
    command.arg("--binary").arg(dir.join("tests")).arg("--output").arg(dir.join("kept")).args(arguments);
    Process::spawn(command)
}

#[test]
fn stress_reports_all_failures_and_keeps_their_output() {
    let dir = tempfile::tempdir().unwrap();
    let mut stress = start_stress(dir.path(), &["--seed", "7", "--jobs", "4", "--seconds", "60", "a::"]);
    stress.wait_for_text("FAILED: a::fails");
    stress.wait_for_text("FAILED: a::crashes");
    stress.signal(Signal::TERM);
    assert_eq!(stress.wait().code(), Some(1));
    let output = stress.text();
    assert!(
        output.contains("seed 7: 4 tests") && output.contains("NOT RUN: a::skips: needs root"),
        "{output}"
    );
    assert!(output.contains("\n  a::crashes: ") && !output.contains("a::passes"), "{output}");
    let log = output.lines().find_map(|line| line.strip_prefix("  a::fails: ")).unwrap();
    assert!(std::fs::read_to_string(log).unwrap().contains("the cause"));
}

#[test]
fn stress_lets_running_test_end_after_a_signal() {
    let dir = tempfile::tempdir().unwrap();
    let mut stress = start_stress(dir.path(), &["--jobs", "1", "--seconds", "60", "--limit", "120", "waits"]);
    eventually("the test runs", || dir.path().join("tests.pid").exists().then_some(()));
    stress.signal(Signal::TERM);
    stress.wait_for_text("waiting for the running tests");
    std::fs::write(dir.path().join("go"), "").unwrap();
    assert_eq!(stress.wait().code(), Some(1));
    assert!(stress.text().contains("1 passed, 0 failed"), "{}", stress.text());
}

#[test]
fn stress_fails_test_that_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let mut stress = start_stress(dir.path(), &["--jobs", "1", "--seconds", "60", "--limit", "1", "waits"]);
    stress.wait_for_text("FAILED: b::waits");
    stress.signal(Signal::TERM);
    assert_eq!(stress.wait().code(), Some(1), "{}", stress.text());
}

#[test]
fn stress_refuses_unknown_tests_and_invalid_numbers() {
    for (arguments, part) in [(["a::", "c::"], "no test has 'c::'"), (["--seconds", "5m"], "whole number")] {
        let dir = tempfile::tempdir().unwrap();
        let mut stress = start_stress(dir.path(), &arguments);
        assert_eq!(stress.wait().code(), Some(2), "{}", stress.text());
        assert!(stress.text().contains(part), "{}", stress.text());
    }
}
