//! Who asks for a change.

use std::borrow::Borrow;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::ServiceError;
use platformd_core::domain::{Accepted, Access, Object, Permission, authorize};
use platformd_core::state::{Command, Origin};

/// Maximum number of objects that the audit log names for one request.
const NOTED_MAX: usize = 20;

/// The history attributes changes to the caller. The default is an unknown one who may do everything.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// `None` if the API requires no credentials.
    pub user: Option<Arc<str>>,
    /// Empty if the request did not come over the network.
    pub client_ip: String,
    pub access: Access,
    pub accepted: Accepted,
    /// All clones share them.
    pub notes: Arc<AuditNotes>,
}

/// What only the handler of a request knows about it.
#[derive(Debug, Default)]
pub struct AuditNotes {
    object: OnceLock<String>,
    is_unchanged: AtomicBool,
    is_denied: AtomicBool,
}

impl AuditNotes {
    /// For a refusal that the status of the response does not show.
    pub fn deny(&self) {
        self.is_denied.store(true, Ordering::Relaxed);
    }

    pub fn is_denied(&self) -> bool {
        self.is_denied.load(Ordering::Relaxed)
    }

    pub fn object(&self) -> Option<&str> {
        self.object.get().map(String::as_str)
    }

    pub fn is_unchanged(&self) -> bool {
        self.is_unchanged.load(Ordering::Relaxed)
    }
}

impl Borrow<Access> for Caller {
    fn borrow(&self) -> &Access {
        &self.access
    }
}

impl Caller {
    /// # Errors
    /// `Forbidden`.
    pub fn authorize(&self, permission: Permission, object: Object<'_>) -> Result<(), ServiceError> {
        Ok(authorize(&self.access, permission, object)?)
    }

    /// Names the object of the request in the audit log, in place of its path. The first call counts.
    pub fn note_object(&self, name: impl Into<String>) {
        let _already_named = self.notes.object.set(name.into());
    }

    /// As [`Caller::note_object`], for a batch.
    pub fn note_objects(&self, names: impl IntoIterator<Item = impl Display>) {
        let mut names = names.into_iter();
        let mut noted: Vec<String> = names.by_ref().take(NOTED_MAX).map(|name| name.to_string()).collect();
        noted.extend(Some(names.count()).filter(|rest| *rest > 0).map(|rest| format!("and {rest} more")));
        if !noted.is_empty() {
            self.note_object(noted.join(", "));
        }
    }

    /// Keeps a request out of the audit log, unless it is refused: it has the method of a change, but makes none.
    pub fn note_unchanged(&self) {
        self.notes.is_unchanged.store(true, Ordering::Relaxed);
    }

    /// The stored form for deployments. See [`Origin::app_uri`].
    pub(super) fn origin(&self, app_uri: Option<String>) -> Origin {
        Origin { user: self.user.clone(), client_ip: self.client_ip.clone(), app_uri, is_polled: false }
    }

    /// Adds the user to commands that are recorded together. The request then counts as a change, whatever was noted.
    pub(crate) fn attribute(&self, commands: Vec<Command>) -> Vec<Command> {
        self.notes.is_unchanged.store(false, Ordering::Relaxed);
        let user = self.user.clone().map(|user| Command::OnBehalfOf { user });
        user.into_iter().chain(commands).collect()
    }
}
