//! Translates the `docker run` options of an app (`parameters`) to fields of the engine's API.

use std::collections::HashMap;

use bollard::models::{
    ContainerCreateBody, DeviceMapping, DeviceRequest, EndpointSettings, HostConfig, Mount,
    MountTmpfsOptions, MountType, MountVolumeOptions, MountVolumeOptionsDriverConfig, NetworkingConfig,
    ResourcesUlimits,
};

use crate::driver::DriverError;
use platformd_core::domain::container::parameter::{DockerParameter, Gpus, MountKind, MountParameter};

/// An option replaces the value that the launch or an earlier option has set. Repeatable options add to it.
///
/// # Errors
/// [`DriverError::Refused`] for an unsupported option or an invalid value.
pub(super) fn apply(
    parameters: &[(String, String)],
    body: &mut ContainerCreateBody,
    host: &mut HostConfig,
) -> Result<(), DriverError> {
    let mut aliases = None;
    for (key, value) in parameters {
        let parameter = DockerParameter::parse(key, value)
            .map_err(|error| DriverError::Refused(format!("docker parameter '{key}' {error}")))?;
        apply_one(parameter, body, host, &mut aliases);
    }
    // Aliases belong to the network, which a later option may have set.
    if let Some(network) = host.network_mode.clone().filter(|_| aliases.is_some()) {
        let endpoint = EndpointSettings { aliases, ..EndpointSettings::default() };
        body.networking_config =
            Some(NetworkingConfig { endpoints_config: Some([(network, endpoint)].into()) });
    }
    Ok(())
}

fn apply_one(
    parameter: DockerParameter,
    body: &mut ContainerCreateBody,
    host: &mut HostConfig,
    aliases: &mut Option<Vec<String>>,
) {
    use DockerParameter as P;
    match parameter {
        P::AddHost(entry) => push(&mut host.extra_hosts, entry),
        P::BlkioWeight(weight) => host.blkio_weight = Some(weight),
        P::CapAdd(name) => push(&mut host.cap_add, name),
        P::CapDrop(name) => push(&mut host.cap_drop, name),
        P::CgroupParent(path) => host.cgroup_parent = Some(path),
        // The engine refuses a number of CPUs together with a period or a quota.
        P::CpuPeriod(micros) => (host.cpu_period, host.nano_cpus) = (Some(micros), None),
        P::CpuQuota(micros) => (host.cpu_quota, host.nano_cpus) = (Some(micros), None),
        P::CpuShares(shares) => host.cpu_shares = Some(shares),
        P::Cpus(cpus) => host.nano_cpus = i64::try_from(cpus.thousandths() * 1_000_000).ok(),
        P::CpusetCpus(list) => host.cpuset_cpus = Some(list),
        P::CpusetMems(list) => host.cpuset_mems = Some(list),
        P::Device { on_host, in_container, permissions } => {
            let device = DeviceMapping {
                path_on_host: Some(on_host),
                path_in_container: Some(in_container),
                cgroup_permissions: Some(permissions),
            };
            push(&mut host.devices, device);
        }
        P::Dns(server) => push(&mut host.dns, server),
        P::DnsOption(option) => push(&mut host.dns_options, option),
        P::DnsSearch(domain) => push(&mut host.dns_search, domain),
        P::Domainname(name) => body.domainname = Some(name),
        P::Entrypoint(program) => body.entrypoint = Some(vec![program]),
        P::Env(variable) => push(&mut body.env, variable),
        P::Gpus(gpus) => push(&mut host.device_requests, gpu_request(gpus)),
        P::GroupAdd(group) => push(&mut host.group_add, group),
        P::Hostname(name) => body.hostname = Some(name),
        P::Init(is_set) => host.init = Some(is_set),
        P::Interactive(is_set) => body.open_stdin = Some(is_set),
        P::Ipc(mode) => host.ipc_mode = Some(mode),
        P::Label(name, value) => insert(&mut body.labels, name, value),
        P::LogDriver(name) => host.log_config.get_or_insert_default().typ = Some(name),
        P::LogOpt(name, value) => insert(&mut host.log_config.get_or_insert_default().config, name, value),
        P::Memory(bytes) => host.memory = Some(bytes),
        P::MemoryReservation(bytes) => host.memory_reservation = Some(bytes),
        P::MemorySwap(bytes) => host.memory_swap = Some(bytes),
        P::MemorySwappiness(percent) => host.memory_swappiness = Some(percent),
        P::Mount(parameter) => push(&mut host.mounts, mount(parameter)),
        P::Network(mode) => host.network_mode = Some(mode),
        P::NetworkAlias(name) => push(aliases, name),
        P::OomKillDisable(is_set) => host.oom_kill_disable = Some(is_set),
        P::OomScoreAdj(score) => host.oom_score_adj = Some(score),
        P::Pid(mode) => host.pid_mode = Some(mode),
        P::PidsLimit(count) => host.pids_limit = Some(count),
        P::Privileged(is_set) => host.privileged = Some(is_set),
        P::ReadOnly(is_set) => host.readonly_rootfs = Some(is_set),
        P::Runtime(name) => host.runtime = Some(name),
        P::SecurityOpt(option) => push(&mut host.security_opt, option),
        P::ShmSize(bytes) => host.shm_size = Some(bytes),
        P::StopSignal(signal) => body.stop_signal = Some(signal),
        P::Sysctl(name, value) => insert(&mut host.sysctls, name, value),
        P::Tmpfs { path, options } => insert(&mut host.tmpfs, path, options),
        P::Ulimit { name, soft, hard } => {
            push(
                &mut host.ulimits,
                ResourcesUlimits { name: Some(name), soft: Some(soft), hard: Some(hard) },
            );
        }
        P::User(user) => body.user = Some(user),
        P::Userns(mode) => host.userns_mode = Some(mode),
        P::Uts(mode) => host.uts_mode = Some(mode),
        P::Volume(bind) => push(&mut host.binds, bind),
        P::VolumeDriver(name) => host.volume_driver = Some(name),
        P::VolumesFrom(container) => push(&mut host.volumes_from, container),
        P::Workdir(path) => body.working_dir = Some(path),
    }
}

fn push<T>(list: &mut Option<Vec<T>>, value: T) {
    list.get_or_insert_default().push(value);
}

fn insert(map: &mut Option<HashMap<String, String>>, name: String, value: String) {
    map.get_or_insert_default().insert(name, value);
}

pub(super) fn gpu_request(gpus: Gpus) -> DeviceRequest {
    let (count, device_ids) = match gpus {
        Gpus::All => (Some(-1), None),
        Gpus::Count(count) => (Some(count.into()), None),
        Gpus::Devices(ids) => (None, Some(ids)),
    };
    let capabilities = Some(vec![vec!["gpu".to_owned()]]);
    DeviceRequest { count, device_ids, capabilities, ..DeviceRequest::default() }
}

fn mount(parameter: MountParameter) -> Mount {
    let has_driver = parameter.volume_driver.is_some() || !parameter.volume_options.is_empty();
    let driver = MountVolumeOptionsDriverConfig {
        name: parameter.volume_driver,
        options: Some(parameter.volume_options.into_iter().collect()),
    };
    let tmpfs = |bytes| MountTmpfsOptions { size_bytes: Some(bytes), ..MountTmpfsOptions::default() };
    Mount {
        typ: Some(match parameter.kind {
            MountKind::Bind => MountType::BIND,
            MountKind::Volume => MountType::VOLUME,
            MountKind::Tmpfs => MountType::TMPFS,
        }),
        source: parameter.source,
        target: Some(parameter.target),
        read_only: Some(parameter.read_only),
        volume_options: has_driver
            .then(|| MountVolumeOptions { driver_config: Some(driver), ..MountVolumeOptions::default() }),
        tmpfs_options: parameter.tmpfs_bytes.map(tmpfs),
        ..Mount::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(key: &str, value: &str) -> Result<(ContainerCreateBody, HostConfig), DriverError> {
        let (mut body, mut host) = (ContainerCreateBody::default(), HostConfig::default());
        apply(&[(key.to_owned(), value.to_owned())], &mut body, &mut host)?;
        Ok((body, host))
    }

    #[test]
    fn maps_docker_parameters_to_config_fields() {
        assert_eq!(applied("hostname", "web").unwrap().0.hostname.as_deref(), Some("web"));
        assert_eq!(applied("shm-size", "64m").unwrap().1.shm_size, Some(64 << 20));
        assert_eq!(applied("cpus", "1.5").unwrap().1.nano_cpus, Some(1_500_000_000));
        let ulimit = applied("ulimit", "nofile=10:20").unwrap().1.ulimits.unwrap().remove(0);
        assert_eq!((ulimit.soft, ulimit.hard), (Some(10), Some(20)));
        assert_eq!(applied("label", "a=b=c").unwrap().0.labels.unwrap()["a"], "b=c");
    }

    #[test]
    fn rejects_unsupported_or_invalid_docker_parameters() {
        for (key, value) in
            [("rm", "true"), ("ulimit", "nofile"), ("cpus", "-1"), ("label", "platformd.agent=x")]
        {
            let Err(DriverError::Refused(text)) = applied(key, value) else { panic!("{key} was accepted") };
            assert!(text.contains(key), "{text}");
        }
    }

    #[test]
    fn replaces_cpu_limit_with_quota() {
        let (mut body, mut host) = applied("cpus", "2").unwrap();
        apply(&[("cpu-quota".into(), "50000".into())], &mut body, &mut host).unwrap();
        assert_eq!((host.nano_cpus, host.cpu_quota), (None, Some(50_000)));
    }
}
