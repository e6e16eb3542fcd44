//! The URLs under which the command line reaches the masters of one cluster.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::{ExitError, exit_code};
use platformd_core::domain::Address;

const URLS_MAX: usize = 16;

const HTTPS: &str = "https://";

#[derive(Clone, Debug)]
pub(crate) struct MasterUrl {
    /// As the user wrote it.
    pub(crate) text: String,
    pub(crate) is_https: bool,
    pub(crate) address: Address,
    /// Without a final slash.
    pub(crate) prefix: String,
}

impl MasterUrl {
    /// Accepts `http://HOST:PORT`, `HOST:PORT`, or `https://HOST` with or without a port. A path prefix may follow.
    pub(crate) fn parse(text: &str) -> Result<Self, ExitError> {
        let is_https = text.starts_with(HTTPS);
        let rest = text.strip_prefix(HTTPS).or_else(|| text.strip_prefix("http://")).unwrap_or(text);
        let (host, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let with_default_port = || Address::parse(&format!("{host}:443")).filter(|_| is_https);
        let address = Address::parse(host).or_else(with_default_port);
        let address = address.filter(|_| !prefix.contains(['?', '#', ' '])).ok_or_else(|| {
            usage(format!(
                "invalid --url {text:?}; expected http://HOST:PORT, HOST:PORT or https://HOST, optionally with a path"
            ))
        })?;
        Ok(Self { text: text.to_owned(), is_https, address, prefix: prefix.trim_end_matches('/').to_owned() })
    }

    /// Whether both are spellings of one URL.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (self.is_https, self.address.port(), &self.prefix)
            == (other.is_https, other.address.port(), &other.prefix)
            && self.address.host().eq_ignore_ascii_case(other.address.host())
    }
}

/// At least one URL, all with the same scheme. Displays the one in use, which all clones share.
#[derive(Clone, Debug)]
pub struct MasterUrls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    all: Vec<MasterUrl>,
    current: AtomicUsize,
    /// Whether the current master has handled the last request.
    is_working: AtomicBool,
}

impl MasterUrls {
    /// Parses URLs that are separated by commas.
    pub(crate) fn parse(list: &str) -> Result<Self, ExitError> {
        let all: Vec<_> = list.split(',').map(str::trim).map(MasterUrl::parse).collect::<Result<_, _>>()?;
        if all.len() > URLS_MAX {
            return Err(usage(format!("{} URLs are too many; expected at most {URLS_MAX}", all.len())));
        }
        // Otherwise, somebody who blocks HTTPS would get the credentials in clear text.
        if all.iter().any(|url| url.is_https) && all.iter().any(|url| !url.is_https) {
            return Err(usage(format!("{list:?} mixes HTTPS and HTTP; start every URL with https://")));
        }
        Ok(Self(Arc::new(Shared { all, current: AtomicUsize::new(0), is_working: AtomicBool::new(false) })))
    }

    pub(crate) fn all(&self) -> &[MasterUrl] {
        &self.0.all
    }

    pub(crate) fn is_https(&self) -> bool {
        self.all().iter().any(|url| url.is_https)
    }

    pub(crate) fn has_several(&self) -> bool {
        self.all().len() > 1
    }

    /// Each URL with its position, starting with the one in use.
    pub(crate) fn in_turn(&self) -> Vec<(usize, &MasterUrl)> {
        let all = self.all().iter().enumerate().cycle();
        all.skip(self.0.current.load(Ordering::Relaxed)).take(self.all().len()).collect()
    }

    /// The first URL follows the last.
    pub(crate) fn select(&self, position: usize, is_working: bool) {
        self.0.current.store(position, Ordering::Relaxed);
        self.0.is_working.store(is_working, Ordering::Relaxed);
    }

    pub(crate) fn is_working(&self) -> bool {
        self.0.is_working.load(Ordering::Relaxed)
    }
}

impl fmt::Display for MasterUrls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.in_turn().first().map_or(Ok(()), |(_, url)| f.write_str(&url.text))
    }
}

fn usage(text: String) -> ExitError {
    ExitError::new(exit_code::USAGE, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_url_into_address_and_path_prefix() {
        for (text, address, prefix) in [
            ("http://h:80/service/marathon/", "h:80", "/service/marathon"),
            ("https://h/", "h:443", ""),
            ("[::1]:80", "[::1]:80", ""),
        ] {
            let url = MasterUrl::parse(text).unwrap();
            assert_eq!((url.address.as_str(), url.prefix.as_str()), (address, prefix));
        }
        for invalid in ["", "ftp://x", "http://127.0.0.1:1/ui/#/apps", "a:1,", "https://a,b:1"] {
            assert_eq!(MasterUrls::parse(invalid).unwrap_err().code, exit_code::USAGE, "{invalid}");
        }
    }
}
