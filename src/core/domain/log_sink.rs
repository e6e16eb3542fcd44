//! The URL of a server that gets the output of tasks.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use percent_encoding::percent_decode_str;

/// It has a password, and so cannot be printed.
#[derive(Clone, PartialEq, Eq)]
pub struct LogSinkUrl {
    pub kind: LogSinkKind,
    /// Host and port.
    pub address: String,
    /// Value of the `Authorization` header.
    pub authorization: Option<String>,
    pub has_tls: bool,
    /// A file on each agent. `None` trusts the certificates of the system.
    pub ca_file: Option<String>,
    /// Whether `https_proxy` and `no_proxy` of each agent apply.
    pub uses_proxy: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogSinkKind {
    /// With `is_ecs`, documents have no field that the Elastic Common Schema defines differently.
    Elasticsearch { index: String, is_ecs: bool },
    /// Without `labels_instance`, the instance is structured metadata, and makes no stream of its own.
    Loki { tenant: Option<String>, labels_instance: bool },
    /// A JSON document per line, over TCP.
    Logstash,
    /// A line whose message would be longer than `message_bytes_max` is sent as several messages.
    Syslog { message_bytes_max: usize },
}

const EXPECTED: &str = "expected elasticsearch://HOST:PORT/INDEX, loki://HOST:PORT[/TENANT], logstash://HOST:PORT or \
                        syslog://HOST:PORT; for TLS, add +tls to the scheme, as in loki+tls://HOST:PORT";

/// rsyslog does not accept a longer frame by default (`MaxFrameSize` of imtcp).
const MESSAGE_BYTES_DEFAULT: usize = 200_000;
/// Every syslog server should accept this size. Source: RFC 5424, 6.1.
const MESSAGE_BYTES_MIN: usize = 2048;
/// Source: Loki's restrictions on tenant ids.
const TENANT_BYTES_MAX: usize = 150;

impl LogSinkUrl {
    /// Parses `KIND[+tls]://[USER:PASSWORD@]HOST:PORT[/INDEX or /TENANT][?OPTION=VALUE&...]`.
    ///
    /// # Errors
    /// What is expected.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = url.split_once("://").ok_or(EXPECTED)?;
        let authority = rest.split('/').next().unwrap_or_default();
        let user = authority.rsplit_once('@').map(|(user, _)| user);
        let rest = rest.get(user.map_or(0, |user| user.len() + 1)..).unwrap_or_default();
        let (rest, options) = rest.split_once('?').unwrap_or((rest, ""));
        let mut options: Vec<&str> = options.split('&').filter(|option| !option.is_empty()).collect();
        let ca_file = options.iter().find_map(|option| option.strip_prefix("ca-file="));
        let uses_proxy = options.contains(&"proxy=env");
        options.retain(|option| !option.starts_with("ca-file=") && *option != "proxy=env");
        let option = match options[..] {
            [] => None,
            [option] => Some(option),
            _ => return Err("too many options; expected at most one besides ca-file=FILE and proxy=env"),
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
            "logstash" if option.is_none() && path.is_empty() && user.is_none() => LogSinkKind::Logstash,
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
        let ca_file = ca_file.map(|file| percent_decode_str(file).decode_utf8_lossy().into_owned());
        Ok(Self { kind, address: address.to_owned(), authorization, has_tls, ca_file, uses_proxy })
    }

    /// A valid `url` with asterisks for its user and password.
    pub fn redact(url: &str) -> String {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        match rest.split('/').next().and_then(|authority| rest.get(authority.rfind('@')?..)) {
            Some(from_host) => format!("{scheme}://***{from_host}"),
            None => url.to_owned(),
        }
    }
}

fn has_only(text: &str, punctuation: &[u8]) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}

fn elasticsearch(index: &str, option: Option<&str>) -> Result<LogSinkKind, &'static str> {
    if index.is_empty() || !has_only(index, b"._-") {
        return Err(EXPECTED);
    }
    match option {
        None | Some("schema=ecs") => {
            Ok(LogSinkKind::Elasticsearch { index: index.to_owned(), is_ecs: option.is_some() })
        }
        Some(_) => Err("unknown option; expected schema=ecs or ca-file=FILE"),
    }
}

fn loki(tenant: &str, labels_instance: bool) -> Result<LogSinkKind, &'static str> {
    if tenant.len() > TENANT_BYTES_MAX || !has_only(tenant, b"!-_.*'()") || matches!(tenant, "." | "..") {
        return Err(
            "invalid tenant; expected loki://HOST:PORT/TENANT with at most 150 letters, digits and !-_.*'()",
        );
    }
    Ok(LogSinkKind::Loki { tenant: (!tenant.is_empty()).then(|| tenant.to_owned()), labels_instance })
}

fn syslog(option: Option<&str>) -> Result<LogSinkKind, &'static str> {
    let given = |option: &str| option.strip_prefix("max-message-bytes=")?.parse().ok();
    match option.map_or(Some(MESSAGE_BYTES_DEFAULT), given) {
        Some(message_bytes_max @ MESSAGE_BYTES_MIN..) => Ok(LogSinkKind::Syslog { message_bytes_max }),
        _ => Err("invalid option; expected ca-file=FILE, or max-message-bytes=NUMBER with at least 2048"),
    }
}
