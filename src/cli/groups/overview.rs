//! How projects and other groups are doing as a whole.

use std::collections::BTreeMap;

use crate::groups::Group;
use crate::output::table::join;
use platformd_core::api_types::apps::{AppStatus, AppSummary};
use platformd_core::domain::group::parent_group;

/// Maximum number of projects that `status` lists.
const PROJECTS_MAX: usize = 10;

/// Sorts what needs attention first.
pub(crate) fn urgency(status: AppStatus) -> (bool, AppStatus) {
    (matches!(status, AppStatus::Stopped | AppStatus::Running | AppStatus::Finished), status)
}

/// Such as `1 failing, 2 running, 1 finished`.
fn count_statuses(statuses: impl IntoIterator<Item = AppStatus>) -> String {
    let mut counts: BTreeMap<(bool, AppStatus), usize> = BTreeMap::new();
    statuses.into_iter().for_each(|status| *counts.entry(urgency(status)).or_default() += 1);
    join(counts.iter().map(|((_, status), count)| format!("{count} {}", status.as_str())), ", ")
}

/// The first lines of `status` and `explain`, whose values start at `column`.
pub(crate) fn format_heading(group: &Group, column: usize) -> String {
    let (kind, members) = if group.is_project() { ("Project:", "Services:") } else { ("Group:", "Apps:") };
    let counts = count_statuses(group.apps().map(|it| it.summary.status));
    format!("{kind:column$}{}\n{members:column$}{counts}\n", group.id)
}

/// A line for each project among `apps`, the most urgent first.
pub(crate) fn describe_projects(apps: &[AppSummary]) -> Vec<String> {
    let services = apps.iter().filter(|app| app.service.is_some());
    let mut projects: BTreeMap<&str, Vec<AppStatus>> =
        services.map(|app| (parent_group(&app.id), Vec::new())).collect();
    for app in apps {
        projects.get_mut(parent_group(&app.id)).into_iter().for_each(|statuses| statuses.push(app.status));
    }
    let mut projects: Vec<(&str, Vec<AppStatus>)> = projects.into_iter().collect();
    projects.sort_by_key(|(id, statuses)| (statuses.iter().copied().map(urgency).min(), *id));
    let more = projects.len().saturating_sub(PROJECTS_MAX);
    let lines = projects
        .into_iter()
        .take(PROJECTS_MAX)
        .map(|(id, statuses)| format!("{id}: {}", count_statuses(statuses)));
    lines.chain((more > 0).then(|| format!("and {more} more"))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::json::from;

    #[test]
    fn lists_projects_with_all_their_apps_and_the_most_urgent_first() {
        let apps: Vec<AppSummary> = from(json!([
            {"id": "/blog/migrate", "service": "migrate", "status": "finished"},
            {"id": "/blog/web", "service": "web", "status": "running"},
            {"id": "/shop/db", "service": "db", "status": "stopped"},
            {"id": "/shop/web", "status": "pending"},
            {"id": "/team/api", "status": "failing"},
        ]));
        assert_eq!(describe_projects(&apps), ["/shop: 1 pending, 1 stopped", "/blog: 1 running, 1 finished"]);
    }
}
