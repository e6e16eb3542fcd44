//! The API user whose request runs.

use std::sync::Arc;

use crate::state::Command;

tokio::task_local! {
    static USER: Arc<str>;
}

/// Runs the request of a user. The history names the user for everything that it changes.
pub async fn as_user<T>(user: Arc<str>, request: impl Future<Output = T>) -> T {
    USER.scope(user, request).await
}

/// `None` outside of a request, or if the API requires no credentials.
pub fn current_user() -> Option<Arc<str>> {
    USER.try_with(Arc::clone).ok()
}

/// Adds the user to commands that are recorded together.
pub(super) fn on_behalf_of_user(commands: Vec<Command>) -> Vec<Command> {
    let user = current_user().map(|user| Command::OnBehalfOf { user });
    user.into_iter().chain(commands).collect()
}
