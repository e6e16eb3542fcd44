//! The routes of Consul's API.

use axum::http::{Method, Uri};

use super::{acl_disabled, agent, catalog, kv, session};
use crate::route::Permission::{Deploy, View};
use crate::route::Scoping::{Handler, Open};
use crate::route::{BYTES, Resource, Route, Selection, Unmatched, Wildcard, find, route, unlisted};

const BLOCKING_QUERY: &str = "index wait stale";
const KEY_QUERY: &str = "raw recurse keys separator index wait stale";
const NODE_QUERY: &str = "node-meta index wait stale";
const SERVICE_QUERY: &str = "tag node-meta index wait stale";

const UNKNOWN: &str = "There is no such instance";
const CRITICAL: &str = "An instance is not healthy";

pub(super) const WILDCARDS: &[Wildcard] =
    &[Wildcard { prefix: "/v1/kv/", patterns: &["/v1/kv/", "/v1/kv/{*key}"], select: below_kv }];

pub(crate) fn all() -> Vec<Route> {
    vec![
        route("GET /v1/kv/{key}", View, kv::get, "Read a key, or all with this prefix")
            .scoped(Handler)
            .query(KEY_QUERY)
            .ok("Entries"),
        route("PUT /v1/kv/{key}", Deploy, kv::put, "Write a value")
            .scoped(Handler)
            .query("cas acquire release flags")
            .body(BYTES)
            .ok("Succeeded"),
        route("DELETE /v1/kv/{key}", Deploy, kv::delete, "Delete a key, or all with this prefix")
            .scoped(Handler)
            .query("recurse cas")
            .ok("Succeeded"),
        route("PUT /v1/txn", View, kv::transaction, "Read or change several keys together")
            .scoped(Handler)
            .body("Transaction")
            .ok("ConsulJson"),
        route("PUT /v1/session/create", Deploy, session::create, "Create a session, which can hold locks")
            .scoped(Handler)
            .body("NewSession")
            .ok("SessionId"),
        route("PUT /v1/session/renew/{session}", Deploy, session::renew, "Restart the TTL of a session")
            .scoped(Handler)
            .ok("Sessions"),
        route(
            "PUT /v1/session/destroy/{session}",
            Deploy,
            session::destroy,
            "End a session, and release its locks",
        )
        .scoped(Handler)
        .ok("Succeeded"),
        route("GET /v1/session/info/{session}", View, session::info, "Show a session")
            .scoped(Handler)
            .query(BLOCKING_QUERY)
            .ok("Sessions"),
        route("GET /v1/session/node/{node}", View, session::of_node, "List the sessions of a node")
            .scoped(Handler)
            .query(BLOCKING_QUERY)
            .ok("Sessions"),
        route("GET /v1/session/list", View, session::list, "List sessions")
            .scoped(Handler)
            .query(BLOCKING_QUERY)
            .ok("Sessions"),
        route("GET /v1/catalog/datacenters", View, catalog::datacenters, "List the names of datacenters")
            .ignoring_datacenter()
            .scoped(Open)
            .ok("ConsulJson"),
        route("GET /v1/catalog/services", View, catalog::services, "List services with their tags")
            .scoped(Handler)
            .query(NODE_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/catalog/service/{service}", View, catalog::service, "List instances")
            .scoped(Handler)
            .query(SERVICE_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/catalog/nodes", View, catalog::nodes, "List agents and masters")
            .scoped(Handler)
            .query(NODE_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/catalog/node/{node}", View, catalog::node, "List the services on a node")
            .scoped(Handler)
            .query(BLOCKING_QUERY)
            .ok("ConsulJson"),
        route(
            "GET /v1/catalog/node-services/{node}",
            View,
            catalog::node_services,
            "Show the services on a node as a list",
        )
        .scoped(Handler)
        .query(BLOCKING_QUERY)
        .ok("ConsulJson"),
        route("GET /v1/health/service/{service}", View, catalog::health, "List instances with their checks")
            .scoped(Handler)
            .query("passing tag node-meta index wait stale")
            .ok("ConsulJson"),
        route("GET /v1/health/checks/{service}", View, catalog::service_checks, "List checks of a service")
            .scoped(Handler)
            .query(NODE_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/health/node/{node}", View, catalog::node_checks, "List checks on a node")
            .scoped(Handler)
            .query(BLOCKING_QUERY)
            .ok("ConsulJson"),
        route("GET /v1/health/state/{state}", View, catalog::checks_in_state, "List checks in a state")
            .scoped(Handler)
            .query(NODE_QUERY)
            .ok("ConsulJson"),
        // `consul watch` asks for it first, with `dc`, also while that datacenter is unreachable.
        route("GET /v1/agent/self", View, agent::agent_self, "Show the master that answers")
            .ignoring_datacenter()
            .scoped(Handler)
            .ok("ConsulJson"),
        route("GET /v1/agent/members", View, agent::members, "List machines")
            .scoped(Handler)
            .ok("ConsulJson"),
        route("GET /v1/agent/services", View, agent::services, "List instances of all services")
            .scoped(Handler)
            .query("node")
            .ok("ConsulJson"),
        route("GET /v1/agent/service/{id}", View, agent::service, "Show an instance")
            .scoped(Handler)
            .ok("ConsulJson"),
        route("GET /v1/agent/checks", View, agent::checks, "List checks of all instances")
            .scoped(Handler)
            .query("node")
            .ok("ConsulJson"),
        route(
            "GET /v1/agent/health/service/name/{service}",
            View,
            agent::service_health,
            "Show the state of a service",
        )
        .scoped(Handler)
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
        .scoped(Handler)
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
        .scoped(Handler)
        .body("ConsulJson")
        .ok(""),
        route(
            "PUT /v1/agent/service/deregister/{id}",
            Deploy,
            agent::deregister,
            "Deregister a service; no effect",
        )
        .scoped(Handler)
        .ok(""),
        route(
            "PUT /v1/agent/check/{action}/{check}",
            Deploy,
            agent::update_check,
            "Update the status of a check; no effect",
        )
        .scoped(Open)
        .ok(""),
        route("GET /v1/status/leader", View, agent::leader, "Show the address of the leader")
            .scoped(Open)
            .ok("ConsulJson"),
        route("GET /v1/status/peers", View, agent::peers, "List the addresses of masters")
            .scoped(Handler)
            .ok("ConsulJson"),
        // These are always refused.
        unlisted("* /v1/acl/{*rest}", View, acl_disabled).scoped(Open),
        unlisted("PUT /v1/agent/check/register", Deploy, agent::refuse).scoped(Open),
        unlisted("PUT /v1/agent/maintenance", Deploy, agent::refuse_maintenance).scoped(Open),
        unlisted("PUT /v1/agent/service/maintenance/{id}", Deploy, agent::refuse_maintenance).scoped(Open),
        unlisted("PUT /v1/catalog/deregister", Deploy, agent::refuse).scoped(Open),
        unlisted("PUT /v1/catalog/register", Deploy, agent::refuse).scoped(Open),
    ]
}

/// The handlers decode the key, since they must reject one that is not UTF-8.
fn below_kv(routes: &[&'static Route], method: &Method, _: &Uri) -> Selection {
    Ok((find(routes, method, "/v1/kv/{key}").ok_or(Unmatched::Method)?, Resource::default()))
}
