//! The value of `--log-sink`.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use percent_encoding::percent_decode_str;

use platformd_base::transport::HttpsConnector;

/// Where output is sent.
#[derive(Clone, PartialEq, Eq)]
pub struct LogTarget {
    pub(super) kind: Kind,
    /// Host and port.
    pub(super) address: String,
    /// Value of the `Authorization` header.
    pub(super) authorization: Option<String>,
    pub(super) tls: Option<Tls>,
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// With `is_ecs`, documents have no field that the Elastic Common Schema defines differently.
    Elasticsearch { index: String, is_ecs: bool },
    /// Without `labels_instance`, the instance is structured metadata, and makes no stream of its own.
    Loki { tenant: Option<String>, labels_instance: bool },
    /// A JSON document per line, over TCP.
    Logstash,
    /// A line whose message would be longer than `message_bytes_max` is sent as several messages.
    Syslog { message_bytes_max: usize },
}

/// Does not contain the password.
impl std::fmt::Debug for LogTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} at {}", self.kind, self.address)
    }
}

const EXPECTED: &str = "expected elasticsearch://HOST:PORT/INDEX, loki://HOST:PORT[/TENANT], logstash://HOST:PORT or \
                        syslog://HOST:PORT; for TLS, add +tls to the scheme, as in loki+tls://HOST:PORT";

/// rsyslog does not accept a longer frame by default (`MaxFrameSize` of imtcp).
const MESSAGE_BYTES_DEFAULT: usize = 200_000;
/// Every syslog server should accept this size. Source: RFC 5424, 6.1.
const MESSAGE_BYTES_MIN: usize = 2048;
/// Source: Loki's restrictions on tenant ids.
const TENANT_BYTES_MAX: usize = 150;

impl LogTarget {
    /// Parses `KIND[+tls]://[USER:PASSWORD@]HOST:PORT[/INDEX or /TENANT][?OPTION=VALUE&...]`. For TLS, reads the
    /// certificates to trust.
    ///
    /// # Errors
    /// If the URL is invalid, or the certificates cannot be read. The message says what is expected.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = url.split_once("://").ok_or(EXPECTED)?;
        let authority = rest.split('/').next().unwrap_or_default();
        let user = authority.rsplit_once('@').map(|(user, _)| user);
        let rest = rest.get(user.map_or(0, |user| user.len() + 1)..).unwrap_or_default();
        let (rest, options) = rest.split_once('?').unwrap_or((rest, ""));
        let mut options: Vec<&str> = options.split('&').filter(|option| !option.is_empty()).collect();
        let ca_file = options.iter().find_map(|option| option.strip_prefix("ca-file="));
        options.retain(|option| !option.starts_with("ca-file="));
        let option = match options[..] {
            [] => None,
            [option] => Some(option),
            _ => return Err("too many options; expected at most one besides ca-file=FILE"),
        };
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (kind, has_tls) = match scheme.split_once('+') {
            None => (scheme, false),
            Some((kind, "tls") | (kind @ ("elasticsearch" | "loki"), "https")) => (kind, true),
            Some(_) => return Err(EXPECTED),
        };
        let kind = match kind {
            "elasticsearch" => elasticsearch(path, option)?,
            "loki" if matches!(option, None | Some("instance=metadata")) => loki(path, option.is_none())?,
            "logstash" if option.is_none() && path.is_empty() && user.is_none() => Kind::Logstash,
            "loki" => return Err("unknown option; expected ca-file=FILE or instance=metadata"),
            "syslog" if path.is_empty() && user.is_none() => syslog(option)?,
            _ => return Err(EXPECTED),
        };
        let (host, port) = address.rsplit_once(':').ok_or(EXPECTED)?;
        if host.is_empty() || port.parse::<u16>().is_err() {
            return Err(EXPECTED);
        }
        let decode = |user: &str| percent_decode_str(user).collect::<Vec<u8>>();
        let authorization = user.map(|user| format!("Basic {}", BASE64.encode(decode(user))));
        if ca_file.is_some() && !has_tls {
            return Err("ca-file needs TLS; add +tls to the scheme, as in loki+tls://HOST:PORT");
        }
        let tls = has_tls.then(|| tls(ca_file)).transpose()?;
        Ok(Self { kind, address: address.to_owned(), authorization, tls })
    }

    /// Without the brackets of an IPv6 address.
    pub(super) fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
    }
}

fn tls(ca_file: Option<&str>) -> Result<Tls, &'static str> {
    let ca_file = ca_file.map(|file| percent_decode_str(file).decode_utf8_lossy().into_owned());
    let connector = HttpsConnector::new(ca_file.as_deref().map(Path::new)).map_err(|_| match ca_file {
        Some(_) => "cannot read a certificate from ca-file; expected the path of a readable PEM file",
        None => "this system has no certificates; add ?ca-file=FILE",
    })?;
    Ok(Tls { ca_file, connector })
}

fn has_only(text: &str, punctuation: &[u8]) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}

fn elasticsearch(index: &str, option: Option<&str>) -> Result<Kind, &'static str> {
    if index.is_empty() || !has_only(index, b"._-") {
        return Err(EXPECTED);
    }
    match option {
        None | Some("schema=ecs") => {
            Ok(Kind::Elasticsearch { index: index.to_owned(), is_ecs: option.is_some() })
        }
        Some(_) => Err("unknown option; expected schema=ecs or ca-file=FILE"),
    }
}

fn loki(tenant: &str, labels_instance: bool) -> Result<Kind, &'static str> {
    if tenant.len() > TENANT_BYTES_MAX || !has_only(tenant, b"!-_.*'()") || matches!(tenant, "." | "..") {
        return Err(
            "invalid tenant; expected loki://HOST:PORT/TENANT with at most 150 letters, digits and !-_.*'()",
        );
    }
    Ok(Kind::Loki { tenant: (!tenant.is_empty()).then(|| tenant.to_owned()), labels_instance })
}

fn syslog(option: Option<&str>) -> Result<Kind, &'static str> {
    let given = |option: &str| option.strip_prefix("max-message-bytes=")?.parse().ok();
    match option.map_or(Some(MESSAGE_BYTES_DEFAULT), given) {
        Some(message_bytes_max @ MESSAGE_BYTES_MIN..) => Ok(Kind::Syslog { message_bytes_max }),
        _ => Err("invalid option; expected ca-file=FILE, or max-message-bytes=NUMBER with at least 2048"),
    }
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
