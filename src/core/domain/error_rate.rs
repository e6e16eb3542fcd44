//! The share of requests that fail, and whether one version fails more of them than another.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{RolloutOptions, Scalar};

/// Logarithm of how much better two error rates must explain the counts than one rate does. Chance reaches it in about one
/// of two million comparisons, which leaves room for a comparison every second.
const LOG_LIKELIHOOD_RATIO_MIN: f64 = 12.0;

/// Fewer errors prove nothing, since one client that retries can cause them.
pub const ERRORS_MIN: u64 = 5;

/// So many errors condemn a version that fails most of its requests, without another one to compare it with.
const ERRORS_WITHOUT_BASELINE_MIN: u64 = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorRate {
    /// Those of an instance are counted when they arrive. Quick errors end before slow successes, so among the ended ones
    /// a new version would seem to fail more.
    pub requests: u64,
    /// See [`RequestResult::is_error`](crate::protocol::RequestResult::is_error).
    pub errors: u64,
    /// Requests whose client has left after a second or more without a response.
    #[serde(default)]
    pub abandoned: u64,
    /// Requests whose result is known.
    #[serde(default)]
    pub ended: u64,
}

#[expect(clippy::cast_precision_loss, reason = "counts stay far below 2^52")]
fn as_f64(count: u64) -> f64 {
    count as f64
}

impl ErrorRate {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests.saturating_add(other.requests),
            errors: self.errors.saturating_add(other.errors),
            abandoned: self.abandoned.saturating_add(other.abandoned),
            ended: self.ended.saturating_add(other.ended),
        }
    }

    /// Counts abandoned requests as errors.
    #[must_use]
    pub fn with_abandoned(self) -> Self {
        Self { errors: self.errors.saturating_add(self.abandoned), abandoned: 0, ..self }
    }

    /// Whether more than half of the requests have failed, and more than a few.
    pub fn mostly_fails(self) -> bool {
        self.errors >= ERRORS_WITHOUT_BASELINE_MIN && self.percent() > 50.0
    }

    /// 0 without requests.
    pub fn percent(self) -> f64 {
        as_f64(self.errors.min(self.requests)) * 100.0 / as_f64(self.requests.max(1))
    }

    /// Whether this rate is more than `points` percentage points above `baseline`, with enough requests on both sides
    /// that chance does not explain the difference (a likelihood-ratio test).
    pub fn is_clearly_above(self, baseline: Self, points: Scalar) -> bool {
        let ratio = self.log_likelihood() + baseline.log_likelihood() - self.plus(baseline).log_likelihood();
        self.errors >= ERRORS_MIN
            && self.percent() - baseline.percent() > points.to_f64()
            && ratio >= LOG_LIKELIHOOD_RATIO_MIN
    }

    /// Of these counts, under the rate that fits them best.
    fn log_likelihood(self) -> f64 {
        let errors = self.errors.min(self.requests);
        let outcomes = [errors, self.requests - errors].into_iter().filter(|count| *count > 0);
        outcomes.map(|count| as_f64(count) * (as_f64(count) / as_f64(self.requests)).ln()).sum()
    }
}

impl fmt::Display for ErrorRate {
    /// For example `3 of 470 requests (0.6 %)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = (self.percent() * 10.0).round() / 10.0;
        write!(f, "{} of {} requests ({percent} %)", self.errors, self.requests.max(self.errors))
    }
}

/// What an upgrade is judged by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VersionErrorRates {
    pub old: ErrorRate,
    pub new: ErrorRate,
}

impl VersionErrorRates {
    pub fn is_failure(&self, options: &RolloutOptions) -> bool {
        let (Self { old, new }, points) = (*self, options.max_error_percent());
        let is_old_unsuspected = old.errors < ERRORS_MIN && old.percent() <= 50.0;
        new.is_clearly_above(old, points)
            // Only in comparison, because clients give up long polls, too.
            || new.with_abandoned().is_clearly_above(old.with_abandoned(), points)
            || new.mostly_fails() && is_old_unsuspected && new.percent() - old.percent() > points.to_f64()
    }

    /// How many more requests to the new version must end before its canary phase may.
    pub fn missing_requests(&self, options: &RolloutOptions) -> u64 {
        u64::from(options.min_requests().unwrap_or(0)).saturating_sub(self.new.ended)
    }
}

impl fmt::Display for VersionErrorRates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { old, new } = self;
        if new.abandoned == 0 {
            return write!(f, "the new version failed {new}, the old one {old}");
        }
        let (old, new) = (old.with_abandoned(), new.with_abandoned());
        write!(
            f,
            "the new version failed {new}, the old one {old}, counting those that clients gave up waiting for"
        )
    }
}
