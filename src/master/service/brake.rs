//! Releases the brake.

use super::{Caller, ClusterService, ServiceError};
use platformd_base::store::View;
use platformd_core::state::{Command, ReleaseReason};

impl ClusterService {
    /// Returns the state before the release. Records nothing if the brake is off.
    ///
    /// # Errors
    /// Any error from reading the state or proposing the command.
    pub async fn release_brake(&self, caller: &Caller) -> Result<View, ServiceError> {
        let view = self.store.consistent_snapshot().await?;
        if let Some(brake) = view.brake() {
            self.propose(
                caller,
                vec![Command::ReleaseBrake { since: brake.since, reason: ReleaseReason::User }],
            )
            .await?;
        }
        Ok(view)
    }
}
