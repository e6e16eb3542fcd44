//! Checks the clock, disks, cgroups, Docker and the limit of open files.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use procfs::process::{LimitValue, Process};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Resource, getrlimit};
use tokio::time::Instant;

use super::{Check, Finding, Setup};
use crate::daemon::engine;
use crate::env;
use crate::settings::{AgentSettings, Runtime};

const FSYNC_SAMPLES: usize = 15;
/// No further sample is taken after this time.
const FSYNC_TIME_MAX: Duration = Duration::from_secs(3);
/// A commit waits for one sync.
const FSYNC_SLOW: Duration = Duration::from_millis(25);

const FREE_MIB_MIN: u64 = 1_024;

/// A master needs one for each agent and client.
const OPEN_FILES_MIN: u64 = 65_536;

const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

pub(super) fn check(setup: &Setup) -> Vec<Finding> {
    let mut findings = vec![clock()];
    if let Some(master) = &setup.master {
        findings.extend([fsync(&master.data_dir), free_space(&master.data_dir), open_files(setup, "master")]);
    }
    if let Some(agent) = &setup.agent {
        findings.extend([free_space(&agent.data_dir), open_files(setup, "agent"), cgroups(), docker(agent)]);
        let volumes = agent.data_dir.join("volumes");
        let device = |dir: &Path| rustix::fs::stat(nearest_existing(dir)).ok().map(|stat| stat.st_dev);
        findings.extend((device(&volumes) != device(&agent.data_dir)).then(|| free_space(&volumes)));
    }
    findings
}

#[expect(unsafe_code, reason = "adjtimex has no safe interface")]
fn clock() -> Finding {
    let check = Check("clock");
    // SAFETY: `timex` consists of integers. With `modes` 0, the call only writes to it.
    let state = unsafe { libc::adjtimex(&mut std::mem::zeroed()) };
    match state {
        -1 => check.not_checked(
            format!("cannot ask the kernel: {}", io::Error::last_os_error()),
            "run this command outside of a container",
        ),
        libc::TIME_ERROR => check.warning(
            "is not synchronized; schedules, certificates and tokens depend on it",
            "run 'timedatectl set-ntp true', or install chrony",
        ),
        _ => check.ok("is synchronized"),
    }
}

/// The directory itself, or the one in which it will be created.
pub(super) fn nearest_existing(dir: &Path) -> &Path {
    dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."))
}

fn fsync(data_dir: &Path) -> Finding {
    let (check, dir) = (Check("fsync"), nearest_existing(data_dir));
    let shown = dir.display();
    if rustix::fs::statfs(dir).is_ok_and(|found| found.f_type == libc::TMPFS_MAGIC) {
        return check
            .warning(format!("{shown} is in memory, so a reboot loses the state"), "set data-dir to a disk");
    }
    match median_fsync(dir) {
        Ok(time) if time <= FSYNC_SLOW => check.ok(format!("takes {time:.1?} in {shown}")),
        Ok(time) => check.warning(
            format!("takes {time:.1?} in {shown}; every change waits that long"),
            "set data-dir to an SSD that tasks do not keep busy",
        ),
        Err(error) => check.not_checked(
            format!("cannot write to {shown}: {error}"),
            "run this command as the user of the master",
        ),
    }
}

fn median_fsync(dir: &Path) -> io::Result<Duration> {
    // The file has no name, so nothing is left behind.
    let mut file =
        File::from(rustix::fs::open(dir, OFlags::TMPFILE | OFlags::WRONLY, Mode::RUSR | Mode::WUSR)?);
    let (mut times, until) = (Vec::new(), Instant::now() + FSYNC_TIME_MAX);
    while times.is_empty() || (times.len() < FSYNC_SAMPLES && Instant::now() < until) {
        let started = Instant::now();
        file.write_all(&[1; 4096])?;
        file.sync_data()?;
        times.push(started.elapsed());
    }
    times.sort();
    Ok(times.get(times.len() / 2).copied().unwrap_or_default())
}

fn free_space(data_dir: &Path) -> Finding {
    let (check, shown) = (Check("disk"), data_dir.display());
    match env::fs::free_bytes(nearest_existing(data_dir)).map(|bytes| bytes >> 20) {
        Ok(mib) if mib >= FREE_MIB_MIN => check.ok(format!("{} GiB are free for {shown}", mib >> 10)),
        Ok(mib) => check.warning(format!("only {mib} MiB are free for {shown}"), "free space on its disk"),
        Err(error) => check.not_checked(format!("cannot read {shown}: {error}"), "run this command as root"),
    }
}

fn open_files(setup: &Setup, server: &str) -> Finding {
    let check = Check("open files");
    let (limit, whose) = match setup.file.as_ref().and_then(|file| limit_of_running(file, server)) {
        Some(limit) => (limit, format!("the running {server}")),
        None => (
            getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX),
            format!("the {server}, if started from here,"),
        ),
    };
    if limit >= OPEN_FILES_MIN {
        return check.ok(format!("{whose} may open {limit}"));
    }
    check.warning(
        format!("{whose} may open only {limit}"),
        "set LimitNOFILE=524288 in its unit, or raise 'ulimit -Hn'",
    )
}

/// The hard limit of the process that runs `server` with this settings file.
fn limit_of_running(file: &Path, server: &str) -> Option<u64> {
    crate::commands::install::running_servers(file, server).find_map(|pid| {
        match Process::new(pid).and_then(|process| process.limits()).ok()?.max_open_files.hard_limit {
            LimitValue::Value(limit) => Some(limit),
            LimitValue::Unlimited => Some(u64::MAX),
        }
    })
}

fn cgroups() -> Finding {
    let check = Check("cgroups");
    let mounts = match env::proc_files::cgroup_mounts() {
        Ok(mounts) => mounts,
        Err(error) => return check.not_checked(format!("cannot read the mounts: {error}"), "mount /proc"),
    };
    let mut available = Vec::new();
    for mount in mounts.into_iter().filter(|mount| mount.fs_mntops.contains_key("rw")) {
        // Version 2 has its controllers in this file, and version 1 among the options.
        let listed =
            fs::read_to_string(Path::new(&mount.fs_file).join("cgroup.controllers")).unwrap_or_default();
        available.extend(listed.split_whitespace().map(str::to_owned).chain(mount.fs_mntops.into_keys()));
    }
    let missing: Vec<&str> =
        CONTROLLERS.into_iter().filter(|name| !available.iter().any(|it| it == name)).collect();
    if missing.is_empty() {
        return check.ok("an agent that runs as root can limit cpu, memory and pids");
    }
    check.warning(
        format!("no writable hierarchy has {}, so tasks run without these limits", missing.join(", ")),
        "mount /sys/fs/cgroup read-write; on a Raspberry Pi, add cgroup_enable=memory to the kernel's command line",
    )
}

fn docker(agent: &AgentSettings) -> Finding {
    let check = Check("Docker");
    if agent.runtime == Runtime::Process {
        return check.ok("is not needed: the agent runs only processes");
    }
    let path = engine::socket_of(agent);
    let shown = path.display();
    let fix = "install and start Docker or Podman, then restart the agent; or set runtime = \"process\"";
    match engine::version(&path).map(|found| (found.project_problem(), found)) {
        Ok((Some(problem), found)) if !found.can_report_stops() => check.warning(
            format!(
                "version {} answers at {shown}, but {problem}, and an interrupted job can count as a success",
                found.version
            ),
            "for jobs, upgrade Podman to 4.7 or later; for projects, install Docker, set docker-socket in [agent], and \
             restart the agent",
        ),
        Ok((Some(problem), found)) => check.warning(
            format!("version {} answers at {shown}, but {problem}", found.version),
            "for projects, install Docker, set docker-socket in [agent], and restart the agent",
        ),
        Ok((None, found)) => check.ok(format!("version {} answers at {shown}", found.version)),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            check.not_checked(format!("cannot connect to {shown}: {error}"), "run this command as root")
        }
        Err(error) if agent.runtime == Runtime::Docker => {
            check.problem(format!("no answer at {shown}: {error}"), fix)
        }
        Err(error) => check.warning(format!("no answer at {shown}, so no containers run here: {error}"), fix),
    }
}
