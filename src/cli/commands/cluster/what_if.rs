//! Request and output of `platformd what-if`.

use std::collections::BTreeMap;

use serde::Serialize;

use super::WhatIfFlags;
use crate::client::json::Json;
use crate::output::print_note;
use crate::output::table::{count_of, join};
use crate::{ExitError, exit_code};
use platformd_core::api_types::what_if::{AgentName, AppOutcome, FreeResources, InstanceChange, Outcome};
use platformd_core::domain::PortRanges;
use platformd_core::domain::separator_warning;

/// Maximum number of printed entries per list. Further entries are only counted.
const LINES_MAX: usize = 50;

/// Maximum number of printed deployments.
const DEPLOYMENTS_MAX: usize = 5;

/// Names of resources in `--add`; every other name is an attribute.
const RESOURCES: [&str; 4] = ["cpus", "mem", "disk", "gpus"];

#[derive(Serialize)]
struct Request<'a, Definitions> {
    lose: &'a [String],
    drain: &'a [String],
    add: Vec<AddedAgents<'a>>,
    scale: BTreeMap<&'a str, u32>,
    put: Definitions,
    delete: &'a [String],
}

#[derive(Default, Serialize)]
struct AddedAgents<'a> {
    count: u32,
    attributes: BTreeMap<&'a str, &'a str>,
    #[serde(flatten)]
    amounts: BTreeMap<&'a str, f64>,
    /// Replaces `amounts`, since only this form of the request has ports.
    #[serde(skip_serializing_if = "Option::is_none")]
    resources: Option<WithPorts<'a>>,
}

#[derive(Serialize)]
struct WithPorts<'a> {
    #[serde(flatten)]
    amounts: BTreeMap<&'a str, f64>,
    ports: &'a str,
}

/// The body of `POST /v1/what-if`.
///
/// # Errors
/// Exit code 2 for invalid flags.
pub(crate) fn request_body(scenario: &WhatIfFlags, put: &impl Serialize) -> Result<Json, ExitError> {
    let ((added, _), (scaled, _)) = (scenario.add.as_chunks::<2>(), scenario.scale.as_chunks::<2>());
    let add = added.iter().map(|[count, text]| added_agents(count, text)).collect::<Result<_, _>>()?;
    let scale = scaled.iter().map(|[app, instances]| Ok((app.as_str(), number("--scale", instances)?)));
    let (scale, WhatIfFlags { lose, drain, delete, .. }) =
        (scale.collect::<Result<_, ExitError>>()?, scenario);
    Ok(Json::of(&Request { lose, drain, add, scale, put, delete }))
}

fn usage(text: String) -> ExitError {
    ExitError::new(exit_code::USAGE, text)
}

fn number<T: std::str::FromStr>(flag: &str, text: &str) -> Result<T, ExitError> {
    text.parse().map_err(|_| usage(format!("{flag}: {text:?} is not a valid number")))
}

fn added_agents<'a>(count: &str, text: &'a str) -> Result<AddedAgents<'a>, ExitError> {
    let mut agents = AddedAgents { count: number("--add", count)?, ..AddedAgents::default() };
    for item in text.split(';').map(str::trim).filter(|item| !item.is_empty()) {
        let Some((name, value)) = item.split_once(':') else {
            return Err(usage(format!("--add: {item:?} has no value; expected 'cpus:8;mem:16384'")));
        };
        if RESOURCES.contains(&name) {
            agents.amounts.insert(name, number("--add", value)?);
        } else {
            separator_warning(name, value)
                .iter()
                .for_each(|warning| print_note(&format!("--add: {warning}")));
            agents.attributes.insert(name, value);
        }
    }
    // Ports are also an attribute, like every other name.
    if let Some(&ports) = agents.attributes.get("ports").filter(|ports| PortRanges::parse(ports).is_some()) {
        agents.resources = Some(WithPorts { amounts: std::mem::take(&mut agents.amounts), ports });
    }
    Ok(agents)
}

/// `lost` are the ids or host names of agents that are lost.
pub(crate) fn format_what_if(outcome: &Outcome, lost: &[String]) -> String {
    let mut lines = Vec::new();
    if !outcome.is_complete {
        lines.push("The simulation was cut short. Result so far:".to_owned());
    } else if outcome.all_placed {
        lines.push("All instances would run.".to_owned());
    }
    lines.extend(outcome.apps.iter().filter_map(app_problems));
    lines.extend(
        outcome.apps.iter().filter_map(|it| Some(format!("{}: {}", it.app, it.data_warning.as_ref()?))),
    );
    if !outcome.running_deployments.is_empty() {
        let deployments = join(outcome.running_deployments.iter().take(DEPLOYMENTS_MAX), ", ");
        lines.push(format!("Assumes that running deployments succeed: {deployments}"));
    }
    push_section(
        &mut lines,
        "Changes:",
        outcome.changes.iter().map(|it| change(it, lost)),
        outcome.changes_omitted,
    );
    let preemptions = outcome.preemptions.iter();
    let preemptions = preemptions
        .map(|it| format!("{} of {} for {}", count_of(it.instances, "instance"), it.app, it.stopped_for));
    push_section(&mut lines, "Stopped for a higher priority:", preemptions, 0);
    let free = |it: &FreeResources| {
        format!("{} CPUs and {} MiB of memory on {}", it.cpus, it.mem, count_of(it.agents, "agent"))
    };
    lines.push(format!("Free before: {}", free(&outcome.free_before)));
    lines.push(format!("Free after:  {}", free(&outcome.free_after)));
    lines.join("\n") + "\n"
}

fn app_problems(app: &AppOutcome) -> Option<String> {
    // Pending replacements of instances that still run do not count.
    let pending = app.pending_after.min(app.desired.saturating_sub(app.running_after));
    let pending =
        (pending > 0).then(|| format!("{pending} of {} would be pending", count_of(app.desired, "instance")));
    let others = [
        (app.lost, "would be lost with the agent that has the persistent volumes"),
        (app.not_relocated, "could not be moved"),
        (app.not_updated, "could not be updated"),
    ];
    let others = others.into_iter().filter(|(count, _)| *count > 0);
    let others = others.map(|(count, problem)| format!("{} {problem}", count_of(count, "instance")));
    let problems = join(pending.into_iter().chain(others), ", ");
    let unchanged = if app.newly_unplaced.unwrap_or(0) == 0 { " (same as before the change)" } else { "" };
    let reason = app.reason.as_ref().map(|reason| format!("; {reason}")).unwrap_or_default();
    (!problems.is_empty()).then(|| format!("{}: {problems}{unchanged}{reason}", app.app))
}

/// Why the change should not be made: the simulation is incomplete, or places fewer instances than there are now.
pub(crate) fn placement_problem(outcome: &Outcome) -> Option<&'static str> {
    let is_as_before = |app: &AppOutcome| app.newly_unplaced == Some(0);
    if !outcome.is_complete {
        Some("the simulation was cut short; simulate a smaller change, or try again")
    } else if outcome.all_placed || outcome.apps.iter().all(is_as_before) {
        None
    } else if outcome.apps.iter().any(|app| app.lost > 0 && !is_as_before(app)) {
        Some(
            "the change would cut instances off from their persistent volumes; move them first with 'platformd volumes move'",
        )
    } else {
        Some("the change would leave instances pending, outdated or on a drained agent; see above")
    }
}

fn change(change: &InstanceChange, lost: &[String]) -> String {
    let what = format!("{} of {}", count_of(change.instances, "instance"), change.app);
    let is_lost =
        |agent: &AgentName| lost.iter().any(|name| agent.hostname == *name || agent.id.starts_with(name));
    match (&change.from, &change.to) {
        (Some(from), Some(to)) if from == to => format!("replace {what} on {}", to.hostname),
        (Some(from), Some(to)) => format!("move {what} from {} to {}", from.hostname, to.hostname),
        (Some(from), None) if is_lost(from) => format!("lose {what} on {}", from.hostname),
        (Some(from), None) => format!("stop {what} on {}", from.hostname),
        (None, to) => format!("start {what} on {}", to.as_ref().map_or("", |to| &to.hostname)),
    }
}

/// Appends a list under a title, unless it is empty. The master has left out `omitted` entries.
pub(crate) fn push_section(
    lines: &mut Vec<String>,
    title: &str,
    entries: impl ExactSizeIterator<Item = String>,
    omitted: usize,
) {
    let omitted = omitted + entries.len().saturating_sub(LINES_MAX);
    lines.extend((entries.len() > 0).then(|| title.to_owned()));
    lines.extend(entries.take(LINES_MAX).map(|entry| format!("  {entry}")));
    lines.extend((omitted > 0).then(|| format!("  and {omitted} more")));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::json::from;

    #[test]
    fn converts_flags_to_request() {
        let strings = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<String>>();
        let scenario = WhatIfFlags {
            lose: strings(&["a1"]),
            add: strings(&["2", "cpus:8;mem:16384;rack:r9"]),
            scale: strings(&["/web", "50"]),
            ..WhatIfFlags::default()
        };
        let body = json!(request_body(&scenario, &()).unwrap());
        let added = json!({"count": 2, "cpus": 8.0, "mem": 16384.0, "attributes": {"rack": "r9"}});
        assert_eq!(body["add"][0], added);
        assert_eq!((&body["scale"], &body["lose"]), (&json!({"/web": 50}), &json!(["a1"])));
        for invalid in [strings(&["x", "cpus:1"]), strings(&["1", "cpus"]), strings(&["1", "cpus:many"])] {
            let scenario = WhatIfFlags { add: invalid, ..WhatIfFlags::default() };
            assert_eq!(request_body(&scenario, &()).unwrap_err().code, exit_code::USAGE);
        }
    }

    #[test]
    fn formats_pending_instances_and_changes() {
        let (a1, a2) = (json!({"id": "1", "hostname": "a1"}), json!({"id": "2", "hostname": "a2"}));
        let response = json!({
            "isComplete": true, "allPlaced": false,
            "apps": [{"app": "/web", "desired": 9, "runningAfter": 8, "pendingAfter": 3, "notRelocated": 2, "notUpdated": 1, "newlyUnplaced": 4, "reason": "no agent fits"},
                     {"app": "/oom", "desired": 1, "pendingAfter": 1, "newlyUnplaced": 0}],
            "changes": [{"app": "/web", "from": a1, "to": a2, "instances": 1}, {"app": "/db", "from": a1, "to": a1, "instances": 2},
                        {"app": "/db", "from": null, "to": a2, "instances": 3}, {"app": "/x", "from": a1, "to": null, "instances": 1}],
            "changesOmitted": 7, "runningDeployments": ["d1"],
            "freeBefore": {"agents": 2, "cpus": 4.5, "mem": 64.0}, "freeAfter": {"agents": 1, "cpus": 0.0, "mem": 1.0},
        });
        let response: Outcome = from(response);
        assert_eq!(
            format_what_if(&response, &["a1".to_owned()]),
            "/web: 1 of 9 instances would be pending, 2 instances could not be moved, 1 instance could not be updated; \
             no agent fits\n\
             /oom: 1 of 1 instance would be pending (same as before the change)\n\
             Assumes that running deployments succeed: d1\n\
             Changes:\n\
             \u{20} move 1 instance of /web from a1 to a2\n\
             \u{20} replace 2 instances of /db on a1\n\
             \u{20} start 3 instances of /db on a2\n\
             \u{20} lose 1 instance of /x on a1\n\
             \u{20} and 7 more\n\
             Free before: 4.5 CPUs and 64 MiB of memory on 2 agents\n\
             Free after:  0 CPUs and 1 MiB of memory on 1 agent\n"
        );
        assert!(placement_problem(&response).unwrap().contains("would leave instances pending"));
    }

    #[test]
    fn finds_no_problem_if_only_earlier_instances_are_pending() {
        let response = |is_complete: bool, newly_unplaced: u32| {
            from::<Outcome>(
                json!({"isComplete": is_complete, "allPlaced": false, "apps": [{"newlyUnplaced": newly_unplaced}]}),
            )
        };
        assert_eq!(placement_problem(&response(true, 0)), None);
        assert!(placement_problem(&response(true, 1)).is_some());
        assert!(placement_problem(&response(false, 0)).unwrap().contains("cut short"));
    }
}
