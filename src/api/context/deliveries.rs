//! What this master knows about its requests to the receivers of notifications.

use tokio::time::Instant;

use super::ApiState;
use platformd_core::domain::Timestamp;
use platformd_core::state::Receiver;

/// This master's latest attempt to reach a receiver.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The `changed_at` of the receiver then.
    pub(crate) version: Timestamp,
    pub(crate) at: Timestamp,
    pub(crate) ended: Instant,
    pub(crate) failure: Option<String>,
    /// In a row.
    pub(crate) failures: u32,
}

impl ApiState {
    pub(crate) fn last_delivery(&self, receiver: &Receiver<'_>) -> Option<Delivery> {
        self.deliveries
            .borrow()
            .get(receiver.name)
            .filter(|it| it.version == receiver.row.changed_at)
            .cloned()
    }
}
