//! Decompresses gzip as its own program does: several members are one stream, and zeros may follow the last.

use std::io::{self, BufRead, Read};

use flate2::bufread::GzDecoder;

use super::tar_format::{incomplete, invalid};

pub(super) const MAGIC: &[u8] = b"\x1f\x8b";

/// Unlike `MultiGzDecoder`, it accepts the padding that the tar of macOS writes to a pipe.
pub(super) struct GzipReader<R> {
    member: Option<GzDecoder<R>>,
}

impl<R: BufRead> GzipReader<R> {
    pub(super) fn new(input: R) -> Self {
        Self { member: Some(GzDecoder::new(input)) }
    }
}

impl<R: BufRead> Read for GzipReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let count = member.read(buffer).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => incomplete(),
                _ => invalid(&format!("the archive is damaged ({error}); create or copy it again")),
            })?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let has_next = member.get_mut().fill_buf()?.first().is_some_and(|byte| *byte != 0);
            self.member = self.member.take().filter(|_| has_next).map(|it| GzDecoder::new(it.into_inner()));
        }
        Ok(0)
    }
}
