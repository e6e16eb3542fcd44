//! Formats the response of `/v1/rebalance` for `platformd rebalance`.

use super::what_if::push_section;
use platformd_core::api_types::what_if::{Move, MovePlan};

const BALANCED: &str = "The cluster is balanced. Nothing to move.
This compares the CPUs and memory that tasks request, not their number: a task moves if its agent is at least 20% fuller
than the other agent would be. Of Compose services that request nothing, only replicas are spread; 'platformd top' shows
what the agents use.";

pub(crate) fn format_rebalance(plan: &MovePlan, is_applied: bool) -> String {
    let mut lines = Vec::new();
    let title =
        if is_applied { "Moving now:" } else { "Would move; start with 'platformd rebalance --apply':" };
    for (moves, title) in
        [(&plan.moves, title), (&plan.ongoing, "Already moving:"), (&plan.blocked, "Cannot move:")]
    {
        push_section(&mut lines, title, moves.iter().map(line), 0);
    }
    if !plan.is_complete {
        lines.push("The time ran out before all instances were checked.".to_owned());
    } else if lines.is_empty() {
        lines.push(BALANCED.to_owned());
    }
    lines.join("\n") + "\n"
}

fn line(it: &Move) -> String {
    let to = it.to.as_ref().map(|to| format!(" to {}", to.hostname)).unwrap_or_default();
    let blocked_by = it.blocked_by.as_ref().map(|why| format!("; {why}")).unwrap_or_default();
    format!("{} from {}{to}: {}{blocked_by}", it.instance, it.from.hostname, it.reason)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::json::from;

    #[test]
    fn formats_all_parts_of_a_plan() {
        let agent = |name: &str| json!({"id": "1234", "hostname": name});
        let response = json!({
            "isComplete": true,
            "moves": [{"instance": "web.1", "from": agent("a1"), "to": agent("a2"), "reason": "its agent is 90% full"}],
            "ongoing": [{"instance": "web.2", "from": agent("a1"), "to": null, "reason": "x", "blockedBy": null}],
            "blocked": [{"instance": "db.1", "from": agent("a1"), "reason": "r", "blockedBy": "no agent fits"}],
        });
        assert_eq!(
            format_rebalance(&from(response), false),
            "Would move; start with 'platformd rebalance --apply':\n\
             \u{20} web.1 from a1 to a2: its agent is 90% full\n\
             Already moving:\n\
             \u{20} web.2 from a1: x\n\
             Cannot move:\n\
             \u{20} db.1 from a1: r; no agent fits\n"
        );
    }

    #[test]
    fn reports_balanced_cluster_only_after_complete_check() {
        let balanced = format!("{BALANCED}\n");
        assert_eq!(format_rebalance(&from(json!({"isComplete": true})), true), balanced);
        assert_ne!(format_rebalance(&from(json!({"isComplete": false})), true), balanced);
    }
}
