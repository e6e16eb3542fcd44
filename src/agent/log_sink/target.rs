//! The value of `--log-sink`.

use std::path::Path;

use platformd_base::transport::HttpsConnector;
pub(super) use platformd_core::domain::LogSinkKind as Kind;
use platformd_core::domain::LogSinkUrl;

/// Where output is sent.
#[derive(Clone, PartialEq, Eq)]
pub struct LogTarget {
    pub(super) kind: Kind,
    /// Host and port.
    pub(super) address: String,
    /// Value of the `Authorization` header.
    pub(super) authorization: Option<String>,
    pub(super) tls: Option<Tls>,
    pub(super) uses_proxy: bool,
}

#[derive(Clone)]
pub(super) struct Tls {
    /// `None` if the certificates of the system are trusted.
    ca_file: Option<String>,
    pub(super) connector: HttpsConnector,
}

impl PartialEq for Tls {
    fn eq(&self, other: &Self) -> bool {
        self.ca_file == other.ca_file
    }
}

impl Eq for Tls {}

/// Does not contain the password.
impl std::fmt::Debug for LogTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} at {}", self.kind, self.address)
    }
}

impl LogTarget {
    /// Parses a [`LogSinkUrl`]. For TLS, reads the certificates to trust.
    ///
    /// # Errors
    /// If the URL is invalid, or the certificates cannot be read. The message says what is expected.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let LogSinkUrl { kind, address, authorization, has_tls, ca_file, uses_proxy } =
            LogSinkUrl::parse(url)?;
        Ok(Self { kind, address, authorization, uses_proxy, tls: has_tls.then(|| tls(ca_file)).transpose()? })
    }

    /// Without the brackets of an IPv6 address.
    pub(super) fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
    }
}

fn tls(ca_file: Option<String>) -> Result<Tls, &'static str> {
    let connector = HttpsConnector::new(ca_file.as_deref().map(Path::new)).map_err(|_| match ca_file {
        Some(_) => "cannot read a certificate from ca-file; expected the path of a readable PEM file",
        None => "this system has no certificates; add ?ca-file=FILE",
    })?;
    Ok(Tls { ca_file, connector })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> LogTarget {
        LogTarget::parse(url).unwrap()
    }

    #[test]
    fn parses_url_with_credentials_and_index() {
        let found = parse("elasticsearch://ann:se?cret@es.example:9200/logs-apps");
        assert_eq!(found.kind, Kind::Elasticsearch { index: "logs-apps".to_owned(), is_ecs: false });
        assert_eq!((found.address.as_str(), found.authorization.is_some()), ("es.example:9200", true));
        assert!(!format!("{found:?}").contains("cret"));
        assert_eq!(parse("loki://[::1]:3100/").kind, Kind::Loki { tenant: None, labels_instance: true });
        assert_eq!(parse("loki+https://[::1]:3100?ca-file=../../tests/it/localhost.pem").host(), "::1");
        assert_eq!(parse("syslog://10.0.0.1:514").kind, Kind::Syslog { message_bytes_max: 200_000 });
    }

    #[test]
    fn rejects_invalid_urls() {
        for url in [
            "",
            "http://a:1",
            "loki://a",
            "loki://a:1/loki/api/v1/push",
            "loki://a:1/..",
            "loki://a:1?tenant=b",
            "loki+ssl://a:1",
            "elasticsearch://a:1",
            "elasticsearch://a:1/b/c",
            "elasticsearch://a:1/b?schema=x",
            "logstash://a:1/b",
            "logstash://ann:x@a:1",
            "syslog://a:x",
            "syslog+https://a:1",
            "syslog://a:1?max-message-bytes=2047",
        ] {
            assert!(LogTarget::parse(url).is_err(), "{url}");
        }
    }
}
