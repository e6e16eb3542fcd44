//! The cookie that keeps a client with one instance. Its value derives from the id of the task, so all proxies read it alike.

use hyper::HeaderMap;
use hyper::header::{self, HeaderValue};

use super::upstream::Upstream;

pub struct Session {
    /// Each service port has its own cookie, since several apps may share a host name.
    name: String,
    /// The [`Upstream::key`] in the client's cookie.
    pub instance: Option<u64>,
    is_https: bool,
}

impl Session {
    pub fn of(headers: &HeaderMap, service_port: u16, is_https: bool) -> Self {
        let name = format!("platformd_{service_port}");
        let cookies =
            headers.get_all(header::COOKIE).iter().flat_map(|it| it.as_bytes().split(|byte| *byte == b';'));
        let mut values =
            cookies.filter_map(|it| it.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="));
        let instance = values.find_map(|value| u64::from_str_radix(str::from_utf8(value).ok()?, 16).ok());
        Self { name, instance, is_https }
    }

    /// Sets the cookie, unless the client has that of the instance which has responded.
    pub fn keep(&self, instance: &Upstream, response: &mut HeaderMap) {
        if self.instance == Some(instance.key) {
            return;
        }
        // Pages of other sites need the cookie for their requests, too. It grants nothing.
        let secure = if self.is_https { "; Secure; SameSite=None" } else { "" };
        let cookie = format!("{}={:016x}; Path=/; HttpOnly{secure}", self.name, instance.key);
        if let Ok(cookie) = HeaderValue::try_from(cookie) {
            response.append(header::SET_COOKIE, cookie);
        }
    }
}
