//! Adds, removes and disconnects links to other datacenters.

use super::{Caller, ClusterService, ServiceError};
use crate::keyring::Plaintext;
use platformd_core::api_types::datacenters::LinkRequest;
use platformd_core::domain::{DatacenterName, Timestamp};
use platformd_core::state::{ClusterState, Command, DatacenterChange, LinkRow};

/// Every master and every agent keeps a copy of the catalog of each.
const LINKS_MAX: usize = 16;

/// # Errors
/// `Conflict` for the own name and if there are too many links.
pub fn check_new_link(state: &ClusterState, name: &DatacenterName) -> Result<(), ServiceError> {
    let links = state.datacenters.links();
    let problem = if state.datacenters.name() == name {
        format!(
            "This datacenter is named {name}. Start the masters of one of the two with another --datacenter."
        )
    } else if links.len() >= LINKS_MAX && !links.contains(name) {
        format!("There are links to {LINKS_MAX} datacenters, which is the limit. Remove one.")
    } else {
        return Ok(());
    };
    Err(ServiceError::Conflict(problem))
}

impl ClusterService {
    /// Adds or replaces a link, without trying it.
    ///
    /// # Errors
    /// As [`check_new_link`], and any error from encrypting the token or proposing the command.
    pub async fn add_link(
        &self,
        caller: &Caller,
        name: &DatacenterName,
        request: &LinkRequest,
    ) -> Result<(), ServiceError> {
        let state = self.store.consistent_snapshot().await?;
        check_new_link(&state, name)?;
        let seal = |token: &String| {
            self.keyring.seal(&state, &LinkRow::token_name(name), &Plaintext::new(token.clone().into_bytes()))
        };
        let link = LinkRow {
            urls: request.urls.clone(),
            token: request.token.as_ref().map(seal).transpose()?,
            certificates: request.certificates.clone(),
            added_at: Timestamp::from_millis(self.clock.now_millis()),
            is_disconnected: false,
        };
        let change = DatacenterChange::Link(Box::new(link));
        self.propose(caller, vec![Command::ChangeDatacenter { name: name.clone(), change }]).await.map(drop)
    }

    /// # Errors
    /// `NotFound`, and any error from proposing the command.
    pub async fn remove_link(&self, caller: &Caller, name: &DatacenterName) -> Result<(), ServiceError> {
        self.change_link(caller, name, DatacenterChange::Unlink).await
    }

    /// # Errors
    /// `NotFound`, and any error from proposing the command.
    pub async fn set_link_disconnected(
        &self,
        caller: &Caller,
        name: &DatacenterName,
        is_disconnected: bool,
    ) -> Result<(), ServiceError> {
        self.change_link(caller, name, DatacenterChange::SetDisconnected(is_disconnected)).await
    }

    async fn change_link(
        &self,
        caller: &Caller,
        name: &DatacenterName,
        change: DatacenterChange,
    ) -> Result<(), ServiceError> {
        if !self.store.consistent_snapshot().await?.datacenters.links().contains(name) {
            let message =
                "There is no link to this datacenter. 'platformd datacenters list' shows the names.";
            return Err(ServiceError::NotFound(message.to_owned()));
        }
        self.propose(caller, vec![Command::ChangeDatacenter { name: name.clone(), change }]).await.map(drop)
    }
}
