//! Checks the settings for host names and service ports.

use std::net::{Ipv4Addr, SocketAddr};

use ipnet::IpNet;

use super::{AgentFlags, BadSetting};
use crate::agent::IngressSettings;
use crate::service::SERVICE_PORTS;

const GROUP_BYTES_MAX: usize = 100;

pub(super) fn of_agent(flags: &AgentFlags) -> Result<IngressSettings, BadSetting> {
    Ok(IngressSettings {
        group: flags.ingress_group.clone().map(group).transpose()?,
        trusted_proxies: trusted_proxies(flags.trusted_proxies.as_deref().unwrap_or_default())?,
        ..addresses(flags.ingress_http.as_deref(), flags.ingress_https.as_deref())?
    })
}

pub(super) fn service_ports(given: Option<&str>) -> Result<(u16, u16), BadSetting> {
    let Some(raw) = given else { return Ok(SERVICE_PORTS) };
    let range = raw.split_once('-').and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));
    let expected = "expected the first and the last port, between 1024 and 65535, such as 10000-30000";
    let range = range.filter(|(first, last)| (1024..=*last).contains(first));
    range.ok_or_else(|| BadSetting::new("--service-ports", raw, expected))
}

pub(super) fn addresses(http: Option<&str>, https: Option<&str>) -> Result<IngressSettings, BadSetting> {
    let (http, https) = (address("--ingress-http", http)?, address("--ingress-https", https)?);
    if let Some(same) = https.filter(|https| http == Some(*https) && https.port() != 0) {
        let problem = "is also --ingress-http; choose another port";
        return Err(BadSetting::new("--ingress-https", same.to_string(), problem));
    }
    Ok(IngressSettings { http, https, ..IngressSettings::default() })
}

fn address(flag: &'static str, given: Option<&str>) -> Result<Option<SocketAddr>, BadSetting> {
    let Some(raw) = given.filter(|raw| *raw != "off") else { return Ok(None) };
    let local =
        || Some(SocketAddr::from((Ipv4Addr::LOCALHOST, raw.strip_prefix("localhost:")?.parse().ok()?)));
    let expected = "expected 'off' or an IP address with a port, such as 0.0.0.0:80 or [::]:443";
    raw.parse().ok().or_else(local).map(Some).ok_or_else(|| BadSetting::new(flag, raw, expected))
}

fn group(raw: String) -> Result<String, BadSetting> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b",*".contains(&byte);
    if (1..=GROUP_BYTES_MAX).contains(&raw.len()) && raw.bytes().all(is_allowed) {
        return Ok(raw);
    }
    Err(BadSetting::new("--ingress-group", raw, "expected one value of HAPROXY_GROUP, such as external"))
}

fn trusted_proxies(raw: &str) -> Result<Vec<IpNet>, BadSetting> {
    crate::domain::parse_networks(raw).map_err(|problem| BadSetting::new("--trusted-proxies", raw, problem))
}
