//! The share of requests that fail, and whether one version fails more of them than another.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{RolloutOptions, Scalar};

/// Logarithm of how much better two error rates must explain the counts than one rate does. Chance reaches it in about one
/// of two million comparisons, which leaves room for a comparison every second.
const LOG_LIKELIHOOD_RATIO_MIN: f64 = 12.0;

/// Fewer errors prove nothing, since one client that retries can cause them.
pub const ERRORS_MIN: u64 = 5;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorRate {
    /// Including `errors`.
    pub requests: u64,
    /// Responses with status 5xx, and requests without a response.
    pub errors: u64,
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
        }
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
        write!(f, "{} of {} requests ({percent} %)", self.errors, self.requests)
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
        self.new.is_clearly_above(self.old, options.max_error_percent())
    }
}

impl fmt::Display for VersionErrorRates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the new version failed {}, the old one {}", self.new, self.old)
    }
}
