//! Evaluates health check results: whether a task is healthy, and when it has to be replaced.
//!
//! Marathon has two kinds of checks with different rules: its own (`HTTP`, `TCP`) and those that Mesos runs on the agent
//! (`MESOS_HTTP`, `MESOS_TCP`, `COMMAND`).

use platformd_core::domain::{HealthCheck, HealthResult, Timestamp};

/// Number of consecutive failures that are reported individually. After that, only the 16th, 32nd, 64th and so on are
/// reported, to limit the load on the masters.
const FAILURES_REPORTED_MAX: u32 = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProbeResult {
    /// Index of the check in the app definition.
    pub(crate) check: u32,
    /// `None` for a success.
    pub(crate) failure: Option<String>,
    /// Beginning of the HTTP response's body, if the check failed with one.
    pub(crate) response: Option<String>,
    /// Whether this is one of the extra probes right after the start of the task. Their failures do not count.
    pub(crate) is_early: bool,
}

/// Adds `probe` to `results`, and returns whether to report them. Ignores failures in the grace period, which ends with
/// the first success.
pub(crate) fn evaluate(
    check: &HealthCheck,
    results: &mut Vec<HealthResult>,
    probe: &ProbeResult,
    running_since: Timestamp,
    now: Timestamp,
) -> bool {
    let position = results.iter().position(|result| result.check == probe.check);
    let mut result = position.and_then(|at| results.get(at).cloned()).unwrap_or_default();
    result.check = probe.check;
    let should_report = match &probe.failure {
        None => record_success(&mut result, now),
        Some(cause) => {
            let is_in_grace_period = now.since(running_since) < check.grace_period;
            if probe.is_early || (result.first_success.is_none() && is_in_grace_period) {
                return false;
            }
            record_failure(&mut result, cause, check, now)
        }
    };
    let is_first = position.is_none();
    match position.and_then(|at| results.get_mut(at)) {
        Some(previous) => *previous = result,
        None => results.push(result),
    }
    should_report || is_first
}

fn record_success(result: &mut HealthResult, now: Timestamp) -> bool {
    let was_alive = result.alive;
    result.alive = true;
    result.must_replace = false;
    result.consecutive_failures = 0;
    result.first_success.get_or_insert(now);
    result.last_success = Some(now);
    !was_alive
}

fn record_failure(result: &mut HealthResult, cause: &str, check: &HealthCheck, now: Timestamp) -> bool {
    let previous = result.consecutive_failures;
    let count = previous.saturating_add(1);
    let was_alive = result.alive;
    result.alive = false;
    result.consecutive_failures = count;
    result.last_failure = Some(now);
    result.last_failure_cause = Some(cause.to_owned());
    let max = check.max_consecutive_failures;
    let must_replace =
        if check.protocol.is_mesos() { count >= max.max(1) } else { max > 0 && previous >= max };
    let is_replacement_new = must_replace && !result.must_replace;
    result.must_replace |= must_replace;
    was_alive || is_replacement_new || count <= FAILURES_REPORTED_MAX || count.is_power_of_two()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use platformd_core::domain::HealthProtocol;

    fn a_check(protocol: HealthProtocol, max_consecutive_failures: u32, grace: u64) -> HealthCheck {
        HealthCheck {
            protocol,
            path: None,
            port_index: Some(0),
            port: None,
            command: None,
            grace_period: Duration::from_secs(grace),
            interval: Duration::from_secs(10),
            timeout: Duration::from_secs(5),
            max_consecutive_failures,
            delay: Duration::ZERO,
            ignore_http_1xx: false,
            argv: Vec::new(),
            ipv6: false,
            headers: std::collections::BTreeMap::new(),
        }
    }

    /// Evaluates one result per second: `+` success, `-` failure, `.` early failure. Returns the number of the result after
    /// which the task has to be replaced, counted from 1, and the numbers of those that are reported.
    fn evaluate_all(check: &HealthCheck, outcomes: &str) -> (Option<usize>, Vec<usize>) {
        let mut results = Vec::new();
        let mut reported = Vec::new();
        for (at, outcome) in outcomes.chars().enumerate() {
            let failure = (outcome != '+').then(|| "500 Internal Server Error".to_owned());
            let probe = ProbeResult { check: 0, failure, response: None, is_early: outcome == '.' };
            let now = Timestamp::from_millis(i64::try_from(at).unwrap() * 1000);
            let should_report = evaluate(check, &mut results, &probe, Timestamp::from_millis(0), now);
            if should_report {
                reported.push(at + 1);
            }
            if results.iter().any(|result| result.must_replace) {
                return (Some(at + 1), reported);
            }
        }
        (None, reported)
    }

    #[track_caller]
    fn check(protocol: HealthProtocol, max: u32, grace: u64, outcomes: &str, replaced_at: Option<usize>) {
        assert_eq!(evaluate_all(&a_check(protocol, max, grace), outcomes).0, replaced_at, "{outcomes}");
    }

    #[test]
    fn replaces_once_failures_exceed_limit_for_marathon_checks() {
        check(HealthProtocol::Http, 3, 0, "---", None);
        check(HealthProtocol::Http, 3, 0, "----", Some(4));
        check(HealthProtocol::Tcp, 1, 0, "-+--", Some(4));
    }

    #[test]
    fn never_replaces_at_limit_zero_for_marathon_checks() {
        check(HealthProtocol::Http, 0, 0, "+-------------------", None);
    }

    #[test]
    fn replaces_at_failure_limit_for_mesos_checks() {
        check(HealthProtocol::MesosHttp, 3, 0, "---", Some(3));
        check(HealthProtocol::Command, 0, 0, "+-", Some(2));
        check(HealthProtocol::MesosTcp, 1, 0, "+-", Some(2));
    }

    #[test]
    fn ignores_failures_in_grace_period_until_first_success() {
        check(HealthProtocol::MesosHttp, 1, 3, "---", None);
        check(HealthProtocol::MesosHttp, 1, 3, "----", Some(4));
        check(HealthProtocol::MesosHttp, 1, 30, "+-", Some(2));
    }

    #[test]
    fn ignores_failures_of_early_probes() {
        check(HealthProtocol::MesosHttp, 1, 0, "...+-", Some(5));
        check(HealthProtocol::MesosHttp, 1, 0, "....", None);
    }

    #[test]
    fn reports_changes_and_throttles_repeated_failures() {
        let reported = evaluate_all(&a_check(HealthProtocol::Http, 0, 0), "+++--++").1;
        assert_eq!(reported, [1, 4, 5, 6]);
        let reported = evaluate_all(&a_check(HealthProtocol::Http, 0, 0), &"-".repeat(100)).1;
        assert_eq!(reported, [1, 2, 3, 4, 5, 6, 7, 8, 16, 32, 64]);
    }
}
