//! Ends streams, commands in tasks and blocking queries when their credentials stop being valid.
//!
//! One task per master checks each credential that such requests use, however many requests there are.

use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::response::Response;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::MutexGuard;
use tokio::time::sleep;

use super::authentication::{check_again, confirm};
use crate::context::Context;
use crate::context::access_control::Watched;
use crate::credentials::{Credential, Rejection};
use platformd_base::env;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How often a master checks that it is not cut off.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(1);

fn watched(context: &Context) -> MutexGuard<'_, Watched> {
    context.access.open_requests.0.lock()
}

/// Completes when `credential` is no longer valid; never for `None`.
pub(crate) async fn revoked(context: Context, credential: Option<Credential>) -> Rejection {
    let Some(credential) = credential else { return std::future::pending().await };
    let mut receiver = {
        let mut watched = watched(&context);
        if !std::mem::replace(&mut watched.is_running, true) {
            env::spawn(check_while_open(Arc::clone(&context)));
        }
        watched.credentials.entry(credential).or_default().subscribe()
    };
    let rejection = receiver.wait_for(Option::is_some).await.ok().and_then(|rejection| rejection.clone());
    rejection.unwrap_or(Rejection::Wrong)
}

/// Breaks off a streamed body, so that the client cannot take it for complete.
pub(crate) fn end_on_revocation(
    context: &Context,
    credential: Option<Credential>,
    response: Response,
) -> Response {
    if credential.is_none() || response.body().size_hint().exact().is_some() {
        return response;
    }
    let mut revoked = Some(Box::pin(revoked(Arc::clone(context), credential)));
    response.map(|body| {
        let mut parts = body.into_data_stream();
        Body::from_stream(stream::poll_fn(move |task| {
            let Some(waiting) = &mut revoked else { return Poll::Ready(None) };
            let Poll::Ready(rejection) = waiting.poll_unpin(task) else { return parts.poll_next_unpin(task) };
            revoked = None;
            Poll::Ready(Some(Err(axum::Error::new(io::Error::other(rejection)))))
        }))
    })
}

async fn check_while_open(context: Context) {
    let checking = async {
        loop {
            sleep(CHECK_INTERVAL).await;
            if !check_all(&context) {
                return;
            }
        }
    };
    let confirming = async {
        let is_token = |credential: &Credential| matches!(credential, Credential::Token(_));
        loop {
            sleep(CONFIRMATION_INTERVAL).await;
            let has_tokens = watched(&context).credentials.keys().any(is_token);
            if has_tokens && let Err(rejection) = confirm(&context).await {
                end(&mut watched(&context), |credential| is_token(credential).then(|| rejection.clone()));
            }
        }
    };
    tokio::select! {
        biased;
        () = checking => {}
        () = confirming => {}
    }
}

/// Returns whether any requests are left.
fn check_all(context: &Context) -> bool {
    let mut watched = watched(context);
    end(&mut watched, |credential| check_again(context, credential).err());
    watched.is_running = !watched.credentials.is_empty();
    watched.is_running
}

/// Ends the requests whose credential is rejected, and forgets credentials without requests.
fn end(watched: &mut Watched, reject: impl Fn(&Credential) -> Option<Rejection>) {
    watched.credentials.retain(|credential, sender| match reject(credential) {
        None => sender.receiver_count() > 0,
        rejection => {
            sender.send_replace(rejection);
            false
        }
    });
}
