//! Computes the SHA-256 of the content of a gzip stream while it passes.

use std::io::{self, Write};

use flate2::write::MultiGzDecoder;
use ring::digest::{Context, SHA256};

/// Limits the work that a small stream can cause.
const CONTENT_BYTES_MAX: u64 = 64 << 30;

/// Writes fail if the data is not gzip. They take CPU time, so they belong on a blocking thread.
pub struct GzipDigest(MultiGzDecoder<Hasher>);

struct Hasher {
    context: Context,
    bytes: u64,
}

impl Default for GzipDigest {
    fn default() -> Self {
        Self(MultiGzDecoder::new(Hasher { context: Context::new(&SHA256), bytes: 0 }))
    }
}

impl GzipDigest {
    /// `None` if the stream is incomplete.
    pub fn finish(self) -> Option<[u8; 32]> {
        self.0.finish().ok()?.context.finish().as_ref().try_into().ok()
    }
}

impl Write for GzipDigest {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Hasher {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.bytes += data.len() as u64;
        if self.bytes > CONTENT_BYTES_MAX {
            return Err(io::Error::other(format!("its content exceeds {} GiB", CONTENT_BYTES_MAX >> 30)));
        }
        self.context.update(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
