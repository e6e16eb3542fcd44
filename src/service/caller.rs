//! Who asks for a change.

use std::sync::Arc;

use crate::state::{Command, Origin};

/// The history attributes changes to the caller. The default is an unknown one.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// `None` if the API requires no credentials.
    pub user: Option<Arc<str>>,
    /// Empty if the request did not come over the network.
    pub client_ip: String,
}

impl Caller {
    /// The stored form for deployments. See [`Origin::app_uri`].
    pub(super) fn origin(&self, app_uri: Option<String>) -> Origin {
        Origin { user: self.user.clone(), client_ip: self.client_ip.clone(), app_uri }
    }

    /// Adds the user to commands that are recorded together.
    pub(super) fn attribute(&self, commands: Vec<Command>) -> Vec<Command> {
        let user = self.user.clone().map(|user| Command::OnBehalfOf { user });
        user.into_iter().chain(commands).collect()
    }
}
