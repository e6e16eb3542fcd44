//! Why a request got no response from an instance, and what the client is told.

use std::error::Error as _;
use std::io;

use hyper::StatusCode;

use super::instance_stream::is_host_lost;
use platformd_core::domain::AppId;

pub enum Failure {
    NoInstance,
    Connect(io::Error),
    /// The instance closed the connection before the head of a response was complete.
    Closed,
    /// The instance has not processed the request, and has said so in HTTP/2.
    Refused,
    /// The instance's host stopped answering.
    HostLost,
    /// The host answers, but the instance does not.
    Stalled,
    InvalidResponse(hyper::Error),
    UnsupportedCoding,
    UnrequestedUpgrade,
    InvalidRequestBody,
}

impl From<hyper::Error> for Failure {
    fn from(error: hyper::Error) -> Self {
        if error.is_user() {
            Self::InvalidRequestBody
        } else if error.source().and_then(|source| source.downcast_ref()).is_some_and(is_refusal) {
            Self::Refused
        } else if error.is_parse() {
            Self::InvalidResponse(error)
        } else if error.source().and_then(|source| source.downcast_ref()).is_some_and(is_host_lost) {
            Self::HostLost
        } else {
            Self::Closed
        }
    }
}

/// A stream gets the error of a GOAWAY only if it is above the last one that is processed. Source: RFC 9113, section 8.7.
fn is_refusal(error: &h2::Error) -> bool {
    error.is_remote() && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
}

impl Failure {
    /// Whether the request or its response was lost, so that sending it again may help.
    pub fn is_loss(&self) -> bool {
        matches!(self, Self::Closed | Self::HostLost)
    }

    /// Whether the instance is the cause, rather than the client, the network or its host.
    pub fn is_caused_by_instance(&self) -> bool {
        match self {
            Self::Connect(error) => error.kind() == io::ErrorKind::ConnectionRefused,
            Self::NoInstance | Self::Refused | Self::HostLost | Self::InvalidRequestBody => false,
            Self::Closed
            | Self::Stalled
            | Self::InvalidResponse(_)
            | Self::UnsupportedCoding
            | Self::UnrequestedUpgrade => true,
        }
    }

    pub fn status(&self) -> StatusCode {
        match self {
            Self::NoInstance | Self::Refused => StatusCode::SERVICE_UNAVAILABLE,
            Self::Connect(error) if error.kind() == io::ErrorKind::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Self::HostLost | Self::Stalled => StatusCode::GATEWAY_TIMEOUT,
            Self::InvalidRequestBody => StatusCode::BAD_REQUEST,
            Self::Connect(_)
            | Self::Closed
            | Self::InvalidResponse(_)
            | Self::UnsupportedCoding
            | Self::UnrequestedUpgrade => StatusCode::BAD_GATEWAY,
        }
    }

    pub fn reason(&self, app: &AppId) -> String {
        match self {
            Self::NoInstance => format!("{app} has no healthy instance; run 'platformd explain {app}'"),
            Self::Connect(error) => format!("cannot connect to {app}: {error}"),
            Self::Closed => format!("{app} closed the connection without a response"),
            Self::Refused => format!("{app} refused the request"),
            Self::HostLost => format!("the host of an instance of {app} stopped responding"),
            Self::Stalled => format!("{app} did not respond in time"),
            Self::InvalidResponse(error) if error.is_parse_too_large() => {
                format!("{app} sent a response with too many or too large headers")
            }
            Self::InvalidResponse(error) => format!("{app} sent an invalid response: {error}"),
            Self::UnsupportedCoding => format!("{app} sent a Transfer-Encoding other than chunked"),
            Self::UnrequestedUpgrade => format!("{app} switched protocols without being asked"),
            Self::InvalidRequestBody => "the body of the request is invalid".to_owned(),
        }
    }
}
