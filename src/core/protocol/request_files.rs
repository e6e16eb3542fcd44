//! The files in which a proxy logs requests, and from which its agent reads them.
//!
//! A line is `MILLISECONDS APP MARK TEXT`. A full file is renamed with the extension [`ROTATED`].

use crate::domain::Timestamp;

/// Beside the proxy's socket.
pub const DIR: &str = "requests";
/// Failed and slow requests have their own file, so that the others do not displace them.
pub const PROBLEMS: &str = "problems";
pub const OTHERS: &str = "others";

pub const ROTATED: &str = "1";
/// The extension of an empty file whose time is that of the latest deleted line.
pub const DELETED: &str = "deleted";

pub const FOR_SINK: &str = "s";
pub const NOT_FOR_SINK: &str = "-";

pub struct StoredRequest<'a> {
    pub at: Timestamp,
    pub app: &'a str,
    pub is_for_sink: bool,
    pub text: &'a str,
}

impl<'a> StoredRequest<'a> {
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        let mut fields = str::from_utf8(line).ok()?.splitn(4, ' ');
        let at = Timestamp::from_millis(fields.next()?.parse().ok()?);
        Some(Self { at, app: fields.next()?, is_for_sink: fields.next()? == FOR_SINK, text: fields.next()? })
    }
}
