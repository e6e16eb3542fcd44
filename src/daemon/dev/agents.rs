//! Agents of `platformd dev`: each gets a share of this machine's resources.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use tokio_util::sync::{CancellationToken, DropGuard};

use super::dir;
use crate::agent::{AgentDataDir, AgentSettings, KEPT_OUTPUT_BYTES, RunningProxy};
use crate::api::AllowedHosts;
use crate::cli::ExitError;
use crate::daemon::agent::{self, RunningAgent};
use crate::daemon::dns::AgentDns;
use crate::daemon::listen::bind;
use crate::daemon::process::runtime_parts;
use crate::daemon::runtimes::{self, RuntimeOptions, Runtimes};
use crate::domain::{PortRanges, Resources, Scalar};
use crate::env::SystemClock;
use crate::exit::IntoExit;
use crate::settings::DevSettings;
use crate::transport::Security;

/// Host ports for tasks of all agents together, unless `--resources` contains ports.
const TASK_PORTS: (u16, u16) = (31_000, 31_999);

pub(super) struct DevAgent {
    pub(super) running: RunningAgent,
    /// Why Docker is not available. `None` if it is available, or excluded by `--runtime process`.
    pub(super) why_no_docker: Option<String>,
    /// Stops the log sink, and the HTTP server, which masters ask for the output of tasks.
    _http: DropGuard,
}

pub(super) async fn start_agents(
    settings: &DevSettings,
    count: u16,
    masters: &[String],
    proxy: Option<&RunningProxy>,
) -> Result<Vec<DevAgent>, ExitError> {
    runtimes::warn_about_unusable_attributes(&settings.attributes);
    let mut agents = Vec::new();
    for n in 0..count {
        let data_dir = dir::agent_dir(&settings.data_dir, n + 1);
        agents.push(start_agent(settings, masters, (n, count), data_dir, proxy).await?);
    }
    Ok(agents)
}

async fn start_agent(
    settings: &DevSettings,
    masters: &[String],
    (n, count): (u16, u16),
    data_dir: PathBuf,
    proxy: Option<&RunningProxy>,
) -> Result<DevAgent, ExitError> {
    let agent_dir = AgentDataDir::open(&data_dir, &SystemClock).map_err(IntoExit::into_exit)?;
    // Each agent has its own loopback address, which is also its host name (`localhost` for the first), so that
    // constraints can distinguish the agents.
    let publish_on = Ipv4Addr::from(u32::from(settings.first_address()) + u32::from(n));
    let proxy = proxy.map(|proxy| &proxy.client);
    // The DNS server of `dev` answers from a master. Only the proxy needs an agent's copy of the catalog.
    let dns =
        settings.dns.as_ref().filter(|_| n == 0 && proxy.is_some()).map(|dns| AgentDns::new(dns, proxy));
    let options = RuntimeOptions {
        proxy: proxy.map(|proxy| &**proxy),
        ..runtime_options(settings, &agent_dir, &data_dir, publish_on)
    };
    let Runtimes { driver, has_docker, why_no_docker } = runtimes::connect(&options).await?;
    let unreserved = unreserved(settings, (n, count), &data_dir)?;
    let resources = (unreserved, settings.resources.reserved.clone());
    let hostname =
        if publish_on == Ipv4Addr::LOCALHOST { "localhost".to_owned() } else { publish_on.to_string() };
    let http = bind("--http", &settings.http.with_port(0)).await?;
    let agent_settings = AgentSettings {
        http: http.address.to_string(),
        ip_address: Some(publish_on.to_string()),
        attributes: settings.attributes.clone(),
        has_docker,
        refuses_processes: settings.runtime == crate::settings::Runtime::Docker,
        stop_tasks_on_shutdown: true,
        volume_retention: settings.volume_retention,
        probe_host: publish_on.to_string(),
        // All agents share one proxy.
        updates_proxy: n == 0,
        ..runtimes::settings(masters.to_vec(), hostname.clone(), resources, runtimes::boot_id()?)
    };
    let running = agent::start(agent_dir, agent_settings, runtime_parts(driver, proxy, dns))
        .map_err(IntoExit::into_exit)?;
    let shutdown = CancellationToken::new();
    running.start_monitor(&data_dir, settings.disk_warning);
    runtimes::start_log_sink(&running, settings.log_sink.clone(), hostname, shutdown.clone());
    let access = (
        crate::api::AgentClients::OwnUsers,
        AllowedHosts::ForAllClients(settings.http_hosts.as_slice().into()),
    );
    // The server stops when `shutdown` is cancelled.
    let _server =
        runtimes::serve(&running, http.listener, &data_dir, access, Some(Security::off()), shutdown.clone());
    Ok(DevAgent { running, why_no_docker, _http: shutdown.drop_guard() })
}

/// Resources of agent `n` of `count` that are not reserved for a role. Measured amounts are divided evenly;
/// amounts from `--resources` apply to each agent. Ports are always divided, also among datacenters.
fn unreserved(
    settings: &DevSettings,
    (n, count): (u16, u16),
    data_dir: &Path,
) -> Result<Resources, ExitError> {
    let given = &settings.resources;
    let mut totals = runtimes::unreserved(given, data_dir)?;
    let share = |amount: Scalar| Scalar::from_thousandths(amount.thousandths() / u64::from(count.max(1)));
    if given.cpus.is_none() {
        totals.cpus = share(totals.cpus);
    }
    if given.mem.is_none() {
        totals.mem = share(totals.mem);
    }
    if given.disk.is_none() {
        totals.disk = share(totals.disk);
    }
    let ports = given.ports.clone().unwrap_or_else(|| PortRanges::new([TASK_PORTS]));
    let datacenters = u16::from(settings.datacenters.unwrap_or(1));
    totals.ports = nth_share(&nth_share(&ports, u16::from(settings.datacenter - 1), datacenters), n, count);
    Ok(totals)
}

/// The `n`th of `count` equal shares of `ports`. If `ports` is contiguous, so is each share.
fn nth_share(ports: &PortRanges, n: u16, count: u16) -> PortRanges {
    let total = ports.iter().count();
    let start_of = |n: u16| total * usize::from(n) / usize::from(count.max(1));
    PortRanges::of(ports.iter().take(start_of(n + 1)).skip(start_of(n)))
}

/// Runtime of the agent in `data_dir`.
pub(super) fn runtime_options<'a>(
    settings: &'a DevSettings,
    agent_dir: &'a AgentDataDir,
    data_dir: &'a Path,
    publish_on: Ipv4Addr,
) -> RuntimeOptions<'a> {
    RuntimeOptions {
        agent: agent_dir.agent_id(),
        data_dir,
        runtime: settings.runtime,
        docker_socket: settings.docker_socket.as_deref(),
        docker_config: settings.docker_config.as_deref(),
        image_gc_percent: crate::agent::driver::image_store::IMAGE_GC_PERCENT,
        allow: &settings.allow,
        secrets_dir: None,
        publish_on: IpAddr::V4(publish_on),
        name_server: None,
        proxy: None,
        dev_dir: Some(&settings.data_dir),
        log_budget: KEPT_OUTPUT_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(ports: &[(u16, u16)], count: u16, expected: &[&str]) {
        let ports = PortRanges::new(ports.iter().copied());
        let shares: Vec<String> = (0..count).map(|n| nth_share(&ports, n, count).to_string()).collect();
        assert_eq!(shares, expected);
    }

    #[test]
    fn divides_ports_into_contiguous_shares() {
        check(&[TASK_PORTS], 1, &["[31000-31999]"]);
        check(&[TASK_PORTS], 3, &["[31000-31332]", "[31333-31665]", "[31666-31999]"]);
        check(&[(1, 3), (11, 13)], 2, &["[1-3]", "[11-13]"]);
        check(&[(1, 1)], 2, &["[]", "[1-1]"]);
    }
}
