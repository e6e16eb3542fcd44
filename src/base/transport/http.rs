//! The HTTP client of the command line, masters and agents: one request per connection.

use std::error::Error;

use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::handshake;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio_util::task::AbortOnDropHandle;

use super::Io;
use crate::env;

/// Sends `request` over `stream`, and returns when the head of the response has arrived. The response may upgrade the
/// connection.
///
/// The connection closes when the body of the response ends or is dropped, when this future is dropped, or when `limit`
/// completes. `limit` is dropped then, so it can hold a permit.
///
/// # Errors
/// If there is no HTTP response.
pub async fn send_http<B>(
    stream: impl Io + 'static,
    request: Request<B>,
    limit: impl Future<Output = ()> + Send + 'static,
) -> hyper::Result<Response<Incoming>>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await?;
    // Queued before the connection runs, so that an early response of the server belongs to this request.
    let responding = sender.send_request(request);
    let connection = AbortOnDropHandle::new(env::spawn(async move {
        tokio::select! {
            biased;
            // Errors also end the response or its body, where they are handled.
            _ = connection.with_upgrades() => {}
            () = limit => {}
        }
    }));
    let response = responding.await?;
    connection.detach();
    Ok(response)
}
