//! Sets `VERSION_WITH_COMMIT`, the text of `platformd --version`.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=PLATFORMD_COMMIT");
    let version = env!("CARGO_PKG_VERSION");
    match env::var("PLATFORMD_COMMIT").ok().or_else(checked_out_commit) {
        Some(commit) => println!("cargo::rustc-env=VERSION_WITH_COMMIT={version} ({commit})"),
        None => println!("cargo::rustc-env=VERSION_WITH_COMMIT={version}"),
    }
}

/// `None` outside a checkout, and in debug builds, which would otherwise be compiled again after each commit.
fn checked_out_commit() -> Option<String> {
    if env::var("PROFILE").ok()? == "debug" || !Path::new(".git").exists() {
        return None;
    }
    // Git appends to this file whenever HEAD moves.
    let moves = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if Path::new(&moves).exists() {
        println!("cargo::rerun-if-changed={moves}");
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
