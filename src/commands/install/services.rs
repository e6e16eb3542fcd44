//! Writes the systemd units, starts and stops them, and waits until master and agent are ready.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::{Method, StatusCode};
use rustix::process::{Signal, kill_process};
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::layout::{Layout, OwnSettings, PUBLIC, file_error, foreign, read_if_present, write_file};
use super::{MachineFlags, SETTINGS_FILE};
use crate::api::Credentials;
use crate::cli::client::http::{MasterClient, get, send};
use crate::cli::client::json::Json;
use crate::cli::client::without_leader::LocalMaster;
use crate::cli::output::{print, print_note};
use crate::cli::{ExitError, exit_code};
use crate::env::proc_files::{all_pids, command_line};
use crate::env::process_identity::ProcessIdentity;
use crate::protocol::AgentNotReady;
use crate::settings::{Address, AgentSettings, MasterSettings, SettingsFile};

/// The path of the binary in the example units.
const EXAMPLE_BINARY: &str = "/usr/local/bin/platformd";

/// Where the Debian package and the tarball put their units.
const PACKAGED_UNITS: [&str; 2] = ["/usr/lib/systemd/system", "/usr/local/lib/systemd/system"];

/// Longest wait for a service. A new master copies the whole state in this time.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// The leader refuses an agent for up to 10 s after its machine has crashed.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(20);
/// After this time, the user learns what the wait is for, and a service without a process has failed.
const START_TIME: Duration = Duration::from_secs(10);
/// A service has failed once it has had so many processes.
const STARTS_MAX: usize = 4;
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    Master,
    Agent,
}

impl Service {
    pub(super) fn all(has_master: bool, has_agent: bool) -> &'static [Self] {
        match (has_master, has_agent) {
            (true, true) => &[Self::Master, Self::Agent],
            (true, false) => &[Self::Master],
            (false, _) => &[Self::Agent],
        }
    }

    fn command(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Agent => "agent",
        }
    }

    fn unit(self) -> String {
        format!("platformd-{}.service", self.command())
    }

    /// The path and the text of the unit. `None` if the package provides it.
    fn own_unit(self, layout: &Layout) -> Result<Option<(PathBuf, String)>, ExitError> {
        // A unit in /etc would hide theirs, which an upgrade replaces.
        let is_usable = |dir: &&str| match read_if_present(&layout.path(dir).join(self.unit())) {
            Ok(Some(text)) => {
                *dir == PACKAGED_UNITS[0]
                    || own_binary().is_ok_and(|own| text.contains(&*own.to_string_lossy()))
            }
            _ => false,
        };
        if PACKAGED_UNITS.iter().any(is_usable) {
            return Ok(None);
        }
        let example = match self {
            Self::Master => include_str!("../../../examples/master.service"),
            Self::Agent => include_str!("../../../examples/agent.service"),
        };
        let text = example.replace(SETTINGS_FILE, unit_word(&layout.settings)?);
        let text = text.replace(EXAMPLE_BINARY, unit_word(&own_binary()?)?);
        Ok(Some((self.unit_path(layout), text)))
    }

    /// Fails if a unit of this name exists that may run something else.
    pub(super) fn expect_no_other_unit(self, layout: &Layout) -> Result<(), ExitError> {
        self.own_unit(layout)?;
        let path = self.unit_path(layout);
        match read_if_present(&path)? {
            Some(found) if !self.is_run_by(layout, &found) => Err(foreign(&path)),
            _ => Ok(()),
        }
    }

    fn unit_path(self, layout: &Layout) -> PathBuf {
        layout.path("/etc/systemd/system").join(self.unit())
    }

    /// Also true for the unit of another release.
    fn is_run_by(self, layout: &Layout, unit: &str) -> bool {
        let arguments = format!(" --config {} {}", layout.settings.display(), self.command());
        unit.lines().any(|line| line.starts_with("ExecStart=") && line.ends_with(&arguments))
    }

    /// Also stops a server that was started by hand with the settings of `layout`.
    pub(super) async fn stop(self, layout: &Layout) -> Result<(), ExitError> {
        let has_unit = self.unit_path(layout).exists() || self.own_unit(layout)?.is_none();
        if has_systemd(layout) && has_unit {
            systemctl(&["disable", &self.unit()]).await?;
            systemctl(&["stop", &self.unit()]).await?;
        }
        for process in running_servers(&layout.settings, self.command()).filter_map(ProcessIdentity::find) {
            let _may_have_ended = process.as_pid().map(|pid| kill_process(pid, Signal::TERM));
            timeout(STOP_TIMEOUT, process.wait()).await.map_err(|_| {
                let text = format!(
                    "the {} does not stop; kill process {}, and repeat this command",
                    self.command(),
                    process.pid
                );
                ExitError::new(exit_code::FAILED, text)
            })?;
        }
        Ok(())
    }

    /// Keeps a unit that runs something else, and those of a package.
    pub(super) async fn delete_unit(self, layout: &Layout) -> Result<(), ExitError> {
        let path = self.unit_path(layout);
        if !read_if_present(&path)?.is_some_and(|unit| self.is_run_by(layout, &unit)) {
            return Ok(());
        }
        std::fs::remove_file(&path).map_err(|error| file_error("delete", &path, &error))?;
        if has_systemd(layout) { systemctl(&["daemon-reload"]).await } else { Ok(()) }
    }

    async fn wait(self, settings: &OwnSettings) -> Result<(), ExitError> {
        if self == Self::Master {
            let master = MasterSettings::from_flags(settings.file.master.clone())?;
            let ready = wait_until_ready(|| local_master(&master, None)).await;
            return ready.map(drop).map_err(|why| self.not_ready(&why.message));
        }
        match wait_for_agent(&AgentSettings::from_flags(settings.file.agent.clone())?.http).await {
            Registration::Registered => Ok(()),
            Registration::Refused(reason) => Err(refused(&reason)),
            _ => Err(self.not_ready("it has not registered with a leader")),
        }
    }

    /// Returns if the service has no process, or keeps restarting.
    async fn wait_for_failure(self, layout: &Layout) {
        let (mut pids, mut seen_at, mut started) = (BTreeSet::new(), Instant::now(), Some(Instant::now()));
        while seen_at.elapsed() < START_TIME && pids.len() < STARTS_MAX {
            sleep(POLL_PAUSE * 5).await;
            let Some(pid) = running_servers(&layout.settings, self.command()).min() else { continue };
            pids.insert(pid);
            seen_at = Instant::now();
            if started.take_if(|at| at.elapsed() >= START_TIME).is_some() {
                print_note(&format!(
                    "waiting up to {} s for the {}; it needs a majority of the masters, and their cluster ports must be open",
                    READY_TIMEOUT.as_secs(),
                    self.command()
                ));
            }
        }
    }

    fn not_ready(self, why: &str) -> ExitError {
        let (server, unit) = (self.command(), self.unit());
        let text = format!(
            "the {server} is not ready ({why}); see 'journalctl -u {unit}' and 'platformd doctor', then repeat this command"
        );
        ExitError::new(exit_code::FAILED, text)
    }
}

fn has_systemd(layout: &Layout) -> bool {
    layout.root.is_none() && Path::new("/run/systemd/system").exists()
}

/// The processes that run `server` with this settings file.
pub(in crate::commands) fn running_servers<'a>(
    file: &'a Path,
    server: &'a str,
) -> impl Iterator<Item = i32> + 'a {
    all_pids().filter(move |pid| {
        let words = command_line(*pid);
        words.windows(2).any(|pair| matches!(pair, [flag, value] if flag == "--config" && value == file))
            && words.iter().any(|word| word == server)
    })
}

fn own_binary() -> Result<PathBuf, ExitError> {
    std::env::current_exe().map_err(|error| file_error("read", Path::new("/proc/self/exe"), &error))
}

/// systemd would split or expand other paths.
fn unit_word(path: &Path) -> Result<&str, ExitError> {
    let is_plain = |text: &&str| !text.contains(|it: char| it.is_whitespace() || "\"'\\%$;".contains(it));
    path.to_str().filter(is_plain).ok_or_else(|| {
        let text = format!("a systemd unit cannot name {path:?}; use a path without blanks, quotes, % and $");
        ExitError::new(exit_code::USAGE, text)
    })
}

/// Writes missing units, and starts the services unless `flags` or the machine rule that out. Returns whether they run.
pub(super) async fn start(
    layout: &Layout,
    settings: &OwnSettings,
    flags: &MachineFlags,
    restarted: &[Service],
) -> Result<bool, ExitError> {
    let services = Service::all(settings.has_master, settings.has_agent);
    for service in services {
        if let Some((path, text)) = service.own_unit(layout)?.filter(|(path, _)| !path.exists()) {
            write_file(&path, &text, PUBLIC)?;
        }
    }
    let units: Vec<String> = services.iter().map(|service| service.unit()).collect();
    if !has_systemd(layout) {
        let (binary, file) = (own_binary()?, layout.settings.display());
        let line =
            |service: &Service| format!("  {} --config {file} {}\n", binary.display(), service.command());
        print(&format!("Keep these commands running:\n{}", services.iter().map(line).collect::<String>()))?;
        return Ok(false);
    }
    if flags.no_start {
        print(&format!("Start the services with:\n  systemctl enable --now {}\n", units.join(" ")))?;
        return Ok(false);
    }
    systemctl(&["daemon-reload"]).await?;
    for (service, unit) in services.iter().zip(&units) {
        systemctl(&["enable", unit]).await?;
        systemctl(&[if restarted.contains(service) { "restart" } else { "start" }, unit]).await?;
        tokio::select! {
            ready = service.wait(settings) => ready?,
            () = service.wait_for_failure(layout) => return Err(service.not_ready("it ends right after its start")),
        }
        print(&format!("The {} runs.\n", service.command()))?;
    }
    Ok(true)
}

/// What the agent of this machine says about itself.
pub(in crate::commands) enum Registration {
    Registered,
    Refused(String),
    NoLeader,
    NoAnswer,
}

pub(in crate::commands) async fn registration(listening: &Address) -> Registration {
    let ask = async {
        let agent = MasterClient::new(format!("http://{}", listening.local()), None, None)?;
        send(&agent, Method::GET, "/ready", None).await
    };
    match ask.await {
        Ok(response) if response.status.is_success() => Registration::Registered,
        Ok(response) if response.status == StatusCode::SERVICE_UNAVAILABLE => response
            .body_or_default::<AgentNotReady>()
            .refusal
            .map_or(Registration::NoLeader, Registration::Refused),
        _ => Registration::NoAnswer,
    }
}

pub(in crate::commands) const COPY_ADVICE: &str = "if this machine is a copy of another one, run 'platformd leave --local', then 'platformd join' with a new token";

pub(super) fn refused(reason: &str) -> ExitError {
    ExitError::new(exit_code::DATA, format!("the leader refuses this agent: {reason}; {COPY_ADVICE}"))
}

async fn wait_for_agent(listening: &Address) -> Registration {
    let started = Instant::now();
    loop {
        let found = registration(listening).await;
        let limit = match found {
            Registration::Registered => return found,
            Registration::Refused(_) => REFUSAL_TIME_MAX,
            Registration::NoLeader | Registration::NoAnswer => READY_TIMEOUT,
        };
        if started.elapsed() >= limit {
            return found;
        }
        sleep(POLL_PAUSE).await;
    }
}

async fn systemctl(arguments: &[&str]) -> Result<(), ExitError> {
    let output = Command::new("systemctl").args(arguments).kill_on_drop(true).output();
    let problem = match timeout(SYSTEMCTL_TIMEOUT, output).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no result within {} s", SYSTEMCTL_TIMEOUT.as_secs()),
    };
    let text =
        format!("'systemctl {}' failed: {problem}; fix that, then repeat this command", arguments.join(" "));
    Err(ExitError::new(exit_code::FAILED, text))
}

/// Returns the client with which `/ready` has succeeded, or the last error.
pub(super) async fn wait_until_ready(
    connect: impl Fn() -> Result<MasterClient, ExitError>,
) -> Result<MasterClient, ExitError> {
    let until = Instant::now() + READY_TIMEOUT;
    loop {
        let attempt = async {
            let client = connect()?;
            get::<Json>(&client, "/ready").await.map(|_| client)
        };
        match attempt.await {
            Err(_) if Instant::now() < until => sleep(POLL_PAUSE).await,
            result => return result,
        }
    }
}

/// The certificate of the cluster's authority, which a master writes once it has the state.
pub(super) fn authority_file(master_dir: &Path) -> PathBuf {
    master_dir.join("ca.pem")
}

/// The master in `settings`, or else in the settings of the systemd units, with the first user of its credentials.
pub(in crate::commands) fn find_local_master(settings: Option<&Path>) -> Option<LocalMaster> {
    let file = SettingsFile::load(Some(settings.unwrap_or(Path::new(SETTINGS_FILE)))).ok()?;
    let settings = MasterSettings::from_flags(file.master).ok()?;
    let credentials = Credentials::load(settings.http_credentials.as_deref()?).ok()?;
    let client = local_master(&settings, Some(credentials.authorization().to_owned())).ok()?;
    let own = settings.http.iter().chain(settings.https.as_ref().map(|https| &https.address));
    Some(LocalMaster { client, addresses: own.map(|it| it.advertise.clone()).collect() })
}

/// A client of the master on this machine. It uses HTTPS, so that no other process can receive `authorization`.
pub(super) fn local_master(
    settings: &MasterSettings,
    authorization: Option<String>,
) -> Result<MasterClient, ExitError> {
    let Some(https) = &settings.https else {
        return Err(ExitError::new(exit_code::USAGE, "the master has no HTTPS; set 'https' in its settings"));
    };
    let listen = &https.address.listen;
    // IPv6 may have been turned off since the settings were written.
    let url = match listen.is_wildcard() && std::net::UdpSocket::bind("[::1]:0").is_err() {
        true => format!("https://127.0.0.1:{}", listen.port()),
        false => format!("https://{}", listen.local()),
    };
    MasterClient::new(url, authorization, Some(&authority_file(&settings.data_dir)))
}
