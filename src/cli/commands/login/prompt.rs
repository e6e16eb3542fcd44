//! Reads a token or a password from the standard input; on a terminal without showing it.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use crate::client::master_address::TOKEN_BYTES_MAX;
use crate::{ExitError, exit_code};
use platformd_base::env::text;

/// `None` if the input is empty.
pub(crate) async fn read_token() -> Result<Option<String>, ExitError> {
    read_hidden("token", "Token, or NAME:PASSWORD: ", TOKEN_BYTES_MAX).await
}

/// `None` if the input is empty. Errors name `what`.
pub(crate) async fn read_hidden(
    what: &str,
    prompt: &str,
    bytes_max: usize,
) -> Result<Option<String>, ExitError> {
    let read = if io::stdin().is_terminal() {
        ask(prompt, bytes_max).await.map_err(|error| error.to_string())
    } else {
        let bytes = text::read_bytes(io::stdin(), bytes_max as u64);
        bytes.and_then(|bytes| text::clean(&bytes)).map_err(|error| error.to_string())
    };
    let token =
        read.map_err(|error| ExitError::new(exit_code::FAILED, format!("no {what} was read: {error}")))?;
    Ok(Some(token.trim().to_owned()).filter(|token| !token.is_empty()))
}

async fn ask(prompt: &str, bytes_max: usize) -> io::Result<String> {
    // The default action of the signal would leave the terminal without echo.
    let mut interrupts = signal(SignalKind::interrupt())?;
    let before = tcgetattr(io::stdin())?;
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    let (sender, line) = oneshot::channel();
    tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;
    let _ = write!(io::stderr(), "{prompt}");
    // Not a blocking task of the runtime, which would wait for it after an interrupt.
    let reader = std::thread::Builder::new().spawn(move || {
        let mut line = String::new();
        let read = io::stdin().lock().take(bytes_max as u64 + 1).read_line(&mut line);
        let _ = sender.send(read.map(|_| line));
    });
    let line = tokio::select! {
        line = line => reader.and_then(|_| line.map_err(io::Error::other)?),
        _ = interrupts.recv() => Err(io::Error::other("interrupted")),
    };
    let _ = writeln!(io::stderr());
    tcsetattr(io::stdin(), OptionalActions::Now, &before)?;
    line
}
