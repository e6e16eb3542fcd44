//! Decides which problems are worth a message, so that a short or a flapping one causes few. This module is pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use platformd_core::api_types::status::{ClusterStatus, Problem, ProblemCode};
use platformd_core::state::ProblemKey;

/// Agents find a new leader in less time.
const OPEN_AFTER: Duration = Duration::from_secs(15);
/// Doubles each time that a problem returns.
const RESOLVED_AFTER: Duration = Duration::from_secs(30);
const RESOLVED_AFTER_MAX: Duration = Duration::from_secs(30 * 60);
/// For problems that an earlier leader has announced. The measurements of a new one start empty.
const INHERITED_RESOLVED_AFTER: Duration = Duration::from_secs(60);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);
/// A list of problems with one code may be incomplete from this length on.
const COMPLETE_LIST_MAX: usize = 10;
const TRACKED_MAX: usize = 1000;

/// The code of all problems with the instances of an app, which turn into each other.
const APP_HEALTH: &str = "app_health";

#[derive(Default)]
pub struct ProblemWatch(BTreeMap<ProblemKey, Track>);

/// Times count from any fixed moment.
struct Track {
    /// `None` until this leader has seen it.
    problem: Option<Problem>,
    first_seen: Duration,
    last_seen: Duration,
    is_open: bool,
    /// How often it has become open.
    count: u32,
}

impl Track {
    fn resolved_after(&self) -> Duration {
        if self.problem.is_none() {
            return INHERITED_RESOLVED_AFTER;
        }
        RESOLVED_AFTER.saturating_mul(1 << self.count.saturating_sub(1).min(16)).min(RESOLVED_AFTER_MAX)
    }
}

fn key_of(problem: &Problem) -> ProblemKey {
    let code = if problem.code.is_about_instances() { APP_HEALTH } else { problem.code.as_str() };
    ProblemKey { subject: problem.subject.iter().map(ToString::to_string).collect(), code: code.to_owned() }
}

impl ProblemWatch {
    /// `announced` are the problems that any receiver knows as open when this master becomes the leader.
    pub fn new<'a>(announced: impl IntoIterator<Item = &'a ProblemKey>, now: Duration) -> Self {
        let track = || Track { problem: None, first_seen: now, last_seen: now, is_open: true, count: 1 };
        Self(announced.into_iter().map(|key| (key.clone(), track())).collect())
    }

    pub fn observe(&mut self, status: &ClusterStatus, now: Duration) {
        for problem in &status.problems {
            let key = key_of(problem);
            if !self.0.contains_key(&key) && (problem.is_transient || self.0.len() >= TRACKED_MAX) {
                continue;
            }
            let new = || Track { problem: None, first_seen: now, last_seen: now, is_open: false, count: 0 };
            let track = self.0.entry(key).or_insert_with(new);
            if !track.is_open && now.saturating_sub(track.last_seen) >= RESOLVED_AFTER {
                track.first_seen = now;
            }
            if track.is_open || !problem.is_transient {
                track.last_seen = now;
            }
            if !problem.is_transient {
                track.problem = Some(problem.clone());
                if !track.is_open && now.saturating_sub(track.first_seen) >= OPEN_AFTER {
                    (track.is_open, track.count) = (true, track.count.saturating_add(1));
                }
            }
        }
        let incomplete = incomplete_codes(status);
        for (key, track) in self.0.iter_mut().filter(|(_, track)| track.is_open) {
            if incomplete.contains(key.code.as_str()) {
                track.last_seen = now;
            }
            track.is_open = now.saturating_sub(track.last_seen) < track.resolved_after();
        }
        self.0.retain(|_, track| now.saturating_sub(track.last_seen) < FORGOTTEN_AFTER);
    }

    pub(super) fn is_open(&self, key: &ProblemKey) -> bool {
        self.0.get(key).is_some_and(|track| track.is_open)
    }

    /// Each with the number of times that it has become open, with less than an hour between them.
    pub(super) fn open(&self) -> impl Iterator<Item = (&ProblemKey, &Problem, u32)> {
        let open = self.0.iter().filter(|(_, track)| track.is_open);
        open.filter_map(|(key, track)| Some((key, track.problem.as_ref()?, track.count)))
    }
}

/// A problem with one of these codes may be missing from `status` although it lasts.
fn incomplete_codes(status: &ClusterStatus) -> BTreeSet<&'static str> {
    let count = |code: ProblemCode| status.problems.iter().filter(|it| it.code == code).count();
    let long = ProblemCode::ALL.iter().filter(|code| count(**code) >= COMPLETE_LIST_MAX);
    let cut = [APP_HEALTH, ProblemCode::AgentUnavailable.as_str(), ProblemCode::AgentCondition.as_str()];
    let cut = cut.into_iter().filter(|_| status.problems_left_out > 0);
    long.filter(|code| ![ProblemCode::AgentUnavailable, ProblemCode::AgentCondition].contains(code))
        .map(|code| code.as_str())
        .chain(cut)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ProblemCode::{AppFailing, AppStarting};
    use platformd_core::api_types::status::Subject;

    /// The seconds at which the problem of an app opens or is resolved.
    fn changes(seconds: u64, left_out: usize, code_at: impl Fn(u64) -> Option<ProblemCode>) -> Vec<u64> {
        let (mut watch, mut was_open) = (ProblemWatch::default(), false);
        let changes = (0..seconds).filter(|second| {
            let problem =
                code_at(*second).map(|code| Problem::new(code, Subject::App("/web".into()), String::new()));
            let status = ClusterStatus {
                problems: Vec::from_iter(problem),
                problems_left_out: left_out,
                ..Default::default()
            };
            watch.observe(&status, Duration::from_secs(*second));
            let is_open = watch.open().count() > 0;
            std::mem::replace(&mut was_open, is_open) != is_open
        });
        changes.collect()
    }

    #[test]
    fn announces_a_crash_loop_once_and_no_short_problem() {
        let crash_loop =
            |second| (second <= 600).then_some(if second % 50 < 5 { AppFailing } else { AppStarting });
        assert_eq!(
            changes(900, 0, |second| if second < 20 { Some(AppFailing) } else { crash_loop(second) }),
            [15, 630]
        );
        assert_eq!(changes(100, 0, |second| (second < 10).then_some(AppFailing)), [0; 0]);
        assert_eq!(changes(100, 0, |_| Some(AppStarting)), [0; 0]);
    }

    #[test]
    fn waits_longer_each_time_that_a_problem_returns() {
        let changes = changes(3600, 0, |second| (second % 120 < 20).then_some(AppFailing));
        assert_eq!(changes, [15, 49, 135, 199, 255]);
    }

    #[test]
    fn resolves_nothing_that_may_be_missing_from_the_list() {
        assert_eq!(changes(600, 1, |second| (second < 20).then_some(AppFailing)), [15]);
    }
}
