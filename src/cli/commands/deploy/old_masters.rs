//! Deploys through `/v2` while the leader is of a release without `/v1/definitions`.

use hyper::Method;
use serde_json::json;

use crate::client::http::{MasterClient, send_change};
use crate::client::json::Json;
use crate::definitions::{instances_now, put_pod};
use crate::documents::{Documents, Scope, print_warnings};
use crate::follow::accepted::accepted;
use crate::follow::{Change, ChangeKind};
use crate::old_masters::needs_upgrade;
use crate::{ExitError, exit_code};
use platformd_core::domain::AppId;
use platformd_core::planner::Edit;
use platformd_wire::definitions::{Decoder, full_json};

/// Groups, apps and each pod are separate requests here, and the number of instances is read before it is written.
pub(crate) async fn deploy(
    master: &MasterClient,
    documents: &Documents,
    force: bool,
) -> Result<Vec<Change>, ExitError> {
    let (definitions, warnings) = Decoder::of(&documents.values).finish();
    print_warnings(&documents.describe_warnings(&warnings, Scope::DEFINITIONS))?;
    let definitions = definitions
        .map_err(|error| documents.refusal(exit_code::USAGE, &error.body(), Scope::DEFINITIONS))?;
    let has_new_labels = |(_, edit): &(AppId, Edit)| match edit {
        Edit::Redefine { spec, .. } | Edit::Put(spec) => {
            spec.has_private_port() || spec.has_ingress_labels() || spec.has_front_door_labels()
        }
        _ => false,
    };
    if definitions.apps.iter().any(has_new_labels) {
        return Err(needs_upgrade(master, "host names, private ports and the modes grpc and udp"));
    }
    for group in definitions.groups {
        let settings = json!({ "dependencies": group.dependencies, "enforceRole": group.enforce_role });
        let path = format!("/v2/groups{}?force={force}", group.id);
        send_change(master, Method::PUT, &path, Some(Json::of(&settings))).await?.check(master)?;
    }
    let (mut changes, mut apps, mut list) = (Vec::new(), Vec::new(), Vec::new());
    for (id, edit) in definitions.apps {
        let spec = match edit {
            Edit::Redefine { mut spec, .. } => {
                spec.instances = instances_now(master, &id).await?.unwrap_or(spec.instances);
                spec
            }
            Edit::Put(spec) => spec,
            _ => continue,
        };
        if spec.pod.is_some() {
            changes.push(put_pod(master, &id, full_json(&id, &spec), force, None).await?);
        } else {
            list.push(full_json(&id, &spec));
            apps.push(id);
        }
    }
    let Some(first) = apps.first().cloned() else { return Ok(changes) };
    let path = format!("/v2/apps?partialUpdate=false&force={force}");
    let response = send_change(master, Method::PUT, &path, Some(Json::of(&list))).await?;
    let change = accepted(master, first, response, ChangeKind::Definition).await?;
    changes.extend(apps.into_iter().map(|app| Change { app, ..change.clone() }));
    Ok(changes)
}
