//! Routes for the proxy, and its reports.

use super::*;
use platformd_core::protocol::{Routes, RoutesApplied};

fn routes(term: u64, index: u64) -> Input {
    let fence = a_fence(term, index);
    Input::MessageReceived(FromMaster::Routes(Routes {
        fence,
        full: true,
        services: Vec::new(),
        removed: Vec::new(),
        ingress: Default::default(),
    }))
}

#[test]
fn passes_on_routes_of_current_leader_only() {
    let mut agent = TestAgent::new();
    agent.check(routes(5, 7), &["update routes 7"]);
    agent.check(routes(4, 99), &["disconnect"]);
    agent.check(routes(6, 8), &["save term 6", "update routes 8"]);
}

#[test]
fn reports_proxy_on_change_and_after_registration() {
    let mut agent = TestAgent::restarted(Vec::new(), "boot");
    agent.check(Input::ProxyReported(RoutesApplied::default()), &[]);
    assert_eq!(agent.register(), ["conditions []", "routes applied None"]);
    let applied = RoutesApplied { fence: Some(a_fence(5, 7)), ..RoutesApplied::default() };
    agent.check(Input::ProxyReported(applied), &["routes applied Some(7)"]);
    agent.input(Input::Disconnected);
    assert_eq!(agent.register(), ["conditions []", "routes applied Some(7)"]);
    assert_eq!(TestAgent::restarted(Vec::new(), "boot").register(), ["conditions []"], "without a proxy");
}

#[test]
fn accepts_its_removal_only_from_a_leader_with_a_current_state() {
    let mut agent = TestAgent::new();
    agent.check(routes(5, 7), &["update routes 7"]);
    agent.input(Input::Disconnected);
    for (term, index, is_accepted) in [(4, 99, false), (6, 6, false), (6, 8, true)] {
        let effects = agent.input(Input::AgentRemoved(a_fence(term, index)));
        assert_eq!(effects.iter().any(|it| it == "clear routes"), is_accepted, "{effects:?}");
    }
}
