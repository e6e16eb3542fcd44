//! What a connection may start with: a header of the PROXY protocol, the preface of HTTP/2, or the hello of TLS.

use std::io::{self, Cursor};
use std::net::IpAddr;

use ppp::{PartialResult as _, v1, v2};
use tokio::io::AsyncReadExt as _;

use super::reset::ResettingStream;
use platformd_base::transport::{AcceptedStream, Io, NamedHost};

/// Source: RFC 9113, section 3.4. No request of HTTP/1 starts like this.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";
const VERSION_1_PREFIX: &[u8] = b"PROXY ";
/// In the first byte of the extension for TLS. Source: HAProxy's description of the PROXY protocol, 2.2.6.
const CLIENT_HAS_TLS: u8 = 1;
pub const HTTPS_PORT: u16 = 443;
const READ_BYTES: usize = 512;
/// Longest header of the PROXY protocol, with its extensions.
const HEADER_BYTES_MAX: usize = 4 << 10;
/// Source: the largest record of TLS.
const HELLO_BYTES_MAX: usize = 16 << 10;

/// A new connection, and what has been read from it.
pub struct Preface {
    stream: ResettingStream,
    received: Vec<u8>,
}

pub enum ProxyHeader {
    Absent,
    /// The header names no client, as in health checks.
    Anonymous,
    /// With whether the client has used TLS, which the sender may have ended.
    Client {
        address: IpAddr,
        has_tls: bool,
    },
}

impl Preface {
    pub fn new(stream: ResettingStream) -> Self {
        Self { stream, received: Vec::new() }
    }

    /// Consumes a header of version 1 or 2, if there is one. The caller limits the time.
    pub async fn read_proxy_header(&mut self) -> io::Result<ProxyHeader> {
        let (length, client, has_tls) = if self.starts_with(v2::PROTOCOL_PREFIX).await? {
            while v2::Header::try_from(self.received.as_slice()).is_incomplete() {
                self.read_more().await?;
            }
            let header = v2::Header::try_from(self.received.as_slice()).map_err(io::Error::other)?;
            let client = match (header.command, header.addresses) {
                (v2::Command::Proxy, v2::Addresses::IPv4(it)) => {
                    Some((IpAddr::from(it.source_address), it.destination_port))
                }
                (v2::Command::Proxy, v2::Addresses::IPv6(it)) => {
                    Some((it.source_address.into(), it.destination_port))
                }
                _ => None,
            };
            let extension = header.tlvs().map_while(Result::ok).find(|it| it.kind == u8::from(v2::Type::SSL));
            let has_tls = extension.and_then(|it| Some(it.value.first()? & CLIENT_HAS_TLS != 0));
            (header.header.len(), client, has_tls)
        } else if self.starts_with(VERSION_1_PREFIX).await? {
            while !self.received.contains(&b'\n') {
                self.read_more().await?;
            }
            let header = v1::Header::try_from(self.received.as_slice()).map_err(io::Error::other)?;
            let client = match header.addresses {
                v1::Addresses::Tcp4(it) => Some((IpAddr::from(it.source_address), it.destination_port)),
                v1::Addresses::Tcp6(it) => Some((it.source_address.into(), it.destination_port)),
                v1::Addresses::Unknown => None,
            };
            (header.header.len(), client, None)
        } else {
            return Ok(ProxyHeader::Absent);
        };
        self.received.drain(..length.min(self.received.len()));
        Ok(client.map_or(ProxyHeader::Anonymous, |(address, port)| ProxyHeader::Client {
            address: address.to_canonical(),
            has_tls: has_tls.unwrap_or(port == HTTPS_PORT),
        }))
    }

    /// Finds out which version of HTTP a client speaks without TLS. The caller limits the time.
    pub async fn detect_version(mut self) -> io::Result<AcceptedStream> {
        let is_http2 = self.starts_with(HTTP2_PREFACE).await?;
        Ok(AcceptedStream { stream: self.into_stream(), is_http2, server_name: None })
    }

    /// The host that a client of TLS asks for. Consumes nothing. The caller limits the time.
    pub async fn named_host(&mut self) -> io::Result<Option<String>> {
        loop {
            match NamedHost::of(&self.received) {
                NamedHost::Incomplete => self.read_up_to(HELLO_BYTES_MAX).await?,
                NamedHost::Absent => return Ok(None),
                NamedHost::Name(name) => return Ok(Some(name)),
            }
        }
    }

    /// The connection, from the first byte that was not consumed.
    pub fn into_stream(self) -> Box<dyn Io> {
        if self.received.is_empty() {
            return Box::new(self.stream);
        }
        let (reader, writer) = tokio::io::split(self.stream);
        Box::new(tokio::io::join(Cursor::new(self.received).chain(reader), writer))
    }

    async fn starts_with(&mut self, prefix: &[u8]) -> io::Result<bool> {
        while self.received.len() < prefix.len() && prefix.starts_with(&self.received) {
            self.read_more().await?;
        }
        Ok(self.received.starts_with(prefix))
    }

    async fn read_more(&mut self) -> io::Result<()> {
        self.read_up_to(HEADER_BYTES_MAX).await
    }

    async fn read_up_to(&mut self, bytes_max: usize) -> io::Result<()> {
        if self.received.len() >= bytes_max {
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.received.reserve_exact(READ_BYTES);
        match self.stream.read_buf(&mut self.received).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}
