//! Compares scheduled times around clock changes with an implementation in Python.

use std::io::Write;
use std::process::Command;

use platformd::domain::{ParsedSchedule, Timestamp};
use platformd::testkit::{has_programs, test_not_run};

#[test]
fn scheduled_times_match_independent_implementation() {
    if !has_programs(&["python3"]) {
        return;
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/peers/schedules.py");
    let output = Command::new("python3").arg(script).output().unwrap();
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains("ZoneInfoNotFoundError") || errors.contains("No module"), "{errors}");
        return test_not_run("python3 has no time zones");
    }
    let output = String::from_utf8(output.stdout).unwrap();
    let (start, end) = (Timestamp::parse("2024-01-01T00:00:00Z"), Timestamp::parse("2026-01-01T00:00:00Z"));
    let mut compared = 0;
    for line in output.lines() {
        let fields: Vec<&str> = line.split('\t').collect();
        let expected: Vec<i64> = fields[2..].iter().map(|time| time.parse::<i64>().unwrap() * 1000).collect();
        let table = ParsedSchedule::parse(fields[1], fields[0]).unwrap();
        let next = |at: &Timestamp| table.next_after(*at).filter(|next| *next < end.unwrap());
        let first = next(&Timestamp::from_millis(start.unwrap().as_millis() - 1));
        let found: Vec<i64> = std::iter::successors(first, next).map(Timestamp::as_millis).collect();
        let at = found.iter().zip(&expected).position(|(found, expected)| found != expected);
        let shown =
            at.map(|at| [found[at], expected[at]].map(|time| Timestamp::from_millis(time).to_string()));
        assert_eq!((found.len(), shown), (expected.len(), None), "{} in {}", fields[1], fields[0]);
        compared += found.len();
    }
    assert!(compared > 500_000, "{compared} times");
    // Not `eprintln!`: the test harness hides its output if the test passes.
    let schedules = output.lines().count();
    writeln!(std::io::stderr(), "compared {compared} scheduled times of {schedules} schedules").unwrap();
}
