//! Sets and deletes the quotas of roles.

use super::{Caller, ClusterService, ServiceError};
use platformd_base::store::View;
use platformd_core::domain::{Level, Quota, quota_role_error};
use platformd_core::state::Command;

const QUOTAS_MAX: usize = 1_000;

impl ClusterService {
    /// # Errors
    /// `Invalid`, `Conflict` if there are too many quotas, and any error from proposing the command.
    pub async fn set_quota(&self, caller: &Caller, role: &str, quota: Quota) -> Result<(), ServiceError> {
        if let Some(error) = quota_role_error(role) {
            let expected =
                "Expected the path of a group without its first slash, such as shop or shop/eu, or *.";
            return Err(ServiceError::Invalid(format!("The role is invalid: {error}. {expected}")));
        }
        let state = self.store.consistent_snapshot().await?;
        if state.quotas.len() >= QUOTAS_MAX && !state.quotas.contains(role) {
            return Err(ServiceError::Conflict(format!("There are {QUOTAS_MAX} quotas. Delete some.")));
        }
        if quota.max_priority != 0 && state.level() < Level::V0_5 {
            return Err(ServiceError::NeedsLevel(Level::V0_5));
        }
        let set = Command::SetQuota { role: role.to_owned(), quota: Some(Box::new(quota)) };
        self.propose(caller, vec![set]).await?;
        Ok(())
    }

    /// Returns a state that still has the quota.
    ///
    /// # Errors
    /// `NotFound`, and any error from proposing the command.
    pub async fn delete_quota(&self, caller: &Caller, role: &str) -> Result<View, ServiceError> {
        let state = self.store.consistent_snapshot().await?;
        if !state.quotas.contains(role) {
            let message =
                format!("Role '{role}' has no quota. 'platformd quota list' shows those that have one.");
            return Err(ServiceError::NotFound(message));
        }
        self.propose(caller, vec![Command::SetQuota { role: role.to_owned(), quota: None }]).await?;
        Ok(state)
    }
}
