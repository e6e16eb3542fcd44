//! The audit log: one JSON line for every request that changes something or is refused.
//!
//! The master that makes the change or refuses the request writes the line; one that forwards it writes none. A line
//! has nothing of the body, the query or the headers.

use std::path::Path;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use serde::Serialize;

use crate::context::{AuditLog, Context};
use crate::error::Refused;
use crate::route::{Resolved, Route};
use platformd_core::domain::Setting;
use platformd_core::domain::violation::truncated;
use platformd_core::state::SettingRow;
use platformd_master::service::{Caller, TOKEN_PREFIX};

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
    /// The cluster's `audit-log` before the request, which may change it.
    earlier_file: Option<Arc<SettingRow>>,
}

fn file_of_cluster(context: &Context) -> Option<Arc<SettingRow>> {
    context.store().snapshot().settings.get(Setting::AuditLog.name()).cloned()
}

/// Opens the file for each line, so that it can be rotated without a signal.
fn write_to(file: &str, line: &str) {
    match AuditLog::open_for_cluster(Path::new(file)) {
        Ok(log) => log.write(line),
        Err(error) => tracing::error!(%error, file, line, "failed to write to the audit log"),
    }
}

impl AuditEntry {
    /// `None` without an audit log, unless the request may turn one on.
    pub(crate) fn begin(context: &Context, request: &Request) -> Option<Box<Self>> {
        let Resolved { route, resource } = request.extensions().get::<Resolved>()?;
        let earlier_file = file_of_cluster(context);
        if context.access.audit_log.is_none() && earlier_file.is_none() && !route.changes_settings {
            return None;
        }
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
            earlier_file,
        }))
    }

    /// Writes the line, if the request needs one.
    pub(crate) fn end(entry: Option<Box<Self>>, response: &Response) {
        let Some(mut entry) = entry else { return };
        entry.status = Some(response.status());
        entry.result = match response.status() {
            _ if response.extensions().get::<Refused>().is_some() => Outcome::Denied,
            _ if entry.caller.notes.is_denied() => Outcome::Denied,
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
        let line = without_controls(&serde_json::to_string(&line).unwrap_or_default());
        if let Some(own) = &self.context.access.audit_log {
            return own.write(&line);
        }
        // The line about a change of the file goes to the earlier one first, and then to the new one.
        let earlier = self.earlier_file.as_ref().map(|row| row.text.as_str());
        let current = file_of_cluster(&self.context).filter(|row| earlier != Some(&row.text));
        earlier
            .into_iter()
            .chain(current.as_ref().map(|row| row.text.as_str()))
            .for_each(|file| write_to(file, &line));
    }
}

/// A user may send a token in place of a name by mistake.
fn without_token(object: &str) -> String {
    match object.split_once(TOKEN_PREFIX) {
        Some((start, _)) => format!("{start}{TOKEN_PREFIX}..."),
        None => object.to_owned(),
    }
}

/// JSON escapes only the controls of ASCII. Others, and changes of direction, also act on a terminal.
fn without_controls(json: &str) -> String {
    let escape = |character: char| match character {
        '\u{7f}'..='\u{9f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            format!("\\u{:04x}", u32::from(character))
        }
        _ => character.to_string(),
    };
    json.chars().map(escape).collect()
}
