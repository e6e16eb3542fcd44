//! `platformd deploy` and `platformd run`: create or update apps, and wait until they run.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use hyper::{Method, StatusCode};
use serde_json::{Map, Value, json};

use super::apps::{self, api_path, parse_name};
use super::changes::accepted;
use super::client::print;
use super::follow::{Change, ChangeKind, follow, unplaceable};
use super::http::{MasterClient, Response, error_message, send, send_change, send_request};
use super::table::{rows, str_at};
use super::task_flags::{check_not_command, command_field, ports, variables};
use super::{ExitError, FollowFlags, RunFlags, exit_code};
use crate::domain::AppId;

/// Maximum size of an input file, which exceeds the largest request that a master accepts.
const INPUT_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum nesting depth of groups.
const GROUP_DEPTH_MAX: u32 = 32;

pub(super) async fn deploy(
    master: &MasterClient,
    files: &[PathBuf],
    force: bool,
    follow_flags: &FollowFlags,
) -> Result<(), ExitError> {
    let mut definitions = Vec::new();
    for file in files {
        definitions.extend(read(file)?);
    }
    let (pods, mut definitions): (Vec<Value>, Vec<Value>) =
        definitions.into_iter().partition(|definition| definition.get("containers").is_some());
    let mut changes = Vec::new();
    for pod in pods {
        changes.push(put_pod(master, &parse_name(str_at(&pod, "id"))?, pod, force, None).await?);
    }
    let mut apps = Vec::new();
    for definition in &mut definitions {
        let id = parse_name(str_at(definition, "id"))?;
        keep_instance_count(master, &id, definition).await?;
        apps.push(id);
    }
    if apps.is_empty() {
        return follow(master, &changes, follow_flags).await;
    }
    let mut response = put(master, definitions.clone(), force).await?;
    if response.status == StatusCode::CONFLICT && !force && is_stuck(master, &apps).await {
        print("Replacing a deployment that fails, rolls back or has no room\n")?;
        response = put(master, definitions, true).await?;
    }
    for warning in &response.warnings {
        print(&format!("Warning: {warning}\n"))?;
    }
    if response.status == StatusCode::UNPROCESSABLE_ENTITY {
        return Err(ExitError::new(exit_code::USAGE, format_validation_error(&apps, &response.body)));
    }
    let Some(first) = apps.first().cloned() else { return Ok(()) };
    let change = accepted(master, first, response, ChangeKind::Definition).await?;
    changes.extend(apps.into_iter().map(|app| Change { app, ..change.clone() }));
    follow(master, &changes, follow_flags).await
}

/// Creates or changes a pod. Without `scaling`, it keeps its number of instances.
pub(super) async fn put_pod(
    master: &MasterClient,
    id: &AppId,
    mut pod: Value,
    force: bool,
    images_of: Option<&str>,
) -> Result<Change, ExitError> {
    if let Some(fields) = pod.as_object_mut().filter(|fields| !fields.contains_key("scaling")) {
        let current = send(master, Method::GET, &api_path(id), None).await?;
        let instances = current.body.pointer("/app/instances").cloned();
        let scaling = instances.map(|instances| json!({ "kind": "fixed", "instances": instances }));
        fields.extend(scaling.map(|scaling| ("scaling".to_owned(), scaling)));
    }
    let images_of = images_of.map(|version| format!("&imagesOf={version}")).unwrap_or_default();
    let path = format!("/v2/pods{id}?force={force}{images_of}");
    let mut response = send_change(master, Method::PUT, &path, Some(pod)).await?;
    for warning in &response.warnings {
        print(&format!("Warning: {warning}\n"))?;
    }
    if response.status == StatusCode::UNPROCESSABLE_ENTITY {
        return Err(ExitError::new(exit_code::USAGE, format!("{id}: {}", error_message(&response.body))));
    }
    if response.status.is_success() {
        // The response has the pod, but not its deployment.
        response.body = apps::find(master, id).await?;
    }
    accepted(master, id.clone(), response, ChangeKind::Definition).await
}

async fn put(master: &MasterClient, definitions: Vec<Value>, force: bool) -> Result<Response, ExitError> {
    let path = format!("/v2/apps?partialUpdate=false&force={force}");
    send_change(master, Method::PUT, &path, Some(Value::Array(definitions))).await
}

/// Whether the apps have running deployments, and each of these fails, rolls back, or waits for an agent that fits.
pub(super) async fn is_stuck(master: &MasterClient, ids: &[AppId]) -> bool {
    let mut stuck_by_deployment = BTreeMap::<String, bool>::new();
    for id in ids {
        let Ok(app) = apps::find(master, id).await else { continue };
        let Some(deployment) = rows(&app, "deployments").next().map(|it| str_at(it, "id")) else { continue };
        let path = format!("/v1/deployments/{deployment}");
        let progress = send_request(master, Method::GET, &path, None).await.unwrap_or_default();
        let path = format!("{}/explain", api_path(id));
        let explanation = send_request(master, Method::GET, &path, None).await.unwrap_or_default();
        *stuck_by_deployment.entry(deployment.to_owned()).or_default() |= progress.get("isRollback")
            == Some(&Value::Bool(true))
            || apps::status(&app) == "failing"
            || unplaceable(&explanation).is_some();
    }
    !stuck_by_deployment.is_empty() && stuck_by_deployment.values().all(|is_stuck| *is_stuck)
}

/// Formats a validation error. List positions in field paths, such as `/(1)/cpus`, are replaced by the apps' names.
fn format_validation_error(apps: &[AppId], body: &Value) -> String {
    let mut text = error_message(body);
    for (position, app) in apps.iter().enumerate() {
        // Positions elsewhere, as in `/container/volumes(0)/kv`, do not refer to apps.
        for start in [" /", " "] {
            text = text.replace(&format!("{start}({position})"), &format!(" {app}: "));
        }
    }
    text
}

/// A definition without `instances` keeps the current number, so that it does not undo `platformd scale`.
async fn keep_instance_count(
    master: &MasterClient,
    id: &AppId,
    definition: &mut Value,
) -> Result<(), ExitError> {
    let Some(fields) = definition.as_object_mut().filter(|fields| !fields.contains_key("instances")) else {
        return Ok(());
    };
    let response = send(master, Method::GET, &api_path(id), None).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Ok(());
    }
    let app = response.into_result(master)?;
    fields.extend(app.pointer("/app/instances").map(|count| ("instances".to_owned(), count.clone())));
    Ok(())
}

/// Reads a file up to [`INPUT_BYTES_MAX`]. `-` is the standard input.
pub(super) fn read_input(file: &Path) -> std::io::Result<String> {
    if file == Path::new("-") {
        std::io::read_to_string(std::io::stdin().take(INPUT_BYTES_MAX))
    } else {
        std::io::read_to_string(std::fs::File::open(file)?.take(INPUT_BYTES_MAX))
    }
}

/// The definitions in a file: an app, a list of apps, or a group.
fn read(file: &Path) -> Result<Vec<Value>, ExitError> {
    let invalid =
        |why: String| ExitError::new(exit_code::USAGE, format!("cannot deploy {}: {why}", file.display()));
    let text = read_input(file).map_err(|error| invalid(error.to_string()))?;
    let content: Value = serde_json::from_str(&text).map_err(|error| {
        invalid(if text.trim_start().starts_with(['{', '[']) {
            format!("invalid JSON: {error}")
        } else {
            "expected JSON; 'platformd deploy --help' has an example".to_owned()
        })
    })?;
    let mut definitions = Vec::new();
    flatten(content, &Group::root(), &mut definitions).map_err(invalid)?;
    if definitions.is_empty() {
        return Err(invalid("it defines no app".to_owned()));
    }
    Ok(definitions)
}

/// A group that contains the definitions being read.
struct Group {
    id: String,
    /// Absolute ids of apps and groups on which all apps in this group depend.
    dependencies: BTreeSet<String>,
    /// Levels of groups that it may contain.
    depth_left: u32,
}

impl Group {
    fn root() -> Self {
        Self { id: "/".to_owned(), dependencies: BTreeSet::new(), depth_left: GROUP_DEPTH_MAX }
    }

    fn resolve(&self, id: &str) -> Result<String, String> {
        let resolved = AppId::resolve(id, &self.id).map_err(|error| format!("invalid id {id:?}: {error}"))?;
        Ok(resolved.to_string())
    }

    fn id_of(&self, fields: &Map<String, Value>) -> Result<String, String> {
        self.resolve(fields.get("id").and_then(Value::as_str).ok_or("an app has no \"id\"")?)
    }

    /// Builds a subgroup, which inherits the dependencies of this group.
    fn child(&self, fields: &Map<String, Value>) -> Result<Self, String> {
        let Some(depth_left) = self.depth_left.checked_sub(1) else {
            return Err(format!("groups must not nest deeper than {GROUP_DEPTH_MAX}"));
        };
        let is_root = fields.get("id").is_none_or(|id| id == "/");
        let id = if is_root { self.id.clone() } else { self.id_of(fields)? };
        let mut group = Self { id, dependencies: self.dependencies.clone(), depth_left };
        for dependency in rows(&Value::Object(fields.clone()), "dependencies").filter_map(Value::as_str) {
            let dependency = group.resolve(dependency)?;
            group.dependencies.insert(dependency);
        }
        Ok(group)
    }
}

/// Collects apps with absolute ids, and with the dependencies of their groups.
fn flatten(content: Value, group: &Group, apps: &mut Vec<Value>) -> Result<(), String> {
    match content {
        Value::Array(items) => items.into_iter().try_for_each(|item| flatten(item, group, apps)),
        Value::Object(mut fields) if fields.contains_key("apps") || fields.contains_key("groups") => {
            let members = ["apps", "groups"].map(|name| fields.remove(name).unwrap_or_default());
            let group = group.child(&fields)?;
            members.into_iter().filter(|it| !it.is_null()).try_for_each(|it| flatten(it, &group, apps))
        }
        Value::Object(mut fields) => {
            fields.insert("id".to_owned(), json!(group.id_of(&fields)?));
            if !group.dependencies.is_empty() {
                let own = fields.entry("dependencies").or_insert_with(|| json!([]));
                if let Some(own) = own.as_array_mut() {
                    own.extend(group.dependencies.iter().map(|id| json!(id)));
                }
            }
            // `platformd status APP -o json` prints `version`. In a partial update, that field requests a rollback.
            if fields.contains_key("versionInfo") {
                fields.remove("version");
            }
            apps.push(Value::Object(fields));
            Ok(())
        }
        other => Err(format!("expected an app, a list of apps or a group instead of {other}")),
    }
}

pub(super) async fn run(
    master: &MasterClient,
    flags: &RunFlags,
    follow_flags: &FollowFlags,
) -> Result<(), ExitError> {
    let (id, definition) = app_from_flags(flags)?;
    let response = send_change(master, Method::POST, "/v2/apps", Some(definition)).await?;
    if response.status == StatusCode::CONFLICT {
        let text = format!("app {id} exists; change it with 'platformd update {id}', or pass another --name");
        return Err(ExitError::new(exit_code::FAILED, text));
    }
    let change = accepted(master, id.clone(), response, ChangeKind::Definition).await?;
    follow(master, &[change], follow_flags).await?;
    if follow_flags.detach {
        return Ok(());
    }
    super::ps::ps(master, Some(id.as_str()), super::OutputFormat::Table).await
}

/// The definition of an app with an image, a command, or both.
fn app_from_flags(flags: &RunFlags) -> Result<(AppId, Value), ExitError> {
    if let Some(image) = &flags.image {
        check_not_command(image, "an image", "run")?;
    }
    // `nginx` of `registry:5000/library/nginx:1.27`, or of `/usr/sbin/nginx`.
    let source = flags.image.as_ref().or(flags.command.first());
    let missing = || ExitError::new(exit_code::USAGE, "missing image or command; see --help");
    let source = source.ok_or_else(missing)?;
    let default_name =
        source.split_whitespace().next().and_then(|first| first.rsplit('/').next()).unwrap_or_default();
    let default_name = default_name.split([':', '@']).next().unwrap_or_default().to_lowercase();
    let id = parse_name(flags.name.as_deref().unwrap_or(&default_name))?;
    let env = variables(&flags.env, &flags.env_key)?;
    let command = command_field(&flags.command, flags.image.is_some(), &env)?;
    let mut app = json!({
        "id": id.as_str(), "instances": flags.instances, "cpus": flags.cpus, "mem": flags.mem, "env": env,
    });
    let Some(fields) = app.as_object_mut() else { return Ok((id, app)) };
    if let Some(image) = &flags.image {
        let ports = ports(&flags.port, &[], true)?;
        fields.insert("networks".to_owned(), json!([{ "mode": "container/bridge" }]));
        let container = json!({ "type": "DOCKER", "docker": { "image": image }, "portMappings": ports });
        fields.insert("container".to_owned(), container);
    } else {
        fields.insert("portDefinitions".to_owned(), Value::Array(ports(&flags.port, &[], false)?));
    }
    fields.extend(command);
    Ok((id, app))
}

#[cfg(test)]
mod tests {
    use super::super::PortFlag;
    use super::*;

    #[test]
    fn flattens_lists_and_groups_to_apps_with_absolute_ids() {
        let content = json!([
            {"id": "web"},
            {"id": "/shop", "apps": [{"id": "db"}, {"id": "/shop/api"}], "groups": [{"id": "a", "apps": [{"id": "b"}]}]},
            {"id": "/", "apps": [{"id": "root"}]},
        ]);
        let mut apps = Vec::new();
        flatten(content, &Group::root(), &mut apps).unwrap();
        let ids: Vec<&str> = apps.iter().map(|app| str_at(app, "id")).collect();
        assert_eq!(ids, ["/web", "/shop/db", "/shop/api", "/shop/a/b", "/root"]);
        for (bad, part) in [
            (json!({"cmd": "x"}), "no \"id\""),
            (json!("x"), "expected an app"),
            (json!({"id": "A"}), "\"A\""),
        ] {
            let error = flatten(bad, &Group::root(), &mut Vec::new()).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn gives_apps_the_dependencies_of_their_groups() {
        let web = json!({"id": "web", "dependencies": ["cache"]});
        let inner = json!({"id": "front", "dependencies": ["../api"], "apps": [web, {"id": "ads"}]});
        let content =
            json!({"id": "/shop", "dependencies": ["/db"], "apps": [{"id": "api"}], "groups": [inner]});
        let mut apps = Vec::new();
        flatten(content, &Group::root(), &mut apps).unwrap();
        let dependencies: Vec<String> = apps.iter().map(|app| app["dependencies"].to_string()).collect();
        let expected = [r#"["/db"]"#, r#"["cache","/db","/shop/api"]"#, r#"["/db","/shop/api"]"#];
        assert_eq!(dependencies, expected);
    }

    #[test]
    fn accepts_definition_from_output_of_status() {
        let printed = json!({"id": "/web", "cmd": "x", "version": "v1", "versionInfo": {}});
        let mut apps = Vec::new();
        flatten(printed, &Group::root(), &mut apps).unwrap();
        assert_eq!(apps, [json!({"id": "/web", "cmd": "x", "versionInfo": {}})]);
    }

    #[test]
    fn names_apps_in_errors_about_lists() {
        let apps = ["/a", "/b"].map(|id| AppId::parse(id).unwrap());
        let body = json!({"message": "Object is not valid", "details": [{"path": "/(1)/cpus", "errors": ["must be positive"]}]});
        assert_eq!(
            format_validation_error(&apps, &body),
            "Object is not valid\n  /b: /cpus: must be positive"
        );
        let body = json!({"message": "Object is not valid", "details": [{"path": "/container/volumes(0)/kv", "errors": ["x"]}]});
        assert_eq!(
            format_validation_error(&apps, &body),
            "Object is not valid\n  /container/volumes(0)/kv: x"
        );
    }

    #[test]
    fn names_app_after_its_image_or_command() {
        let flags = |image: Option<&str>, command: &[&str]| RunFlags {
            image: image.map(str::to_owned),
            command: command.iter().map(|part| (*part).to_owned()).collect(),
            port: vec![PortFlag { service: None, port: 80 }],
            env: vec!["A=kv:x".to_owned()],
            env_key: vec!["B=shop/b".to_owned()],
            ..RunFlags::default()
        };
        let (id, app) = app_from_flags(&flags(Some("registry:5000/library/nginx:1.27"), &[])).unwrap();
        assert_eq!(id.as_str(), "/nginx");
        assert_eq!(app["container"]["portMappings"], json!([{"containerPort": 80}]));
        let (id, app) = app_from_flags(&flags(None, &["/usr/bin/sleep", "100"])).unwrap();
        assert_eq!((id.as_str(), &app["args"]), ("/sleep", &json!(["/usr/bin/sleep", "100"])));
        let (_, app) = app_from_flags(&flags(None, &["sleep 100"])).unwrap();
        assert_eq!(app["cmd"], "sleep 100");
        assert_eq!(app["env"], json!({"A": "kv:x", "B": {"kv": "shop/b"}}));
        assert_eq!(app_from_flags(&flags(None, &[])).unwrap_err().code, exit_code::USAGE);
        let error = app_from_flags(&flags(Some("exec sleep 9"), &[])).unwrap_err().message;
        assert!(error.ends_with("platformd run -- 'exec sleep 9'"), "{error}");
    }

    #[test]
    fn maps_service_port_to_container_but_not_to_process() {
        let mut flags = RunFlags {
            image: Some("nginx".to_owned()),
            port: vec![PortFlag { service: Some(8080), port: 80 }],
            ..RunFlags::default()
        };
        let (_, app) = app_from_flags(&flags).unwrap();
        let expected = json!([{"containerPort": 80, "servicePort": 8080}]);
        assert_eq!(app["container"]["portMappings"], expected);
        (flags.image, flags.command) = (None, vec!["serve".to_owned()]);
        assert!(app_from_flags(&flags).unwrap_err().message.contains("$PORT0"));
    }
}
