//! Reports tests that this machine cannot run. `.ci/test` lists them at its end, and compares their names with
//! `.ci/may-not-run`.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Names the file in which `.ci/test` and `.ci/stress` collect the reports.
const FILE_VARIABLE: &str = "CI_NOT_RUN_FILE";

/// Reports something by a name of its own, such as a part of a benchmark. Tests use [`test_not_run`].
pub fn not_run(what: &str, why: &str) {
    // One write, so that lines of parallel tests do not mix.
    let line = format!("{what}: {why}\n");
    if let Some(path) = std::env::var_os(FILE_VARIABLE) {
        let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
        file.write_all(line.as_bytes()).unwrap();
    } else {
        // Not `eprintln!`: the test harness hides its output if the test passes.
        let _ = write!(std::io::stderr(), "NOT RUN: {line}");
    }
}

/// Reports the calling test. Call it on the test's own thread, which has its name.
pub fn test_not_run(why: &str) {
    not_run(&test_name(), why);
}

/// Reports a part of the calling test as `TEST (PART)`. A line in `.ci/may-not-run` then excuses only that part.
pub fn part_not_run(part: &str, why: &str) {
    not_run(&format!("{} ({part})", test_name()), why);
}

fn test_name() -> String {
    std::thread::current().name().unwrap_or("unnamed thread").to_owned()
}

/// Whether a script collects the reports, and decides whether they are errors.
#[cfg(not(feature = "sim"))]
pub(super) fn is_collected() -> bool {
    std::env::var_os(FILE_VARIABLE).is_some()
}

/// Whether all these programs are installed. If not, reports the calling test. Each is a name in `PATH`, or an absolute path.
pub fn has_programs(programs: &[&str]) -> bool {
    let missing: Vec<&str> = programs.iter().copied().filter(|program| !is_installed(program)).collect();
    if !missing.is_empty() {
        let verb = if missing.len() == 1 { "is" } else { "are" };
        test_not_run(&format!("{} {verb} not installed", missing.join(" and ")));
    }
    missing.is_empty()
}

fn is_installed(program: &str) -> bool {
    let is_executable = |path: &Path| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| is_executable(&dir.join(program)))
}

/// Whether this process runs as root. If not, reports the calling test.
pub fn has_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        test_not_run("needs root");
    }
    is_root
}
