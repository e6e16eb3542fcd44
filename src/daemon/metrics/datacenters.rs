//! The metrics of links to other datacenters.

use std::sync::Arc;

use crate::api::Links;
use crate::api_types::datacenters::DatacenterStatus;
use crate::domain::Timestamp;
use crate::service::ClusterService;
use crate::telemetry::{Source, metrics};

pub(in crate::daemon) fn source(links: Arc<Links>, service: Arc<ClusterService>) -> Source {
    Box::new(move |samples| {
        // No metric has the time of the last contact.
        for link in links.describe(&service, Timestamp::default()) {
            let labels = [link.name.as_str()];
            let is_reachable = link.status == DatacenterStatus::Reachable;
            samples.set_count(&metrics::DATACENTER_REACHABLE, &labels, u64::from(is_reachable));
            if let Some(millis) = link.round_trip_millis {
                samples.set(&metrics::DATACENTER_ROUND_TRIP, &labels, millis / 1e3);
            }
        }
    })
}
