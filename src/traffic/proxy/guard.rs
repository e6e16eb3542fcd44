//! Admits clients to a protected port, whether they come by a host name or by the service port.

use std::net::IpAddr;

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use ipnet::IpNet;

use super::passwords::{Refusal, Users};
use super::path_spellings::may_start_with;
use super::response_body::Reply;
use platformd_core::domain::{Protection, parse_networks};

const USER: HeaderName = HeaderName::from_static("x-forwarded-user");
/// Only the proxy names the user. With the others, some frameworks let a client replace the path.
const REMOVED: [&str; 3] = ["x-forwarded-user", "x-original-url", "x-rewrite-url"];

pub struct Guard {
    pub source: Protection,
    /// `None` admits all addresses.
    networks: Option<Vec<IpNet>>,
    /// `None` if the port asks for no password, or has none that can be checked.
    users: Option<Users>,
}

impl Guard {
    pub fn new(source: Protection) -> Self {
        let networks = source.allow_from.as_deref().map(|list| parse_networks(list).unwrap_or_default());
        let file = source.passwords.as_ref().and_then(|passwords| passwords.file.as_ref());
        Self { networks, users: file.and_then(|file| Users::parse(file.as_bytes())), source }
    }

    pub fn covers(&self, path: &str) -> bool {
        self.source.paths.is_empty() || may_start_with(path, &self.source.paths)
    }

    fn allows(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        self.networks.as_ref().is_none_or(|networks| networks.iter().any(|network| network.contains(&client)))
    }

    /// Whether a client may send bytes in which the proxy sees neither a password nor a path.
    pub fn admits_unread(&self, client: IpAddr) -> bool {
        self.source.passwords.is_none() && self.allows(client)
    }

    /// Replaces the password in an admitted request by the name of its user. `client` is `None` if a trusted proxy has named
    /// something other than an address.
    pub async fn admit(
        &self,
        path: &str,
        headers: &mut HeaderMap,
        client: Option<IpAddr>,
    ) -> Result<(), Reply> {
        let is_removed = |name: &&HeaderName| REMOVED.contains(&name.as_str().replace('_', "-").as_str());
        for name in headers.keys().filter(is_removed).cloned().collect::<Vec<_>>() {
            headers.remove(name);
        }
        if !self.covers(path) {
            return Ok(());
        }
        if self.networks.is_some() && !client.is_some_and(|client| self.allows(client)) {
            let client = client.map_or_else(|| "an unknown address".to_owned(), |client| client.to_string());
            return Err(Reply::error(
                StatusCode::FORBIDDEN,
                &format!("requests from {client} are not allowed"),
            ));
        }
        if self.source.passwords.is_none() {
            return Ok(());
        }
        let Some(users) = &self.users else {
            let reason = "the passwords of this app cannot be used; 'platformd status' says why";
            return Err(Reply::error(StatusCode::SERVICE_UNAVAILABLE, reason));
        };
        let authorization = headers.remove(header::AUTHORIZATION).ok_or(Reply::PasswordNeeded)?;
        let checked = users.check(&authorization, client.unwrap_or(IpAddr::from([0; 4]))).await;
        let user = checked.map_err(|refusal| match refusal {
            Refusal::Wrong => Reply::PasswordNeeded,
            Refusal::Busy => Reply::error(
                StatusCode::TOO_MANY_REQUESTS,
                "too many passwords wait to be checked; try again",
            ),
        })?;
        headers.extend(HeaderValue::from_str(user).map(|user| (USER, user)));
        Ok(())
    }
}
