//! Reads and writes the bodies of Mesos' APIs, and describes a master in its terms.

use std::net::{IpAddr, Ipv4Addr};

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::error::ApiError;
use crate::extract::read_body;
use platformd_base::store::Master;
use platformd_core::mesos::{self, Encoding, Message, RequestError};
use platformd_core::state::ClusterState;
use platformd_master::service::ServiceError;

/// An error as Mesos sends it: a status and plain text.
#[derive(Debug)]
pub(super) struct MesosError(Box<Response>);

impl MesosError {
    pub(super) fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self(Box::new((status, text.into()).into_response()))
    }

    pub(super) fn bad_request(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }
}

impl IntoResponse for MesosError {
    fn into_response(self) -> Response {
        *self.0
    }
}

impl From<RequestError> for MesosError {
    fn from(error: RequestError) -> Self {
        Self::new(StatusCode::from_u16(error.status()).unwrap_or(StatusCode::BAD_REQUEST), error.to_string())
    }
}

impl From<ApiError> for MesosError {
    fn from(error: ApiError) -> Self {
        // A refusal keeps its code, which the audit log and clients read.
        if error.is_refusal() {
            Self(Box::new(error.into_response()))
        } else {
            Self::new(error.status(), error.message())
        }
    }
}

impl From<ServiceError> for MesosError {
    fn from(error: ServiceError) -> Self {
        ApiError::from(error).into()
    }
}

fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

pub(super) async fn read_call<M: Message + Default>(
    headers: &HeaderMap,
    body: Body,
) -> Result<M, MesosError> {
    let content_type = header_text(headers, header::CONTENT_TYPE);
    Encoding::from_content_type(content_type)?;
    Ok(Encoding::decode_call(content_type, &read_body(body).await?)?)
}

/// The encoding in which the client wants a response or a stream.
pub(super) fn accepted_encoding(headers: &HeaderMap) -> Result<Encoding, MesosError> {
    Ok(Encoding::from_accept(header_text(headers, header::ACCEPT))?)
}

/// `master@IP:PORT`. Readers resolve a name in place of the IP address.
pub(super) fn master_pid(master: &Master) -> String {
    format!("master@{}", master.http)
}

pub(super) fn master_info(master: &Master, state: &ClusterState) -> mesos::MasterInfo {
    let (host, port) = mesos::split_address(&master.http);
    let ip = host.parse::<IpAddr>().ok();
    let cluster = state.cluster.as_ref().map_or("", platformd_core::domain::ClusterId::as_str);
    mesos::MasterInfo {
        id: format!("{cluster}-M{}", master.node),
        ip: host.parse::<Ipv4Addr>().map_or(0, |ip| u32::from_le_bytes(ip.octets())),
        port: port.into(),
        pid: Some(master_pid(master)),
        hostname: Some(host.to_owned()),
        version: Some(mesos::VERSION.to_owned()),
        address: Some(mesos::Address {
            hostname: Some(host.to_owned()),
            ip: ip.map(|ip| ip.to_string()),
            port: port.into(),
        }),
        domain: None,
    }
}
