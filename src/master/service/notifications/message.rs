//! Decides what a webhook is told next, and words it. This module is pure.

use std::collections::BTreeSet;

use super::ProblemWatch;
use platformd_core::api_types::notifications::{AllowedMentions, Change, ChangeKind, Notification};
use platformd_core::api_types::status::ProblemCode;
use platformd_core::domain::{ActionKind, AppId, TaskState};
use platformd_core::state::{
    ClusterState, DeploymentOutcome, EndedDeployment, Notified, ProblemKey, Receiver, Release,
};

/// Discord refuses more than 2000 characters.
const LINES_BYTES_MAX: usize = 1700;
const LINE_CHARS_MAX: usize = 400;
const APPS_NAMED_MAX: usize = 5;
/// Limits the size of the log entry.
const OPEN_PROBLEMS_MAX: usize = 200;

/// One message with everything that `receiver` has not been told, and what it knows after that.
pub fn next_notification(
    state: &ClusterState,
    watch: &ProblemWatch,
    receiver: &Receiver<'_>,
) -> Option<(Notification, Notified)> {
    let known = receiver.row.notified.as_ref();
    let (mut problems, resolved): (BTreeSet<ProblemKey>, _) =
        known.iter().flat_map(|it| it.problems.clone()).partition(|key| watch.is_open(key));
    let mut changes = Vec::new();
    for (key, problem, count) in watch.open() {
        // A receiver that gets this message works again.
        let is_own = problem.code == ProblemCode::ReceiverFailing && key.subject == receiver.subject();
        if !is_own && problems.len() < OPEN_PROBLEMS_MAX && problems.insert(key.clone()) {
            let repeated =
                if count > 1 { format!(" (it has come and gone {count} times)") } else { String::new() };
            let (code, message) =
                (problem.code.as_str().to_owned(), format!("{}{repeated}", problem.message));
            changes.push(Change { kind: ChangeKind::Problem, code, subject: key.subject.clone(), message });
        }
    }
    changes.extend(resolved.into_iter().map(|ProblemKey { subject, code }| {
        let message = format!("no longer needs attention ({code})");
        Change { kind: ChangeKind::Resolved, code, subject, message }
    }));
    let is_new = |index: u64, ended: &EndedDeployment| {
        known.map_or(ended.at >= receiver.row.changed_at, |known| index > known.index)
    };
    let ended = state.ended_deployments.iter().filter(|((index, _), ended)| is_new(*index, ended));
    changes.extend(ended.filter_map(|(_, ended)| describe(state, ended)));
    (!changes.is_empty()).then(|| (notification(state, changes), Notified { problems, index: state.index }))
}

pub fn test_notification(state: &ClusterState, receiver: &Receiver<'_>) -> Notification {
    let message = "gets the messages of this cluster".to_owned();
    notification(
        state,
        vec![Change {
            kind: ChangeKind::Test,
            code: "test".to_owned(),
            subject: receiver.subject(),
            message,
        }],
    )
}

/// `None` for a deployment that has only changed numbers of instances, as autoscalers do all day.
fn describe(state: &ClusterState, ended: &EndedDeployment) -> Option<Change> {
    let deployment = &ended.deployment;
    let only = |kind: ActionKind| deployment.actions().all(|action| action.kind == kind);
    // An app without checks counts as deployed as soon as its process has started.
    let failure = deployment.changes.iter().find_map(|change| {
        let failure = state.apps.get(&change.app)?.last_failure.as_ref();
        failure.filter(|it| Some(it.version) == change.after && it.state != TaskState::Finished)
    });
    let (code, message) = match &ended.outcome {
        DeploymentOutcome::Failed { reason } => ("failed", format!("the deployment has failed: {reason}")),
        _ if only(ActionKind::Scale) => return None,
        DeploymentOutcome::Cancelled => ("cancelled", "the deployment was cancelled or replaced".to_owned()),
        DeploymentOutcome::Succeeded if deployment.is_rollback => ("rolled_back", "rolled back".to_owned()),
        DeploymentOutcome::Succeeded if only(ActionKind::Stop) => ("succeeded", "deleted".to_owned()),
        DeploymentOutcome::Succeeded => {
            let remark = failure.map(|it| format!(", but an instance has failed: {}", it.message));
            ("succeeded", format!("deployed{}", remark.unwrap_or_default()))
        }
    };
    let message = match state.releases_of_deployment(deployment).first() {
        Some((project, release)) => name_release(project, release) + ": " + &message,
        None => message,
    };
    let mut apps: Vec<String> =
        deployment.changes.iter().take(APPS_NAMED_MAX).map(|it| it.app.to_string()).collect();
    let more = deployment.changes.len().saturating_sub(APPS_NAMED_MAX);
    apps.extend((more > 0).then(|| format!("and {more} more")));
    Some(Change { kind: ChangeKind::Deployment, code: code.to_owned(), subject: apps.join(", "), message })
}

/// Such as `release 14 of /shop (by ci, commit 9f2c1ab)`.
fn name_release(project: &AppId, release: &Release) -> String {
    let details = [
        release.restores.map(|number| format!("restores release {number}")),
        release.author.as_ref().map(|author| format!("by {author}")),
        release.commit.as_ref().map(|commit| format!("commit {commit}")),
    ];
    let details: Vec<String> = details.into_iter().flatten().collect();
    let name = format!("release {} of {project}", release.number);
    if details.is_empty() { name } else { format!("{name} ({})", details.join(", ")) }
}

fn notification(state: &ClusterState, changes: Vec<Change>) -> Notification {
    let datacenter = state.datacenters.name().to_string();
    let text = text(&datacenter, &changes);
    let allowed_mentions = AllowedMentions::default();
    Notification { content: text.clone(), text, allowed_mentions, unfurl_links: false, datacenter, changes }
}

/// The changes stand in a block of code, where chat programs interpret no markup.
fn text(datacenter: &str, changes: &[Change]) -> String {
    let kinds = [
        (ChangeKind::Problem, "new problem", "new problems"),
        (ChangeKind::Resolved, "problem resolved", "problems resolved"),
        (ChangeKind::Deployment, "deployment", "deployments"),
        (ChangeKind::Test, "test", "tests"),
    ];
    let counts = kinds.iter().filter_map(|(kind, one, many)| {
        let count = changes.iter().filter(|change| change.kind == *kind).count();
        (count > 0).then(|| format!("{count} {}", if count == 1 { one } else { many }))
    });
    let (mut lines, mut shown) = (String::new(), 0);
    for line in changes.iter().map(|change| plain(&format!("{}: {}", change.subject, change.message))) {
        if lines.len() + line.len() >= LINES_BYTES_MAX {
            lines += &format!(
                "and {} more; see 'platformd status' and 'platformd events'\n",
                changes.len() - shown
            );
            break;
        }
        (lines, shown) = (lines + &line + "\n", shown + 1);
    }
    format!("platformd {datacenter}: {}\n```\n{lines}```", counts.collect::<Vec<_>>().join(", "))
}

/// Replaces what could end the block, or mention someone even inside it.
fn plain(line: &str) -> String {
    let replace = |it: char| match it {
        '`' => '\'',
        '<' => '\u{2039}',
        '>' => '\u{203a}',
        '@' => '\u{ff20}',
        _ if it.is_control() => ' ',
        _ => it,
    };
    line.chars().take(LINE_CHARS_MAX).map(replace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(message: &str) -> Change {
        Change {
            kind: ChangeKind::Problem,
            code: String::new(),
            subject: "/web".to_owned(),
            message: message.to_owned(),
        }
    }

    #[test]
    fn keeps_the_output_of_apps_inside_the_block() {
        let text = text("dc1", &[problem("```\n@channel <!here> <@U1> @everyone")]);
        assert_eq!((text.matches('`').count(), text.lines().count()), (6, 4), "{text}");
        assert!(!text.contains(['@', '<', '>']), "{text}");
    }

    #[test]
    fn summarises_a_flood() {
        let text = text("dc1", &vec![problem(&"x".repeat(1000)); 200]);
        assert!(
            text.starts_with("platformd dc1: 200 new problems\n") && text.contains("and 196 more"),
            "{text}"
        );
        assert!(text.len() < 2000);
    }
}
