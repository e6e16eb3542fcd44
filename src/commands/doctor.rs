//! `platformd doctor`: checks this machine and its cluster. It changes nothing.

mod cluster;
mod firewall;
mod machine;
mod network;
mod visitors;
mod volumes;

use std::path::{Path, PathBuf};

use super::install::{HTTPS_PORT, SETTINGS_FILE};
use crate::cli::client::http::MasterClient;
use crate::cli::output::print;
use crate::cli::output::table::count_of;
use crate::cli::output::terminal::escape_line;
use crate::cli::{ExitError, exit_code};
use crate::env;
use crate::settings::{AgentSettings, BadSetting, MasterFlags, MasterSettings, SettingsFile};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Ok,
    /// It works, but with a risk.
    Warning,
    NotChecked,
    /// It does not work.
    Problem,
}

struct Finding {
    check: &'static str,
    verdict: Verdict,
    message: String,
    /// Empty only for [`Verdict::Ok`].
    fix: String,
}

/// The name of a check, from which its findings are made.
#[derive(Clone, Copy)]
struct Check(&'static str);

impl Check {
    fn finding(self, verdict: Verdict, message: impl Into<String>, fix: impl Into<String>) -> Finding {
        Finding { check: self.0, verdict, message: message.into(), fix: fix.into() }
    }

    fn ok(self, message: impl Into<String>) -> Finding {
        self.finding(Verdict::Ok, message, "")
    }

    fn warning(self, message: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(Verdict::Warning, message, fix)
    }

    fn not_checked(self, message: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(Verdict::NotChecked, message, fix)
    }

    fn problem(self, message: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(Verdict::Problem, message, fix)
    }
}

/// What this machine runs, or would run after `init`.
#[derive(Clone)]
struct Setup {
    /// `None` if the machine is not set up.
    file: Option<PathBuf>,
    master: Option<MasterSettings>,
    agent: Option<AgentSettings>,
}

impl Setup {
    fn load(given: Option<&Path>) -> Result<Self, BadSetting> {
        let Some(path) = given.or(Some(Path::new(SETTINGS_FILE)).filter(|path| path.exists())) else {
            let master =
                MasterFlags { https: Some(format!("127.0.0.1:{HTTPS_PORT}")), ..MasterFlags::default() };
            let agent = AgentSettings::from_flags(SettingsFile::default().agent)?;
            return Ok(Self {
                file: None,
                master: Some(MasterSettings::from_flags(master)?),
                agent: Some(agent),
            });
        };
        let (file, roles) = SettingsFile::load_with_roles(path)?;
        Ok(Self {
            file: Some(path.to_owned()),
            master: roles.has_master.then(|| MasterSettings::from_flags(file.master)).transpose()?,
            agent: roles.has_agent.then(|| AgentSettings::from_flags(file.agent)).transpose()?,
        })
    }

    /// The settings of a master that is set up.
    fn configured_master(&self) -> Option<&MasterSettings> {
        self.master.as_ref().filter(|_| self.file.is_some())
    }

    fn finding(&self) -> Finding {
        let check = Check("settings");
        let Some(file) = self.file.as_ref().map(|file| file.display()) else {
            let message = format!("{SETTINGS_FILE} does not exist, so the defaults are checked");
            return check
                .not_checked(message, "run 'platformd init' or 'platformd join', or pass --config FILE");
        };
        match (&self.master, &self.agent) {
            (Some(_), Some(_)) => check.ok(format!("{file} has a master and an agent")),
            (Some(_), None) => check.ok(format!("{file} has a master")),
            (None, Some(_)) => check.ok(format!("{file} has an agent")),
            (None, None) => {
                check.not_checked(format!("{file} is for no server"), "add [master] or [agent] to it")
            }
        }
    }
}

/// `master` is the error if no client can be made, such as for a damaged login.
///
/// # Errors
/// [`exit_code::FAILED`] if something does not work, else [`exit_code::WARNINGS`] unless all checks have passed.
pub async fn doctor(
    settings: Option<&Path>,
    master: Result<MasterClient, ExitError>,
) -> Result<(), ExitError> {
    let (first, setup) = match Setup::load(settings) {
        Ok(setup) => (setup.finding(), setup),
        Err(error) => (
            Check("settings")
                .problem(error.to_string(), "correct the file; the checks that need it were left out"),
            Setup { file: None, master: None, agent: None },
        ),
    };
    let local = setup.clone();
    let published = visitors::published_ports(&setup, master.as_ref().ok()).await;
    let mut findings = vec![first];
    findings.extend(
        env::blocking(move || {
            machine::check(&local)
                .into_iter()
                .chain(network::check(&local))
                .chain(visitors::check_ipv6(&local))
                .chain(firewall::check(&local, published.as_deref()))
        })
        .await,
    );
    findings.extend(cluster::check(&setup, master).await);
    print(&findings.iter().map(format_finding).collect::<String>())?;
    let count = |verdict| findings.iter().filter(|finding| finding.verdict == verdict).count() as u64;
    let (problems, warnings, unchecked) =
        (count(Verdict::Problem), count(Verdict::Warning), count(Verdict::NotChecked));
    let summary = format!(
        "{}, {}, {unchecked} not checked",
        count_of(problems, "problem"),
        count_of(warnings, "warning")
    );
    if problems > 0 {
        return Err(ExitError::new(exit_code::FAILED, summary));
    }
    print(&format!("{summary}\n"))?;
    if warnings + unchecked > 0 { Err(ExitError::new(exit_code::WARNINGS, "")) } else { Ok(()) }
}

fn format_finding(finding: &Finding) -> String {
    let verdict = match finding.verdict {
        Verdict::Ok => "ok",
        Verdict::Warning => "warning",
        Verdict::NotChecked => "not checked",
        Verdict::Problem => "PROBLEM",
    };
    let line = format!("{verdict:<12} {:<11} {}\n", finding.check, escape_line(&finding.message));
    if finding.fix.is_empty() {
        line
    } else {
        format!("{line}{:<24} fix: {}\n", "", escape_line(&finding.fix))
    }
}
