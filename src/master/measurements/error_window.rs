//! Requests and errors of the recent past, with their times.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use platformd_core::domain::ErrorRate;

/// Reports are merged into at most so many buckets per window.
const BUCKETS_MAX: u32 = 600;

/// Oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct ErrorWindow(VecDeque<(Instant, ErrorRate)>);

impl ErrorWindow {
    /// Also drops what is older than `length`.
    pub(super) fn add(&mut self, rate: ErrorRate, length: Duration, now: Instant) {
        match self.0.back_mut() {
            Some((at, sum)) if now.duration_since(*at) < length / BUCKETS_MAX => *sum = sum.plus(rate),
            _ => self.0.push_back((now, rate)),
        }
        while self.0.front().is_some_and(|(at, _)| now.duration_since(*at) >= length) {
            self.0.pop_front();
        }
    }

    /// Of the buckets whose age is within `ages`.
    pub(super) fn sum(&self, ages: Range<Duration>, now: Instant) -> ErrorRate {
        let newest_first = self.0.iter().rev().map(|(at, rate)| (now.duration_since(*at), *rate));
        let within =
            newest_first.take_while(|(age, _)| *age < ages.end).filter(|(age, _)| *age >= ages.start);
        within.fold(ErrorRate::default(), |sum, (_, rate)| sum.plus(rate))
    }

    /// Of the time `length` before the latest request.
    pub(super) fn sum_of_last(&self, length: Duration) -> ErrorRate {
        self.0.back().map(|(latest, _)| self.sum(Duration::ZERO..length, *latest)).unwrap_or_default()
    }
}
