//! Decides which host names need a certificate, from whom, and when.
//!
//! Every host of an app first gets one from the cluster's authority, so that it is never without one. ACME then replaces it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::domain::{AppId, Timestamp, fingerprint};
use crate::state::ClusterState;
use crate::state::certificates::{OrderRow, OwnNames, StoredCertificate};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// After a burst of [`ORDER_BURST`], one order starts in this time. Let's Encrypt allows an account 300 in three hours.
const ORDER_INTERVAL: Duration = MINUTE;
const ORDER_BURST: u32 = 100;

/// First backoff after an attempt that ended before the validation. Doubles each time.
const BACKOFF_MIN: Duration = Duration::from_secs(2);

/// Top-level domains that are reserved, or that private networks use.
const PRIVATE_DOMAINS: [&str; 14] = [
    "alt",
    "arpa",
    "consul",
    "corp",
    "example",
    "home",
    "internal",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "onion",
    "test",
];

/// What a host name needs next. Steps are carried out in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Issue a certificate from the cluster's authority.
    Issue,
    /// Encrypt a key that was stored in the clear.
    Encrypt,
    /// Delete the certificate and the order of a name that no app has.
    Remove,
    /// Renewals come first, so that names whose validation fails cannot use up all orders.
    Order {
        is_first: bool,
        attempts: u32,
    },
    WaitUntil(Timestamp),
}

/// Why ACME cannot issue a certificate for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unorderable {
    Wildcard,
    NotPublic,
}

/// Only Let's Encrypt is known to refuse private names. Other servers are often there for just these.
pub fn why_unorderable(host: &str, directory: Option<&str>) -> Option<Unorderable> {
    let server = directory.map(|url| url.split('/').nth(2).unwrap_or_default());
    let is_private_server = server.is_some_and(|server| !server.ends_with(".letsencrypt.org"));
    let domain = host.rsplit('.').next().unwrap_or_default();
    let is_public = host.contains('.') && !PRIVATE_DOMAINS.contains(&domain);
    let is_name = domain.starts_with(|first: char| first.is_ascii_alphabetic()) && domain != "localhost";
    if !is_name || !is_public && !is_private_server {
        return Some(Unorderable::NotPublic);
    }
    host.starts_with('*').then_some(Unorderable::Wildcard)
}

/// A time in the window that the authority suggests (RFC 9773), the same for every leader. It is neither so early that one
/// order follows the other, nor so late that the certificate needs attention.
pub fn advised_renewal_time(
    certificate: &StoredCertificate,
    (start, end): (Timestamp, Timestamp),
) -> Timestamp {
    let lifetime = certificate.lifetime();
    let share = u32::try_from(fingerprint(&certificate.chain) % 1_000).unwrap_or_default();
    let chosen = start.plus(end.since(start) / 1_000 * share);
    chosen
        .min(certificate.not_after.minus(lifetime / 5))
        .max(certificate.stored_at.plus(HOUR.min(lifetime / 100)))
}

/// When a third of the lifetime is left. A certificate is kept for a third of its lifetime in any case, so that a clock
/// that is ahead does not cause one order after the other.
pub fn renewal_time(certificate: &StoredCertificate, now: Timestamp) -> Timestamp {
    let third = certificate.lifetime() / 3;
    let due = certificate.not_after.minus(third);
    if certificate.stored_at > now { due } else { due.max(certificate.stored_at.plus(third)) }
}

/// The wait after an attempt. Let's Encrypt allows a name five failed validations in an hour; this makes at most four.
pub fn backoff(order: &OrderRow, is_validation: bool) -> Duration {
    match order.validations {
        _ if !is_validation => {
            let doublings = order.attempts.saturating_sub(order.validations).saturating_sub(1);
            BACKOFF_MIN.saturating_mul(1 << doublings.min(12)).min(HOUR)
        }
        0 | 1 => MINUTE / 2,
        2 => 4 * MINUTE,
        3 => 15 * MINUTE,
        4..24 => HOUR,
        _ => 6 * HOUR,
    }
}

/// The new value of `Certificates::orders_paced_until` if an order starts now.
///
/// # Errors
/// The time at which the next order may start.
pub fn pace_order(paced_until: Timestamp, now: Timestamp) -> Result<Timestamp, Timestamp> {
    let burst = ORDER_INTERVAL * ORDER_BURST;
    // It is further ahead only after the clock was set back.
    let paced_until = if paced_until > now.plus(burst) { now } else { paced_until.max(now) };
    let until = paced_until.plus(ORDER_INTERVAL);
    if until <= now.plus(burst) { Ok(until) } else { Err(until.minus(burst)) }
}

/// Keeps the next step of each host name. The cost of an update depends on what has changed.
#[derive(Default)]
pub struct CertificatePlanner {
    state: ClusterState,
    now: Timestamp,
    can_encrypt: bool,
    own_names: OwnNames,
    /// The number of apps that have each host name.
    users: BTreeMap<String, usize>,
    /// By host name: [`StoredCertificate::stored_at`], and when the authority wants that certificate renewed.
    advised: BTreeMap<String, (Timestamp, Timestamp)>,
    /// Host names with new advice.
    newly_advised: BTreeSet<String>,
    steps: BTreeMap<String, Step>,
    queue: BTreeSet<(Step, String)>,
}

impl CertificatePlanner {
    /// Takes effect with the next update.
    pub fn advise(&mut self, host: &str, certificate: &StoredCertificate, window: (Timestamp, Timestamp)) {
        self.advised
            .insert(host.to_owned(), (certificate.stored_at, advised_renewal_time(certificate, window)));
        self.newly_advised.insert(host.to_owned());
    }

    pub fn update(&mut self, state: &ClusterState, now: Timestamp, can_encrypt: bool) {
        let earlier = std::mem::replace(&mut self.state, state.clone());
        let (stored, before) = (&state.certificates, &earlier.certificates);
        let mut changed = self.update_users(&earlier, state);
        changed.append(&mut self.newly_advised);
        changed.extend(stored.issued.keys_changed_since(&before.issued));
        changed.extend(stored.orders.keys_changed_since(&before.orders));
        let waiting = self.queue.range((Step::WaitUntil(Timestamp::from_millis(i64::MIN)), String::new())..);
        changed.extend(
            waiting.take_while(|(step, _)| *step <= Step::WaitUntil(now)).map(|(_, host)| host.clone()),
        );
        if state.have_own_names_changed(&earlier)
            || stored.directory != before.directory
            || can_encrypt != self.can_encrypt
            || now < self.now
        {
            self.own_names = OwnNames::of(state);
            changed.extend(self.steps.keys().cloned());
        }
        (self.now, self.can_encrypt) = (now, can_encrypt);
        for host in changed {
            if !stored.issued.contains(&host) {
                self.advised.remove(&host);
            }
            if let Some(step) = self.steps.remove(&host) {
                self.queue.remove(&(step, host.clone()));
            }
            if let Some(step) = self.next_step(&host) {
                self.steps.insert(host.clone(), step);
                self.queue.insert((step, host));
            }
        }
    }

    /// Returns the host names that apps have gained or lost.
    fn update_users(&mut self, earlier: &ClusterState, state: &ClusterState) -> BTreeSet<String> {
        let changes = state.apps.changes_since(&earlier.apps).into_iter();
        let redefined =
            changes.filter(|it| it.before.map(|row| row.version) != it.after.map(|row| row.version));
        let mut apps: BTreeSet<&AppId> = redefined.map(|change| change.key).collect();
        if state.certificates.scope != earlier.certificates.scope {
            apps.extend(state.apps.iter().map(|(app, _)| app));
        }
        let mut changed = BTreeSet::new();
        for app in apps {
            let (before, after) = (earlier.certificate_hosts(app), state.certificate_hosts(app));
            for host in before.symmetric_difference(&after) {
                let count = self.users.remove(host).unwrap_or(0);
                let count = if after.contains(host) { count + 1 } else { count.saturating_sub(1) };
                self.users.extend((count > 0).then(|| (host.clone(), count)));
                changed.insert(host.clone());
            }
        }
        changed
    }

    /// The steps that need no ACME server.
    pub fn local_steps(&self) -> impl Iterator<Item = (Step, &str)> {
        let steps = self.queue.iter().map(|(step, host)| (*step, host.as_str()));
        steps.take_while(|(step, _)| *step <= Step::Remove)
    }

    /// The names to order now, the most urgent first.
    pub fn due_orders(&self) -> impl Iterator<Item = &str> {
        let steps = self.queue.range((Step::Order { is_first: false, attempts: 0 }, String::new())..);
        steps.take_while(|(step, _)| matches!(step, Step::Order { .. })).map(|(_, host)| host.as_str())
    }

    pub fn next_check(&self) -> Option<Timestamp> {
        let mut waiting =
            self.queue.range((Step::WaitUntil(Timestamp::from_millis(i64::MIN)), String::new())..);
        waiting.next().and_then(|(step, _)| if let Step::WaitUntil(at) = step { Some(*at) } else { None })
    }

    fn next_step(&self, host: &str) -> Option<Step> {
        let (stored, now) = (&self.state.certificates, self.now);
        let (row, order) = (stored.issued.get(host), stored.orders.get(host));
        let at = |time: Timestamp, step: Step| if time <= now { step } else { Step::WaitUntil(time) };
        if row.is_some_and(|row| self.can_encrypt && row.certificate.key.is_clear()) {
            return Some(Step::Encrypt);
        }
        if !self.users.contains_key(host) {
            // Instances of earlier versions may still serve the name, and an app that gets it back needs no order.
            let expiry = row.map(|row| row.certificate.not_after);
            let end_of_backoff = order.map(|order| order.retry_at.max(order.updated_at.plus(HOUR)));
            return expiry.max(end_of_backoff).map(|time| at(time, Step::Remove));
        }
        let Some(row) = row.filter(|row| !self.state.has_lost_key_of(&row.certificate.key)) else {
            return Some(Step::Issue);
        };
        let certificate = &row.certificate;
        let is_ordered = stored.directory.is_some()
            && why_unorderable(host, stored.directory.as_deref()).is_none()
            && self.own_names.find_valid(host).is_none();
        let issue = match &row.directory {
            None if certificate.not_before > now => Some(Step::Issue),
            None => Some(at(renewal_time(certificate, now), Step::Issue)),
            // It stays even if it has expired: this master's clock may be wrong.
            Some(_) if is_ordered => None,
            Some(_) => Some(at(certificate.not_after, Step::Issue)),
        };
        let order = is_ordered.then(|| {
            let advised = self.advised.get(host).filter(|(stored_at, _)| *stored_at == certificate.stored_at);
            // An order that was asked for, or has begun, is repeated until it succeeds.
            let due = match order.filter(|order| order.updated_at <= now) {
                Some(order) => order.retry_at,
                None if row.directory != stored.directory => now,
                None => advised.map_or_else(|| renewal_time(certificate, now), |(_, at)| *at),
            };
            let attempts = order.map_or(0, |order| order.attempts);
            at(due, Step::Order { is_first: row.directory.is_none(), attempts })
        });
        issue.into_iter().chain(order).min()
    }
}
