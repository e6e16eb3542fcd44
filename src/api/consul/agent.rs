//! `/v1/agent` and `/v1/status`: this master as Consul's local agent.

use std::collections::BTreeSet;

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value, json};

use super::body::{Object, read_json};
use super::error::{ConsulError, ConsulResult};
use super::query::json_response;
use super::records::{self, NodeRecord, ServiceRecord};
use crate::access::Admitted;
use crate::context::Context;
use crate::extract::Query;
use platformd_base::store::View;
use platformd_core::endpoints::Catalog;
use platformd_core::protocol::EndpointStatus;
use platformd_core::state::ClusterState;
use platformd_master::service::Caller;

/// The reported Consul version, which clients use to detect features. This API is a subset of that version's API.
const CONSUL_VERSION: &str = "1.7.0";

/// Consul's port for gossip and for servers, which clients only display.
const MEMBER_PORT: u16 = 8301;

/// The error that Consul returns if its operator has disabled registrations.
const REGISTRATION_BLOCKED: &str = "Endpoint is blocked by agent configuration: platformd registers services itself; \
                                    set the labels of the app";

/// This master's copy of the state, with the services that the caller may see.
async fn read(context: &Context, caller: &Caller) -> Result<(std::sync::Arc<Catalog>, View), ConsulError> {
    let view = context.read(/* stale */ true).await?;
    Ok((context.catalog.at(&view).within(caller.access.scope.as_ref()), view))
}

/// `GET /v1/agent/self`
pub(super) async fn agent_self(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> ConsulResult {
    let (catalog, view) = read(&context, &caller).await?;
    let node = records::master_node(context.local_master.node, &catalog, &view);
    let config = json!({
        "Datacenter": catalog.datacenter(),
        "NodeName": node.as_ref().map_or(context.local_master.http.as_str(), |node| node.name.as_str()),
        "NodeID": node.as_ref().map_or("", |node| node.id.as_str()),
        "Revision": "",
        "Server": true,
        "Version": CONSUL_VERSION,
    });
    let member = node.map(|node| member_json(&node, true));
    let leadership = context.leadership();
    // All values are strings, as in Consul.
    let consul = json!({
        "acl": "disabled",
        "bootstrap": "false",
        "known_datacenters": (view.datacenters.links().len() + 1).to_string(),
        "leader": leadership.is_leader.to_string(),
        "leader_addr": leadership.leader.map(|leader| leader.cluster).unwrap_or_default(),
        "server": "true",
    });
    let value = json!({
        "Config": config,
        "DebugConfig": {},
        "Coord": {},
        "Member": member,
        "Stats": { "consul": consul },
        "Meta": {},
    });
    Ok(json_response(&query, &value))
}

fn member_json(node: &NodeRecord, is_master: bool) -> Value {
    json!({
        "Name": node.name,
        "Addr": node.address,
        "Port": MEMBER_PORT,
        "Tags": {
            "dc": node.datacenter,
            "id": node.id,
            "role": if is_master { "consul" } else { "node" },
            "build": CONSUL_VERSION,
            "vsn": "2",
        },
        // 1 is alive, 4 is failed.
        "Status": if node.status().is_passing() { 1 } else { 4 },
        "ProtocolMin": 1,
        "ProtocolMax": 5,
        "ProtocolCur": 2,
        "DelegateMin": 2,
        "DelegateMax": 5,
        "DelegateCur": 4,
    })
}

/// `GET /v1/agent/members`
pub(super) async fn members(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> ConsulResult {
    let (catalog, view) = read(&context, &caller).await?;
    let masters = records::service(records::CONSUL, &catalog, &view);
    let masters: BTreeSet<&str> = masters.iter().map(|master| master.node.id.as_str()).collect();
    let nodes = records::nodes(&catalog, &view);
    let members = nodes.iter().map(|node| member_json(node, masters.contains(node.id.as_str())));
    Ok(json_response(&query, &members.collect::<Vec<_>>()))
}

/// All instances, or those on the node in the parameter `node`.
fn local_services(query: &Query, catalog: &Catalog, state: &ClusterState) -> Vec<ServiceRecord> {
    match query.get("node") {
        Some(node) => records::services_on(node, catalog, state),
        None => records::all_services(catalog, state),
    }
}

/// `GET /v1/agent/services`
pub(super) async fn services(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> ConsulResult {
    let (catalog, view) = read(&context, &caller).await?;
    let services = local_services(&query, &catalog, &view).into_iter();
    let services: Map<String, Value> =
        services.map(|record| (record.id.clone(), record.service_json())).collect();
    Ok(json_response(&query, &services))
}

/// `GET /v1/agent/service/ID`
pub(super) async fn service(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(id): Path<String>,
    query: Query,
) -> ConsulResult {
    let (catalog, view) = read(&context, &caller).await?;
    let unknown = || ConsulError::new(StatusCode::NOT_FOUND, format!("unknown service ID: {id}"));
    Ok(json_response(&query, &find_instance(&id, &catalog, &view).ok_or_else(unknown)?.service_json()))
}

/// `GET /v1/agent/checks`
pub(super) async fn checks(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> ConsulResult {
    let (catalog, view) = read(&context, &caller).await?;
    let services = local_services(&query, &catalog, &view).into_iter();
    let checks: Map<String, Value> =
        services.map(|record| (record.check_id(), record.check_json())).collect();
    Ok(json_response(&query, &checks))
}

/// `GET /v1/agent/health/service/name/NAME`: the worst health of the instances. The status code reflects it, too.
pub(super) async fn service_health(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
    query: Query,
) -> ConsulResult {
    let (catalog, view) = read(&context, &caller).await?;
    Ok(health_response(
        &query,
        records::service(&records::service_name(&name), &catalog, &view),
        Value::Array,
    ))
}

/// `GET /v1/agent/health/service/id/ID`: as [`service_health`] for one instance.
pub(super) async fn instance_health(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(id): Path<String>,
    query: Query,
) -> ConsulResult {
    let (catalog, view) = read(&context, &caller).await?;
    let records = find_instance(&id, &catalog, &view).into_iter().collect();
    Ok(health_response(&query, records, |mut instances| instances.pop().unwrap_or_default()))
}

fn health_response(query: &Query, records: Vec<ServiceRecord>, to_body: fn(Vec<Value>) -> Value) -> Response {
    let state = |record: &ServiceRecord| {
        if record.node.status().is_passing() { record.status } else { EndpointStatus::Critical }
    };
    let (code, status) = match () {
        () if records.is_empty() => (StatusCode::NOT_FOUND, EndpointStatus::Critical),
        () if records.iter().all(ServiceRecord::is_passing) => (StatusCode::OK, EndpointStatus::Passing),
        () => (StatusCode::SERVICE_UNAVAILABLE, EndpointStatus::Critical),
    };
    if query.get("format") == Some("text") {
        return (code, status.as_str()).into_response();
    }
    let instance = |record: &ServiceRecord| {
        json!({
            "AggregatedStatus": state(record).as_str(),
            "Service": record.service_json(),
            "Checks": [record.check_json()],
        })
    };
    (code, json_response(query, &to_body(records.iter().map(instance).collect()))).into_response()
}

fn find_instance(id: &str, catalog: &Catalog, state: &ClusterState) -> Option<ServiceRecord> {
    records::all_services(catalog, state).into_iter().find(|record| record.id == id)
}

/// `GET /v1/status/leader`: the leader's cluster address, or an empty string if there is no leader.
pub(super) async fn leader(State(context): State<Context>, query: Query) -> ConsulResult {
    let leader = context.leadership().leader.map(|leader| leader.cluster).unwrap_or_default();
    Ok(json_response(&query, &leader))
}

/// `GET /v1/status/peers`: the addresses of the masters, in the same format as in [`leader`].
pub(super) async fn peers(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> ConsulResult {
    let (catalog, _) = read(&context, &caller).await?;
    let address = |master: &platformd_core::protocol::MasterAddress| match master.host.contains(':') {
        true => format!("[{}]:{}", master.host, master.port),
        false => format!("{}:{}", master.host, master.port),
    };
    let mut peers: Vec<String> = catalog.masters().iter().map(address).collect();
    peers.sort();
    Ok(json_response(&query, &peers))
}

/// `PUT /v1/agent/service/register`: accepted without effect for a task that platformd runs, so that apps that register
/// themselves keep working. Other registrations are refused, since they would never appear in the catalog.
pub(super) async fn register(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    request: Request,
) -> ConsulResult {
    let (catalog, view) = read(&context, &caller).await?;
    let body = Object::of(read_json(request.into_body()).await?)?;
    if body.text("Name")?.is_empty() {
        return Err(ConsulError::bad_request("Missing service name"));
    }
    let (address, port) = (body.text("Address")?, body.number("Port")?);
    let is_known = |record: &ServiceRecord| {
        let addresses = [record.address.as_str(), record.node.name.as_str(), ""];
        u64::from(record.port) == port && addresses.contains(&address)
    };
    if records::all_services(&catalog, &view).iter().any(is_known) { Ok(accepted()) } else { Err(blocked()) }
}

/// `PUT /v1/agent/service/deregister/ID`
pub(super) async fn deregister(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(id): Path<String>,
) -> ConsulResult {
    let (catalog, view) = read(&context, &caller).await?;
    if find_instance(&id, &catalog, &view).is_some() { Err(blocked()) } else { Ok(accepted()) }
}

/// `PUT /v1/agent/check/...`: accepted without effect, so that clients that report their health keep working.
/// The checks in the app definition determine health.
pub(super) async fn update_check(Admitted(caller): Admitted) -> Response {
    caller.note_unchanged();
    accepted()
}

/// `PUT /v1/catalog/register` and `deregister`, and checks that clients define.
pub(super) async fn refuse() -> ConsulError {
    blocked()
}

/// `PUT /v1/agent/maintenance`, also for a service.
pub(super) async fn refuse_maintenance() -> ConsulError {
    let message = "Endpoint is blocked by agent configuration: use 'platformd agents drain' for maintenance";
    ConsulError::new(StatusCode::FORBIDDEN, message)
}

fn accepted() -> Response {
    StatusCode::OK.into_response()
}

fn blocked() -> ConsulError {
    ConsulError::new(StatusCode::FORBIDDEN, REGISTRATION_BLOCKED)
}
