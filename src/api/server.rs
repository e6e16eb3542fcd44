//! What handlers need from the HTTP server: the limits of connections and responses, event streams, and writes.

pub(super) mod connections;
pub(super) mod event_stream;
pub(super) mod response_memory;
pub(super) mod write_request;
