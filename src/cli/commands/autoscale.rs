//! `platformd autoscale`: sets, removes and shows the policies by which apps are scaled to their load.

use std::time::Duration;

use hyper::{Method, StatusCode};

use crate::apps::{self, parse_name};
use crate::client::http::{MasterClient, get, send, send_change};
use crate::client::json::Json;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, column, format_table};
use crate::output::terminal::escape_line;
use crate::output::{now, print};
use crate::{ExitError, OutputFormat, exit_code};
use platformd_core::api_types::autoscaling::{AutoscaledApp, AutoscaledApps, PolicyRequest};
use platformd_core::domain::parse_duration;
use platformd_core::domain::{AppId, AutoscalePolicy};

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
#[command(group = clap::ArgGroup::new("target").multiple(true).requires("max"))]
pub struct AutoscaleFlags {
    /// Path of the app [default: show all autoscaled apps]
    app: Option<String>,
    /// Least number of instances [default: 1]
    #[arg(long, value_name = "COUNT", requires = "max")]
    min: Option<u32>,
    /// Greatest number of instances
    #[arg(long, value_name = "COUNT", requires = "app", requires = "target")]
    max: Option<u32>,
    /// Target of the average CPU usage, in percent of the app's cpus, or else of its limit or of one core
    #[arg(long, value_name = "PERCENT", group = "target")]
    cpu: Option<u32>,
    /// Target of the requests per second and instance; needs a port in HTTP mode
    #[arg(long, value_name = "COUNT", group = "target")]
    requests: Option<u32>,
    /// How long fewer instances must be enough before any stop [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "max")]
    cooldown: Option<Duration>,
    /// Stop autoscaling, and keep the current number of instances
    #[arg(long, requires = "app", conflicts_with_all = ["min", "max", "cpu", "requests", "cooldown"])]
    off: bool,
    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
    output: OutputFormat,
}

const FLAGS: [(&str, &str); 5] = [
    ("/min", "--min"),
    ("/max", "--max"),
    ("/cpuPercent", "--cpu"),
    ("/requestsPerSecond", "--requests"),
    ("/cooldownSeconds", "--cooldown in seconds"),
];

const COLUMNS: &[Column<AutoscaledApp>] = &[
    column("APP", Width::Shrinks, |it, _| it.app.clone()),
    column("INSTANCES", Width::Full, |it, _| it.instances.to_string()),
    column("MIN", Width::Full, |it, _| it.policy.min.to_string()),
    column("MAX", Width::Full, |it, _| it.policy.max.to_string()),
    column("CPU%", Width::Full, |it, _| of_target(it.cpu_percent, it.policy.cpu_percent)),
    column("REQ/S", Width::Full, |it, _| of_target(it.requests_per_second, it.policy.requests_per_second)),
    column("STATE", Width::Full, |it, _| it.message.clone()),
];

fn of_target(measured: Option<u32>, target: Option<u32>) -> String {
    let measured = measured.map_or_else(|| "?".to_owned(), |value| value.to_string());
    target.map(|target| format!("{measured}/{target}")).unwrap_or_default()
}

pub(crate) async fn autoscale(master: &MasterClient, flags: &AutoscaleFlags) -> Result<(), ExitError> {
    let app = flags.app.as_deref().map(parse_name).transpose()?;
    let request = flags.max.map(|max| PolicyRequest {
        min: flags.min.unwrap_or(1),
        max,
        cpu_percent: flags.cpu,
        requests_per_second: flags.requests,
        cooldown_seconds: flags.cooldown.map(|time| u32::try_from(time.as_secs()).unwrap_or(u32::MAX)),
    });
    request.map(AutoscalePolicy::from).iter().try_for_each(check_flags)?;
    let response = match &app {
        Some(app) if flags.off || request.is_some() => {
            master.announce();
            let method = if flags.off { Method::DELETE } else { Method::PUT };
            let body = request.as_ref().map(Json::of);
            send_change(master, method, &format!("/v1/apps{app}/autoscaling"), body).await?.with_notes()
        }
        Some(app) => send(master, Method::GET, &format!("/v1/autoscaling?app={app}"), None).await?,
        None => send(master, Method::GET, "/v1/autoscaling", None).await?,
    };
    if let Some(app) = &app
        && response.status == StatusCode::NOT_FOUND
    {
        // Its error suggests similar names.
        apps::find(master, app).await?;
    }
    if flags.output == OutputFormat::Json {
        return response.into_result::<Json>(master)?.print();
    }
    let AutoscaledApps { apps } = response.into_result(master)?;
    print(&match (app, request) {
        (Some(app), Some(request)) => format!("{app} is autoscaled: {}\n", AutoscalePolicy::from(request)),
        _ if !apps.is_empty() => format_table(&apps, COLUMNS, now(), flags.output, &Screen::stdout()),
        (Some(app), None) => format!("{app} is not autoscaled\n"),
        (None, _) => "No app is autoscaled.\n".to_owned(),
    })
}

/// The master would name the fields of its API.
fn check_flags(policy: &AutoscalePolicy) -> Result<(), ExitError> {
    let Some(violation) = policy.violations().into_iter().next() else { return Ok(()) };
    let flag = FLAGS.iter().find(|(path, _)| *path == violation.path).map_or("the policy", |(_, flag)| flag);
    Err(ExitError::new(exit_code::USAGE, format!("{flag} {}", violation.message)))
}

/// A line for `platformd status APP`. Empty if the app is not autoscaled, or the request fails.
pub(super) async fn status_line(master: &MasterClient, app: &AppId) -> String {
    let AutoscaledApps { apps } =
        get(master, &format!("/v1/autoscaling?app={app}")).await.unwrap_or_default();
    let line = |it: &AutoscaledApp| {
        format!("\nAutoscaling:  {}; {}\n", AutoscalePolicy::from(it.policy), escape_line(&it.message))
    };
    apps.first().map(line).unwrap_or_default()
}
