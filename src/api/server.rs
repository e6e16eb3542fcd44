//! The HTTP server: connections, limits, and the steps that all requests pass.

pub(super) mod accept;
pub(super) mod body_memory;
pub(super) mod client_stream;
pub(super) mod connections;
pub(super) mod decoding;
pub(super) mod etag;
pub(super) mod event_feed;
pub(super) mod event_stream;
pub(super) mod extract;
pub(super) mod headers;
pub(super) mod leader_proxy;
pub(super) mod listeners;
pub(super) mod pipeline;
pub(super) mod response_memory;
pub(super) mod serve;
pub(super) mod write_request;
