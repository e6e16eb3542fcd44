//! `platformd quota`: sets, lists and deletes the quotas of roles.

use hyper::Method;

use crate::args::task_flags::{parse_cpus, parse_mem};
use crate::client::http::{MasterClient, encode_segment, get, send_request};
use crate::client::json::Json;
use crate::output::lists::mebibytes;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, column, format_table};
use crate::output::{now, print, print_note};
use crate::{ExitError, MasterAddress, OutputFormat};
use platformd_core::api_types::quotas::{QuotaList, QuotaRequest, RoleQuota};

const PATH: &str = "/v1/quotas";

const COLUMNS: &[Column<RoleQuota>] = &[
    column("ROLE", Width::Shrinks, |it, _| it.role.clone()),
    column("CPUS", Width::Full, |it, _| cell(it, "cpus", it.used.cpus, |cpus| cpus.to_string())),
    column("MEMORY", Width::Full, |it, _| cell(it, "mem", it.used.mem, mebibytes)),
    column("DISK", Width::Full, |it, _| cell(it, "disk", it.used.disk, mebibytes)),
    column("GPUS", Width::Full, |it, _| cell(it, "gpus", it.used.gpus, |gpus| gpus.to_string())),
    column("WEIGHT", Width::Full, |it, _| it.weight.to_string()),
    column("MAX PRIORITY", Width::UnlessEmpty, |it, _| {
        if it.max_priority == 0 { String::new() } else { it.max_priority.to_string() }
    }),
    column("SHARE", Width::Full, |it, _| format!("{:.0}%", it.share * 100.0)),
];

/// `None` removes the limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Limit(Option<f64>);

#[derive(Clone, Debug, PartialEq, clap::Subcommand)]
pub enum QuotaCommand {
    /// Set limits, the weight or the highest priority of a role; what is not given stays as it is
    #[command(after_help = "Examples:\n  \
                            platformd quota set shop --cpus 20 --mem 64G\n  \
                            platformd quota set shop --cpus none --weight 2")]
    #[command(group = clap::ArgGroup::new("changes").required(true).multiple(true))]
    Set {
        #[command(flatten)]
        master: MasterAddress,
        /// A group such as shop, for the apps /shop/* and the jobs shop.*; the role of a framework; or '*'
        role: String,
        /// Limit of CPUs, or 'none'
        #[arg(long, group = "changes", value_name = "NUMBER", value_parser = number_limit)]
        cpus: Option<Limit>,
        /// Limit of memory, such as 64G, or 'none'
        #[arg(long, group = "changes", value_name = "SIZE", value_parser = size_limit)]
        mem: Option<Limit>,
        /// Limit of disk space, such as 500G, or 'none'
        #[arg(long, group = "changes", value_name = "SIZE", value_parser = size_limit)]
        disk: Option<Limit>,
        /// Limit of GPUs, or 'none'
        #[arg(long, group = "changes", value_name = "NUMBER", value_parser = number_limit)]
        gpus: Option<Limit>,
        /// When roles wait for resources, one with twice the weight gets twice as much [default: 1]
        #[arg(long, group = "changes", value_name = "NUMBER", value_parser = parse_weight)]
        weight: Option<f64>,
        /// The highest priority that a deployer may give the role's apps and jobs [default: 0]
        #[arg(long, group = "changes", value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(0..))]
        max_priority: Option<i32>,
    },
    /// List quotas with what their roles use
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Delete the limits and the weight of a role
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        master: MasterAddress,
        role: String,
    },
}

fn number_limit(text: &str) -> Result<Limit, String> {
    let number = || parse_cpus(text).map_err(|_| "expected a number, such as 20, or none".to_owned());
    Ok(Limit(if text == "none" { None } else { Some(number()?) }))
}

fn size_limit(text: &str) -> Result<Limit, String> {
    Ok(Limit(if text == "none" { None } else { Some(parse_mem(text)?.into()) }))
}

fn parse_weight(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|weight: &f64| weight.is_finite()).ok_or("expected a number, such as 2 or 0.5")
}

pub async fn run(command: QuotaCommand) -> Result<(), ExitError> {
    match command {
        QuotaCommand::Set { master, role, cpus, mem, disk, gpus, weight, max_priority } => {
            let changes = [("cpus", cpus), ("mem", mem), ("disk", disk), ("gpus", gpus)];
            set(&master.connect()?, &role, changes, weight, max_priority).await
        }
        QuotaCommand::List { master, output } => list(&master.connect()?, output).await,
        QuotaCommand::Delete { master, role } => {
            let deleted: RoleQuota =
                send_request(&master.connect()?, Method::DELETE, &path(&role), None).await?;
            print(&format!("deleted the quota of role {}\n", deleted.role))
        }
    }
}

/// Also accepts the path of a group.
fn role_name(role: &str) -> &str {
    if role == "/" { role } else { role.trim_matches('/') }
}

fn path(role: &str) -> String {
    format!("{PATH}/{}", encode_segment(role_name(role)))
}

async fn read(master: &MasterClient) -> Result<Json, ExitError> {
    get(master, PATH).await
}

async fn set(
    master: &MasterClient,
    role: &str,
    changes: [(&str, Option<Limit>); 4],
    weight: Option<f64>,
    max_priority: Option<i32>,
) -> Result<(), ExitError> {
    let QuotaList { quotas, .. } = read(master).await?.decode(master)?;
    let known = quotas.into_iter().find(|quota| quota.role == role_name(role));
    let weight = weight.or(known.as_ref().map(|known| known.weight));
    let max_priority = max_priority.or(known.as_ref().map(|known| known.max_priority)).filter(|it| *it != 0);
    let mut limits = known.map(|known| known.limits).unwrap_or_default();
    for (name, change) in changes {
        match change {
            Some(Limit(Some(limit))) => limits.insert(name.to_owned(), limit),
            Some(Limit(None)) => limits.remove(name),
            None => None,
        };
    }
    let request = Json::of(&QuotaRequest { limits, weight, max_priority });
    let quota: RoleQuota = send_request(master, Method::PUT, &path(role), Some(request)).await?;
    print(&format_table([&quota], COLUMNS, now(), OutputFormat::Table, &Screen::stdout()))?;
    let used = [
        ("cpus", quota.used.cpus),
        ("mem", quota.used.mem),
        ("disk", quota.used.disk),
        ("gpus", quota.used.gpus),
    ];
    if used.into_iter().any(|(name, used)| quota.limits.get(name).is_some_and(|limit| used > *limit)) {
        print_note(
            "the role uses more than its limit; its tasks keep running, but none starts or restarts until it is below",
        );
    } else if used.iter().all(|(_, used)| *used == 0.0) {
        print_note(&format!(
            "nothing runs in this role yet; it covers the apps and jobs in the group /{0}, and frameworks with the role {0}",
            quota.role
        ));
    }
    Ok(())
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response = read(master).await?;
    if format == OutputFormat::Json {
        return response.print();
    }
    let QuotaList { quotas, .. } = response.decode(master)?;
    if quotas.is_empty() {
        return print("No quotas. Set one with 'platformd quota set ROLE --cpus 20 --mem 64G'.\n");
    }
    print(&format_table(&quotas, COLUMNS, now(), format, &Screen::stdout()))
}

/// `3/20`, or `3` without a limit.
fn cell(quota: &RoleQuota, resource: &str, used: f64, format: fn(f64) -> String) -> String {
    let limit = quota.limits.get(resource).map(|limit| format!("/{}", format(*limit)));
    format(used) + &limit.unwrap_or_default()
}
