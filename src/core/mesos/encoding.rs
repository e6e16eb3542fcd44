//! Chooses between JSON and protobuf as Mesos does, and frames the events of a stream (RecordIO).

use std::io::Write as _;

use super::Json;
use super::schema::{DecodeError, Input, Message};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Protobuf,
}

/// Why a request is not a call. The texts are those of Mesos, which clients may look for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("Expecting 'Content-Type' to be present")]
    NoContentType,
    #[error("Expecting 'Content-Type' of application/json or application/x-protobuf")]
    UnsupportedContentType,
    #[error("Expecting 'Accept' to allow 'application/x-protobuf' or 'application/json'")]
    NotAcceptable,
    #[error("Failed to convert JSON into Call protobuf: {0}")]
    InvalidJson(DecodeError),
    #[error("Failed to parse body into Call protobuf: {0}")]
    InvalidProtobuf(DecodeError),
}

impl RequestError {
    /// The HTTP status code.
    pub fn status(&self) -> u16 {
        match self {
            Self::NoContentType | Self::InvalidJson(_) | Self::InvalidProtobuf(_) => 400,
            Self::UnsupportedContentType => 415,
            Self::NotAcceptable => 406,
        }
    }
}

impl Encoding {
    const ALL: [Self; 2] = [Self::Json, Self::Protobuf];

    pub fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Protobuf => "application/x-protobuf",
        }
    }

    /// Parameters such as `charset` are ignored.
    pub fn from_content_type(header: Option<&str>) -> Result<Self, RequestError> {
        let header = header.ok_or(RequestError::NoContentType)?;
        let media_type = header.split(';').next().unwrap_or_default().trim();
        let found =
            Self::ALL.into_iter().find(|encoding| media_type.eq_ignore_ascii_case(encoding.media_type()));
        found.ok_or(RequestError::UnsupportedContentType)
    }

    /// JSON if the header allows it, else protobuf.
    pub fn from_accept(header: Option<&str>) -> Result<Self, RequestError> {
        let Some(header) = header else { return Ok(Self::Json) };
        Self::ALL.into_iter().find(|encoding| encoding.is_accepted(header)).ok_or(RequestError::NotAcceptable)
    }

    /// The most specific range decides, and `q=0` excludes.
    fn is_accepted(self, header: &str) -> bool {
        let is_zero =
            |parameter: &str| parameter.strip_prefix("q=").and_then(|q| q.parse().ok()) == Some(0.0_f64);
        let verdict = |wanted: &str| {
            header.split(',').find_map(|range| {
                let mut parts = range.split(';').map(str::trim);
                parts.next()?.eq_ignore_ascii_case(wanted).then(|| !parts.any(is_zero))
            })
        };
        [self.media_type(), "application/*", "*/*"].into_iter().find_map(verdict).unwrap_or(false)
    }

    pub fn decode<M: Message + Default>(self, bytes: &[u8]) -> Result<M, DecodeError> {
        let mut message = M::default();
        self.fill(bytes, &mut message).map(|()| message)
    }

    fn fill(self, bytes: &[u8], message: &mut dyn Message) -> Result<(), DecodeError> {
        match self {
            Self::Json => {
                Input::Json(&serde_json::from_slice(bytes).map_err(DecodeError::new)?).fill(message)
            }
            Self::Protobuf => Input::Delimited(bytes).fill(message),
        }
    }

    /// Decodes the body of a request with the given `Content-Type`.
    pub fn decode_call<M: Message + Default>(
        content_type: Option<&str>,
        body: &[u8],
    ) -> Result<M, RequestError> {
        let encoding = Self::from_content_type(content_type)?;
        encoding.decode(body).map_err(match encoding {
            Self::Json => RequestError::InvalidJson,
            Self::Protobuf => RequestError::InvalidProtobuf,
        })
    }

    /// Equal messages have equal bytes.
    pub fn encode(self, message: &dyn Message) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        self.append(message, &mut out);
        out
    }

    fn append(self, message: &dyn Message, out: &mut Vec<u8>) {
        match self {
            // Writing to memory cannot fail, and all keys are strings.
            Self::Json => serde_json::to_writer(out, &Json(message)).unwrap_or_default(),
            Self::Protobuf => message.write_protobuf(out),
        }
    }

    /// One event of a stream: its length in decimal, a line feed, and the event.
    pub fn record(self, message: &dyn Message) -> Vec<u8> {
        let mut out = Vec::new();
        self.append_record(message, &mut out);
        out
    }

    /// Like [`Self::record`], but writes to the end of `out`.
    pub fn append_record(self, message: &dyn Message, out: &mut Vec<u8>) {
        let start = out.len();
        self.append(message, out);
        let length = out.len() - start;
        writeln!(out, "{length}").unwrap_or_default();
        out.split_at_mut(start).1.rotate_left(length);
    }
}

/// The first record of a stream and the bytes after it, if it is complete.
pub fn split_record(stream: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = stream.split_at_checked(stream.iter().position(|byte| *byte == b'\n')?)?;
    rest.get(1..)?.split_at_checked(str::from_utf8(length).ok()?.parse().ok()?)
}
