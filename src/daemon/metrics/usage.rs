//! Metrics by app from what agents and proxies have measured. Only the leader has them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::apps::{APPS_MAX, OTHER};
use crate::domain::AppId;
use crate::measurements::{AppTotals, Measurements};
use crate::state::ClusterState;
use crate::store::StateStore;
use crate::telemetry::{SampledHistogram, Samples, Source, metrics};

pub(in crate::daemon) fn source(store: Arc<dyn StateStore>, measurements: Arc<Measurements>) -> Source {
    let others = Mutex::new(OtherApps::default());
    Box::new(move |samples| {
        if store.leadership().borrow().is_leader {
            let mut others = others.lock();
            sample(&store.snapshot(), measurements.totals(), &mut others, samples);
        }
    })
}

/// The sum of the apps without their own series. It keeps what apps have added that are no longer among them.
#[derive(Default)]
struct OtherApps {
    sum: AppTotals,
    /// Their totals at the previous scrape.
    counted: BTreeMap<AppId, AppTotals>,
}

impl OtherApps {
    fn update(&mut self, apps: BTreeMap<AppId, AppTotals>) {
        let sum = &mut self.sum;
        sum.memory_bytes = 0;
        for (app, totals) in &apps {
            let before = self.counted.get(app).copied().unwrap_or_default();
            sum.cpu_micros += totals.cpu_micros.saturating_sub(before.cpu_micros);
            sum.throttled_micros += totals.throttled_micros.saturating_sub(before.throttled_micros);
            sum.memory_bytes += totals.memory_bytes;
            let mut requests = totals.requests;
            requests.combine(&before.requests, u64::saturating_sub);
            sum.requests.add(&requests);
        }
        self.counted = apps;
    }
}

fn sample(
    state: &ClusterState,
    mut totals: BTreeMap<AppId, AppTotals>,
    others: &mut OtherApps,
    samples: &mut Samples,
) {
    let oldest_first: BTreeSet<_> = state.apps.values().map(|row| (row.created, &row.id)).collect();
    for (_, app) in oldest_first.into_iter().take(APPS_MAX) {
        let has_requests = state.current(app).is_some_and(|it| it.spec.has_counted_requests());
        set(app.as_str(), &totals.remove(app).unwrap_or_default(), has_requests, samples);
    }
    totals.retain(|app, _| state.apps.contains(app));
    others.update(totals);
    if state.apps.len() > APPS_MAX {
        set(OTHER, &others.sum, true, samples);
    }
}

fn set(app: &str, totals: &AppTotals, has_requests: bool, samples: &mut Samples) {
    let seconds = |micros| Duration::from_micros(micros).as_secs_f64();
    samples.set(&metrics::APP_CPU, &[app], seconds(totals.cpu_micros));
    samples.set(&metrics::APP_THROTTLED, &[app], seconds(totals.throttled_micros));
    samples.set_count(&metrics::APP_MEMORY, &[app], totals.memory_bytes);
    if has_requests {
        for (result, count) in totals.requests.by_result() {
            samples.set_count(&metrics::APP_REQUESTS, &[app, result.as_str()], count);
        }
        let times = totals.requests.histogram();
        let histogram = SampledHistogram::of_micros(&times.buckets, times.beyond, times.sum_micros);
        samples.set_labelled_histogram(&metrics::APP_DURATION, &[app], histogram);
    }
}
