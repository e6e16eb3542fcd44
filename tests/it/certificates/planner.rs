//! When certificates are issued, ordered and deleted.

use platformd::planner::certificates::{
    CertificatePlanner, Step, Unorderable, backoff, pace_order, why_unorderable,
};
use platformd::state::certificates::OwnNames;
use platformd::testkit::{AppBuilder, TestCluster, an_app};

use super::*;

const HOST: &str = "shop.example.com";

fn app(id: &str, hosts: &str) -> AppBuilder {
    an_app(id).service_ports(&[10_000]).label("PLATFORMD_0_HOST", hosts)
}

#[derive(Default)]
struct Cluster {
    cluster: TestCluster,
    planner: CertificatePlanner,
}

impl Cluster {
    fn with_acme(hosts: &str) -> Self {
        let mut it = Self::default();
        it.cluster.put(&app("/shop", hosts));
        it.record(CertificateChange::SetDirectory(Some(DIRECTORY.to_owned())));
        it
    }

    fn record(&mut self, change: CertificateChange) {
        self.cluster.record(vec![Command::ChangeCertificates { changes: vec![change] }]);
    }

    /// Also checks that a new leader would do the same.
    fn due(&mut self, now: Timestamp) -> Vec<String> {
        let due = |planner: &mut CertificatePlanner| {
            planner.update(&self.cluster.state, now, false);
            let local = planner.local_steps().map(|(step, host)| format!("{step:?} {host}"));
            local.chain(planner.due_orders().map(|host| format!("Order {host}"))).collect::<Vec<_>>()
        };
        let steps = due(&mut self.planner);
        assert_eq!(steps, due(&mut CertificatePlanner::default()));
        steps
    }
}

#[test]
fn issues_then_orders_and_renews_with_a_third_left() {
    let mut it = Cluster::with_acme(HOST);
    assert_eq!(it.due(day(1)), ["Issue shop.example.com"]);
    it.record(issued(HOST, None, day(1)));
    assert_eq!(it.due(day(1)), ["Order shop.example.com"]);
    it.record(issued(HOST, Some(DIRECTORY), day(1)));
    assert!(it.due(day(60)).is_empty());
    assert_eq!(it.planner.next_check(), Some(day(61)));
    assert_eq!(it.due(day(61)), ["Order shop.example.com"]);
    it.record(order(
        HOST,
        OrderRow { attempts: 1, updated_at: day(61), retry_at: day(62), ..OrderRow::default() },
    ));
    assert!(it.due(day(61)).is_empty());
    assert_eq!(it.due(day(500)), ["Order shop.example.com"], "a clock that is ahead replaces nothing");
    assert!(it.due(day(2)).is_empty());

    it.record(CertificateChange::SetDirectory(Some("https://localhost/other".to_owned())));
    assert_eq!(it.due(day(2)), ["Order shop.example.com"]);
    it.record(CertificateChange::SetDirectory(None));
    assert!(it.due(day(90)).is_empty());
    assert_eq!(it.due(day(91)), ["Issue shop.example.com"]);
}

#[test]
fn orders_renewals_first_and_nothing_that_an_own_certificate_covers() {
    let mut it =
        Cluster::with_acme("a.example.com,b.example.com,c.d.example.com,*.example.org,web.localhost");
    for host in ["a.example.com", "c.d.example.com", "*.example.org", "web.localhost"] {
        it.record(issued(host, None, day(60)));
    }
    it.record(issued("b.example.com", Some(DIRECTORY), day(1)));
    assert_eq!(it.due(day(61)), ["Order b.example.com", "Order a.example.com", "Order c.d.example.com"]);
    it.record(own(&["*.example.com"], day(1)));
    assert_eq!(it.due(day(61)), ["Order c.d.example.com"]);
    for host in ["web", "10.0.0.1", "web.service.consul", "db.internal", "*.localhost"] {
        assert_eq!(why_unorderable(host, None), Some(Unorderable::NotPublic), "{host}");
    }
}

#[test]
fn keeps_certificate_of_removed_host_until_it_expires() {
    let mut it = Cluster::with_acme(HOST);
    let api = app("/api", "shop.example.com/api");
    it.cluster.put(&api);
    it.record(issued(HOST, Some(DIRECTORY), day(1)));
    assert!(it.due(day(1)).is_empty());
    it.cluster.remove(&api);
    assert_eq!(it.due(day(61)), ["Order shop.example.com"], "the other app still has it");
    it.cluster.put(&an_app("/shop"));
    assert!(it.due(day(90)).is_empty());
    assert_eq!(it.due(day(91)), ["Remove shop.example.com"]);
}

#[test]
fn issues_again_after_clock_is_set_back_and_encrypts_clear_keys() {
    let mut it = Cluster::with_acme("web.localhost");
    it.record(issued("web.localhost", None, day(400)));
    assert!(it.due(day(400)).is_empty());
    it.planner.update(&it.cluster.state, day(400), true);
    assert_eq!(it.planner.local_steps().collect::<Vec<_>>(), [(Step::Encrypt, "web.localhost")]);
    assert_eq!(it.due(day(1)), ["Issue web.localhost"]);
}

#[test]
fn issues_for_virtual_hosts_and_localhost_only_where_they_are_served() {
    let mut it = Cluster::default();
    let balanced = an_app("/lb").service_ports(&[10_001]).label("HAPROXY_GROUP", "external");
    it.cluster.put(&balanced.label("HAPROXY_0_VHOST", HOST));
    it.cluster.put(&an_app("/web").service_ports(&[10_002]));
    assert!(it.due(day(1)).is_empty());
    it.record(CertificateChange::SetScope(HostScope {
        has_localhost: true,
        groups: ["external".to_owned()].into(),
    }));
    assert_eq!(it.due(day(1)), ["Issue shop.example.com", "Issue web.localhost"]);
}

/// The largest number of `times`, which are sorted, within `window`.
fn peak(times: &[Timestamp], window: Duration) -> usize {
    let within =
        |(at, start): (usize, &Timestamp)| times[at..].partition_point(|time| *time <= start.plus(window));
    times.iter().enumerate().map(within).max().unwrap()
}

#[test]
fn stays_within_limits_of_lets_encrypt() {
    let hour = DAY / 24;
    let (mut now, mut failures) = (day(1), Vec::new());
    for validations in 1..100 {
        failures.push(now);
        now =
            now.plus(backoff(&OrderRow { attempts: validations, validations, ..OrderRow::default() }, true));
    }
    assert_eq!(peak(&failures, hour), 4);

    let (mut now, mut until, mut orders) = (day(1), Timestamp::default(), Vec::new());
    while orders.len() < 1_000 {
        match pace_order(until, now) {
            Ok(next) => {
                until = next;
                orders.push(now);
            }
            Err(later) => now = later,
        }
    }
    assert_eq!(peak(&orders, 3 * hour), 280);
    assert!(pace_order(day(400), day(1)).is_ok(), "the clock was set back");
    assert_eq!(backoff(&OrderRow { attempts: u32::MAX, ..OrderRow::default() }, false), hour);
}

#[test]
fn orders_private_names_except_from_lets_encrypt_and_takes_over_from_an_expired_certificate() {
    let public = Some("https://acme-v02.api.letsencrypt.org/directory");
    assert_eq!(why_unorderable("wiki.internal", public), Some(Unorderable::NotPublic));
    let mut it = Cluster::with_acme("wiki.internal");
    it.record(issued("wiki.internal", None, day(60)));
    assert_eq!(it.due(day(61)), ["Order wiki.internal"]);
    it.record(own(&["wiki.internal"], day(1)));
    assert!(it.due(day(61)).is_empty());
    it.cluster.state.now = day(92);
    assert_eq!(it.due(day(92)), ["Order wiki.internal"]);
    let served = |it: &Cluster| {
        let state = &it.cluster.state;
        OwnNames::of(state).find(state, "wiki.internal").map(str::to_owned)
    };
    assert_eq!(served(&it).as_deref(), Some("wiki.internal"));
    it.record(issued("wiki.internal", Some(DIRECTORY), day(92)));
    it.cluster.state.now = day(92);
    assert_eq!(served(&it), None);
    it.record(own(&["*.internal"], day(92)));
    it.cluster.state.now = day(92);
    assert_eq!(served(&it).as_deref(), Some("*.internal"));
}

#[test]
fn renews_when_the_authority_or_a_user_asks() {
    let mut it = Cluster::with_acme(HOST);
    it.record(issued(HOST, Some(DIRECTORY), day(1)));
    for (window, expected) in [((10, 12), day(10)..=day(12)), ((200, 300), day(73)..=day(73))] {
        it.planner.advise(HOST, &certificate(day(1)), (day(window.0), day(window.1)));
        it.planner.update(&it.cluster.state, day(2), false);
        assert!(expected.contains(&it.planner.next_check().unwrap()), "{window:?}");
    }
    it.record(order(HOST, OrderRow { updated_at: day(2), retry_at: day(2), ..OrderRow::default() }));
    assert_eq!(it.due(day(2)), ["Order shop.example.com"]);
}
