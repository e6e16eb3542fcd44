//! `/v1/datacenters`: lists and changes the links to other datacenters.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::catalog_feed;
use crate::access::Admitted;
use crate::context::Context;
use crate::error::{ApiError, invalid};
use crate::extract::JsonBytes;
use crate::route::Permission::{Admin, View};
use crate::route::Scoping::{Handler, Open};
use crate::route::ServedBy::{AnyMaster, LeaderIfReachable};
use crate::route::{Route, STRING, route};
use platformd_base::env;
use platformd_core::api_types::datacenters::{
    DatacenterInfo, DatacenterList, DatacenterStatus, LinkRequest, RemovedLink,
};
use platformd_core::domain::DatacenterName;
use platformd_master::links::{FeedClient, LinkClient, is_delegated};
use platformd_master::service::{Caller, check_new_link};

/// Longest wait for the first attempt of new links. Less than a standby waits for the leader's list.
const CONNECTING_WAIT: Duration = Duration::from_secs(2);

pub(crate) fn all() -> Vec<Route> {
    vec![
        route("GET /v1/datacenters", View, list, "List this datacenter and the linked ones")
            .scoped(Open)
            .ok("DatacenterList")
            .served_by(LeaderIfReachable),
        route("PUT /v1/datacenters/{name}", Admin, add, "Add or replace the link to a datacenter")
            .body("LinkRequest")
            .ok("Datacenter"),
        route("DELETE /v1/datacenters/{name}", Admin, remove, "Remove the link to a datacenter")
            .ok("RemovedLink"),
        route("POST /v1/datacenters/{name}/disconnect", Admin, disconnect, "Cut a link in both directions")
            .ok("Datacenter"),
        route("POST /v1/datacenters/{name}/reconnect", Admin, reconnect, "Restore a disconnected link")
            .ok("Datacenter"),
        route(
            "GET /v1/link/catalog",
            View,
            catalog_feed::serve,
            "Follow the catalog; for the masters of other datacenters",
        )
        .ok("CatalogFeed")
        .parameter("cursor", STRING, "Only what has changed since the response with this cursor")
        .scoped(Handler)
        .served_by(AnyMaster)
        .reserved(),
    ]
}

async fn list(State(context): State<Context>) -> Json<DatacenterList> {
    let links = context.links.all(&context.service);
    let _may_be_connecting = timeout(CONNECTING_WAIT, join_all(links.iter().map(|link| link.client()))).await;
    let own = DatacenterInfo {
        name: context.store().snapshot().datacenters.name().to_string(),
        is_local: true,
        status: DatacenterStatus::Reachable,
        ..DatacenterInfo::default()
    };
    let linked = links.iter().map(|link| link.describe(context.now()));
    Json(DatacenterList { datacenters: std::iter::once(own).chain(linked).collect() })
}

/// Stores a link only if it works, so that a mistake does not replace one that does.
async fn add(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<DatacenterInfo>, ApiError> {
    let name = parse_name(&caller, &name)?;
    // The parser's own message could quote the token.
    let expected =
        |_| invalid("expected an object with the list 'urls', and the strings 'token' and 'certificates'");
    let request: LinkRequest = serde_json::from_slice(&bytes).map_err(expected)?;
    let state = context.read(/* stale */ false).await?;
    check_new_link(&state, &name)?;
    let (client, request) = env::blocking(move || {
        (LinkClient::new(&request.urls, request.token.as_deref(), request.certificates.as_deref()), request)
    })
    .await;
    let client = client.map_err(invalid)?;
    let feed = FeedClient { client: &client, from: state.datacenters.name(), to: &name };
    if let Err(problem) = feed.next(None).await {
        let message = format!("Cannot link to {name}: {problem}. Nothing was changed.");
        return Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, message));
    }
    context.service.add_link(&caller, &name, &request).await?;
    show(&context, &name).await
}

async fn remove(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
) -> Result<Json<RemovedLink>, ApiError> {
    let name = parse_name(&caller, &name)?;
    context.service.remove_link(&caller, &name).await?;
    Ok(Json(RemovedLink { name: name.into() }))
}

async fn disconnect(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Result<Json<DatacenterInfo>, ApiError> {
    let name = parse_name(&caller, &name)?;
    if is_delegated(&headers) {
        let message = "The link might not be there to reconnect. Send this to the datacenter's own masters, without dc.";
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    }
    context.service.set_link_disconnected(&caller, &name, true).await?;
    show(&context, &name).await
}

async fn reconnect(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
) -> Result<Json<DatacenterInfo>, ApiError> {
    let name = parse_name(&caller, &name)?;
    context.service.set_link_disconnected(&caller, &name, false).await?;
    show(&context, &name).await
}

fn parse_name(caller: &Caller, text: &str) -> Result<DatacenterName, ApiError> {
    caller.note_object(text);
    text.parse().map_err(invalid)
}

async fn show(context: &Context, name: &DatacenterName) -> Result<Json<DatacenterInfo>, ApiError> {
    let removed = || ApiError::new(StatusCode::CONFLICT, "Another request has removed the link.");
    let link = context.links.get(&context.service, name.as_str()).ok_or_else(removed)?;
    let _may_be_connecting = timeout(CONNECTING_WAIT, link.client()).await;
    Ok(Json(link.describe(context.now())))
}
