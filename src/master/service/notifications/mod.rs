//! Changes the receivers of notifications, and records what they were told.

mod message;
mod watch;

pub use self::message::{next_notification, test_notification};
pub use self::watch::ProblemWatch;
use super::{Caller, ClusterService, ServiceError};
use platformd_base::store::View;
use platformd_core::domain::ReceiverKind;
use platformd_core::state::{ClusterState, Notified, Receiver, SettingChange, SettingRow};

const RECEIVERS_MAX: usize = 10;
const NAME_BYTES_MAX: usize = 253;

/// # Errors
/// `NotFound`.
pub fn find_receiver<'a>(state: &'a ClusterState, name: &str) -> Result<Receiver<'a>, ServiceError> {
    let missing = || {
        ServiceError::NotFound(format!("There is no receiver '{name}'. 'platformd notify list' shows them."))
    };
    state.receivers().find(|it| it.name == name).ok_or_else(missing)
}

impl ClusterService {
    /// Adds a receiver, or replaces its URL. `origin` is the part of the URL that is no secret.
    ///
    /// # Errors
    /// `Invalid`, `Conflict`, and any error from encrypting the URL or proposing the command.
    pub async fn set_receiver(
        &self,
        caller: &Caller,
        (kind, name): (ReceiverKind, &str),
        origin: String,
        url: &str,
    ) -> Result<(), ServiceError> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_plain) {
            let text = format!(
                "The name must have 1 to {NAME_BYTES_MAX} letters, digits, dots, hyphens or underscores."
            );
            return Err(ServiceError::Invalid(text));
        }
        let state = self.store.consistent_snapshot().await?;
        let conflict = match find_receiver(&state, name) {
            Ok(known) if known.kind != kind => {
                format!("'{name}' is a {}. Choose another name.", known.kind.as_str())
            }
            Err(_) if state.receivers().count() >= RECEIVERS_MAX => {
                format!("There are {RECEIVERS_MAX} receivers, which is the limit. Remove one.")
            }
            _ => return self.set_row(caller, &state, kind.key(name), origin, Some(url)).await,
        };
        Err(ServiceError::Conflict(conflict))
    }

    /// Returns a state that still has the receiver.
    ///
    /// # Errors
    /// `NotFound`, and any error from proposing the command.
    pub async fn remove_receiver(&self, caller: &Caller, name: &str) -> Result<View, ServiceError> {
        let state = self.store.consistent_snapshot().await?;
        let key = find_receiver(&state, name)?.key();
        self.change_row(caller, key, SettingChange::Unset).await.map(|()| state)
    }

    /// `None` if this master cannot decrypt it.
    pub fn receiver_url(&self, state: &ClusterState, receiver: &Receiver<'_>) -> Option<String> {
        let name = SettingRow::sealed_name(&receiver.key());
        let url = self.keyring.open(state, &name, receiver.row.secret.as_ref()?).ok()?;
        String::from_utf8(url.expose().to_vec()).ok()
    }

    /// # Errors
    /// Any error from proposing the command.
    pub async fn record_notified(&self, key: String, notified: Notified) -> Result<(), ServiceError> {
        self.change_row(&Caller::default(), key, SettingChange::RecordNotified(notified)).await
    }
}
