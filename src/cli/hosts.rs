//! The URLs of host names, for `ps`, `status` and deployments.

use crate::client::http::{MasterClient, get};
use crate::output::terminal::escape_line;
use platformd_core::domain::AppId;
use platformd_core::endpoints::HostList;

const LINES_MAX: usize = 10;

/// A line for each host name that a label sets, and for one app also for the name that it has in `platformd dev`. Empty
/// if the request fails.
pub(crate) async fn host_lines(master: &MasterClient, app: Option<&AppId>) -> Vec<String> {
    let path = app.map_or_else(|| "/v1/hosts".to_owned(), |app| format!("/v1/hosts?app={app}"));
    let HostList { mut hosts } = get::<HostList>(master, &path).await.unwrap_or_default();
    let has_label = hosts.iter().any(|host| host.is_from_label);
    hosts.retain(|host| host.is_from_label || app.is_some() && !has_label && host.problem.is_none());
    let more = hosts.len().saturating_sub(LINES_MAX);
    let lines = hosts.into_iter().take(LINES_MAX).map(|host| {
        let (app, name) = (host.app, host.url.unwrap_or(host.host + &host.path));
        escape_line(&match (host.problem, host.redirects_to) {
            (Some(problem), _) => format!("{app}: {name} {}", problem.message),
            (None, Some(target)) => format!("{app}: {name} redirects to {target}"),
            (None, None) => format!(
                "{app} is served at {name}{}{}",
                host.https_url.map(|url| format!(" and {url}")).unwrap_or_default(),
                match host.protected_paths.as_slice() {
                    [] if host.is_protected => " (protected)".to_owned(),
                    [] => String::new(),
                    paths => format!(" (protected only at {})", paths.join(", ")),
                }
            ),
        })
    });
    lines.chain((more > 0).then(|| format!("{more} more host names: GET {path}"))).collect()
}

/// The same as a paragraph that follows a table.
pub(crate) async fn host_footer(master: &MasterClient, app: Option<&AppId>) -> String {
    let lines = host_lines(master, app).await;
    if lines.is_empty() { String::new() } else { format!("\n{}\n", lines.join("\n")) }
}
