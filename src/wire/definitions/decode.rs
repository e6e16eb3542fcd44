//! Decodes whatever `/v2` takes or returns: apps, pods, groups with all their members, and saved responses.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::app::{decode_app, warnings_about};
use crate::decode::AppError;
use crate::group::{GroupUpdateKind, decode_group};
use crate::limits::Size;
use crate::pod::decode_pod;
use platformd_core::api_types::definitions::Warning;
use platformd_core::domain::{AppId, ROOT_GROUP, Violation};
use platformd_core::planner::{Definitions, Edit};

/// Maximum number of apps, pods and groups in one request.
const DEFINITIONS_MAX: usize = 10_000;
/// Maximum depth of nested groups.
const DEPTH_MAX: usize = 32;
/// Decoding stops after this number of violations. Further warnings are left out.
const PROBLEMS_MAX: usize = 100;

const MEMBER_LISTS: [&str; 3] = ["apps", "pods", "groups"];

enum Kind<'a> {
    App,
    Pod,
    Group,
    /// A response with the definition in this field.
    Response(&'static str, &'a Value),
    /// Members without a group, as `GET /v2/apps` returns them.
    List,
}

fn kind_of(value: &Value) -> Kind<'_> {
    let has = |name: &str| value.get(name).is_some();
    let is_alone = value.as_object().is_some_and(|fields| fields.len() == 1);
    let is_list = MEMBER_LISTS.into_iter().any(has)
        && value
            .as_object()
            .is_some_and(|fields| fields.keys().all(|name| MEMBER_LISTS.contains(&name.as_str())));
    match (value.get("app"), value.get("spec")) {
        (Some(app), _) if is_alone => Kind::Response("app", app),
        (_, Some(pod)) if pod.get("containers").is_some() => Kind::Response("spec", pod),
        _ if is_list => Kind::List,
        _ if MEMBER_LISTS.into_iter().any(has) || has("enforceRole") => Kind::Group,
        _ if has("containers") => Kind::Pod,
        _ => Kind::App,
    }
}

/// Whether `value` is an app as a user writes it, which may be partial.
pub fn is_plain_app(value: &Value) -> bool {
    matches!(kind_of(value), Kind::App) && value.get("versionInfo").is_none()
}

/// Collects the definitions of one request, and their problems.
#[derive(Default)]
pub struct Decoder {
    definitions: Definitions,
    ids: BTreeSet<String>,
    count: usize,
    violations: Vec<Violation>,
    warnings: Vec<Warning>,
}

impl Decoder {
    /// Decodes the `definitions` of a request.
    pub fn of(definitions: &[Value]) -> Self {
        let mut decoder = Self::default();
        for (index, value) in definitions.iter().enumerate() {
            decoder.add(value, &format!("/definitions({index})"));
        }
        decoder
    }

    /// Decodes the value at `path` of the request.
    pub fn add(&mut self, value: &Value, path: &str) {
        match kind_of(value) {
            Kind::Response(field, inner) => self.add_app(inner, &format!("{path}/{field}"), ROOT_GROUP),
            Kind::List => self.add_members(value, path, ROOT_GROUP, 0),
            Kind::Group => self.add_group(value, path, ROOT_GROUP, 0),
            Kind::App | Kind::Pod => self.add_app(value, path, ROOT_GROUP),
        }
    }

    pub fn finish(self) -> (Result<Definitions, AppError>, Vec<Warning>) {
        let is_valid = self.violations.is_empty();
        (
            if is_valid { Ok(self.definitions) } else { Err(AppError::NotValid(self.violations)) },
            self.warnings,
        )
    }

    /// Adds warnings about the definition at `path`. An unknown field is an error: a volume in the wrong place loses data.
    pub fn warn(&mut self, path: &str, warnings: Vec<Warning>) {
        for warning in warnings {
            let path = format!("{path}{}", warning.path);
            if let Some(refusal) = warning.refusal {
                self.refuse(path, refusal);
            } else if self.warnings.len() < PROBLEMS_MAX {
                self.warnings.push(Warning { path, ..warning });
            }
        }
    }

    fn refuse(&mut self, path: impl Into<String>, message: impl Into<String>) {
        if self.violations.len() < PROBLEMS_MAX {
            self.violations.push(Violation::new(path, message));
        }
    }

    /// Counts a definition, and returns whether to decode it.
    fn admit(&mut self, value: &Value, path: &str) -> bool {
        self.count += 1;
        if self.count == DEFINITIONS_MAX + 1 {
            self.refuse(
                path,
                format!("at most {DEFINITIONS_MAX} apps, pods and groups can be deployed at once"),
            );
        }
        let is_within_limits = self.count <= DEFINITIONS_MAX && self.violations.len() < PROBLEMS_MAX;
        if is_within_limits && !value.is_object() {
            self.refuse(path, "expected an app, a pod or a group");
        }
        is_within_limits && value.is_object()
    }

    /// Checks the size of a definition before it is copied.
    fn fits(&mut self, value: &Value, ignored: &[&str], path: &str) -> bool {
        let excess = value.as_object().and_then(|fields| Size::of(fields, ignored).excess());
        excess.map(|message| self.refuse(path, message)).is_none()
    }

    fn claim(&mut self, id: &str, path: &str) {
        if !self.ids.insert(id.to_owned()) {
            self.refuse(format!("{path}/id"), format!("'{id}' is defined more than once; keep one"));
        }
    }

    fn add_group(&mut self, value: &Value, path: &str, parent: &str, depth: usize) {
        if !self.admit(value, path) || !self.fits(value, &MEMBER_LISTS, path) {
            return;
        }
        if depth > DEPTH_MAX {
            return self.refuse(path, format!("groups must not nest deeper than {DEPTH_MAX}"));
        }
        // A misspelled id must not turn a group into the root, which `prune` would empty.
        if value.get("id").is_none_or(|id| id.is_null() || id == "") {
            return self.refuse(format!("{path}/id"), "a group needs an id; that of the root is \"/\"");
        }
        // Responses have a `version`, which would request a rollback.
        let is_setting = |name: &str| !MEMBER_LISTS.contains(&name) && name != "version";
        let settings = value.as_object().into_iter().flatten().filter(|(name, _)| is_setting(name));
        let settings: Map<String, Value> = settings.map(|(name, it)| (name.clone(), it.clone())).collect();
        let update = match decode_group(&Value::Object(settings), parent) {
            Ok(update) => update,
            Err(error) => return self.violations.extend_from_slice(error.below(path).violations()),
        };
        self.warn(path, update.warnings);
        let GroupUpdateKind::Define(group) = update.change else {
            return self.refuse(format!("{path}/scaleBy"), "is no part of a definition; remove it");
        };
        self.claim(&group.id, path);
        self.definitions.groups.push(group);
        self.add_members(value, path, &update.group, depth);
    }

    fn add_members(&mut self, value: &Value, path: &str, group: &str, depth: usize) {
        for list in MEMBER_LISTS {
            let members = match value.get(list) {
                None | Some(Value::Null) => continue,
                Some(Value::Array(members)) => members,
                Some(_) => return self.refuse(format!("{path}/{list}"), "error.expected.jsarray"),
            };
            for (index, member) in members.iter().enumerate().take(DEFINITIONS_MAX + 1) {
                let path = format!("{path}/{list}({index})");
                match kind_of(member) {
                    Kind::Response(field, inner) => self.add_app(inner, &format!("{path}/{field}"), group),
                    Kind::Group => self.add_group(member, &path, group, depth + 1),
                    _ if list == "groups" => self.add_group(member, &path, group, depth + 1),
                    _ => self.add_app(member, &path, group),
                }
            }
        }
    }

    /// Adds an app or a pod. Without a number of instances, it keeps the one that it has.
    fn add_app(&mut self, value: &Value, path: &str, group: &str) {
        if !self.admit(value, path) {
            return;
        }
        let id = match value.get("id").unwrap_or(&Value::Null) {
            Value::Null => Err("error.path.missing".to_owned()),
            Value::String(id) => AppId::resolve(id, group).map_err(|error| error.to_string()),
            _ => Err("error.expected.jsstring".to_owned()),
        };
        let is_pod = matches!(kind_of(value), Kind::Pod);
        if is_pod && value.get("versionInfo").is_some() {
            let message = "this shows a pod as an app, and lacks some of its fields; save the pod with 'platformd \
                           status POD -o yaml' or GET /v2/pods/POD";
            return self.refuse(path, message);
        }
        if is_pod && !self.fits(value, &[], path) {
            return;
        }
        let decoded = match &id {
            Err(message) => Err(AppError::NotValid(vec![Violation::new("/id", message)])),
            Ok(id) if is_pod => {
                let mut pod = value.clone();
                pod.get_mut("id").into_iter().for_each(|it| *it = id.as_str().into());
                decode_pod(&pod)
            }
            Ok(_) => decode_app(value, group),
        };
        let (decoded, id) = match (decoded, id) {
            (Ok(decoded), Ok(id)) => (decoded, id),
            (decoded, _) => {
                if !is_pod {
                    self.warn(path, warnings_about(value));
                }
                let errors = decoded.err().map(|error| error.below(path));
                return self.violations.extend(errors.iter().flat_map(AppError::violations).cloned());
            }
        };
        self.warn(path, decoded.warnings);
        self.claim(id.as_str(), path);
        let instances = value.pointer(if is_pod { "/scaling/instances" } else { "/instances" });
        let spec = Box::new(decoded.spec);
        let edit = match instances {
            None | Some(Value::Null) => Edit::Redefine { spec, images_of: None },
            Some(_) => Edit::Put(spec),
        };
        self.definitions.paths.insert(id.clone(), path.to_owned());
        self.definitions.apps.push((id, edit));
    }
}
