//! Gives a request its commit and message.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use super::DeployFlags;
use crate::output::print_note;
use platformd_core::api_types::definitions::DeployRequest;
use platformd_core::api_types::projects::MESSAGE_BYTES_MAX;

const GIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Containers of CI often lack git. These are set by GitHub Actions and GitLab.
const COMMIT_VARIABLES: [&str; 2] = ["GITHUB_SHA", "CI_COMMIT_SHA"];
const SHORT_COMMIT_CHARS: usize = 7;

pub(super) async fn prepare(request: &mut DeployRequest, flags: &DeployFlags) {
    if flags.dry_run {
        return;
    }
    let has_group = request.definitions.iter().any(|definition| {
        let id = definition.get("id").and_then(|id| id.as_str()).unwrap_or_default();
        id.trim_matches('/').contains('/')
            || ["apps", "pods", "groups"].iter().any(|key| definition.get(key).is_some())
    });
    if has_group {
        describe(request, flags).await;
    } else if flags.message.is_some() {
        print_note("--message is not stored, since apps outside a group have no releases");
    }
}

async fn describe(request: &mut DeployRequest, flags: &DeployFlags) {
    if let Some(file) = flags.files.first() {
        request.commit = commit_of(file).await;
    }
    // CI passes whole commit messages, and a long one must not fail the deployment.
    request.message = flags.message.as_deref().map(|message| {
        let kept = message.char_indices().take_while(|(at, next)| at + next.len_utf8() <= MESSAGE_BYTES_MAX);
        kept.map(|(_, character)| character).collect()
    });
}

/// The short commit of the repository that has `file`, with `-dirty` if tracked files beside it have changed.
async fn commit_of(file: &Path) -> Option<String> {
    let dir = if file.is_dir() { file } else { file.parent()? };
    let Some(commit) = git(dir, &["rev-parse", "--short", "HEAD"]).await else {
        let commit = COMMIT_VARIABLES.iter().find_map(|name| std::env::var(name).ok())?;
        return commit.get(..SHORT_COMMIT_CHARS).map(str::to_owned);
    };
    let changes = git(dir, &["status", "--porcelain", "--untracked-files=no", "."]).await.unwrap_or_default();
    Some(if changes.is_empty() { commit } else { commit + "-dirty" })
}

async fn git(dir: &Path, args: &[&str]) -> Option<String> {
    let mut command = tokio::process::Command::new("git");
    command.args(["--no-optional-locks", "-c", "core.fsmonitor=false", "-C"]).arg(dir).args(args);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(GIT_TIMEOUT, output).await.ok()?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
