//! `platformd explain`, `what-if` and `rebalance`

mod rebalance;
mod what_if;

use std::path::PathBuf;

use hyper::{Method, StatusCode};

use self::rebalance::format_rebalance;
use self::what_if::{format_what_if, placement_problem, request_body};
use super::jobs;
use crate::client::http::{MasterClient, send, send_request};
use crate::documents::{Documents, Scope, print_warnings, warnings_in};
use crate::groups::overview::{format_heading, urgency};
use crate::groups::{self, Named};
use crate::output::explain::{format_explanation, format_job_explanation};
use crate::output::print;
use crate::{ExitError, apps, exit_code};
use platformd_core::api_types::what_if::CancelledMoves;

/// Maximum number of a group's apps that `explain` covers.
const EXPLAINED_APPS_MAX: usize = 20;

/// Changes to simulate. Each flag may be repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct WhatIfFlags {
    /// Simulate the loss of the agent with this id or host name
    #[arg(long, value_name = "AGENT")]
    pub lose: Vec<String>,
    /// Drain the agent with this id or host name
    #[arg(long, value_name = "AGENT")]
    pub drain: Vec<String>,
    /// Add COUNT agents with these resources and attributes, such as 'cpus:8;mem:16384;rack:r9'
    #[arg(long, num_args = 2, value_names = ["COUNT", "RESOURCES"])]
    pub add: Vec<String>,
    /// Scale an app
    #[arg(long, num_args = 2, value_names = ["APP", "INSTANCES"])]
    pub scale: Vec<String>,
    /// Create or update the apps, pods and groups of a JSON or YAML file
    #[arg(long, value_name = "FILE")]
    pub app: Vec<PathBuf>,
    /// Delete an app
    #[arg(long, value_name = "APP")]
    pub delete: Vec<String>,
    /// Cancel running deployments of the changed apps
    #[arg(long)]
    pub force: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct RebalanceFlags {
    /// Show the moves without carrying them out; this is the default
    #[arg(long, conflicts_with_all = ["apply", "stop"])]
    pub plan: bool,
    /// Move the tasks; each replacement starts before the old task stops
    #[arg(long, conflicts_with = "stop")]
    pub apply: bool,
    /// Cancel moves that are not finished
    #[arg(long)]
    pub stop: bool,
    /// Maximum number of concurrent moves [default: 10]
    #[arg(long, value_name = "COUNT")]
    pub max_moves: Option<u32>,
    /// Maximum number of concurrent moves per app [default: 2]
    #[arg(long, value_name = "COUNT")]
    pub max_moves_per_app: Option<u32>,
}

/// Prints why instances of an app are pending, or why its tasks run where they do, and why runs of a job wait. If an app and a
/// job have the same name, prints both.
pub async fn explain(master: &MasterClient, name: &str) -> Result<(), ExitError> {
    let job = if name.contains('/') { Ok(None) } else { jobs::explanation(master, name).await };
    let app = explain_app(master, name).await;
    // A token that is limited to /shop may not ask about a job with the name shop.
    let job = if app.is_ok() { job.unwrap_or_default() } else { job? };
    let text = match (app, job.as_ref().map(format_job_explanation)) {
        (Ok(app), Some(job)) => format!("{app}\n{job}"),
        (Err(_), Some(job)) => job,
        (app, None) => app?,
    };
    print(&text)
}

async fn explain_app(master: &MasterClient, name: &str) -> Result<String, ExitError> {
    let group = match groups::resolve(master, name).await? {
        Named::App(id) => return Ok(format_explanation(&apps::explain(master, &id).await?)),
        Named::Group(group) => group,
    };
    let mut members: Vec<_> = group.members.iter().collect();
    members.sort_by_key(|(id, it)| (urgency(it.summary.status), id));
    let mut text = format_heading(&group, "Instances:     ".len());
    for (id, it) in members.iter().take(EXPLAINED_APPS_MAX) {
        text.push('\n');
        text.extend(group.is_project().then(|| format!("Service:       {}\n", it.service())));
        text.push_str(&format_explanation(&apps::explain(master, id).await?));
    }
    let more = members.len().saturating_sub(EXPLAINED_APPS_MAX);
    text.extend((more > 0).then(|| format!("\nand {more} more; name an app to explain it\n")));
    Ok(text)
}

/// Prints the outcome of simulated changes.
///
/// # Errors
/// If the request fails. [`exit_code::PENDING`] if the change would leave more instances pending, outdated or on a
/// drained agent than now.
pub async fn what_if(master: &MasterClient, scenario: &WhatIfFlags) -> Result<(), ExitError> {
    let path = if scenario.force { "/v1/what-if?force=true" } else { "/v1/what-if" };
    let (documents, scope) = (Documents::of_apps(&scenario.app)?, Scope::List("/put"));
    let response = send(master, Method::POST, path, Some(request_body(scenario, &documents.values)?)).await?;
    print_warnings(&documents.warnings)?;
    print_warnings(&documents.describe_warnings(&warnings_in(&response.body), scope))?;
    let is_about_files = !scenario.app.is_empty() && scenario.scale.is_empty() && scenario.add.is_empty();
    if response.status == StatusCode::UNPROCESSABLE_ENTITY && is_about_files {
        return Err(documents.refusal(exit_code::FAILED, &response.body, scope));
    }
    let locks = response.locks().join(", ");
    if !locks.is_empty() {
        let text = format!(
            "an app is locked by deployment {locks}; repeat with --force to simulate its replacement"
        );
        return Err(ExitError::new(exit_code::FAILED, text));
    }
    let response = response.into_result(master)?;
    print(&format_what_if(&response, &scenario.lose))?;
    placement_problem(&response).map_or(Ok(()), |problem| Err(ExitError::new(exit_code::PENDING, problem)))
}

/// Prints, starts or cancels moves of instances to other agents.
///
/// # Errors
/// If the request fails.
pub async fn rebalance(master: &MasterClient, flags: &RebalanceFlags) -> Result<(), ExitError> {
    if flags.stop {
        let CancelledMoves { cancelled } =
            send_request(master, Method::DELETE, "/v1/rebalance", None).await?;
        return print(&format!("Cancelled {cancelled} moves.\n"));
    }
    let limits = [("maxMoves", flags.max_moves), ("maxMovesPerApp", flags.max_moves_per_app)];
    let query = limits.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
    let path = format!("/v1/rebalance?{}", query.collect::<Vec<_>>().join("&"));
    let method = if flags.apply { Method::POST } else { Method::GET };
    print(&format_rebalance(&send_request(master, method, &path, None).await?, flags.apply))
}
