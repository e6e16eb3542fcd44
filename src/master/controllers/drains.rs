//! Stops draining instances once no proxy sends them requests any more.
//!
//! Every proxy must have applied a routing table without the instance. Its open requests may then run until
//! `drainSeconds` after the start of the drain. Proxies of unreachable agents are ignored. The instance also keeps running
//! for the DNS TTL, because clients may have cached its address.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::leader_store::instant_of;
use super::{Controller, ControllerError, LeaderStore};
use crate::dispatcher::Proxies;
use platformd_base::env::injected_bugs;
use platformd_core::domain::{InstanceId, RunSpec};
use platformd_core::state::{Command, InstanceRow, Table, TaskDrain, TaskRow};

/// The default of `drainSeconds` for an app of a project that stops before it starts again. New clients wait meanwhile,
/// and the idle connections of a pool never end by themselves.
const WRITER_DRAIN_TIME: Duration = Duration::from_secs(3);

pub(super) struct Drains {
    store: LeaderStore,
    proxies: Arc<Proxies>,
    /// The instances from which `draining` was determined.
    instances: Table<InstanceId, InstanceRow>,
    draining: BTreeSet<InstanceId>,
    dns_ttl: Duration,
}

fn drain_of(row: &InstanceRow) -> Option<(&TaskRow, &TaskDrain)> {
    let task = row.task.as_ref().filter(|task| task.is_live())?;
    Some((task, task.drain.as_ref()?))
}

fn drain_time(spec: Option<&RunSpec>) -> Duration {
    let options = spec.map(|spec| spec.upgrade.options).unwrap_or_default();
    let is_awaited = spec.is_some_and(|spec| spec.is_on_project_network() && spec.is_exclusive_writer());
    if is_awaited { options.drain.unwrap_or(WRITER_DRAIN_TIME) } else { options.drain() }
}

impl Drains {
    pub(super) fn new(store: LeaderStore, proxies: Arc<Proxies>, dns_ttl: Duration) -> Self {
        Self { store, proxies, instances: Table::default(), draining: BTreeSet::new(), dns_ttl }
    }

    async fn stop_drained(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, now) = self.store.snapshot();
        for change in view.instances.changes_since(&self.instances) {
            if change.after.is_some_and(|row| drain_of(row).is_some()) {
                self.draining.insert(change.key.clone());
            } else {
                self.draining.remove(change.key);
            }
        }
        self.instances = view.instances.clone();
        if self.draining.is_empty() {
            return Ok(None);
        }
        let applied = self.proxies.applied_index(&view);
        let (mut drained, mut next_timeout) = (Vec::new(), None);
        for row in self.draining.iter().filter_map(|id| view.instances.get(id)) {
            let Some((task, drain)) = drain_of(row) else { continue };
            if drain.index > applied && !injected_bugs::skips_route_check() {
                continue; // The next report of a proxy wakes this controller.
            }
            let timeout = drain.since.plus(drain_time(view.app_version_of(row).map(|it| &it.spec)));
            let dns_expires_at = drain.since.plus(self.dns_ttl);
            let stops_at =
                if self.proxies.is_busy(&task.id) { timeout.max(dns_expires_at) } else { dns_expires_at };
            if stops_at <= now {
                drained.push((task.id.clone(), drain.index));
            } else {
                next_timeout = Some(next_timeout.map_or(stops_at, |other| stops_at.min(other)));
            }
        }
        if !drained.is_empty() {
            self.store.propose(vec![Command::StopDrained { tasks: drained }]).await?;
        }
        Ok(next_timeout.map(|timeout| instant_of(timeout, now)))
    }
}

impl Controller for Drains {
    fn name(&self) -> &'static str {
        "drains"
    }

    fn scans_everything(&self) -> bool {
        false
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.stop_drained())
    }
}
