//! Checked settings of `platformd master`.

use std::path::PathBuf;
use std::time::Duration;

use super::api_addresses::{self, HttpsSettings, ListenAddress};
use super::http_hosts::http_hosts;
use super::values::{self, Exposure};
use super::{Address, BadSetting, DetectedAddress, DnsSettings, LogSettings, MasterFlags, dns, shared};
use crate::domain::{DatacenterName, Strategy};
use crate::frameworks::FrameworkLimits;
use crate::raft::RaftTiming;
use crate::state::OwnSettings;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterSettings {
    pub data_dir: PathBuf,
    /// `None` if plain HTTP is off; then there is `https`.
    pub http: Option<ListenAddress>,
    /// A further address of the API for plain HTTP.
    pub mesos_http: Option<Address>,
    pub https: Option<Box<HttpsSettings>>,
    pub cluster: Address,
    /// Cluster addresses of all masters, including this one; empty for a single master.
    pub masters: Vec<Address>,
    /// Cluster addresses of the cluster that is to admit this master. If there are any, `masters` is empty.
    pub join: Vec<Address>,
    /// `None` keeps the name that the cluster has.
    pub datacenter: Option<DatacenterName>,
    /// Address at which other masters and agents reach this master.
    pub advertise_cluster: Address,
    /// File with the cluster secret; without it connections are not encrypted.
    pub cluster_secret_file: Option<PathBuf>,
    /// File with API users; without it the API needs no password.
    pub http_credentials: Option<PathBuf>,
    /// `--insecure`.
    pub is_insecure: bool,
    pub audit_log: Option<PathBuf>,
    /// The names in `--http-hosts`, the advertised names, and those of the other masters.
    pub http_hosts: Vec<String>,
    /// Without the content of `acme_ca_file`.
    pub own: OwnSettings,
    pub acme_ca_file: Option<PathBuf>,
    pub detected_address: Option<DetectedAddress>,
    /// Unchecked, since the limit of open files is raised later; see [`Self::checked_max_connections`].
    max_connections: Option<usize>,
    pub timing: RaftTiming,
    /// Time without a message after which an agent is unreachable.
    pub agent_timeout: Duration,
    /// Time that an agent may take to reconnect after its connection was closed.
    pub agent_restart_grace: Duration,
    /// Longest wait for agents after many were lost at once.
    pub brake_time: Duration,
    pub frameworks: FrameworkLimits,
    /// `None` if this master answers no DNS queries.
    pub dns: Option<DnsSettings>,
    /// Strategy for apps that do not choose one. Applies while this master is the leader.
    pub placement_strategy: Strategy,
    /// First and last service port that is assigned while this master is the leader.
    pub service_ports: (u16, u16),
    /// In percent.
    pub disk_warning: u8,
    pub log: LogSettings,
}

/// With fewer, a single browser would use all connections.
const CONNECTIONS_MIN: usize = 16;
const DAY: Duration = Duration::from_secs(86_400);
/// From three heartbeats of the leader to half the time that a change may take.
const ELECTION_TIMEOUTS: (Duration, Duration) = (Duration::from_millis(300), Duration::from_secs(5));
/// Three heartbeats of an agent.
const AGENT_TIMEOUT_MIN: Duration = Duration::from_secs(3);
pub(super) const AGENT_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const AGENT_RESTART_GRACE: Duration = Duration::from_secs(60);
const BRAKE_TIME: Duration = Duration::from_secs(120);

impl MasterSettings {
    /// Checks flags and adds defaults.
    pub fn from_flags(mut flags: MasterFlags) -> Result<Self, BadSetting> {
        let detected_address = DetectedAddress::of_master(&mut flags)?;
        let own_settings = shared::own_settings(&flags)?;
        let http = api_addresses::http(&flags)?;
        let cluster = values::address("--cluster", flags.cluster.clone(), "127.0.0.1:5050")?;
        let advertise_cluster =
            advertised("--advertise-cluster", flags.advertise_cluster.clone(), ("--cluster", &cluster))?;
        let own = http.iter().map(|http| &http.advertise).chain([&advertise_cluster]);
        let https = api_addresses::https(&flags, &own.collect::<Vec<_>>())?;
        let mesos_http = api_addresses::mesos_http(&flags, &cluster)?;
        let masters = match flags.masters {
            None => Vec::new(),
            Some(raw) => values::masters(&raw)?,
        };
        if !masters.is_empty() && !masters.contains(&advertise_cluster) {
            let listed: Vec<&str> = masters.iter().map(Address::as_str).collect();
            let problem = format!(
                "does not contain this master, {advertise_cluster}; add it, or set --cluster or \
                 --advertise-cluster to one of these addresses"
            );
            return Err(BadSetting::new("--masters", listed.join(","), problem));
        }
        let join = match flags.join {
            None => Vec::new(),
            Some(raw) if masters.is_empty() => values::cluster_addresses("--join", &raw)?,
            Some(raw) => {
                return Err(BadSetting::new("--join", raw, "cannot be used with --masters; remove one"));
            }
        };
        let (secret, credentials) = (flags.cluster_secret_file.as_deref(), flags.http_credentials.as_deref());
        let exposure = Exposure::new(secret, credentials, flags.insecure);
        let plain = http.iter().map(|address| ("--http", address));
        let api: Vec<_> = plain.chain(https.iter().map(|https| ("--https", &https.address))).collect();
        for (flag, address) in &api {
            exposure.check_http(&address.listen).map_err(|problem| BadSetting { flag, ..problem })?;
        }
        if let Some(address) = &mesos_http {
            exposure.check_http(address).map_err(|problem| BadSetting { flag: "--mesos-http", ..problem })?;
        }
        exposure.check_cluster("--cluster", std::iter::once(&cluster))?;
        exposure.check_cluster("--masters", masters.iter())?;
        exposure.check_cluster("--join", join.iter())?;
        let own = api.iter().flat_map(|(_, address)| [&address.listen, &address.advertise]);
        let http_hosts = http_hosts(flags.http_hosts, own.chain([&advertise_cluster]).chain(&masters))?;
        let timeout_bounds = (AGENT_TIMEOUT_MIN, DAY);
        let grace_bounds = (Duration::ZERO, DAY);
        Ok(Self {
            data_dir: flags.data_dir.unwrap_or_else(|| PathBuf::from("/var/lib/platformd/master")),
            http,
            mesos_http,
            https: https.map(Box::new),
            cluster,
            masters,
            join,
            datacenter: flags.datacenter.as_deref().map(datacenter).transpose()?,
            advertise_cluster,
            cluster_secret_file: flags.cluster_secret_file,
            http_credentials: flags.http_credentials,
            is_insecure: flags.insecure.unwrap_or_default(),
            audit_log: flags.audit_log,
            http_hosts,
            own: own_settings,
            acme_ca_file: flags.acme_ca_file,
            detected_address,
            max_connections: flags.max_connections,
            timing: RaftTiming {
                election_timeout: values::duration(
                    "--election-timeout",
                    flags.election_timeout,
                    RaftTiming::default().election_timeout,
                    ELECTION_TIMEOUTS,
                )?,
            },
            agent_timeout: values::duration(
                "--agent-timeout",
                flags.agent_timeout,
                AGENT_TIMEOUT,
                timeout_bounds,
            )?,
            agent_restart_grace: values::duration(
                "--agent-restart-grace",
                flags.agent_restart_grace,
                AGENT_RESTART_GRACE,
                grace_bounds,
            )?,
            brake_time: values::duration(
                "--brake-time",
                flags.brake_time,
                BRAKE_TIME,
                (Duration::ZERO, DAY),
            )?,
            frameworks: framework_limits(flags.offer_timeout, flags.min_failover)?,
            dns: dns::dns(flags.dns, flags.dns_ttl)?,
            placement_strategy: strategy(flags.placement_strategy.as_deref())?,
            service_ports: super::ingress::service_ports(flags.service_ports.as_deref())?,
            disk_warning: values::disk_warning(flags.disk_warning)?,
            log: values::log(flags.log, flags.log_format.as_deref())?,
        })
    }

    /// The limit of connections to the API, if it is set. `possible` follows from the limit of open files.
    pub fn checked_max_connections(&self, possible: usize) -> Result<Option<usize>, BadSetting> {
        match self.max_connections {
            Some(max) if !(CONNECTIONS_MIN..=possible).contains(&max) => {
                let problem = format!(
                    "expected {CONNECTIONS_MIN} to {possible}; for more, raise the limit of open files (ulimit -Hn)"
                );
                Err(BadSetting::new("--max-connections", max.to_string(), problem))
            }
            max => Ok(max),
        }
    }
}

fn datacenter(raw: &str) -> Result<DatacenterName, BadSetting> {
    raw.parse::<DatacenterName>().map_err(|error| BadSetting::new("--datacenter", raw, error.to_string()))
}

fn framework_limits(
    offer_timeout: Option<String>,
    min_failover: Option<String>,
) -> Result<FrameworkLimits, BadSetting> {
    let (default, bounds) = (FrameworkLimits::default(), (Duration::from_secs(1), DAY));
    Ok(FrameworkLimits {
        offer_timeout: values::duration("--offer-timeout", offer_timeout, default.offer_timeout, bounds)?,
        failover_min: values::duration("--min-failover", min_failover, default.failover_min, bounds)?,
    })
}

fn strategy(given: Option<&str>) -> Result<Strategy, BadSetting> {
    let Some(raw) = given else { return Ok(Strategy::default()) };
    Strategy::parse(raw)
        .ok_or_else(|| BadSetting::new("--placement-strategy", raw, "expected spread or binpack"))
}

/// The address that others connect to: the given one, or else the bound one, which must not be a wildcard.
pub(super) fn advertised(
    flag: &'static str,
    given: Option<String>,
    (bound_flag, bound): (&'static str, &Address),
) -> Result<Address, BadSetting> {
    if let Some(raw) = given {
        let address = values::address(flag, Some(raw), "")?;
        if address.is_wildcard() || address.port() == 0 {
            let problem = "others cannot connect to this address; use the host and port of this master";
            return Err(BadSetting::new(flag, address.as_str(), problem));
        }
        return Ok(address);
    }
    if bound.is_wildcard() {
        let problem = format!(
            "others cannot connect to a wildcard address; add {flag} HOST:PORT with this master's address"
        );
        return Err(BadSetting::new(bound_flag, bound.as_str(), problem));
    }
    Ok(bound.clone())
}
