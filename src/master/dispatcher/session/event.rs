//! What wakes a session, and what ends it.

use std::io;

use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::dispatcher::recorder::Outcome;
use platformd_base::store::Leadership;
use platformd_core::domain::UpdateId;
use platformd_core::protocol::FromAgent;

#[expect(clippy::large_enum_variant, reason = "short-lived, and only one exists at a time")]
pub(super) enum SessionEvent {
    MessageReceived(FromAgent),
    ConnectionClosed(ClosedBy),
    AssignmentsChanged,
    RoutesChanged,
    CatalogChanged,
    /// Holds the status updates to acknowledge.
    Recorded(Vec<UpdateId>, Outcome),
    LeadershipChanged(Leadership),
    /// The agent has opened another connection.
    Replaced,
    Shutdown,
    /// Nothing else to do: send the buffered messages.
    Idle,
}

/// Which side closed the connection.
pub(super) enum ClosedBy {
    Agent,
    Master,
}

pub(super) fn check_sent<T>(outcome: Result<io::Result<()>, T>) -> Result<(), ClosedBy> {
    match outcome {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(ClosedBy::Agent),
        Err(_) => Err(ClosedBy::Master),
    }
}

/// Waits for the next change. Returns `None` when this master shuts down.
pub(super) async fn next_change<T>(mut changes: watch::Receiver<T>) -> Option<watch::Receiver<T>> {
    changes.changed().await.ok()?;
    Some(changes)
}

/// Waits for one of the rare events that may end a session. Gives `leadership` back for the next call.
pub(super) async fn next_interruption(
    shutdown: &CancellationToken,
    replaced: &Notify,
    mut leadership: watch::Receiver<Leadership>,
) -> (SessionEvent, watch::Receiver<Leadership>) {
    let event = tokio::select! {
        biased;
        () = shutdown.cancelled() => SessionEvent::Shutdown,
        () = replaced.notified() => SessionEvent::Replaced,
        changed = leadership.changed() => match changed {
            Ok(()) => SessionEvent::LeadershipChanged(leadership.borrow().clone()),
            Err(_) => SessionEvent::Shutdown,
        },
    };
    (event, leadership)
}

pub(super) fn event_of(message: io::Result<Option<FromAgent>>) -> SessionEvent {
    match message {
        Ok(Some(message)) => SessionEvent::MessageReceived(message),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            SessionEvent::ConnectionClosed(ClosedBy::Master)
        }
        Ok(None) | Err(_) => SessionEvent::ConnectionClosed(ClosedBy::Agent),
    }
}
