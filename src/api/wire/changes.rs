//! The fields that a deployment would change.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::definitions::full_json;
use platformd_core::api_types::definitions::{FieldChange, PlannedAction, PlannedChange};
use platformd_core::domain::GroupSettings;
use platformd_core::state::ClusterState;
use platformd_master::service::Preview;

/// Maximum number of listed fields per app.
const FIELDS_MAX: usize = 100;

/// Groups, then apps and pods. Leaves out those that stay as they are in `state`.
pub fn changes_of(state: &ClusterState, preview: &Preview) -> Vec<PlannedChange> {
    let group_json = |settings: &GroupSettings| json!({ "dependencies": settings.dependencies, "enforceRole": settings.enforce_role });
    let groups = preview.groups.iter().filter_map(|(id, after)| {
        let stored = state.groups.get(id).map(|settings| GroupSettings::clone(settings));
        let before = state.has_group(id).then(|| group_json(&stored.unwrap_or_default()));
        let after = after.as_ref().map(group_json);
        (before != after).then(|| PlannedChange { is_group: true, ..change(id, before, after) })
    });
    let apps = preview.apps.iter().map(|it| {
        let before = state.current(&it.app).map(|current| full_json(&it.app, &current.spec));
        let after = it.spec.as_ref().map(|spec| full_json(&it.app, spec));
        PlannedChange { replaces_instances: it.replaces_instances, ..change(it.app.as_str(), before, after) }
    });
    groups.chain(apps).collect()
}

pub(crate) fn change(id: &str, before: Option<Value>, after: Option<Value>) -> PlannedChange {
    let mut fields = Vec::new();
    let action = match (before, after) {
        (_, None) => PlannedAction::Delete,
        (None, Some(_)) => PlannedAction::Create,
        (Some(before), Some(after)) => {
            compare("", &before, &after, &mut fields);
            PlannedAction::Update
        }
    };
    PlannedChange { id: id.to_owned(), is_group: false, action, replaces_instances: false, fields }
}

fn compare(path: &str, from: &Value, to: &Value, changes: &mut Vec<FieldChange>) {
    match (from, to) {
        _ if from == to || changes.len() >= FIELDS_MAX => {}
        (Value::Object(before), Value::Object(after)) => {
            for name in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
                let [from, to] = [before, after].map(|fields| fields.get(name).unwrap_or(&Value::Null));
                compare(&format!("{path}/{name}"), from, to, changes);
            }
        }
        (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
            for (index, (from, to)) in before.iter().zip(after).enumerate() {
                compare(&format!("{path}({index})"), from, to, changes);
            }
        }
        _ => changes.push(FieldChange { path: path.to_owned(), from: from.clone(), to: to.clone() }),
    }
}
