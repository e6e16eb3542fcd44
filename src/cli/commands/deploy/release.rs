//! Gives a request its commit and message, and asks before its dangerous changes.

use std::io::IsTerminal as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use hyper::Method;

use super::{DeployFlags, is_stuck};
use crate::ExitError;
use crate::client::http::{MasterClient, send_change};
use crate::client::json::Json;
use crate::documents::print_warnings;
use crate::follow::accepted::locked;
use crate::output::print_note;
use crate::output::screen::confirm_despite_pipe;
use platformd_core::api_types::definitions::{DeployRequest, DeployResponse};
use platformd_core::api_types::projects::MESSAGE_BYTES_MAX;

const GIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Containers of CI often lack git. These are set by GitHub Actions and GitLab.
const COMMIT_VARIABLES: [&str; 2] = ["GITHUB_SHA", "CI_COMMIT_SHA"];
const SHORT_COMMIT_CHARS: usize = 7;

/// Returns the dangers that the user has confirmed.
pub(super) async fn prepare(
    master: &MasterClient,
    request: &mut DeployRequest,
    flags: &DeployFlags,
    force: bool,
) -> Result<Vec<String>, ExitError> {
    if flags.dry_run {
        return Ok(Vec::new());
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
    if flags.yes || !(std::io::stdout().is_terminal() && std::io::stderr().is_terminal()) {
        return Ok(Vec::new());
    }
    let dry_run = Json::of(&DeployRequest { dry_run: true, ..request.clone() });
    // If this is refused, so is the request itself, whose errors are reported.
    let response: DeployResponse =
        send_change(master, Method::POST, "/v1/definitions", Some(dry_run)).await?.body_or_default();
    // A question about a change that is then refused would be misleading.
    let locks = response.preview.map(|preview| preview.locked_by).unwrap_or_default();
    if !force
        && !response.dangers.is_empty()
        && !locks.is_empty()
        && !is_stuck(master, &locks, &response.apps).await
    {
        return Err(locked(master, &locks, &response.apps).await);
    }
    confirm_dangers(&response.dangers, false)?;
    Ok(response.dangers)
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

/// Warns, and asks on a terminal.
pub(crate) fn confirm_dangers(dangers: &[String], is_confirmed: bool) -> Result<(), ExitError> {
    print_warnings(dangers)?;
    if dangers.is_empty() || is_confirmed { Ok(()) } else { confirm_despite_pipe("Continue?") }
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
