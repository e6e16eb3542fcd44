//! Apps with their pending instances, and the agents of their other instances.

use std::collections::BTreeMap;

use super::search::{InstancesByAgent, Order, Search};
use crate::domain::{AppId, AppVersion, InstanceId, SpecVersion, Strategy, Timestamp};
use crate::scheduler::constraints::ConstraintSet;
use crate::scheduler::rank::AvoidedAgents;
use crate::scheduler::requirements::Requirements;
use crate::scheduler::scorer::Scorer;
use crate::state::{ClusterState, FailedStarts};

/// Sort key of a pending instance: time since which it is pending, and its id.
pub(super) type QueueKey = (Timestamp, InstanceId);

#[derive(Clone, Debug, Default)]
pub(super) struct App {
    /// `None` if the app does not exist.
    pub(super) version: Option<SpecVersion>,
    /// The first version with the current configuration.
    pub(super) config: SpecVersion,
    pub(super) priority: i32,
    failed_starts: Vec<FailedStarts>,
    /// When the backoff after failures ends: first for earlier configurations, then for the current configuration.
    backoffs_until: [Option<Timestamp>; 2],
    /// Instances of all versions.
    pub(super) instances: InstancesByAgent,
    pub(super) groups: BTreeMap<SpecVersion, PendingInstances>,
    /// Whether the app is in `PlacementIndex::changed`.
    pub(super) is_changed: bool,
}

impl App {
    pub(super) fn record(&mut self, state: &ClusterState, id: &AppId) {
        self.version = state.version_to_launch(id);
        let config = state.current(id).map(|current| current.last_config_change).unwrap_or_default();
        if std::mem::replace(&mut self.config, config) != config {
            // All indexed instances were created before this configuration.
            self.instances.values_mut().for_each(|instances| instances.current = 0);
        }
        self.priority = state.priority_of(id);
        self.failed_starts = state.failed_starts(id);
        let versions = [SpecVersion::default(), self.version.unwrap_or_default()];
        self.backoffs_until = versions.map(|version| Some(state.launch_delay(id, version)?.until()));
    }

    pub(super) fn backoff_until(&self, version: SpecVersion) -> Option<Timestamp> {
        let [old, current] = self.backoffs_until;
        if version < self.config { old } else { current }
    }

    /// Updates what the ranking of agents for `demand` takes from the app. If that has changed, its search starts again.
    pub(super) fn update_ranking(&self, demand: &mut Demand, now: Timestamp) {
        let is_current = demand.counts_from >= self.config;
        let avoided = AvoidedAgents::new(if is_current { self.failed_starts.as_slice() } else { &[] }, now);
        if demand.is_current != is_current || demand.avoided != avoided {
            (demand.is_current, demand.avoided, demand.search) = (is_current, avoided, None);
        }
    }

    /// Drops each [`Demand`] whose constraints count instances, so that the instances are counted again. Returns
    /// whether it dropped any.
    pub(super) fn drop_instance_counts(&mut self) -> bool {
        let mut dropped = false;
        for group in self.groups.values_mut() {
            if group.demand.take_if(|demand| demand.counts_instances()).is_some() {
                dropped = true;
            }
        }
        dropped
    }
}

/// Pending instances of one version of an app.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingInstances {
    /// Pending instances with the number of their next attempt.
    pub(super) pending: BTreeMap<QueueKey, u32>,
    /// The group's priority and key in the queue, and its number of pending instances when it was queued.
    pub(super) queued: Option<(i32, QueueKey, usize)>,
    /// `None` until instances are pending, and after changes that invalidate the demand.
    pub(super) demand: Option<Demand>,
}

/// Requirements of one instance of a version, and the order in which agents are tried.
#[derive(Clone, Debug)]
pub(super) struct Demand {
    pub(super) requirements: Requirements,
    /// For `Order::Scored`, the scorer has no instance counts; each new search adds them to a copy.
    pub(super) order: Order,
    /// The oldest version whose instances the constraints count.
    pub(super) counts_from: SpecVersion,
    /// Whether it is for the current configuration. Set by [`App::update_ranking`], as is `avoided`.
    pub(super) is_current: bool,
    pub(super) avoided: AvoidedAgents,
    /// The search of the last cycle, as long as it can continue.
    pub(super) search: Option<Search>,
}

impl Demand {
    pub(super) fn new(state: &ClusterState, app_version: &AppVersion, strategy: Strategy) -> Self {
        let constraints = ConstraintSet::of(state, app_version);
        Self {
            requirements: Requirements { constraints, ..Requirements::of_app(state, app_version) },
            order: match Scorer::of(&app_version.spec, strategy) {
                None => Order::Spread,
                Some(scorer) if !scorer.has_preferences() => Order::Packed,
                Some(scorer) => Order::Scored(scorer),
            },
            counts_from: app_version.last_config_change,
            is_current: true,
            avoided: AvoidedAgents::default(),
            search: None,
        }
    }

    /// Whether an app needs a firewall depends on its tasks and their agents. If that has changed, the search starts again.
    pub(super) fn update_capabilities(&mut self, state: &ClusterState, app_version: &AppVersion) {
        let needed = state.needed_capabilities(&app_version.app, &app_version.spec);
        if std::mem::replace(&mut self.requirements.capabilities, needed) != needed {
            self.search = None;
        }
    }

    pub(super) fn counts_instances(&self) -> bool {
        self.requirements.constraints.counts_instances()
    }

    /// Whether its constraints count instances of a version.
    pub(super) fn counts(&self, version: SpecVersion) -> bool {
        version >= self.counts_from && self.counts_instances()
    }

    /// Whether placements may swap their instances: constraints and ports do not distinguish them.
    pub(super) fn has_interchangeable_instances(&self) -> bool {
        self.requirements.constraints.is_empty() && self.requirements.ports.is_empty()
    }
}
