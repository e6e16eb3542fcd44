//! Decides which responses are compressed.

use axum::http::{Extensions, HeaderMap, StatusCode, Version};
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;
use tower_http::compression::predicate::{DefaultPredicate, Predicate, SizeAbove};

/// Minimum size of responses that are compressed.
const COMPRESSED_BYTES_MIN: u64 = 2_048;

/// Marks responses that continue while the task runs. Compression would delay them.
#[derive(Clone, Copy)]
pub(crate) struct Streaming;

/// Compressing takes more time than it saves for responses that fit into a few packets.
pub(crate) fn compression() -> CompressionLayer<impl Predicate> {
    let predicate = DefaultPredicate::new().and(SizeAbove::new(COMPRESSED_BYTES_MIN)).and(is_compressible);
    CompressionLayer::new().quality(CompressionLevel::Fastest).compress_when(predicate)
}

fn is_compressible(_: StatusCode, _: Version, _: &HeaderMap, extensions: &Extensions) -> bool {
    extensions.get::<Streaming>().is_none()
}
