//! Runs Docker's credential helpers: `docker-credential-NAME get` reads a registry and prints its credentials as JSON.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::time::timeout;

use super::DockerLogin;

const MESSAGE_CHARS_MAX: usize = 300;
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
/// What helpers print if they have nothing for a registry.
const NOT_FOUND: &str = "credentials not found in native keychain";
/// The user name that marks the secret as an identity token.
const TOKEN_USER: &str = "<token>";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    #[serde(default)]
    username: String,
    secret: String,
}

/// It never contains credentials.
#[derive(Debug, thiserror::Error)]
pub enum HelperError {
    /// The helper is missing, cannot start, or does not end.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Failed(String),
}

pub fn find(name: &str) -> Result<PathBuf, String> {
    let program = format!("docker-credential-{name}");
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&dirs).map(|dir| dir.join(&program)).find(|path| path.is_file());
    found.filter(|_| !name.contains('/')).ok_or_else(|| format!("{program} is not in the PATH"))
}

/// `None` if the helper has no credentials for `server`.
pub async fn get(name: &str, server: &str, limit: Duration) -> Result<Option<DockerLogin>, HelperError> {
    let failed = |reason: String| format!("docker-credential-{name} failed: {reason}");
    let program = find(name).map_err(HelperError::Unavailable)?;
    let (status, stdout, stderr) = timeout(limit, run(&program, server))
        .await
        .unwrap_or_else(|_| Err(io::Error::other(format!("no response within {limit:?}"))))
        .map_err(|error| HelperError::Unavailable(failed(error.to_string())))?;
    parse(status, &stdout, &stderr, server).map_err(|reason| HelperError::Failed(failed(reason)))
}

async fn run(program: &Path, server: &str) -> io::Result<(ExitStatus, String, String)> {
    let mut command = Command::new(program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        let _helper_may_not_read_it = stdin.write_all(server.as_bytes()).await;
    }
    let (stdout, stderr) = tokio::try_join!(read(child.stdout.take()), read(child.stderr.take()))?;
    Ok((child.wait().await?, stdout, stderr))
}

async fn read(stream: Option<impl AsyncRead + Unpin>) -> io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        stream.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await?;
    }
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

fn parse(
    status: ExitStatus,
    stdout: &str,
    stderr: &str,
    server: &str,
) -> Result<Option<DockerLogin>, String> {
    if !status.success() {
        // Helpers print their error to stdout. JSON there may be credentials.
        let message = [stdout, stderr].into_iter().find(|text| !text.is_empty() && !text.contains('{'));
        return match message.and_then(|text| text.lines().next()) {
            Some(NOT_FOUND) => Ok(None),
            Some(message) => Err(message.chars().take(MESSAGE_CHARS_MAX).collect()),
            None => Err(status.to_string()),
        };
    }
    let Response { username, secret } = serde_json::from_str(stdout)
        .map_err(|_| "expected JSON with Username and Secret in its output".to_owned())?;
    let empty = DockerLogin { server: server.to_owned(), ..DockerLogin::default() };
    Ok(match username.as_str() {
        _ if secret.is_empty() => None,
        TOKEN_USER => Some(DockerLogin { identity_token: Some(secret), ..empty }),
        _ => Some(DockerLogin { username: Some(username), password: Some(secret), ..empty }),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn reads_passwords_tokens_and_errors_of_helpers() {
        let parse = |code: i32, stdout: &str| parse(ExitStatus::from_raw(code << 8), stdout, "", "a.example");
        let password = r#"{"ServerURL": "a.example", "Username": "u", "Secret": "s3cret"}"#;
        assert_eq!(parse(0, password).unwrap().unwrap().password.as_deref(), Some("s3cret"));
        let token = parse(0, r#"{"Username": "<token>", "Secret": "t"}"#).unwrap().unwrap();
        assert_eq!((token.username, token.identity_token.as_deref()), (None, Some("t")));
        assert!(parse(0, r#"{"Username": "", "Secret": ""}"#) == Ok(None));
        assert!(parse(1, NOT_FOUND) == Ok(None));
        assert_eq!(parse(1, "store is locked\nmore").err(), Some("store is locked".to_owned()));
        for error in [parse(1, password), parse(0, "s3cret")] {
            assert!(!error.err().unwrap().contains("s3cret"));
        }
    }
}
