//! The audit log: one JSON line for every request that changes something or is refused.
//!
//! The master that makes the change or refuses the request writes the line; one that forwards it writes none. A line
//! has nothing of the body, the query or the headers.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use serde::Serialize;

use crate::context::Context;
use crate::route::Route;
use crate::router::Resolved;
use platformd_core::domain::violation::truncated;
use platformd_master::service::{Caller, TOKEN_PREFIX};

const FILE_MODE: u32 = 0o600;

pub struct AuditLog {
    path: PathBuf,
    /// With whether the latest write has failed.
    file: Mutex<(File, bool)>,
}

impl AuditLog {
    /// Appends to the file, which only its owner can read from now on.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), file: Mutex::new((open_private(path)?, false)) })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Continues in a new file if the old one was renamed.
    ///
    /// # Errors
    /// If the file cannot be opened. The old one stays in use.
    pub fn reopen(&self) -> io::Result<()> {
        let file = open_private(&self.path)?;
        self.file.lock().unwrap_or_else(PoisonError::into_inner).0 = file;
        Ok(())
    }

    /// A line that cannot be written goes to the master's log, since the change has happened.
    fn write(&self, line: &str) {
        let (file, has_failed) = &mut *self.file.lock().unwrap_or_else(PoisonError::into_inner);
        // The failed write may have left a part of its line.
        let start = if *has_failed { "\n" } else { "" };
        let written = file.write_all(format!("{start}{line}\n").as_bytes());
        *has_failed = written.is_err();
        if let Err(error) = written {
            tracing::error!(%error, file = %self.path.display(), line, "failed to write to the audit log");
        }
    }
}

fn open_private(path: &Path) -> io::Result<File> {
    let file = File::options().create(true).append(true).mode(FILE_MODE).open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.permissions().mode() & 0o077 != 0 {
        file.set_permissions(Permissions::from_mode(FILE_MODE))?;
    }
    Ok(file)
}

/// The extension of a response that refuses the caller.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refused;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Ok,
    Denied,
    /// Nothing was changed.
    Failed,
    /// The change may have happened.
    Unknown,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    user: Option<&'a str>,
    address: &'a str,
    action: String,
    object: String,
    result: Outcome,
    /// `None` if the client has disconnected.
    status: Option<u16>,
}

/// A request that may need a line. Writes it when dropped, so that a client cannot avoid it by disconnecting.
pub(crate) struct AuditEntry {
    context: Context,
    caller: Caller,
    route: &'static Route,
    method: Method,
    /// What the path names.
    object: String,
    result: Outcome,
    status: Option<StatusCode>,
}

impl AuditEntry {
    /// `None` without an audit log.
    pub(crate) fn begin(context: &Context, request: &Request) -> Option<Box<Self>> {
        context.access.audit_log.as_ref()?;
        let Resolved { route, resource } = request.extensions().get::<Resolved>()?;
        let object = match (resource.id.as_str(), resource.item.as_str()) {
            ("", _) => request.uri().path().to_owned(),
            (id, "") => id.to_owned(),
            (id, item) => format!("{id} {item}"),
        };
        Some(Box::new(Self {
            context: Arc::clone(context),
            caller: request.extensions().get::<Caller>().cloned().unwrap_or_default(),
            route,
            method: request.method().clone(),
            object,
            result: Outcome::Unknown,
            status: None,
        }))
    }

    /// Writes the line, if the request needs one.
    pub(crate) fn end(entry: Option<Box<Self>>, response: &Response) {
        let Some(mut entry) = entry else { return };
        entry.status = Some(response.status());
        entry.result = match response.status() {
            _ if response.extensions().get::<Refused>().is_some() => Outcome::Denied,
            status if status.is_server_error() => Outcome::Unknown,
            status if status.is_client_error() || status.is_redirection() => Outcome::Failed,
            _ => Outcome::Ok,
        };
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        let is_change = !self.route.is_read(&self.method)
            && !self.route.is_refusal()
            && !self.caller.notes.is_unchanged();
        let Some(log) = self.context.access.audit_log.as_ref() else { return };
        if !is_change && self.result != Outcome::Denied {
            return;
        }
        let object = self.caller.notes.object().unwrap_or(&self.object);
        let line = Line {
            time: self.context.now().to_string(),
            user: self.caller.user.as_deref(),
            address: &self.caller.client_ip,
            action: truncated(format!("{} {}", self.method, self.route.path).trim_end().to_owned()),
            object: truncated(without_token(object)),
            result: self.result,
            status: self.status.map(|status| status.as_u16()),
        };
        log.write(&serde_json::to_string(&line).unwrap_or_default());
    }
}

/// A user may send a token in place of a name by mistake.
fn without_token(object: &str) -> String {
    match object.split_once(TOKEN_PREFIX) {
        Some((start, _)) => format!("{start}{TOKEN_PREFIX}..."),
        None => object.to_owned(),
    }
}
