//! The `docker run` options that an app can set with `parameters`. Masters and agents parse them with the same code.

use crate::domain::Scalar;

/// Apps cannot set labels with this prefix.
pub const RESERVED_LABEL_PREFIX: &str = "platformd.";

/// Maximum number of processes and threads of a task. Protects the machine against fork bombs.
pub const PIDS_MAX: u32 = 4096;
/// Highest `ulimit` without a permission. Source: systemd's hard limit for open files.
const ULIMIT_MAX: i64 = 524_288;

/// All supported keys.
pub const KEYS: &str = "add-host, blkio-weight, cap-add, cap-drop, cgroup-parent, cpu-period, cpu-quota, cpu-shares, cpus, \
    cpuset-cpus, cpuset-mems, device, dns, dns-option, dns-search, domainname, entrypoint, env, gpus, group-add, hostname, \
    init, interactive, ipc, label, log-driver, log-opt, memory, memory-reservation, memory-swap, memory-swappiness, mount, net, \
    net-alias, network, network-alias, oom-kill-disable, oom-score-adj, pid, pids-limit, privileged, read-only, runtime, \
    security-opt, shm-size, stop-signal, sysctl, tmpfs, ulimit, user, userns, uts, volume, volume-driver, volumes-from, \
    workdir";

/// Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DockerParameter {
    AddHost(String),
    BlkioWeight(u16),
    CapAdd(String),
    CapDrop(String),
    CgroupParent(String),
    CpuPeriod(i64),
    CpuQuota(i64),
    CpuShares(i64),
    Cpus(Scalar),
    CpusetCpus(String),
    CpusetMems(String),
    Device { on_host: String, in_container: String, permissions: String },
    Dns(String),
    DnsOption(String),
    DnsSearch(String),
    Domainname(String),
    Entrypoint(String),
    Env(String),
    Gpus(Gpus),
    GroupAdd(String),
    Hostname(String),
    Init(bool),
    Interactive(bool),
    Ipc(String),
    Label(String, String),
    LogDriver(String),
    LogOpt(String, String),
    Memory(i64),
    MemoryReservation(i64),
    MemorySwap(i64),
    MemorySwappiness(i64),
    Mount(MountParameter),
    Network(String),
    NetworkAlias(String),
    OomKillDisable(bool),
    OomScoreAdj(i64),
    Pid(String),
    PidsLimit(i64),
    Privileged(bool),
    ReadOnly(bool),
    Runtime(String),
    SecurityOpt(String),
    ShmSize(i64),
    StopSignal(String),
    Sysctl(String, String),
    Tmpfs { path: String, options: String },
    Ulimit { name: String, soft: i64, hard: i64 },
    User(String),
    Userns(String),
    Uts(String),
    Volume(String),
    VolumeDriver(String),
    VolumesFrom(String),
    Workdir(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gpus {
    All,
    Count(u16),
    /// Indexes or UUIDs.
    Devices(Vec<String>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MountParameter {
    pub kind: MountKind,
    pub source: Option<String>,
    pub target: String,
    pub read_only: bool,
    pub volume_driver: Option<String>,
    pub volume_options: Vec<(String, String)>,
    pub tmpfs_bytes: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MountKind {
    Bind,
    #[default]
    Volume,
    Tmpfs,
}

/// Messages follow the name of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParameterError {
    #[error("is not supported; remove it, or use one of {KEYS}")]
    UnknownKey,
    #[error("has an invalid value; expected {0}")]
    Expected(&'static str),
}

const MOUNT_FORMAT: &str = "target=PATH, and any of type=bind|volume|tmpfs, source, readonly, volume-driver, volume-opt \
                            and tmpfs-size, separated by commas";

impl DockerParameter {
    /// # Errors
    /// If the key is not supported, or the value does not have the format of the key. Docker checks the rest.
    pub fn parse(key: &str, value: &str) -> Result<Self, ParameterError> {
        use ParameterError::Expected;
        let text = || value.to_owned();
        let number = || value.parse().map_err(|_| Expected("a whole number"));
        let flag = || value.parse().map_err(|_| Expected("true or false"));
        let size = || bytes(value).ok_or(Expected("a size such as 512m"));
        let entry = || pair(value).ok_or(Expected("NAME=VALUE"));
        Ok(match key {
            "add-host" => Self::AddHost(text()),
            "blkio-weight" => Self::BlkioWeight(value.parse().map_err(|_| Expected("10 to 1000"))?),
            "cap-add" => Self::CapAdd(text()),
            "cap-drop" => Self::CapDrop(text()),
            "cgroup-parent" => Self::CgroupParent(text()),
            "cpu-period" => Self::CpuPeriod(number()?),
            "cpu-quota" => Self::CpuQuota(number()?),
            "cpu-shares" => Self::CpuShares(number()?),
            "cpus" => Self::Cpus(cpus(value).ok_or(Expected("a number from 0.001 to 4096"))?),
            "cpuset-cpus" => Self::CpusetCpus(text()),
            "cpuset-mems" => Self::CpusetMems(text()),
            "device" => device(value).ok_or(Expected("/HOST_PATH[:/CONTAINER_PATH][:rwm]"))?,
            "dns" => Self::Dns(text()),
            "dns-option" => Self::DnsOption(text()),
            "dns-search" => Self::DnsSearch(text()),
            "domainname" => Self::Domainname(text()),
            "entrypoint" => Self::Entrypoint(text()),
            "env" => Self::Env(text()),
            "gpus" => Self::Gpus(gpus(value).ok_or(Expected("all, a number, or device=ID,..."))?),
            "group-add" => Self::GroupAdd(text()),
            "hostname" => Self::Hostname(text()),
            "init" => Self::Init(flag()?),
            "interactive" => Self::Interactive(flag()?),
            "ipc" => Self::Ipc(text()),
            "label" if value.starts_with(RESERVED_LABEL_PREFIX) => {
                return Err(Expected("a name that does not start with 'platformd.'"));
            }
            "label" => {
                let (name, content) = pair(value).unwrap_or((text(), String::new()));
                Self::Label(name, content)
            }
            "log-driver" => Self::LogDriver(text()),
            "log-opt" => entry().map(|(name, content)| Self::LogOpt(name, content))?,
            "memory" => Self::Memory(size()?),
            "memory-reservation" => Self::MemoryReservation(size()?),
            "memory-swap" => Self::MemorySwap(size()?),
            "memory-swappiness" => Self::MemorySwappiness(number()?),
            "mount" => Self::Mount(mount(value).ok_or(Expected(MOUNT_FORMAT))?),
            "net" | "network" => Self::Network(text()),
            "net-alias" | "network-alias" => Self::NetworkAlias(text()),
            "oom-kill-disable" => Self::OomKillDisable(flag()?),
            "oom-score-adj" => Self::OomScoreAdj(number()?),
            "pid" => Self::Pid(text()),
            "pids-limit" => Self::PidsLimit(number()?),
            "privileged" => Self::Privileged(flag()?),
            "read-only" => Self::ReadOnly(flag()?),
            "runtime" => Self::Runtime(text()),
            "security-opt" => Self::SecurityOpt(text()),
            "shm-size" => Self::ShmSize(size()?),
            "stop-signal" => Self::StopSignal(text()),
            "sysctl" => entry().map(|(name, content)| Self::Sysctl(name, content))?,
            "tmpfs" => {
                let (path, options) = value.split_once(':').unwrap_or((value, ""));
                Self::Tmpfs { path: path.to_owned(), options: options.to_owned() }
            }
            "ulimit" => ulimit(value).ok_or(Expected("NAME=SOFT[:HARD], such as nofile=1024:2048"))?,
            "user" => Self::User(text()),
            "userns" => Self::Userns(text()),
            "uts" => Self::Uts(text()),
            "volume" => Self::Volume(text()),
            "volume-driver" => Self::VolumeDriver(text()),
            "volumes-from" => Self::VolumesFrom(text()),
            "workdir" => Self::Workdir(text()),
            _ => return Err(ParameterError::UnknownKey),
        })
    }
}

/// Whether the parameter can give access to the host or lift a limit of the agent, so that it needs `--allow parameters`.
pub fn needs_permission(key: &str, value: &str) -> bool {
    use DockerParameter as P;
    let is_within = |amount: i64, max: i64| (1..=max).contains(&amount);
    match DockerParameter::parse(key, value) {
        Ok(
            P::AddHost(_)
            | P::CapDrop(_)
            | P::Entrypoint(_)
            | P::GroupAdd(_)
            | P::Hostname(_)
            | P::Interactive(_)
            | P::ReadOnly(_)
            | P::ShmSize(_)
            | P::User(_)
            | P::Workdir(_),
        ) => false,
        Ok(P::PidsLimit(count)) => !is_within(count, PIDS_MAX.into()),
        Ok(P::SecurityOpt(option)) => {
            !matches!(option.strip_prefix("no-new-privileges"), Some("" | ":true" | "=true"))
        }
        Ok(P::Tmpfs { options, .. }) => !options.split(',').all(is_plain_tmpfs_option),
        Ok(P::Ulimit { name, soft, hard }) => {
            let is_known = ["nofile", "nproc"].contains(&name.as_str());
            !(is_known && is_within(soft, ULIMIT_MAX) && is_within(hard, ULIMIT_MAX))
        }
        _ => !matches!(key, "init" | "stop-signal"),
    }
}

/// The engine also accepts options that bind other directories or share mounts with the host.
fn is_plain_tmpfs_option(option: &str) -> bool {
    let name = option.split_once('=').map_or(option, |(name, _)| name);
    ["", "size", "mode", "uid", "gid", "rw", "ro", "exec", "noexec", "nosuid", "nodev", "noatime"]
        .contains(&name)
}

fn pair(text: &str) -> Option<(String, String)> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
}

fn cpus(text: &str) -> Option<Scalar> {
    let cpus = Scalar::from_f64(text.parse().ok()?)?;
    (1..=4_096_000).contains(&cpus.thousandths()).then_some(cpus)
}

/// `64m`, `1g`, `1024`, or -1 for unlimited.
fn bytes(text: &str) -> Option<i64> {
    let text = text.trim().trim_end_matches(['b', 'B']);
    let (number, shift) = match text.char_indices().last()? {
        (at, 'k' | 'K') => (text.get(..at)?, 10),
        (at, 'm' | 'M') => (text.get(..at)?, 20),
        (at, 'g' | 'G') => (text.get(..at)?, 30),
        _ => (text, 0),
    };
    number.parse::<i64>().ok()?.checked_mul(1 << shift)
}

fn ulimit(text: &str) -> Option<DockerParameter> {
    let (name, limits) = text.split_once('=')?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    Some(DockerParameter::Ulimit {
        name: name.to_owned(),
        soft: soft.parse().ok()?,
        hard: hard.parse().ok()?,
    })
}

fn device(text: &str) -> Option<DockerParameter> {
    let (on_host, in_container, permissions) = match *text.split(':').collect::<Vec<_>>() {
        [path] => (path, path, "rwm"),
        [on_host, in_container] if in_container.starts_with('/') => (on_host, in_container, "rwm"),
        [path, permissions] => (path, path, permissions),
        [on_host, in_container, permissions] => (on_host, in_container, permissions),
        _ => return None,
    };
    let are_paths = on_host.starts_with('/') && in_container.starts_with('/');
    let are_permissions = !permissions.is_empty() && permissions.chars().all(|letter| "rwm".contains(letter));
    (are_paths && are_permissions).then(|| DockerParameter::Device {
        on_host: on_host.to_owned(),
        in_container: in_container.to_owned(),
        permissions: permissions.to_owned(),
    })
}

/// `docker run` needs quotes around a list of devices.
fn gpus(text: &str) -> Option<Gpus> {
    let text = text.trim_matches('"');
    if let Some(devices) = text.strip_prefix("device=") {
        let is_list = devices.split(',').all(|id| !id.is_empty() && !id.contains('='));
        return is_list.then(|| Gpus::Devices(devices.split(',').map(str::to_owned).collect()));
    }
    match text.strip_prefix("count=").unwrap_or(text) {
        "all" => Some(Gpus::All),
        count => count.parse().ok().map(Gpus::Count),
    }
}

fn mount(text: &str) -> Option<MountParameter> {
    let mut mount = MountParameter::default();
    for field in text.split(',') {
        match field.split_once('=').unwrap_or((field, "true")) {
            ("type", "bind") => mount.kind = MountKind::Bind,
            ("type", "volume") => mount.kind = MountKind::Volume,
            ("type", "tmpfs") => mount.kind = MountKind::Tmpfs,
            ("source" | "src", source) => mount.source = Some(source.to_owned()),
            ("target" | "destination" | "dst", target) => target.clone_into(&mut mount.target),
            ("readonly" | "ro", "true" | "1") => mount.read_only = true,
            ("readonly" | "ro", "false" | "0") => mount.read_only = false,
            ("volume-driver", driver) => mount.volume_driver = Some(driver.to_owned()),
            ("volume-opt", option) => mount.volume_options.push(pair(option)?),
            ("tmpfs-size", size) => mount.tmpfs_bytes = Some(bytes(size)?),
            _ => return None,
        }
    }
    mount.target.starts_with('/').then_some(mount)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_documents_every_listed_key() {
        let manual = include_str!("../../../../docs/guides/containers.md");
        for key in KEYS.split(", ") {
            let values = ["100", "true", "a=1", "/dev/fuse", "target=/a"];
            assert!(values.iter().any(|value| DockerParameter::parse(key, value).is_ok()), "{key}");
            assert!(manual.contains(&format!("`{key}`")), "{key} is missing in docs/guides/containers.md");
        }
    }

    #[test]
    fn parses_values_with_structure() {
        let parse = |key, value| DockerParameter::parse(key, value).unwrap();
        let device = |in_container: &str, permissions: &str| DockerParameter::Device {
            on_host: "/dev/a".to_owned(),
            in_container: in_container.to_owned(),
            permissions: permissions.to_owned(),
        };
        assert_eq!(parse("device", "/dev/a"), device("/dev/a", "rwm"));
        assert_eq!(parse("device", "/dev/a:r"), device("/dev/a", "r"));
        assert_eq!(parse("device", "/dev/a:/dev/b"), device("/dev/b", "rwm"));
        assert_eq!(parse("gpus", "all"), DockerParameter::Gpus(Gpus::All));
        let devices = Gpus::Devices(vec!["0".to_owned(), "2".to_owned()]);
        assert_eq!(parse("gpus", "\"device=0,2\""), DockerParameter::Gpus(devices));
        let mount = MountParameter {
            source: Some("data".to_owned()),
            target: "/data".to_owned(),
            read_only: true,
            volume_options: vec![("o".to_owned(), "addr=nfs".to_owned())],
            ..MountParameter::default()
        };
        assert_eq!(
            parse("mount", "src=data,dst=/data,ro,volume-opt=o=addr=nfs"),
            DockerParameter::Mount(mount)
        );
    }

    #[test]
    fn needs_permission_only_for_values_that_reach_the_host() {
        let (free, guarded) = (
            [("user", "0"), ("tmpfs", "/run:size=1m,exec"), ("pids-limit", "100"), ("ulimit", "nofile=1:2")],
            [("cap-add", "ALL"), ("tmpfs", "/run:rbind"), ("pids-limit", "-1"), ("ulimit", "memlock=1")],
        );
        for ((key, value), (other_key, other_value)) in free.into_iter().zip(guarded) {
            assert!(!needs_permission(key, value), "{key}");
            assert!(needs_permission(other_key, other_value), "{other_key}");
        }
        assert!(!needs_permission("security-opt", "no-new-privileges:true"));
        assert!(needs_permission("security-opt", "no-new-privileges:false"));
        assert!(needs_permission("security-opt", "seccomp=unconfined"));
    }

    #[test]
    fn rejects_invalid_values() {
        let invalid = [
            ("ulimit", "nofile"),
            ("cpus", "-1"),
            ("cpus", "NaN"),
            ("label", "platformd.agent=x"),
            ("device", "/dev/a:x"),
            ("gpus", "some"),
            ("mount", "type=bind,source=/a"),
            ("mount", "target=/a,unknown=1"),
            ("memory", "99999999999g"),
        ];
        for (key, value) in invalid {
            let parsed = DockerParameter::parse(key, value);
            assert!(matches!(parsed, Err(ParameterError::Expected(_))), "{key}={value}: {parsed:?}");
        }
    }
}
