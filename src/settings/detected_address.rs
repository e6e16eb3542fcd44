//! Replaces an address that `init` or `join` has detected, once the machine has another one.

use std::net::{IpAddr, UdpSocket};

use super::{Address, AgentFlags, BadSetting, MasterFlags};

/// Addresses for documentation, which only the default route leads to. Source: RFC 5737, RFC 3849.
pub const BEYOND_DEFAULT_ROUTE: [&str; 2] = ["192.0.2.1:9", "[2001:db8::1]:9"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetectedAddress {
    /// The value of `--detected-address`.
    pub stored: IpAddr,
    /// What took its place when the settings were read.
    pub used: IpAddr,
    /// The masters on other machines.
    targets: Vec<String>,
}

impl DetectedAddress {
    fn new(given: Option<&str>, masters: Option<&str>) -> Result<Option<Self>, BadSetting> {
        let Some(raw) = given else { return Ok(None) };
        let stored: IpAddr =
            raw.parse().map_err(|_| BadSetting::new("--detected-address", raw, "expected an IP address"))?;
        let masters = masters.unwrap_or_default().split(',').filter_map(|it| Address::parse(it.trim()));
        let targets = masters.filter(|it| it.host().parse() != Ok(stored)).map(|it| it.to_string()).collect();
        let unchanged = Self { stored, used: stored, targets };
        Ok(Some(Self { used: unchanged.current(), ..unchanged }))
    }

    /// Stays as it is while the machine has no route. It may look up names.
    pub fn current(&self) -> IpAddr {
        let is_own = |address: &IpAddr| source_address((*address, 9)) == Some(*address);
        let targets = self.targets.iter().map(String::as_str).chain(BEYOND_DEFAULT_ROUTE);
        // The servers listen in only one family.
        let is_usable =
            |address: &IpAddr| address.is_ipv4() == self.stored.is_ipv4() && !address.is_loopback();
        let own = [self.stored].into_iter().find(is_own);
        own.or_else(|| targets.filter_map(source_address).find(is_usable)).unwrap_or(self.used)
    }

    fn replace_in<const N: usize>(&self, values: [&mut Option<String>; N]) {
        for value in values.into_iter().flatten().filter(|_| self.used != self.stored) {
            *value = replace_host(value, &self.stored.to_string(), &self.used.to_string());
        }
    }

    pub(super) fn of_master(flags: &mut MasterFlags) -> Result<Option<Self>, BadSetting> {
        let detected = Self::new(flags.detected_address.as_deref(), flags.join.as_deref())?;
        let MasterFlags { advertise_cluster, advertise_https, advertise_http, join, .. } = flags;
        Ok(detected.inspect(|it| it.replace_in([advertise_cluster, advertise_https, advertise_http, join])))
    }

    pub(super) fn of_agent(flags: &mut AgentFlags) -> Result<Option<Self>, BadSetting> {
        let detected = Self::new(flags.detected_address.as_deref(), flags.masters.as_deref())?;
        Ok(detected.inspect(|it| it.replace_in([&mut flags.hostname, &mut flags.masters])))
    }
}

/// `list` has hosts, or hosts with ports, separated by commas.
pub fn replace_host(list: &str, old: &str, new: &str) -> String {
    let replace = |item: &str| match Address::parse(item.trim()).filter(|address| address.host() == old) {
        Some(address) if new.contains(':') => format!("[{new}]:{}", address.port()),
        Some(address) => format!("{new}:{}", address.port()),
        None if item == old => new.to_owned(),
        None => item.to_owned(),
    };
    list.split(',').map(replace).collect::<Vec<_>>().join(",")
}

/// The address from which this machine would reach `target`. Connecting a UDP socket sends nothing.
pub fn source_address(target: impl std::net::ToSocketAddrs + Copy) -> Option<IpAddr> {
    ["0.0.0.0:0", "[::]:0"].into_iter().find_map(|any| {
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}
