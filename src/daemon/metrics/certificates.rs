//! The metric of the time until certificates of host names expire.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::domain::Timestamp;
use crate::env::Clock;
use crate::service::host_statuses;
use crate::store::StateStore;
use crate::telemetry::{Source, metrics};

const DAY_SECONDS: f64 = 86_400.0;

pub(in crate::daemon) fn source(store: Arc<dyn StateStore>, clock: Arc<dyn Clock>) -> Source {
    Box::new(move |samples| {
        let (state, now) = (store.snapshot(), Timestamp::from_millis(clock.now_millis()));
        if state.certificates.issued.is_empty() {
            return;
        }
        let hosts = host_statuses(&state, state.apps.iter().map(|(id, _)| id), now);
        let mut earliest = BTreeMap::new();
        for (source, certificate) in hosts.iter().filter_map(|host| host.served) {
            let at = earliest.entry(source.as_str()).or_insert(certificate.not_after);
            *at = certificate.not_after.min(*at);
        }
        for (source, at) in earliest {
            let seconds = at.since(now).as_secs_f64() - now.since(at).as_secs_f64();
            samples.set(&metrics::CERTIFICATE_EXPIRY, &[source], seconds / DAY_SECONDS);
        }
    })
}
