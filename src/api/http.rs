//! The parts of HTTP that know nothing of the API.

pub(super) mod accept;
pub(super) mod compression;
pub(super) mod etag;
pub(super) mod headers;
