//! Tracks the API user of the current request.

use std::sync::Arc;

use crate::state::Command;

tokio::task_local! {
    static USER: Arc<str>;
}

/// Runs a request as `user`. The history attributes all changes of the request to that user.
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
