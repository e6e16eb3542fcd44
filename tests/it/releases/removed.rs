//! What the recordings have, and this version lacks on purpose. The changelog has the upgrade step for each.

enum Removed {
    /// The path of a request, in which `*` is any text; an object in its response; and fields of that.
    Fields(&'static str, &'static str, &'static str),
    /// A schema of the OpenAPI document, and properties of it.
    Properties(&'static str, &'static str),
    Schemas(&'static str),
    /// A command without `platformd`, or the path of a route; and a flag or a parameter of it.
    Argument(&'static str, &'static str),
    Metrics(&'static str),
    /// A metric, and a label of it.
    Label(&'static str, &'static str),
}

use Removed::{Argument, Fields, Label, Metrics, Properties, Schemas};

const AGENT: &str = "presence heldPorts hindrances";
const APP_OUTCOME: &str = "wanted waitingBefore waitingAfter placed moved replaced stopped";
const EXPLANATION: &str = "wanted waiting older note since backingOffUntil needs suitable obstacles held changes \
    contradiction verdicts verdictsLeftOut";
const MEMBER: &str = "votes leads";
const MOVE_PLAN: &str = "isCutShort movesLeftOut kept keptLeftOut underWay underWayLeftOut";
const OUTCOME: &str = "rest wouldAllRun appsLeftOut placements placementsLeftOut moves movesLeftOut stops stopsLeftOut \
    stays staysLeftOut waits waitsLeftOut free";
const RESILIENCE: &str = "at tookMillis dispensable indispensable indispensableLeftOut";
const SCORE: &str = "at here runnersUp";

/// Names are separated by spaces.
const REMOVED: &[Removed] = &[
    Fields("/v1/agents", ".agents[]", AGENT),
    Fields("/v1/agents/*/drain", "", AGENT),
    Properties("Agent", AGENT),
    Fields("/v1/members", ".members[]", MEMBER),
    Properties("Member", MEMBER),
    Properties("ChangeProgress", "lacksRun"),
    Fields("/v1/offers", ".withheld[]", "why"),
    Properties("WithheldOffer", "why"),
    Fields("/v1/rebalance*", "", MOVE_PLAN),
    Properties("MovePlan", MOVE_PLAN),
    Fields("/v1/rebalance*", ".moves[].from", "agent"),
    Fields("/v1/rebalance*", ".moves[].to", "agent"),
    Properties("AgentName", "agent"),
    Fields("/v1/rebalance", "", "stopped"),
    Properties("Cancelled", "stopped"),
    Fields("/v1/resilience", "", RESILIENCE),
    Properties("Resilience", RESILIENCE),
    Fields("/v1/what-if", "", OUTCOME),
    Properties("Outcome", OUTCOME),
    Fields("/v1/what-if", ".apps[]", APP_OUTCOME),
    Properties("AppOutcome", APP_OUTCOME),
    Fields("/v2/apps/*/explain", "", EXPLANATION),
    Properties("Explanation", EXPLANATION),
    Fields("/v2/apps/*/explain", ".placed[]", SCORE),
    Properties("Score", SCORE),
    Schemas(
        "DeprecatedAddedAgents DeprecatedAddedResources DeprecatedCriticalAgent DeprecatedFreeResources \
         DeprecatedInstance DeprecatedLack DeprecatedMove DeprecatedMoveLimits DeprecatedObstacle DeprecatedScore \
         DeprecatedScorePart DeprecatedVerdict DeprecatedWait",
    ),
    Properties("DeployResponse", "dangers"),
    Fields("/v1/app-data*", ".apps[]", "warnings runningMigration"),
    Properties("AppData", "warnings runningMigration"),
    Schemas("DataWarnings"),
    Argument("brake release", "--force"),
    Argument("/v1/brake/release", "force"),
    Metrics(
        "platformd_agent_disk_full platformd_agent_withheld platformd_agents_dispensable \
         platformd_agents_indispensable platformd_resilience_look_duration_seconds",
    ),
    Label("platformd_agents", "presence"),
];

fn has(names: &str, name: &str) -> bool {
    names.split(' ').any(|it| it == name)
}

/// Whether the response to `request` lacks this field, or one that contains it. `field` is like `.agents[].id`.
pub fn is_field(request: &str, field: &str) -> bool {
    let is_request = |pattern: &str| match pattern.split_once('*') {
        Some((start, end)) => request.starts_with(start) && request.ends_with(end),
        None => request == pattern,
    };
    let name_in = |object: &str| field.strip_prefix(object)?.strip_prefix('.')?.split(['.', '[']).next();
    REMOVED.iter().any(|it| {
        matches!(it, Fields(pattern, object, names)
            if is_request(pattern) && name_in(object).is_some_and(|name| has(names, name)))
    })
}

pub fn is_property(schema: &str, name: &str) -> bool {
    REMOVED.iter().any(|it| matches!(it, Properties(known, names) if *known == schema && has(names, name)))
}

pub fn is_argument(of: &str, name: &str) -> bool {
    REMOVED.iter().any(|it| matches!(it, Argument(known, argument) if (*known, *argument) == (of, name)))
}

pub fn is_schema(name: &str) -> bool {
    REMOVED.iter().any(|it| matches!(it, Schemas(names) if has(names, name)))
}

pub fn is_metric(name: &str) -> bool {
    REMOVED.iter().any(|it| matches!(it, Metrics(names) if has(names, name)))
}

pub fn is_label(metric: &str, name: &str) -> bool {
    REMOVED.iter().any(|it| matches!(it, Label(known, label) if (*known, *label) == (metric, name)))
}

/// The routes of an agent that other clients have lost, if the cluster has a secret.
pub fn is_only_for_masters(path: &str) -> bool {
    let path = path.trim_start_matches("/slave(1)");
    ["/files/browse", "/files/read"].contains(&path) || path.starts_with("/v1/tasks/x/")
}
