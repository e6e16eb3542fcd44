//! Text that `platformd explain` prints.

use super::failure::failure_details;
use super::table::join;
use super::terminal::escape_line;
use platformd_core::api_types::explain::{Explanation, JobExplanation, Score};
use platformd_core::api_types::failure::FailedTask;

pub(crate) fn format_explanation(explanation: &Explanation) -> String {
    let mut lines = vec![
        format!("App:           {}", explanation.app),
        format!("Instances:     {}", instances(explanation)),
    ];
    let counts = &explanation.instances;
    // Nothing is left to place.
    if counts.finished == 0 || counts.finished < counts.desired {
        lines.extend(details(explanation));
    } else {
        lines.extend(explanation.notes.iter().map(|note| format!("Note:          {}", escape_line(note))));
    }
    lines.join("\n") + "\n"
}

pub(crate) fn format_job_explanation(job: &JobExplanation) -> String {
    let (active, waiting) = (job.active_runs as usize, job.waiting_runs);
    let mut lines = vec![
        format!("Job:           {}", job.job),
        format!("Runs:          {} running, {waiting} waiting", active.saturating_sub(waiting)),
        format!("Next start:    {}", job.next_start),
    ];
    if let Some((run, explanation)) = job.run.as_ref().zip(job.explanation.as_ref()) {
        let since = explanation.pending_since.as_deref().unwrap_or_default();
        lines.push(format!("Longest wait:  {run} since {since}"));
        lines.extend(details(explanation));
    }
    lines.join("\n") + "\n"
}

fn details(it: &Explanation) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(until) = &it.backoff_until {
        lines.push(format!("Backoff:       no start before {until}, because of failures"));
    }
    if let Some(failure) =
        it.last_failure.clone().or_else(|| it.last_task_failure.clone().map(FailedTask::from))
    {
        let task = &failure.task;
        lines.push(format!(
            "Last failure:  {} on {} at {}: {}",
            task.state, task.host, task.timestamp, task.message
        ));
        lines.extend(failure_details(&failure).into_iter().map(|line| format!("  {line}")));
    }
    lines.push(format!("Agents:        {} of {} eligible for one more instance", it.eligible, it.agents));
    lines.extend(it.reasons.iter().map(|reason| format!("  {}", reason.message)));
    // A single reason is already part of the lines above.
    if let Some(closest) = it.closest_agent.as_ref().filter(|agent| agent.reasons.len() > 1) {
        let reasons = join(closest.reasons.iter().map(|reason| &reason.message), ", ");
        lines.push(format!("  Closest: {} {reasons}", closest.hostname));
    }
    let placed =
        it.placed.iter().map(|it| format!("{} on {}", it.task.as_deref().unwrap_or_default(), score(it)));
    let placed: Vec<String> =
        placed.chain((it.placed_left_out > 0).then(|| format!("and {} more", it.placed_left_out))).collect();
    for (title, items) in [("Suggestions:", &it.suggestions), ("Notes:", &it.notes), ("Placement:", &placed)]
    {
        lines.extend((!items.is_empty()).then(|| title.to_owned()));
        lines.extend(items.iter().map(|item| format!("  {item}")));
    }
    lines.extend(it.next_agent.as_ref().map(|next| format!("Next agent:    {}", score(next))));
    // Messages quote definitions. The output of tasks may be indented with tabs.
    lines.iter().map(|line| line.replace('\n', "\\n")).collect()
}

/// `3 desired, 2 running, 1 pending since 2026-12-01T12:47:15.213Z`
fn instances(explanation: &Explanation) -> String {
    let it = &explanation.instances;
    let counts = [
        (it.unknown, "running outside the restored state"),
        (it.running, "running"),
        (it.finished, "finished"),
        (it.starting, "starting"),
        (it.unreachable, "unreachable"),
        (it.outdated, "outdated"),
        (it.unhealthy, "unhealthy"),
        (it.pending, "pending"),
        (
            it.pending_replacements,
            if it.pending_replacements == 1 { "replacement pending" } else { "replacements pending" },
        ),
    ];
    let since = explanation.pending_since.as_ref().map(|since| format!(" since {since}"));
    format!("{} desired{}{}", it.desired, further_counts(&counts), since.unwrap_or_default())
}

/// `, 2 running, 1 pending`: the counts that are not 0.
pub(crate) fn further_counts(counts: &[(usize, &str)]) -> String {
    join(counts.iter().filter(|(count, _)| *count > 0).map(|(count, state)| format!(", {count} {state}")), "")
}

/// The agent with its score, or with the values that rank it if the app has no preferences.
fn score(agent: &Score) -> String {
    let (host, others) = (&agent.hostname, agent.instances_on_agent);
    let Some(score) = agent.score else {
        let instances = if others == 1 { "instance" } else { "instances" };
        return format!("{host}: {others} other {instances} here; agent {:.0}% full", agent.load * 100.0);
    };
    let components =
        agent.components.iter().flatten().map(|part| format!("{:+} {}", part.points, part.reason));
    format!("{host}: score {score} ({})", join(components, "; "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::json::from;

    #[test]
    fn formats_pending_app() {
        let closest = json!({"hostname": "h1", "reasons": [{"message": "has too few free CPUs"}, {"message": "has too little free memory"}]});
        let response = json!({
            "app": "/web", "desired": 3, "running": 1, "outdated": 1, "pending": 2, "pendingReplacements": 1, "pendingSince": "2020-01-01T00:00:00.000Z",
            "backoffUntil": "2020-01-01T00:01:00.000Z",
            "lastFailure": {"state": "TASK_FAILED", "host": "h1", "timestamp": "2020-01-01T00:00:00.000Z", "message": "exit 1",
                "exitCode": 1, "output": ["no database"]},
            "lastTaskFailure": {"state": "TASK_LOST"},
            "agents": 2, "eligible": 0, "reasons": [{"message": "2 agents have too few free CPUs"}], "closestAgent": closest,
            "suggestions": ["Add an agent with 9 CPUs."], "notes": ["1 instance keeps its resources."],
            "placed": [{"task": "web.1", "hostname": "h1", "instancesOnAgent": 0, "load": 0.5}], "placedLeftOut": 4,
            "nextAgent": null,
        });
        let expected = "\
App:           /web
Instances:     3 desired, 1 running, 1 outdated, 2 pending, 1 replacement pending since 2020-01-01T00:00:00.000Z
Backoff:       no start before 2020-01-01T00:01:00.000Z, because of failures
Last failure:  TASK_FAILED on h1 at 2020-01-01T00:00:00.000Z: exit 1
  exit code 1
  last output:
    no database
Agents:        0 of 2 eligible for one more instance
  2 agents have too few free CPUs
  Closest: h1 has too few free CPUs, has too little free memory
Suggestions:
  Add an agent with 9 CPUs.
Notes:
  1 instance keeps its resources.
Placement:
  web.1 on h1: 0 other instances here; agent 50% full
  and 4 more
";
        assert_eq!(format_explanation(&from(response)), expected);
    }

    #[test]
    fn formats_score_with_its_components() {
        let next = json!({"hostname": "h4", "instancesOnAgent": 2, "load": 0.1, "score": 95.5,
            "components": [{"reason": "disk is \"ssd\"", "points": 100.0}, {"reason": "spread, 45 % in use", "points": -4.5}]});
        let output = format_explanation(&from(json!({"nextAgent": next})));
        let expected = "Next agent:    h4: score 95.5 (+100 disk is \"ssd\"; -4.5 spread, 45 % in use)\n";
        assert!(output.ends_with(expected), "{output}");
    }
}
