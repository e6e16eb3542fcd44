//! The routes of Consul's API.

use axum::http::{Method, Uri};

use super::{acl_disabled, agent, catalog, kv, session};
use crate::api::route::Permission::{Deploy, View};
use crate::api::route::{BYTES, Route, route, unlisted};
use crate::api::router::{Resource, Selection, Unmatched, Wildcard, find};

const BLOCKING_QUERY: &str = "index wait stale";
const KEY_QUERY: &str = "raw recurse keys separator index wait stale";
const NODE_QUERY: &str = "node-meta index wait stale";
const SERVICE_QUERY: &str = "tag node-meta index wait stale";

const UNKNOWN: &str = "There is no such instance";
const CRITICAL: &str = "An instance is not healthy";

pub(in crate::api) const WILDCARDS: &[Wildcard] =
    &[Wildcard { prefix: "/v1/kv/", patterns: &["/v1/kv/", "/v1/kv/{*key}"], select: below_kv }];

pub(in crate::api) fn all() -> Vec<Route> {
    vec![
        route("GET /v1/kv/{key}", View, kv::get, "Read a key, or all with this prefix")
            .query(KEY_QUERY)
            .ok("Entries"),
        route("PUT /v1/kv/{key}", Deploy, kv::put, "Write a value")
            .query("cas acquire release flags")
            .body(BYTES)
            .ok("Succeeded"),
        route("DELETE /v1/kv/{key}", Deploy, kv::delete, "Delete a key, or all with this prefix")
            .query("recurse cas")
            .ok("Succeeded"),
        route("PUT /v1/txn", Deploy, kv::transaction, "Change several keys together")
            .body("Transaction")
            .ok("ConsulJson"),
        route("PUT /v1/session/create", Deploy, session::create, "Create a session, which can hold locks")
            .body("NewSession")
            .ok("SessionId"),
        route("PUT /v1/session/renew/{session}", Deploy, session::renew, "Restart the TTL of a session")
            .ok("Sessions"),
        route(
            "PUT /v1/session/destroy/{session}",
            Deploy,
            session::destroy,
            "End a session, and release its locks",
        )
        .ok("Succeeded"),
        route("GET /v1/session/info/{session}", View, session::info, "Show a session")
            .query(BLOCKING_QUERY)
            .ok("Sessions"),
        route("GET /v1/session/node/{node}", View, session::of_node, "List the sessions of a node")
            .query(BLOCKING_QUERY)
            .ok("Sessions"),
        route("GET /v1/session/list", View, session::list, "List sessions")
            .query(BLOCKING_QUERY)
            .ok("Sessions"),
        route("GET /v1/catalog/datacenters", View, catalog::datacenters, "Show the name of the datacenter")
            .ok("ConsulJson"),
        route("GET /v1/catalog/services", View, catalog::services, "List services with their tags")
            .query(NODE_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/catalog/service/{service}", View, catalog::service, "List instances")
            .query(SERVICE_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/catalog/nodes", View, catalog::nodes, "List agents and masters")
            .query(NODE_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/catalog/node/{node}", View, catalog::node, "List the services on a node")
            .query(BLOCKING_QUERY)
            .ok("ConsulJson"),
        route(
            "GET /v1/catalog/node-services/{node}",
            View,
            catalog::node_services,
            "Show the services on a node as a list",
        )
        .query(BLOCKING_QUERY)
        .ok("ConsulJson"),
        route("GET /v1/health/service/{service}", View, catalog::health, "List instances with their checks")
            .query("passing tag node-meta index wait stale")
            .ok("ConsulJson"),
        route("GET /v1/health/checks/{service}", View, catalog::service_checks, "List checks of a service")
            .query(NODE_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/health/node/{node}", View, catalog::node_checks, "List checks on a node")
            .query(BLOCKING_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/health/state/{state}", View, catalog::checks_in_state, "List checks in a state")
            .query(NODE_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/agent/self", View, agent::agent_self, "Show the master that answers").ok("ConsulJson"),
        route("GET /v1/agent/members", View, agent::members, "List machines").ok("ConsulJson"),
        route("GET /v1/agent/services", View, agent::services, "List instances of all services")
            .query("node")
            .ok("ConsulJson"),
        route("GET /v1/agent/service/{id}", View, agent::service, "Show an instance").ok("ConsulJson"),
        route("GET /v1/agent/checks", View, agent::checks, "List checks of all instances")
            .query("node")
            .ok("ConsulJson"),
        route(
            "GET /v1/agent/health/service/name/{service}",
            View,
            agent::service_health,
            "Show the state of a service",
        )
        .query("format")
        .ok("ConsulJson")
        .or(404, UNKNOWN, "ConsulJson")
        .or(503, CRITICAL, "ConsulJson"),
        route(
            "GET /v1/agent/health/service/id/{id}",
            View,
            agent::instance_health,
            "Show the state of an instance",
        )
        .query("format")
        .ok("ConsulJson")
        .or(404, UNKNOWN, "ConsulJson")
        .or(503, CRITICAL, "ConsulJson"),
        route(
            "PUT /v1/agent/service/register",
            Deploy,
            agent::register,
            "Register a service; no effect, and only for tasks that platformd runs",
        )
        .body("ConsulJson")
        .ok(""),
        route(
            "PUT /v1/agent/service/deregister/{id}",
            Deploy,
            agent::deregister,
            "Deregister a service; no effect",
        )
        .ok(""),
        route(
            "PUT /v1/agent/check/{action}/{check}",
            Deploy,
            agent::update_check,
            "Update the status of a check; no effect",
        )
        .ok(""),
        route("GET /v1/status/leader", View, agent::leader, "Show the address of the leader")
            .ok("ConsulJson"),
        route("GET /v1/status/peers", View, agent::peers, "List the addresses of masters").ok("ConsulJson"),
        // These are always refused.
        unlisted("* /v1/acl/{*rest}", View, acl_disabled),
        unlisted("PUT /v1/agent/check/register", Deploy, agent::refuse),
        unlisted("PUT /v1/agent/maintenance", Deploy, agent::refuse_maintenance),
        unlisted("PUT /v1/agent/service/maintenance/{id}", Deploy, agent::refuse_maintenance),
        unlisted("PUT /v1/catalog/deregister", Deploy, agent::refuse),
        unlisted("PUT /v1/catalog/register", Deploy, agent::refuse),
    ]
}

/// The handlers decode the key, since they must reject one that is not UTF-8.
fn below_kv(routes: &[&'static Route], method: &Method, _: &Uri) -> Selection {
    Ok((find(routes, method, "/v1/kv/{key}").ok_or(Unmatched::Method)?, Resource::default()))
}
