//! What a deployment changes, or would change.

mod compose_keys;

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::definitions::full_json;
use platformd_core::api_types::definitions::{
    self, DeployResponse, FieldChange, PlannedAction, PlannedChange, Started, Warning,
};
use platformd_core::api_types::error::HazardInfo;
use platformd_core::domain::command_secret::names;
use platformd_core::domain::hidden::HIDDEN;
use platformd_core::domain::release::HIDDEN_FIELDS_LABEL;
use platformd_core::domain::{Access, ActionKind, AppId, GroupSettings, Object, RunSpec};
use platformd_core::policy::gate::Gate;
use platformd_core::state::{ClusterState, Release, ReleaseOutcome};
use platformd_master::service::{Preview, StartedDeployment, release_info};

/// Maximum number of listed fields per app.
const FIELDS_MAX: usize = 100;

/// Maximum number of apps that get a warning about a cancelled deployment.
const LEFT_APPS_MAX: usize = 100;

pub(crate) fn describe_preview(state: &ClusterState, preview: &Preview, response: &mut DeployResponse) {
    response.hazards = HazardInfo::list(&preview.hazards);
    response.preview = Some(definitions::Preview {
        changes: changes_of(state, preview),
        locked_by: preview.locked_by.iter().map(ToString::to_string).collect(),
        restores: preview.restores,
    });
}

/// A warning for each app whose deployment a rollback would cancel, as far as `access` may see it.
pub(crate) fn left_apps(state: &ClusterState, access: &Access, preview: &Preview) -> Vec<Warning> {
    // The rollback of a project has its own notes about the apps that it leaves.
    let cancelled = preview.locked_by.iter().filter(|_| preview.restores.is_none());
    let gate = Gate::new(state, state.now);
    let waiting = cancelled.filter_map(|id| state.deployments.get(id)).flat_map(|row| {
        // Most apps of a rollback still run the restored version.
        row.remaining_apps().filter(|app| !row.is_rollback || gate.has_unfinished_upgrade(app))
    });
    // A running migration that the rollback takes over has a note, but no change.
    let changed = preview.apps.iter().map(|change| &change.app);
    let handled: BTreeSet<&AppId> = changed.chain(preview.warnings.iter().map(|(app, _)| app)).collect();
    let is_left = |app: &&AppId| access.can_see(Object::App(app)) && !handled.contains(app);
    let left = waiting.filter(is_left).collect::<BTreeSet<&AppId>>().into_iter().map(|app| {
        let project = app.project().filter(|project| !state.releases_of(project).is_empty());
        let remedy =
            project.map(|project| format!("; 'platformd rollback {project}' undoes the whole release"));
        let message = format!(
            "{app} keeps its new definition, but its deployment is cancelled{}",
            remedy.unwrap_or_default()
        );
        Warning::new(app.to_string(), message)
    });
    left.take(LEFT_APPS_MAX).collect()
}

/// Reads all from `state`, so that a repeated request gets the same answer.
pub(crate) fn describe_start(
    state: &ClusterState,
    started: &StartedDeployment,
    response: &mut DeployResponse,
) {
    let mut deleted: BTreeSet<AppId> = BTreeSet::new();
    if let Some(row) = state.find_deployment(&started.deployment) {
        deleted.extend(
            row.actions().filter(|action| action.kind == ActionKind::Stop).map(|action| action.app.clone()),
        );
        for (project, release) in state.releases_of_deployment(row) {
            response.releases.push(release_info(state, &project, release));
        }
    }
    response.started = Some(Started {
        deployment_id: started.deployment.to_string(),
        version: started.version.to_string(),
        deleted: deleted.into_iter().collect(),
    });
}

fn changed_secrets(before: &RunSpec, after: &RunSpec) -> Vec<String> {
    let differs = |(name, revision): &(&String, &u64)| {
        before.secret_revisions.get(*name).is_some_and(|old| old != *revision)
    };
    after.secret_revisions.iter().filter(differs).map(|(name, _)| name.clone()).collect()
}

/// Groups, then apps and pods. Leaves out those that stay as they are in `state`.
pub fn changes_of(state: &ClusterState, preview: &Preview) -> Vec<PlannedChange> {
    let group_json = |settings: &GroupSettings| json!({ "dependencies": settings.dependencies, "enforceRole": settings.enforce_role });
    let groups = preview.groups.iter().filter_map(|(id, after)| {
        let stored = state.groups.get(id).map(|settings| GroupSettings::clone(settings));
        let before = state.has_group(id).then(|| group_json(&stored.unwrap_or_default()));
        let after = after.as_ref().map(group_json);
        (before != after).then(|| PlannedChange { is_group: true, ..change(id, before, after) })
    });
    let gate = Gate::new(state, state.now);
    let apps = preview.apps.iter().map(|it| {
        let planned = app_change(
            &it.app,
            state.current(&it.app).map(|current| &current.spec),
            it.spec.as_ref(),
            /* with_values */ true,
        );
        let has_failed =
            gate.has_failed_last_run(&it.app) || state.app_instances(&it.app).any(|row| row.has_failed);
        PlannedChange { replaces_instances: it.replaces_instances, has_failed, ..planned }
    });
    groups.chain(apps).collect()
}

/// What a release has changed, compared with the last one before it that succeeded.
pub(crate) fn release_changes(
    state: &ClusterState,
    project: &AppId,
    number: u32,
    with_values: bool,
) -> Vec<PlannedChange> {
    let all = state.releases_of(project);
    let Some(release) = all.iter().find(|it| it.number == number) else { return Vec::new() };
    let previous = all.iter().rfind(|it| it.number < number && it.outcome == ReleaseOutcome::Succeeded);
    let describe = |app: &AppId| {
        let spec =
            |release: &Release| Some(&state.versions.get(&(app.clone(), *release.apps.get(app)?))?.spec);
        let before = if release.created.contains(app) { None } else { Some(spec(previous?)?) };
        let after = if release.apps.contains_key(app) { Some(spec(release)?) } else { None };
        Some(PlannedChange { replaces_instances: true, ..app_change(app, before, after, with_values) })
    };
    release.changed.iter().filter_map(describe).collect()
}

fn app_change(
    app: &AppId,
    before: Option<&RunSpec>,
    after: Option<&RunSpec>,
    with_values: bool,
) -> PlannedChange {
    let [from, to] = [before, after].map(|spec| spec.map(|spec| full_json(app, spec)));
    let mut planned = change(app.as_str(), from, to);
    if let Some((before, after)) = before.zip(after) {
        for (spec, other) in [(before, after), (after, before)] {
            hide_secrets(spec, other, &mut planned.fields);
        }
        if !with_values {
            hide_values(app, [before, after], &mut planned.fields);
        }
        planned.secrets = changed_secrets(before, after);
        if after.is_compose_service() {
            planned.summary = compose_keys::summarize(&planned, after);
        }
    }
    planned
}

/// Hides each difference that reads otherwise without the values of variables.
fn hide_values(app: &AppId, specs: [&RunSpec; 2], fields: &mut [FieldChange]) {
    let [before, after] = specs.map(|spec| {
        let mut spec = spec.clone();
        spec.hide_values();
        full_json(app, &spec)
    });
    let mut harmless = Vec::new();
    compare("", &before, &after, &mut harmless);
    for field in fields.iter_mut().filter(|field| !harmless.contains(field)) {
        for value in [&mut field.from, &mut field.to].into_iter().filter(|value| !value.is_null()) {
            *value = json!(HIDDEN);
        }
    }
}

/// Differences end up in the logs of CI. A field that is secret in one version is hidden in both.
fn hide_secrets(spec: &RunSpec, other: &RunSpec, fields: &mut [FieldChange]) {
    let is_within = |path: &str, parent: &str| {
        path.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '(']))
    };
    let with_placeholders = |spec: &RunSpec| -> BTreeSet<&'static str> {
        spec.commands().filter(|(_, text)| names(text).next().is_some()).map(|(path, _)| path).collect()
    };
    // A command without the placeholders of the other version may have their values.
    let mut hidden = &with_placeholders(other) - &with_placeholders(spec);
    hidden.extend(spec.labels.get(HIDDEN_FIELDS_LABEL).into_iter().flat_map(|paths| paths.split(',')));
    for field in fields {
        let found = hidden.iter().find(|path| is_within(&field.path, path) || is_within(path, &field.path));
        let is_hidden = found.is_some();
        // A whole map is hidden if one of its keys has the secret.
        if let Some(map) = found
            && field.path.starts_with(&format!("{map}/"))
        {
            field.path.truncate(map.len());
        }
        let is_variable =
            field.path.strip_prefix("/env/").is_some_and(|name| spec.env_secrets.contains_key(name));
        for value in [&mut field.from, &mut field.to] {
            if is_hidden && !value.is_null() || is_variable && value.is_string() {
                *value = json!(HIDDEN);
            }
        }
    }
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
    PlannedChange {
        id: id.to_owned(),
        is_group: false,
        action,
        replaces_instances: false,
        has_failed: false,
        fields,
        secrets: Vec::new(),
        summary: Vec::new(),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_a_changed_variable_without_its_values() {
        let spec = |password: &str, instances| RunSpec {
            env: [("DB_PW".to_owned(), password.to_owned())].into(),
            instances,
            ..RunSpec::default()
        };
        let (app, before, after) = (AppId::parse("/shop/web").unwrap(), spec("old", 1), spec("new", 2));
        let fields = |with_values| -> Vec<_> {
            let fields = app_change(&app, Some(&before), Some(&after), with_values).fields.into_iter();
            fields.map(|field| json!([field.path, field.from, field.to])).collect()
        };
        assert_eq!(fields(true), [json!(["/env/DB_PW", "old", "new"]), json!(["/instances", 1, 2])]);
        assert_eq!(fields(false), [json!(["/env/DB_PW", HIDDEN, HIDDEN]), json!(["/instances", 1, 2])]);
    }
}
