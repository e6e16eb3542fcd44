//! Checked settings of `platformd dev`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::http_hosts::http_hosts;
use super::{
    Address, Allow, BadSetting, DevFlags, DnsSettings, LogSettings, ResourceSettings, Runtime, agent, dns,
    machine, values,
};
use crate::agent::{IngressSettings, LogTarget};
use crate::domain::{Attributes, DatacenterName};

/// API and cluster addresses are on loopback. Only `--proxy`, `--dns` and the ingress accept other addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DevSettings {
    /// What to deploy: a file with definitions, or a Compose project.
    pub file: Option<PathBuf>,
    /// API address of the first master.
    pub http: Address,
    /// The names in `--http-hosts`.
    pub http_hosts: Vec<String>,
    /// Cluster address of the first master.
    pub cluster: Address,
    /// 1 or 3. `None` means as many as in the data directory, or 1 in a new one.
    pub masters: Option<u8>,
    /// 1 to [`AGENTS_MAX`]. `None` means as many as in the data directory, or 1 in a new one.
    pub agents: Option<u16>,
    /// 1 to [`DATACENTERS_MAX`]. `None` means as many as in the data directory, or 1 in a new one.
    pub datacenters: Option<u8>,
    /// The number of the datacenter that these settings are for, counted from 1.
    pub datacenter: u8,
    pub log_sink: Option<LogTarget>,
    pub runtime: Runtime,
    pub allow: Allow,
    /// `None` lets the agents search for an engine.
    pub docker_socket: Option<PathBuf>,
    /// File with registry credentials.
    pub docker_config: Option<PathBuf>,
    pub volume_retention: Duration,
    /// Address of the service ports; `None` if they are not served.
    pub proxy: Option<IpAddr>,
    pub ingress: IngressSettings,
    /// `None` if there is no DNS server.
    pub dns: Option<DnsSettings>,
    /// Resources of each agent. Ports are divided among the agents.
    pub resources: ResourceSettings,
    /// The text of `--resources`.
    pub resources_text: Option<String>,
    pub attributes: Attributes,
    pub data_dir: PathBuf,
    /// Whether to delete the state of earlier runs.
    pub fresh: bool,
    /// In percent.
    pub disk_warning: u8,
    pub log: LogSettings,
}

/// Maximum number of agents. They all share this machine's CPUs and 1,000 task ports.
pub const AGENTS_MAX: u16 = 64;
pub const DATACENTERS_MAX: u8 = 3;
const FREE_PORT: &str = "127.0.0.1:0";
/// Hides openraft's warnings about masters that start or stop, since here all of them do so together.
const DEFAULT_FILTER: &str = "warn,openraft=error";

impl DevSettings {
    /// Checks flags and adds defaults.
    pub fn from_flags(flags: DevFlags) -> Result<Self, BadSetting> {
        let http = values::address("--http", flags.http, "127.0.0.1:8080")?;
        let cluster = values::address("--cluster", flags.cluster, "127.0.0.1:5050")?;
        for (flag, address) in [("--http", &http), ("--cluster", &cluster)] {
            if !address.is_loopback() {
                let problem = "dev listens on loopback only, since it has no authentication; use 127.0.0.1:PORT, \
                               or 'platformd master' and 'platformd agent'";
                return Err(BadSetting::new(flag, address.as_str(), problem));
            }
        }
        if let Some(invalid) = flags.masters.filter(|masters| ![1, 3].contains(masters)) {
            return Err(BadSetting::new("--masters", invalid.to_string(), "expected 1 or 3"));
        }
        if let Some(invalid) = flags.agents.filter(|agents| !(1..=AGENTS_MAX).contains(agents)) {
            return Err(BadSetting::new(
                "--agents",
                invalid.to_string(),
                format!("expected 1 to {AGENTS_MAX}"),
            ));
        }
        if let Some(invalid) = flags.datacenters.filter(|count| !(1..=DATACENTERS_MAX).contains(count)) {
            let expected = format!("expected 1 to {DATACENTERS_MAX}");
            return Err(BadSetting::new("--datacenters", invalid.to_string(), expected));
        }
        let settings = Self {
            file: flags.file,
            http,
            http_hosts: http_hosts(flags.http_hosts, [])?,
            cluster,
            masters: flags.masters,
            agents: flags.agents,
            datacenters: flags.datacenters,
            datacenter: 1,
            log_sink: flags.log_sink.map(agent::log_sink).transpose()?,
            runtime: agent::runtime(flags.runtime.as_deref())?,
            allow: Allow { exec: true, ..agent::allow(flags.allow)? },
            docker_socket: flags.docker_socket,
            docker_config: flags.docker_config,
            volume_retention: agent::volume_retention(flags.volume_retention)?,
            proxy: agent::proxy(flags.proxy, Ipv4Addr::LOCALHOST)?,
            ingress: super::ingress::addresses(
                flags.ingress_http.as_deref().or(Some(FREE_PORT)),
                flags.ingress_https.as_deref().or(Some(FREE_PORT)),
            )?,
            dns: dns::dns(flags.dns, None)?,
            resources_text: flags.resources.clone(),
            resources: machine::resources(flags.resources)?,
            attributes: machine::attributes(flags.attributes)?,
            data_dir: values::data_dir(flags.data_dir, ".platformd"),
            fresh: flags.fresh.unwrap_or(false),
            disk_warning: values::disk_warning(flags.disk_warning)?,
            log: values::log(
                flags.log.or_else(|| Some(DEFAULT_FILTER.to_owned())),
                flags.log_format.as_deref(),
            )?,
        };
        settings.check_agent_count(settings.agents.unwrap_or(1))?;
        Ok(settings)
    }

    /// The settings of datacenter `number` of `count`. From the second on, each has the same ports on a loopback address of
    /// its own. Host names get the next ports instead, since browsers look for `APP.localhost` on 127.0.0.1.
    pub fn for_datacenter(&self, number: u8, count: u8) -> Result<Self, BadSetting> {
        let mut settings = Self { datacenters: Some(count), datacenter: number, ..self.clone() };
        if number == 1 {
            return Ok(settings);
        }
        let own = settings.first_address();
        let moved = |flag, address: &mut IpAddr| match std::mem::replace(address, own.into()) {
            given if given.is_loopback() => Ok(()),
            given => {
                Err(BadSetting::new(flag, given.to_string(), "several datacenters need a loopback address"))
            }
        };
        if let Some(proxy) = &mut settings.proxy {
            moved("--proxy", proxy)?;
        }
        if let Some(dns) = &mut settings.dns {
            let mut address = dns.address.ip();
            moved("--dns", &mut address)?;
            dns.address.set_ip(address);
        }
        settings.http = values::address("--http", Some(format!("{own}:{}", self.http.port())), "")?;
        settings.cluster = values::address("--cluster", Some(format!("{own}:{}", self.cluster.port())), "")?;
        let next_port = |address: SocketAddr| match address.port() {
            0 => address,
            port => SocketAddr::new(address.ip(), port.saturating_add(u16::from(number - 1))),
        };
        (settings.ingress.http, settings.ingress.https) =
            (self.ingress.http.map(next_port), self.ingress.https.map(next_port));
        Ok(Self { data_dir: self.data_dir_of(number), ..settings })
    }

    /// Call it on the settings of the first datacenter.
    pub fn data_dir_of(&self, datacenter: u8) -> PathBuf {
        self.data_dir.join(format!("dc{datacenter}"))
    }

    pub fn datacenter_name(&self) -> DatacenterName {
        format!("dc{}", self.datacenter).parse().unwrap_or_default()
    }

    /// The address of the first agent. The others follow it.
    pub fn first_address(&self) -> Ipv4Addr {
        if self.datacenter == 1 { Ipv4Addr::LOCALHOST } else { Ipv4Addr::new(127, 0, self.datacenter, 1) }
    }

    /// Sets `--resources`.
    pub fn set_resources(&mut self, text: String) -> Result<(), BadSetting> {
        self.resources = machine::resources(Some(text.clone()))?;
        self.resources_text = Some(text);
        Ok(())
    }

    /// Rejects ports reserved for a role if there are several agents: they would all reserve the same ports.
    pub fn check_agent_count(&self, agents: u16) -> Result<(), BadSetting> {
        let is_shared = agents > 1 || self.datacenters > Some(1);
        if is_shared && self.resources.reserved.values().any(|part| part.ports.count() > 0) {
            let problem =
                "several agents cannot reserve the same ports for a role; use --agents 1, and one datacenter";
            return Err(BadSetting::new("--resources", "ports(ROLE)", problem));
        }
        Ok(())
    }
}
