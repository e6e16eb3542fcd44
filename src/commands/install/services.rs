//! Writes the systemd units, starts them, and waits until master and agent are ready.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::layout::{Layout, OwnSettings, PUBLIC, file_error, foreign, read_if_present, write_file};
use super::{MachineFlags, SETTINGS_FILE};
use crate::api::Credentials;
use crate::cli::client::http::{MasterClient, get};
use crate::cli::client::json::Json;
use crate::cli::client::without_leader::LocalMaster;
use crate::cli::output::print;
use crate::cli::{ExitError, exit_code};
use crate::settings::{AgentSettings, MasterSettings, SettingsFile};

/// The path of the binary in the example units.
const EXAMPLE_BINARY: &str = "/usr/local/bin/platformd";

/// Where the Debian package puts its units.
const PACKAGED_UNITS: &str = "/usr/lib/systemd/system";

/// Longest wait for a service. A new master copies the whole state in this time.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_PAUSE: Duration = Duration::from_millis(100);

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
        if layout.path(PACKAGED_UNITS).join(self.unit()).exists() {
            return Ok(None);
        }
        let example = match self {
            Self::Master => include_str!("../../../examples/master.service"),
            Self::Agent => include_str!("../../../examples/agent.service"),
        };
        let text = example.replace(SETTINGS_FILE, unit_word(&layout.settings)?);
        let text = text.replace(EXAMPLE_BINARY, unit_word(&own_binary()?)?);
        Ok(Some((layout.path("/etc/systemd/system").join(self.unit()), text)))
    }

    /// Fails if a unit of this name exists that may run something else.
    pub(super) fn expect_no_other_unit(self, layout: &Layout) -> Result<(), ExitError> {
        let own = self.own_unit(layout)?.map(|(_, text)| text);
        let path = layout.path("/etc/systemd/system").join(self.unit());
        match read_if_present(&path)? {
            Some(found) if Some(&found) != own.as_ref() => Err(foreign(&path)),
            _ => Ok(()),
        }
    }

    fn log_advice(self) -> String {
        format!("see 'journalctl -u {}' and 'platformd doctor', then repeat this command", self.unit())
    }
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
/// `has_new_key` restarts an agent that is running.
pub(super) async fn start(
    layout: &Layout,
    settings: &OwnSettings,
    flags: &MachineFlags,
    has_new_key: bool,
) -> Result<bool, ExitError> {
    let services = Service::all(settings.has_master, settings.has_agent);
    for service in services {
        if let Some((path, text)) = service.own_unit(layout)?.filter(|(path, _)| !path.exists()) {
            write_file(&path, &text, PUBLIC)?;
        }
    }
    let units: Vec<String> = services.iter().map(|service| service.unit()).collect();
    if layout.root.is_some() || !Path::new("/run/systemd/system").exists() {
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
        systemctl(&[if has_new_key && *service == Service::Agent { "restart" } else { "start" }, unit])
            .await?;
        let connect = || match service {
            Service::Master => local_master(&MasterSettings::from_flags(settings.file.master.clone())?, None),
            Service::Agent => {
                let agent = AgentSettings::from_flags(settings.file.agent.clone())?;
                MasterClient::new(format!("http://{}", agent.http.local()), None, None)
            }
        };
        wait_until_ready(connect).await.map_err(|why| {
            let text = format!("the {} is not ready ({why}); {}", service.command(), service.log_advice());
            ExitError::new(exit_code::FAILED, text)
        })?;
        print(&format!("The {} runs.\n", service.command()))?;
    }
    Ok(true)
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
    let url = format!("https://{}", https.address.listen.local());
    MasterClient::new(url, authorization, Some(&authority_file(&settings.data_dir)))
}
