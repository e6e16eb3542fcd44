//! Apps whose instances all run on one agent.

use platformd::domain::{Preferences, Strategy};
use platformd::scheduler::IneligibleAgents;
use platformd::testkit::{AppBuilder, an_app};
use platformd::what_if::{MoveLimits, Simulation, rebalance};

use super::*;

/// `a2` joins after `app` has started on `a1`.
fn skewed(app: &AppBuilder) -> TestCluster {
    let mut cluster = cluster(1);
    cluster.deploy(app);
    cluster.settle();
    cluster.register("a2");
    cluster
}

#[test]
fn upgrade_spreads_instances() {
    let web = an_app("/web").instances(2);
    for app in [web.clone(), web.clone().upgrade(1.0, 0.5), web.spread("hostname", 50, &[])] {
        let mut cluster = skewed(&app);
        assert_eq!(by_agent(&cluster, "/web"), [2, 0]);
        cluster.deploy(&app.cmd("new"));
        cluster.settle();
        assert_eq!(by_agent(&cluster, "/web"), [1, 1]);
    }
}

#[test]
fn rebalance_spreads_instances_unless_they_belong_together() {
    let web = an_app("/web").instances(4);
    let binpack = Preferences { strategy: Some(Strategy::Binpack), ..Preferences::default() };
    for (app, expected) in [
        (web.clone(), [2, 2]),
        (web.clone().preferences(binpack), [4, 0]),
        (web.constraint("hostname", "CLUSTER", None), [4, 0]),
    ] {
        let mut cluster = skewed(&app);
        for is_first in [true, false] {
            let simulation = Simulation::start(&cluster.state, IneligibleAgents::new(), cluster.now());
            let plan = rebalance(simulation, MoveLimits { total: 10, per_app: 4 }, &mut || true);
            assert!(plan.blocked.is_empty() && (is_first || plan.moves.is_empty()), "{plan:?}");
            let instances = plan.moves.into_iter().map(|it| (it.instance, it.reason)).collect();
            cluster.record(vec![Command::RelocateInstances { instances }]);
            cluster.settle();
            assert_eq!(by_agent(&cluster, "/web"), expected);
        }
    }
}
