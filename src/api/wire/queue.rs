//! JSON of the launch queue.

use std::time::Duration;

use serde_json::{Value, json};

use super::offer::offer_json;
use platformd_core::domain::Timestamp;
use platformd_core::scheduler::Funnel;

/// An app with pending instances.
#[derive(Clone, Debug)]
pub struct QueueItem<'a> {
    /// From `wire::app::app_json` or `wire::pod::pod_json`.
    pub app: Value,
    pub is_pod: bool,
    /// Number of pending instances.
    pub count: usize,
    /// Time at which the oldest of them became pending.
    pub since: Timestamp,
    /// Time left before the next launch; zero when only resources are missing.
    pub backoff: Duration,
    /// Why the offers at `now` were declined. Earlier offers are not recorded.
    pub funnel: &'a Funnel,
    pub now: Timestamp,
    /// Whether to list the declined offers.
    pub with_offers: bool,
}

/// One entry of `GET /v2/queue`.
pub fn item_json(item: &QueueItem<'_>) -> Value {
    let funnel = item.funnel;
    let unused = funnel.processed.saturating_sub(funnel.suitable);
    let rejections: Value = funnel
        .summary
        .iter()
        .map(|line| json!({"reason": line.reason.as_str(), "declined": line.declined, "processed": line.processed}))
        .collect();
    let mut summary = json!({
        "processedOffersCount": funnel.processed,
        "unusedOffersCount": unused,
        "rejectSummaryLastOffers": rejections,
        "rejectSummaryLaunchAttempt": rejections,
    });
    if let Some(summary) = summary.as_object_mut().filter(|_| unused > 0) {
        summary.insert("lastUnusedOfferAt".to_owned(), json!(item.now.to_string()));
    }
    let mut body = json!({
        "count": item.count,
        "delay": {
            // Rounded up, so that the backoff is over for a client that waits this long.
            "timeLeftSeconds": u64::try_from(item.backoff.as_millis().div_ceil(1000)).unwrap_or(u64::MAX),
            "overdue": item.backoff.is_zero(),
        },
        "since": item.since.to_string(),
        "processedOffersSummary": summary,
    });
    if let Some(body) = body.as_object_mut() {
        body.insert(if item.is_pod { "pod" } else { "app" }.to_owned(), item.app.clone());
    }
    if let Some(body) = body.as_object_mut().filter(|_| item.with_offers) {
        body.insert("lastUnusedOffers".to_owned(), unused_offers_json(funnel, item.now));
    }
    body
}

fn unused_offers_json(funnel: &Funnel, now: Timestamp) -> Value {
    let unused = funnel.unused.iter().map(|unused| {
        json!({
            "offer": offer_json(&unused.offer),
            "reason": [unused.reason.as_str()],
            "timestamp": now.to_string(),
        })
    });
    unused.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::scheduler::{IneligibleAgents, funnel};
    use platformd_core::testkit::{TestCluster, an_agent, an_app};

    #[track_caller]
    fn check(backoff: Duration, expected_delay: &Value) {
        let mut cluster = TestCluster::default();
        cluster.record(vec![an_agent("a1").cpus(1.0).register(), an_agent("a2").mem(1.0).register()]);
        let app = an_app("/web").cpus(2.0).mem(64.0);
        cluster.put(&app);
        let funnel = funnel(&cluster.state, &app.id(), &IneligibleAgents::new(), 0).unwrap();
        let item = QueueItem {
            app: json!({"id": "/web"}),
            is_pod: false,
            count: 2,
            since: Timestamp::from_millis(0),
            backoff,
            funnel: &funnel,
            now: Timestamp::from_millis(1_500),
            with_offers: false,
        };
        let declined = [0, 0, 0, 0, 1, 1, 0, 0, 0, 0];
        let processed = [2, 2, 2, 2, 2, 1, 0, 0, 0, 0];
        let reasons = platformd_core::scheduler::RejectionReason::ALL.iter().zip(declined).zip(processed);
        let rejections: Value = reasons
            .map(|((reason, declined), processed)| {
                json!({"reason": reason.as_str(), "declined": declined, "processed": processed})
            })
            .collect();
        let expected = json!({
            "count": 2,
            "delay": expected_delay,
            "since": "1970-01-01T00:00:00.000Z",
            "processedOffersSummary": {
                "processedOffersCount": 2,
                "unusedOffersCount": 2,
                "rejectSummaryLastOffers": rejections,
                "rejectSummaryLaunchAttempt": rejections,
                "lastUnusedOfferAt": "1970-01-01T00:00:01.500Z",
            },
            "app": {"id": "/web"},
        });
        assert_eq!(item_json(&item), expected);
    }

    #[test]
    fn encodes_queue_item_with_all_reasons_and_backoff() {
        check(Duration::ZERO, &json!({"timeLeftSeconds": 0, "overdue": true}));
        check(Duration::from_millis(1200), &json!({"timeLeftSeconds": 2, "overdue": false}));
    }
}
