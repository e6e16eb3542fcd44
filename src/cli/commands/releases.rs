//! `platformd releases`, and what other commands say about releases.

use crate::apps::{not_found, parse_name};
use crate::client::http::{MasterClient, get, get_optional};
use crate::client::json::Json;
use crate::groups::{self, Named};
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, age, column, format_table, join};
use crate::output::terminal::escape_line;
use crate::output::{now, print};
use crate::{ExitError, MasterAddress, OutputFormat, exit_code};
use platformd_core::api_types::projects::{ProjectInfo, ReleaseInfo, ReleaseResult};
use platformd_core::domain::AppId;

/// Maximum number of changed apps that a line names.
const NAMED_MAX: usize = 10;

const COLUMNS: &[Column<ReleaseInfo>] = &[
    column("RELEASE", Width::Full, |release, _| release.number.to_string()),
    column("WHEN", Width::NarrowOnly, |release, now| format!("{} ago", age(&release.at, now))),
    column("WHEN", Width::WideOnly, |release, _| release.at.clone()),
    column("BY", Width::Shrinks, |release, _| release.author.clone().unwrap_or_default()),
    column("COMMIT", Width::Full, |release, _| release.commit.clone().unwrap_or_default()),
    column("RESULT", Width::Full, |release, _| match release.failed.as_slice() {
        [] => result(release).to_owned(),
        failed => format!("{}, {} failed", result(release), names(release, failed)),
    }),
    column("RESTORABLE", Width::Full, |release, _| {
        if release.obstacle.is_none() { "yes" } else { "no" }.to_owned()
    }),
    column("CHANGED", Width::Shrinks, |release, _| names(release, &release.changed)),
    column("MESSAGE", Width::UnlessEmpty, |release, _| message(release)),
    column("WHY NOT RESTORABLE", Width::WideOnly, |release, _| release.obstacle.clone().unwrap_or_default()),
];

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct ReleasesFlags {
    #[command(flatten)]
    master: MasterAddress,
    /// Name of the project, or path of the group
    project: String,
    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
    output: OutputFormat,
}

pub(crate) async fn run(flags: ReleasesFlags) -> Result<(), ExitError> {
    let master = &flags.master.connect()?;
    let id = match groups::resolve(master, &flags.project).await? {
        Named::Group(group) => group.id,
        Named::App(app) if crate::apps::exists(master, &app).await? => {
            let text = format!(
                "{app} is an app; name its project, or list its versions with 'platformd status {app}'"
            );
            return Err(ExitError::new(exit_code::USAGE, text));
        }
        Named::App(_) => return Err(not_found(master, &parse_name(&flags.project)?).await),
    };
    let ProjectInfo { releases, .. } = get(master, &format!("/v1/projects{id}")).await?;
    if flags.output == OutputFormat::Json {
        return Json::field("releases", releases).print();
    }
    if releases.is_empty() {
        return print(&format!(
            "{id} has no releases yet. The next 'platformd deploy' that changes it makes one.\n"
        ));
    }
    print(&format_table(&releases, COLUMNS, now(), flags.output, &Screen::stdout()))
}

/// Empty if the project does not exist.
pub(crate) async fn read_project(master: &MasterClient, id: &AppId) -> Result<ProjectInfo, ExitError> {
    Ok(get_optional(master, &format!("/v1/projects{id}")).await?.unwrap_or_default())
}

/// Names a release that has just started.
pub(crate) fn announce(release: &ReleaseInfo) -> Result<(), ExitError> {
    let what = match release.restores {
        Some(target) => format!("restores release {target}, and changes"),
        None => "changes".to_owned(),
    };
    let line = format!(
        "Release {} of {} {what} {}",
        release.number,
        release.project,
        names(release, &release.changed)
    );
    print(&(escape_line(&line) + "\n"))
}

fn result(release: &ReleaseInfo) -> &'static str {
    match release.result {
        ReleaseResult::Deploying => "deploying",
        ReleaseResult::Current => "current",
        ReleaseResult::Superseded => "superseded",
        ReleaseResult::RolledBack => "rolled back",
        ReleaseResult::Failed => "failed",
        ReleaseResult::Cancelled => "cancelled",
        ReleaseResult::Unknown => "unknown",
    }
}

fn names(release: &ReleaseInfo, apps: &[AppId]) -> String {
    let prefix = format!("{}/", release.project);
    let names = apps.iter().map(|app| app.as_str().strip_prefix(&prefix).unwrap_or(app.as_str()));
    let named = join(names.take(NAMED_MAX), ", ");
    match apps.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

fn message(release: &ReleaseInfo) -> String {
    let origin = match release.restores {
        Some(target) => Some(format!("rollback to {target}")),
        None if release.deployment_id.is_none() => Some("what ran before".to_owned()),
        None => None,
    };
    let first_line = release.message.as_deref().and_then(|message| message.lines().next());
    join(origin.as_deref().into_iter().chain(first_line), ": ")
}
