//! The value of `--log-sink`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

/// Where output is sent.
#[derive(Clone, PartialEq, Eq)]
pub struct LogTarget {
    pub(super) kind: Kind,
    /// Host and port.
    pub(super) address: String,
    /// Value of the `Authorization` header.
    pub(super) authorization: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Elasticsearch { index: String },
    Loki,
    Syslog,
}

/// Does not contain the password.
impl std::fmt::Debug for LogTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} at {}", self.kind, self.address)
    }
}

const EXPECTED: &str =
    "expected elasticsearch://HOST:PORT/INDEX, loki://HOST:PORT or syslog://HOST:PORT, without TLS";

impl LogTarget {
    /// Parses `KIND://[USER:PASSWORD@]HOST:PORT[/INDEX]`.
    ///
    /// # Errors
    /// If the URL is invalid. The message lists the valid forms.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let (kind, rest) = url.split_once("://").ok_or(EXPECTED)?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (user, address) =
            authority.rsplit_once('@').map_or((None, authority), |(user, it)| (Some(user), it));
        let is_index =
            !path.is_empty() && path.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it));
        let kind = match kind {
            "elasticsearch" if is_index => Kind::Elasticsearch { index: path.to_owned() },
            "loki" if path.is_empty() => Kind::Loki,
            "syslog" if path.is_empty() && user.is_none() => Kind::Syslog,
            _ => return Err(EXPECTED),
        };
        let (host, port) = address.rsplit_once(':').ok_or(EXPECTED)?;
        if host.is_empty() || port.parse::<u16>().is_err() {
            return Err(EXPECTED);
        }
        let authorization = user.map(|user| format!("Basic {}", BASE64.encode(user)));
        Ok(Self { kind, address: address.to_owned(), authorization })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_url_with_credentials_and_index() {
        let parse = |url: &str| LogTarget::parse(url).unwrap();
        let found = parse("elasticsearch://ann:secret@es.example:9200/logs-apps");
        assert_eq!(found.kind, Kind::Elasticsearch { index: "logs-apps".to_owned() });
        assert_eq!((found.address.as_str(), found.authorization.is_some()), ("es.example:9200", true));
        assert!(!format!("{found:?}").contains("secret"));
        assert_eq!(parse("loki://[::1]:3100/").kind, Kind::Loki);
        assert_eq!(parse("syslog://10.0.0.1:514").kind, Kind::Syslog);
        for url in
            ["", "http://a:1", "loki://a", "elasticsearch://a:1", "elasticsearch://a:1/b/c", "syslog://a:x"]
        {
            assert!(LogTarget::parse(url).is_err(), "{url}");
        }
    }
}
