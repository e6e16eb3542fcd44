//! Which apps have a host name. Derived from the current versions of all apps.

use std::collections::{BTreeMap, BTreeSet};

use super::index::Index;
use super::{AppChange, ClusterState};
use crate::domain::{AppId, HostRoute, Level, PortHost};

/// The domain, the label before it, and the path. So the names that a wildcard covers follow each other.
type Key = (String, String, String);

fn key(route: &HostRoute) -> Key {
    let (label, domain) = route.host.split_once('.').unwrap_or((&route.host, ""));
    (domain.to_owned(), label.to_owned(), route.path.clone())
}

/// An app with [`PortHost::is_virtual_host`] and [`PortHost::level`].
type User = (AppId, bool, Level);

fn user(app: &AppId, host: &PortHost) -> User {
    (app.clone(), host.is_virtual_host, host.level)
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct HostIndex(Index<Key, User>);

impl HostIndex {
    /// Reads every app.
    pub(super) fn of(state: &ClusterState) -> Self {
        let apps = state.apps.values().filter_map(|row| Some((&row.id, state.current(&row.id)?)));
        let pairs = apps.flat_map(|(app, current)| {
            let hosts = current.spec.port_hosts().into_iter();
            hosts.map(|host| (key(&host.route), user(app, &host)))
        });
        Self(Index::of(pairs.collect()))
    }

    /// Replaces the hosts of one app.
    pub(super) fn replace(&mut self, app: &AppId, old: &[PortHost], new: &[PortHost]) {
        if old != new {
            old.iter().for_each(|host| self.0.remove(&key(&host.route), &user(app, host)));
            new.iter().for_each(|host| self.0.insert(&key(&host.route), user(app, host)));
        }
    }
}

/// `app` adds a route that another app has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostConflict {
    pub route: HostRoute,
    pub app: AppId,
    pub used_by: AppId,
}

impl ClusterState {
    /// Apps with exactly this host and path, in id order.
    pub fn apps_with_route(&self, route: &HostRoute) -> impl Iterator<Item = &AppId> {
        self.hosts.0.get(&key(route)).iter().map(|(app, ..)| app)
    }

    /// Apps that have the host of `route` with any path, a wildcard that covers it, or a name that it covers.
    pub fn apps_sharing_host(&self, route: &HostRoute) -> Vec<&AppId> {
        let (domain, label, _) = key(route);
        let with_label = |label: Option<&str>| {
            let start = (domain.clone(), label.unwrap_or_default().to_owned(), String::new());
            let rows = self.hosts.0.range_from(&start);
            let rows =
                rows.take_while(|(key, _)| key.0 == domain && label.is_none_or(|label| key.1 == label));
            rows.flat_map(|(_, apps)| apps).map(|(app, ..)| app).collect::<Vec<_>>()
        };
        if label == "*" {
            with_label(None)
        } else {
            [with_label(Some(&label)), with_label(Some("*"))].concat()
        }
    }

    /// May be true although the hosts are the same.
    pub fn has_other_hosts_than(&self, old: &Self) -> bool {
        self.hosts.0.has_changed_since(&old.hosts.0)
    }

    /// The routes that `change` gives its app, and that the app does not have now.
    pub fn added_hosts(&self, change: &AppChange) -> Vec<PortHost> {
        let mut hosts = change.content.as_ref().map(|it| it.spec.port_hosts()).unwrap_or_default();
        hosts.retain(|host| {
            let is_own = |(app, is_virtual, level): &User| {
                *app == change.app && *is_virtual == host.is_virtual_host && self.has_routes_of(*level)
            };
            self.has_routes_of(host.level) && !self.hosts.0.get(&key(&host.route)).iter().any(is_own)
        });
        hosts
    }

    /// Routes of a later level do not count, so that `apply` decides as in earlier releases.
    pub(super) fn has_routes_of(&self, level: Level) -> bool {
        level <= self.level.max(Level::INGRESS)
    }

    /// The first route that `changes` add although another app has it afterwards. As in marathon-lb, apps may share a
    /// virtual host with each other.
    pub fn host_conflict(&self, changes: &[AppChange]) -> Option<HostConflict> {
        if self.level < Level::INGRESS {
            return None;
        }
        let added =
            changes.iter().flat_map(|it| self.added_hosts(it).into_iter().map(|host| (&it.app, host)));
        let added: Vec<(&AppId, PortHost)> = added.collect();
        if added.is_empty() {
            return None;
        }
        let changed: BTreeSet<&AppId> = changes.iter().map(|change| &change.app).collect();
        let mut requested: BTreeMap<Key, Vec<(&AppId, bool)>> = BTreeMap::new();
        for change in changes {
            let hosts = change.content.iter().flat_map(|it| it.spec.port_hosts());
            for host in hosts.filter(|host| self.has_routes_of(host.level)) {
                requested.entry(key(&host.route)).or_default().push((&change.app, host.is_virtual_host));
            }
        }
        added.into_iter().find_map(|(app, host)| {
            let key = key(&host.route);
            let stored = self.hosts.0.get(&key).iter().filter(|(.., level)| self.has_routes_of(*level));
            let stored = stored.map(|(app, is_virtual, _)| (app, *is_virtual));
            let stored = stored.filter(|(other, _)| !changed.contains(other));
            let mut users = stored.chain(requested.get(&key).into_iter().flatten().copied());
            let (used_by, _) =
                users.find(|(other, is_virtual)| *other != app && !(*is_virtual && host.is_virtual_host))?;
            Some(HostConflict { route: host.route.clone(), app: app.clone(), used_by: used_by.clone() })
        })
    }
}
