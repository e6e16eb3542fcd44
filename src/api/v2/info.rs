//! `/v2/info`, and the empty list of plugins.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{Query, path_after};
use crate::leader_proxy::{CONNECT_TIMEOUT, RESPONSE_TIMEOUT};
use platformd_core::domain::ClusterId;

/// The Marathon version that platformd reports. Some clients choose their behaviour by it.
const MARATHON_VERSION: &str = "1.11.24";

/// `GET /v2/info`
pub(crate) async fn info(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let leadership = context.leadership();
    let own = &context.local_master;
    let host = own.http.rsplit_once(':').map_or(own.http.as_str(), |(host, _)| host);
    let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
    let body = json!({
        "name": "marathon",
        "version": MARATHON_VERSION,
        "buildref": concat!("platformd-", env!("CARGO_PKG_VERSION")),
        "elected": leadership.is_leader,
        "leader": leadership.leader.map(|leader| leader.http),
        "frameworkId": view.cluster.as_ref().map(ClusterId::as_str),
        "marathon_config": marathon_config(host, &context.local_master.cluster, context.service.service_ports()),
        "zookeeper_config": zookeeper_config(),
        "http_config": {
            "http_port": port(&own.http).filter(|_| own.has_plain_http()),
            "https_port": own.https.as_deref().and_then(port),
        },
    });
    Ok(Json(body).into_response())
}

/// Marathon's settings: platformd's value where there is one, otherwise Marathon's default.
fn marathon_config(host: &str, cluster: &str, (from, to): (u16, u16)) -> Value {
    let mut config = json!({
        "access_control_allow_origin": null,
        "checkpoint": true,
        "decline_offer_duration": 120_000,
        "default_network_name": null,
        "env_vars_prefix": null,
        "executor": "//cmd",
        "failover_timeout": 604_800,
        "features": [],
        "framework_name": "marathon",
        "ha": true,
        "hostname": host,
        "launch_token": 100,
        "launch_token_refresh_interval": 30_000,
        "leader_proxy_connection_timeout_ms": u64::try_from(CONNECT_TIMEOUT.as_millis()).ok(),
        "leader_proxy_read_timeout_ms": u64::try_from(RESPONSE_TIMEOUT.as_millis()).ok(),
        "local_port_min": from,
        "local_port_max": to,
        "master": cluster,
        "max_instances_per_offer": 5,
        "mesos_bridge_name": "mesos-bridge",
        "mesos_heartbeat_failure_threshold": 5,
        "mesos_heartbeat_interval": 15_000,
        "mesos_leader_ui_url": null,
        "mesos_role": "*",
        "mesos_user": null,
        "new_group_enforce_role": "off",
    });
    let rest = json!({
        "min_revive_offers_interval": 5_000,
        "offer_matching_timeout": 3_000,
        "on_elected_prepare_timeout": 180_000,
        "reconciliation_initial_delay": 15_000,
        "reconciliation_interval": 600_000,
        "scale_apps_initial_delay": 15_000,
        "scale_apps_interval": 300_000,
        "store_cache": true,
        "task_launch_confirm_timeout": 300_000,
        "task_launch_timeout": 300_000,
        "task_lost_expunge_initial_delay": 300_000,
        "task_lost_expunge_interval": 30_000,
        "task_reservation_timeout": 20_000,
        "webui_url": null,
        "maintenance_mode": true,
    });
    if let (Value::Object(config), Value::Object(rest)) = (&mut config, rest) {
        config.extend(rest);
    }
    config
}

/// There is no ZooKeeper, but clients expect the keys.
fn zookeeper_config() -> Value {
    json!({
        "zk": null,
        "zk_compression": null,
        "zk_compression_threshold": null,
        "zk_connection_timeout": null,
        "zk_max_node_size": null,
        "zk_max_versions": null,
        "zk_session_timeout": null,
        "zk_timeout": null,
    })
}

/// `GET /v2/plugins`
pub(crate) async fn plugins() -> Json<Value> {
    Json(json!({ "plugins": [] }))
}

/// `/v2/plugins/{plugin}/*`
pub(crate) async fn plugin(uri: Uri) -> ApiError {
    let path = path_after(&uri, "/v2/plugins/");
    let plugin = path.split('/').next().unwrap_or_default();
    ApiError::missing(format!("No plugin with this pluginId: {plugin}"))
}
