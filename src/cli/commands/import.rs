//! `platformd import`: copies apps and groups of a running Marathon.

use std::collections::{BTreeMap, BTreeSet};

use hyper::Method;
use serde_json::{Map, Value, json};

use crate::apps::parse_name;
use crate::client::http::{MasterClient, get, send_change};
use crate::client::json::Json;
use crate::definitions::put_pod;
use crate::follow::accepted::accepted;
use crate::follow::{Change, ChangeKind, follow};
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, column, count_of, format_table};
use crate::output::{now, print};
use crate::{ExitError, FollowFlags, ImportFlags, OutputFormat, exit_code};
use platformd_core::api_types::endpoints::EndpointList;
use platformd_core::domain::group::is_in_group;
use platformd_core::domain::{ANY_ROLE, AppId, RunSpec, validate};
use platformd_wire::app::{Decoded, decode_app, definition_json};
use platformd_wire::decode::AppError;
use platformd_wire::pod::{self, decode_pod};

const COLUMNS: &[Column<ImportedApp>] = &[
    column("APP", Width::Full, |app, _| app.id.to_string()),
    column("IMPORT", Width::Status, |app, _| match () {
        () if app.is_new => "new".to_owned(),
        () if app.changes.is_empty() => "unchanged".to_owned(),
        () => "changed".to_owned(),
    }),
    column("DETAILS", Width::Full, |app, _| {
        if app.is_new { count_of(app.instances, "instance") } else { app.changes.join(", ") }
    }),
];

/// Fields of a definition that are derived from other fields.
const DERIVED: [&str; 2] = ["ports", "uris"];

/// Copies apps from `marathon` to the cluster `here`.
pub(crate) async fn import(
    here: &MasterClient,
    marathon: &MasterClient,
    flags: &ImportFlags,
    follow_flags: &FollowFlags,
) -> Result<(), ExitError> {
    let info = read(marathon, "/v2/info").await?;
    let role = info.pointer("/marathon_config/mesos_role").and_then(Value::as_str).unwrap_or(ANY_ROLE);
    let selected: Vec<AppId> = flags.only.iter().map(|name| parse_name(name)).collect::<Result<_, _>>()?;
    let theirs = read(marathon, "/v2/groups").await?;
    let ours = get(here, "/v2/groups").await?;
    let mut plan = Plan::new(&theirs, &ours, role, &selected);
    if plan.apps.is_empty() && plan.refused == 0 {
        let text = format!("nothing to import: {} has no such apps", marathon.url);
        return Err(ExitError::new(exit_code::FAILED, text));
    }
    plan.note_used_ports(&ours, &get(here, "/v1/endpoints").await?);
    print(&plan.describe())?;
    if flags.dry_run {
        print("Dry run: nothing was changed.\n")?;
        return plan.result();
    }
    let force = flags.force;
    for (group, settings) in &plan.groups {
        let path = format!("/v2/groups{group}?force={force}");
        send_change(here, Method::PUT, &path, Some(Json::of(settings))).await?.check(here)?;
    }
    let changed = plan.apps.iter().filter(|app| !app.changes.is_empty());
    let (pods, apps): (Vec<&ImportedApp>, Vec<&ImportedApp>) = changed.partition(|app| app.is_pod);
    if pods.is_empty() && apps.is_empty() {
        print("Nothing to change.\n")?;
        return plan.result();
    }
    let mut changes = Vec::new();
    // Apps come first: they name their service ports, and pods get any that are free.
    if let Some(first) = apps.first() {
        let definitions: Vec<_> = apps.iter().map(|app| &app.definition).collect();
        let path = format!("/v2/apps?partialUpdate=false&force={force}");
        let response = send_change(here, Method::PUT, &path, Some(Json::of(&definitions))).await?;
        let change = accepted(here, first.id.clone(), response, ChangeKind::Definition).await?;
        changes.extend(apps.iter().map(|app| Change { app: app.id.clone(), ..change.clone() }));
    }
    for pod in pods {
        changes.push(put_pod(here, &pod.id, &Value::Object(pod.definition.clone()), force).await?);
    }
    follow(here, &changes, follow_flags).await?;
    plan.result()
}

/// Reads from Marathon. Errors name `--from` and `--from-credentials` instead of this cluster's flags.
async fn read(marathon: &MasterClient, path: &str) -> Result<Value, ExitError> {
    get(marathon, path).await.map_err(|error| {
        let message = error.message.replace("--http-credentials", "--from-credentials");
        ExitError { message: message.replace("--url", "--from"), ..error }
    })
}

/// An app or pod that can be imported.
#[derive(Debug)]
struct ImportedApp {
    id: AppId,
    instances: u32,
    is_pod: bool,
    /// 0 stands for any free port.
    service_ports: Vec<u16>,
    definition: Map<String, Value>,
    is_new: bool,
    /// Fields that differ from the definition in this cluster.
    changes: Vec<String>,
}

#[derive(Debug, Default)]
struct Plan {
    apps: Vec<ImportedApp>,
    /// Request bodies for groups that are missing in this cluster or have different settings.
    groups: BTreeMap<String, Value>,
    /// Number of apps and pods that cannot be imported.
    refused: usize,
    /// Path of an app or pod, and a note: what changes in this cluster, or why it is refused.
    notes: Vec<(String, String)>,
}

impl Plan {
    /// Compares the root group of a Marathon with that of this cluster. `role` is the role of that Marathon.
    fn new(theirs: &Value, ours: &Value, role: &str, selected: &[AppId]) -> Self {
        let is_named = |id: &str, it: &AppId| id == it.as_str() || is_in_group(id, it.as_str());
        let is_selected = |id: &str| selected.is_empty() || selected.iter().any(|it| is_named(id, it));
        let (theirs, ours) = (Content::of(theirs), Content::of(ours));
        let mut plan = Self::default();
        for (id, app) in theirs.apps.iter().filter(|(id, _)| is_selected(id)) {
            match plan.adapt(id, app, role, |app| decode_app(app, "/")) {
                Ok((app, spec)) => {
                    let ours = ours.apps.get(id).and_then(|app| decode_app(app, "/").ok());
                    plan.add(app, &spec, ours.as_ref().map(|ours| &ours.spec));
                }
                Err(reasons) => plan.refuse(id, reasons),
            }
        }
        for (id, pod) in theirs.pods.iter().filter(|(id, _)| is_selected(id)) {
            match plan.adapt(id, pod, role, decode_pod) {
                Ok((pod, spec)) => {
                    let ours = ours.pods.get(id).and_then(|pod| decode_pod(pod).ok());
                    plan.add(pod, &spec, ours.as_ref().map(|ours| &ours.spec));
                }
                Err(reasons) => plan.refuse(id, reasons),
            }
        }
        for (id, group) in theirs.groups.iter().filter(|(id, _)| is_selected(id) && **id != "/") {
            let settings = settings(group);
            if ours.groups.get(id).is_none_or(|group| self::settings(group) != settings) {
                plan.groups.insert((*id).to_owned(), settings);
            }
        }
        plan
    }

    /// Adds notes about service ports that other apps or pods of this cluster keep after the import. `ours` is the root
    /// group, which omits the service ports of pods; `endpoints` omits those that the proxies do not serve.
    fn note_used_ports(&mut self, ours: &Value, endpoints: &EndpointList) {
        let mut owners = BTreeMap::<u16, BTreeSet<&str>>::new();
        for (id, app) in Content::of(ours).apps {
            let Ok(app) = decode_app(app, "/") else { continue };
            for port in app.spec.service_ports() {
                owners.entry(port).or_default().insert(id);
            }
        }
        for service in &endpoints.services {
            owners.entry(service.service_port).or_default().insert(&service.app);
        }
        let apps = || self.apps.iter().filter(|app| !app.is_pod);
        let replaced: BTreeSet<&str> = apps().map(|app| app.id.as_str()).collect();
        let mut notes = Vec::new();
        for app in apps() {
            for port in app.service_ports.iter().filter(|port| **port != 0).collect::<BTreeSet<_>>() {
                let mut users = owners.get(port).into_iter().flatten();
                if let Some(owner) = users.find(|owner| !replaced.contains(**owner)) {
                    let note = format!(
                        "service port {port} is already used by {owner} in this cluster; change one of them"
                    );
                    notes.push((app.id.as_str().to_owned(), note));
                }
            }
        }
        self.notes.extend(notes);
    }

    fn refuse(&mut self, id: &str, reasons: Vec<String>) {
        self.refused += 1;
        self.notes.extend(reasons.into_iter().map(|reason| (id.to_owned(), reason)));
    }

    fn add(&mut self, id: AppId, spec: &RunSpec, ours: Option<&RunSpec>) {
        // The data usually follows between two imports, while the app has no instances.
        let is_first_start = ours.is_none_or(|ours| ours.instances == 0) && spec.instances > 0;
        self.notes.extend(data_note(&id, spec).filter(|_| is_first_start).map(|note| (id.to_string(), note)));
        let stays_stopped = is_first_start && spec.data().is_some_and(|data| data.kind.is_volume());
        let spec = &RunSpec { instances: if stays_stopped { 0 } else { spec.instances }, ..spec.clone() };
        let is_pod = spec.pod.is_some();
        let definition = |spec: &RunSpec| {
            if is_pod { pod::definition_json(id.as_str(), spec) } else { definition_json(&id, spec) }
        };
        let (definition, ours) = (definition(spec), ours.map(definition));
        let is_changed = |name: &&String| {
            let ours = ours.as_ref().and_then(|ours| ours.get(*name));
            !DERIVED.contains(&name.as_str()) && ours != definition.get(*name)
        };
        let names: BTreeSet<&String> = definition.keys().chain(ours.iter().flat_map(Map::keys)).collect();
        let changes = names.into_iter().filter(is_changed).cloned().collect();
        let (instances, service_ports) = (spec.instances, spec.service_ports());
        self.apps.push(ImportedApp {
            is_new: ours.is_none(),
            id,
            instances,
            is_pod,
            service_ports,
            changes,
            definition,
        });
    }

    /// Decodes an app or pod and replaces what exists only in Mesos.
    ///
    /// # Errors
    /// The reasons why the app or pod cannot run in this cluster.
    fn adapt(
        &mut self,
        name: &str,
        app: &Value,
        role: &str,
        decode: impl FnOnce(&Value) -> Result<Decoded, AppError>,
    ) -> Result<(AppId, RunSpec), Vec<String>> {
        let mut app = app.clone();
        let id = AppId::parse(name).map_err(|error| vec![format!("its id {error}")])?;
        let mut notes = without_role(&mut app, role);
        if let Some(placement) = app.pointer_mut("/scheduling/placement") {
            notes.extend(without_role(placement, role));
        }
        remove_empty_operands(&mut app);
        let decoded = decode(&app)
            .map_err(|error| error.violations().iter().map(ToString::to_string).collect::<Vec<_>>())?;
        let mut violations = validate::run_spec(&id, &decoded.spec);
        violations.extend(validate::docker_parameters([], &decoded.spec));
        if !violations.is_empty() {
            return Err(violations.iter().map(ToString::to_string).collect());
        }
        notes.extend(decoded.warnings.into_iter().map(|warning| warning.message));
        notes.extend(needed_settings(&decoded.spec));
        notes.extend(decoded.spec.differences_from_dcos(&id));
        for (container, spec) in decoded.spec.containers() {
            notes.extend(
                needed_settings(&spec).into_iter().map(|note| format!("container {container} {note}")),
            );
        }
        self.notes.extend(notes.into_iter().map(|note| (name.to_owned(), note)));
        Ok((id, decoded.spec))
    }

    fn describe(&self) -> String {
        let mut output = if self.apps.is_empty() {
            String::new()
        } else {
            format_table(&self.apps, COLUMNS, now(), OutputFormat::Table, &Screen::stdout())
        };
        output.extend(self.notes.iter().map(|(path, note)| format!("{path}: {note}\n")));
        output
    }

    /// # Errors
    /// If something cannot be imported.
    fn result(&self) -> Result<(), ExitError> {
        if self.refused == 0 {
            return Ok(());
        }
        let all = self.refused + self.apps.len();
        let text = format!("{} of {all} apps and pods cannot be imported; see above", self.refused);
        Err(ExitError::new(exit_code::FAILED, text))
    }
}

/// What an app lacks at its first start in this cluster.
fn data_note(id: &AppId, spec: &RunSpec) -> Option<String> {
    let data = spec.data()?;
    if data.kind.is_volume() {
        let (owner, count) = (if spec.is_resident() { id.as_str() } else { id.parent() }, spec.instances);
        return Some(format!(
            "its volumes are not copied, so it stays stopped; bring the data with 'platformd volumes import FILE --app \
             {owner}', and then run 'platformd scale {id} {count}'"
        ));
    }
    Some(format!("the data in {} is not copied; put it on the agents first", data.host_paths().next()?))
}

/// Everything in a root group, by id.
#[derive(Default)]
struct Content<'a> {
    apps: BTreeMap<&'a str, &'a Value>,
    /// Definitions of pods, without their status.
    pods: BTreeMap<&'a str, &'a Value>,
    groups: BTreeMap<&'a str, &'a Value>,
}

impl<'a> Content<'a> {
    fn of(root: &'a Value) -> Self {
        let mut content = Self::default();
        content.add(root);
        content
    }

    /// The JSON parser limits the depth of this recursion.
    fn add(&mut self, group: &'a Value) {
        let id = |object: &'a Value| object.get("id").and_then(Value::as_str).unwrap_or_default();
        let list = |name: &str| group.get(name).and_then(Value::as_array).into_iter().flatten();
        self.groups.insert(id(group), group);
        self.apps.extend(list("apps").map(|app| (id(app), app)));
        self.pods.extend(list("pods").map(|pod| (id(pod), pod.get("spec").unwrap_or(pod))));
        list("groups").for_each(|group| self.add(group));
    }
}

/// Builds a request body that copies the settings of `group` and leaves the target group's contents unchanged.
fn settings(group: &Value) -> Value {
    let listed = group.get("dependencies").and_then(Value::as_array).into_iter().flatten();
    let dependencies: BTreeSet<&str> = listed.filter_map(Value::as_str).collect();
    let mut settings = json!({ "dependencies": dependencies });
    if let (Some(true), Some(fields)) =
        (group.get("enforceRole").and_then(Value::as_bool), settings.as_object_mut())
    {
        fields.insert("enforceRole".to_owned(), Value::Bool(true));
    }
    settings
}

/// Removes Marathon's own Mesos role from an app. Returns notes about the effect.
fn without_role(app: &mut Value, role: &str) -> Vec<String> {
    let Some(fields) = app.as_object_mut().filter(|_| role != ANY_ROLE) else { return Vec::new() };
    if fields.get("role").is_some_and(|own| own == role) {
        fields.remove("role");
    }
    let accepted = fields.get("acceptedResourceRoles").and_then(Value::as_array);
    if !accepted.is_some_and(|roles| roles.iter().any(|accepted| accepted == role)) {
        return Vec::new();
    }
    fields.remove("acceptedResourceRoles");
    vec![format!("runs on all agents, because the role {role:?} does not exist here; add a constraint")]
}

/// Marathon 1.4 returns `["hostname", "UNIQUE", ""]`, which is not valid.
fn remove_empty_operands(app: &mut Value) {
    let constraints = app.get_mut("constraints").and_then(Value::as_array_mut).into_iter().flatten();
    for parts in constraints.filter_map(Value::as_array_mut) {
        if parts.get(1).is_some_and(|operator| operator == "UNIQUE")
            && parts.get(2).is_some_and(|it| it == "")
        {
            parts.truncate(2);
        }
    }
}

/// Returns notes about the agent settings that an app needs.
fn needed_settings(spec: &RunSpec) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(container) = &spec.container {
        let paths = container.volumes.iter().map(|volume| volume.host_path.as_str());
        let paths: BTreeSet<&str> = paths.filter(|path| path.starts_with('/')).collect();
        let image = container.docker.as_ref();
        let is_privileged = image.is_some_and(|it| it.privileged);
        let has_parameters = image.is_some_and(|it| {
            it.parameters.iter().any(|(key, value)| {
                platformd_core::domain::container::parameter::needs_permission(key, value)
            })
        });
        let options = [(is_privileged, "privileged"), (has_parameters, "parameters")];
        let options =
            options.into_iter().filter(|(is_needed, _)| *is_needed).map(|(_, name)| name.to_owned());
        let directories = paths.iter().map(|path| format!("host-volumes={path}"));
        let allowed: Vec<String> = options.chain(directories).collect();
        if !allowed.is_empty() {
            notes.push(format!("needs agents with --allow {}", allowed.join(",")));
        }
    }
    let groups: BTreeSet<&str> = spec.ports().filter_map(|port| spec.marathon_lb_group(port.index)).collect();
    notes.extend(
        groups
            .iter()
            .map(|it| format!("has service ports that open only on agents with --ingress-group {it}")),
    );
    if !spec.secrets.is_empty() {
        let files: BTreeSet<&str> = spec.secrets.values().map(String::as_str).collect();
        let files: Vec<&str> = files.into_iter().collect();
        notes.push(format!(
            "needs these secrets, or files in the agents' --secrets-dir: {}",
            files.join(", ")
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(apps: Value, ours: Value, role: &str) -> Plan {
        let root = |apps| json!({"id": "/", "apps": apps, "groups": [], "pods": [{"id": "/pod", "spec": {"id": "/pod", "containers": [], "volumes": [{"name": "v", "persistent": {"size": 1}}]}}]});
        Plan::new(&root(apps), &root(ours), role, &[])
    }

    #[test]
    fn lists_changed_fields_without_derived_ones() {
        let app =
            |cmd: &str| json!({"id": "/a", "cmd": cmd, "ports": [80], "version": "2020-01-01T00:00:00Z"});
        let changes = |plan: Plan| (plan.apps[0].is_new, plan.apps[0].changes.join(" "));
        assert_eq!(changes(plan(json!([app("x")]), json!([app("x")]), "*")), (false, String::new()));
        assert_eq!(changes(plan(json!([app("x")]), json!([app("y")]), "*")), (false, "cmd".to_owned()));
        let (is_new, fields) = changes(plan(json!([app("x")]), json!([]), "*"));
        assert!(is_new && fields.contains("cmd"), "{fields}");
    }

    #[test]
    fn says_that_data_is_not_copied() {
        let persistent = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
        let of_host = json!({"containerPath": "data", "mode": "RW", "hostPath": "/srv/db"});
        for volume in [persistent, of_host] {
            let apps =
                json!([{"id": "/db", "cmd": "x", "container": {"type": "MESOS", "volumes": [volume]}}]);
            let warns = |ours| {
                plan(apps.clone(), ours, "*").notes.iter().any(|(_, note)| note.contains("not copied"))
            };
            assert!(warns(json!([])) && !warns(apps.clone()), "{apps}");
        }
    }

    #[test]
    fn replaces_what_exists_only_in_mesos() {
        let app = json!({"id": "/a", "cmd": "x", "role": "public", "acceptedResourceRoles": ["public"],
            "constraints": [["hostname", "UNIQUE", ""]], "args": null, "container": null});
        let plan = plan(json!([app]), json!([]), "public");
        let imported = &plan.apps[0].definition;
        assert_eq!((&imported["role"], imported.get("acceptedResourceRoles")), (&json!("*"), None));
        assert_eq!(imported["constraints"], json!([["hostname", "UNIQUE"]]));
        assert!(plan.notes[0].1.contains("\"public\""), "{plan:?}");
    }

    #[test]
    fn explains_what_cannot_be_imported_or_needs_settings() {
        let check = json!({"id": "/check", "cmd": "x", "check": {"tcp": {"port": 1}}});
        let volume = json!([{"containerPath": "/data", "hostPath": "/srv", "mode": "RW"}]);
        let docker = json!({"image": "i", "privileged": true});
        let app =
            json!({"id": "/docker", "container": {"type": "DOCKER", "docker": docker, "volumes": volume}});
        let plan = plan(json!([check, app]), json!([]), "*");
        assert_eq!((plan.refused, plan.apps.len()), (2, 1));
        let notes: Vec<String> = plan.notes.iter().map(|(path, note)| format!("{path}: {note}")).collect();
        assert!(notes[0].starts_with("/check: /check: checks are not supported"), "{notes:?}");
        assert_eq!(notes[1], "/docker: needs agents with --allow privileged,host-volumes=/srv");
        assert!(notes.iter().any(|note| note.starts_with("/pod: /volumes(0)/persistent")), "{notes:?}");
        assert_eq!(plan.result().unwrap_err().message, "2 of 3 apps and pods cannot be imported; see above");
    }

    #[test]
    fn notes_service_ports_that_other_apps_and_pods_keep() {
        let app = |id: &str, ports: &[u16]| json!({"id": id, "cmd": "x", "ports": ports});
        let theirs = json!({"id": "/", "apps": [app("/a", &[80, 81, 82, 83, 84]), app("/b", &[85])]});
        let ours = json!({"id": "/", "apps": [app("/a", &[80]), app("/b", &[81]), app("/own", &[82])]});
        let mut plan = Plan::new(&theirs, &ours, "*", &[]);
        plan.notes.clear();
        plan.note_used_ports(
            &ours,
            &crate::client::json::from(json!({"services": [{"servicePort": 83, "app": "/pod"}]})),
        );
        let note = |port: u16, owner: &str| {
            let note =
                format!("service port {port} is already used by {owner} in this cluster; change one of them");
            ("/a".to_owned(), note)
        };
        assert_eq!(plan.notes, [note(82, "/own"), note(83, "/pod")]);
    }

    #[test]
    fn selects_apps_and_settings_of_groups() {
        let group = |id: &str, depends: &[&str]| {
            json!({"id": id, "dependencies": depends, "groups": [], "enforceRole": id == "/b",
            "apps": [{"id": format!("{id}/web"), "cmd": "x"}]})
        };
        let root = |groups: Value| json!({"id": "/", "apps": [], "groups": groups});
        let theirs = root(json!([group("/a", &["/db"]), group("/b", &[]), group("/c", &[])]));
        let ours = root(json!([group("/a", &[]), group("/c", &[])]));
        let all = Plan::new(&theirs, &ours, "*", &[]);
        let settings =
            json!({"/a": {"dependencies": ["/db"]}, "/b": {"dependencies": [], "enforceRole": true}});
        assert_eq!(json!(all.groups), settings);
        let only_b = Plan::new(&theirs, &ours, "*", &[AppId::parse("/b").unwrap()]);
        let ids: Vec<&str> = only_b.apps.iter().map(|app| app.id.as_str()).collect();
        assert_eq!((ids, only_b.groups.len()), (vec!["/b/web"], 1));
    }
}
