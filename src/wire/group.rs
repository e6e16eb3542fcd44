//! Reads group definitions.

use std::collections::BTreeSet;

use serde_json::Value;

use super::app::{parse_version, read_app, read_dependencies};
use super::decode::AppError;
use super::limits::LISTED_MAX;
use super::reader::{Fields, Problems};
use platformd_core::api_types::definitions::Warning;
use platformd_core::domain::{AppId, GroupDefinition, ROOT_GROUP, RunSpec, Timestamp, Violation};

/// Maximum depth of nested groups. The JSON parser accepts at most 128 levels in total.
const DEPTH_MAX: u32 = 32;
/// Largest factor of `scaleBy`.
const FACTOR_MAX: f64 = 1e6;

/// Everything that a group definition may contain.
const FIELDS: [&str; 8] =
    ["id", "apps", "groups", "pods", "dependencies", "enforceRole", "version", "scaleBy"];

/// A request to change a group.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupUpdate {
    /// Absolute path.
    pub group: String,
    pub change: GroupUpdateKind,
    pub warnings: Vec<Warning>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum GroupUpdateKind {
    Define(GroupDefinition),
    /// Multiplies the number of instances of all apps.
    Scale(f64),
    Rollback(Timestamp),
}

/// Decodes a definition with all groups in it. Relative ids are resolved against the enclosing group, and the
/// top-level id against `base`. Each app must be a direct child of its group.
///
/// # Errors
/// All problems of the document.
pub fn decode_group(body: &Value, base: &str) -> Result<GroupUpdate, AppError> {
    let problems = Problems::default();
    let read = read_update(body, base, &problems);
    let ((group, change), warnings) = problems.into_result(read)?;
    Ok(GroupUpdate { group, change, warnings })
}

/// Decodes the body of a PATCH: the value of `enforceRole`, and warnings.
///
/// # Errors
/// If the field is missing or no boolean.
pub fn decode_group_patch(body: &Value) -> Result<(bool, Vec<Warning>), AppError> {
    let problems = Problems::default();
    let enforce = Fields::open(body, "", &problems).and_then(|mut fields| {
        let enforce = fields.flag("enforceRole");
        let enforce = fields.required("enforceRole", enforce);
        fields.finish();
        enforce
    });
    problems.into_result(enforce)
}

fn read_update(body: &Value, base: &str, problems: &Problems) -> Option<(String, GroupUpdateKind)> {
    let mut fields = Fields::open(body, "", problems)?;
    let given = FIELDS.iter().filter(|name| body.get(name).is_some_and(|value| !value.is_null()));
    let is_only_field = given.count() == 1;
    let has = |name| body.get(name).is_some_and(|value: &Value| !value.is_null());
    // A document that GET returned has all of these fields. Its `version` does not request a rollback.
    let is_complete = ["apps", "groups", "dependencies"].into_iter().all(has);
    let exclusive_message = "not allowed in conjunction with other properties.";
    if let Some(factor) = fields.number("scaleBy", 0.0, FACTOR_MAX) {
        if !is_only_field {
            fields.violation("scaleBy", exclusive_message);
        }
        fields.skip(&FIELDS);
        fields.finish();
        return Some((base.to_owned(), GroupUpdateKind::Scale(factor)));
    }
    if let Some(version) = fields.text("version").filter(|_| !is_complete) {
        if !is_only_field {
            fields.violation("version", exclusive_message);
        }
        let parsed = parse_version(&version).map_err(|message| fields.violation("version", message));
        fields.skip(&FIELDS);
        fields.finish();
        return Some((base.to_owned(), GroupUpdateKind::Rollback(parsed.ok()?)));
    }
    let mut reader = Reader { problems, apps: 0, groups: 0, seen: BTreeSet::new() };
    let definition = reader.read(body, "", base, DEPTH_MAX)?;
    Some((definition.id.clone(), GroupUpdateKind::Define(definition)))
}

struct Reader<'p> {
    problems: &'p Problems,
    apps: usize,
    groups: usize,
    /// Ids of all apps and groups.
    seen: BTreeSet<String>,
}

impl Reader<'_> {
    /// `parent` is the enclosing group. At the top level of the document, it is the group in the request path.
    fn read(&mut self, value: &Value, path: &str, parent: &str, depth_left: u32) -> Option<GroupDefinition> {
        let mut fields = Fields::open(value, path, self.problems)?;
        fields.skip(&["version", "scaleBy"]);
        let is_nested = !path.is_empty();
        self.groups += usize::from(is_nested);
        self.check_count(self.groups, "groups")?;
        if is_nested && fields.value("scaleBy").is_some() {
            self.problems.warn("no effect in a nested group:", &fields.path_of("scaleBy"));
        }
        let id = match fields.text("id").as_deref() {
            None | Some("") if is_nested => {
                fields.json_error("id", "error.path.missing");
                return None;
            }
            None | Some("") => parent.to_owned(),
            Some("/") if !is_nested => ROOT_GROUP.to_owned(),
            Some(raw) => group_id(raw, parent, is_nested, &fields)?,
        };
        if !self.seen.insert(id.clone()) {
            self.problems.violation("/", format!("'{id}' is defined more than once; keep one"));
        }
        if fields.value("pods").and_then(Value::as_array).is_some_and(|pods| !pods.is_empty()) {
            self.problems
                .warn("pods of groups stay as they are, change them with /v2/pods:", &fields.path_of("pods"));
        }
        let has_dependencies = fields.value("dependencies").is_some();
        let dependencies = has_dependencies.then(|| read_dependencies(&mut fields, &id));
        let enforce_role = fields.flag("enforceRole");
        if enforce_role.is_some() && (id == ROOT_GROUP || id.rfind('/') != Some(0)) {
            let message =
                format!("enforceRole can only be set for top-level groups, and {id} is not top-level");
            fields.violation("enforceRole", message);
        }
        let apps = fields.list("apps").map(|items| {
            items.iter().filter_map(|item| self.read_app(&item.path, item.value, &id)).collect()
        });
        let groups = fields.list("groups").map(|items| {
            let read = |item: &super::reader::Item| {
                if depth_left == 0 {
                    let message = format!("groups must not nest deeper than {DEPTH_MAX}");
                    self.problems.violation(&item.path, message);
                    return None;
                }
                self.read(item.value, &item.path, &id, depth_left - 1)
            };
            items.iter().filter_map(read).collect()
        });
        fields.finish();
        Some(GroupDefinition { id, apps, groups, dependencies, enforce_role })
    }

    /// `None` if the document has too many of `what`.
    fn check_count(&self, count: usize, what: &str) -> Option<()> {
        if count == LISTED_MAX + 1 {
            let message = format!("a group must not have more than {LISTED_MAX} {what}");
            self.problems.exceeds_limit(Violation::new("/", message));
        }
        (count <= LISTED_MAX).then_some(())
    }

    fn read_app(&mut self, path: &str, value: &Value, group: &str) -> Option<(AppId, RunSpec)> {
        self.apps += 1;
        self.check_count(self.apps, "apps")?;
        let (id, spec) = read_app(value, path, group, self.problems)?;
        let Some(id) = id else {
            // An invalid id has already been reported, so only a missing id is reported here.
            if value.get("id").is_none_or(Value::is_null) {
                self.problems.json_error(&format!("{path}/id"), "error.path.missing");
            }
            return None;
        };
        if id.parent() != group {
            self.problems.violation(&format!("{path}/id"), format!("Identifier is not child of '{group}'"));
        }
        if !self.seen.insert(id.to_string()) {
            self.problems.violation("/", format!("'{id}' is defined more than once; keep one"));
        }
        Some((id, spec))
    }
}

/// Group ids follow the rules of app ids.
fn group_id(raw: &str, parent: &str, is_nested: bool, fields: &Fields) -> Option<String> {
    let id = AppId::resolve(raw, parent).map_err(|error| fields.violation("id", error.to_string())).ok()?;
    if is_nested && id.parent() != parent && parent != ROOT_GROUP {
        fields.violation("id", format!("Identifier is not child of '{parent}'"));
    }
    Some(id.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the definition, or the first problem.
    fn decode(body: &Value) -> Result<GroupDefinition, String> {
        match decode_group(body, "/") {
            Ok(GroupUpdate { change: GroupUpdateKind::Define(definition), .. }) => Ok(definition),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.violations()[0].to_string()),
        }
    }

    #[track_caller]
    fn check(body: Value, expected: Result<&[&str], &str>) {
        let got = decode(&body);
        let ids = got.as_ref().map(|group| group.all_apps().iter().map(|(id, _)| id.as_str()).collect());
        assert_eq!(ids.map_err(String::as_str), expected.map(<[&str]>::to_vec));
    }

    #[test]
    fn resolves_relative_ids_in_nested_groups() {
        check(
            json!({"id": "/shop", "apps": [{"id": "db", "cmd": "x"}],
                   "groups": [{"id": "front", "apps": [{"id": "web", "cmd": "x"}, {"id": "/shop/front/api", "cmd": "x"}]}]}),
            Ok(&["/shop/db", "/shop/front/web", "/shop/front/api"]),
        );
        check(json!({"apps": [{"id": "a", "cmd": "x"}]}), Ok(&["/a"]));
        check(json!({"id": "/", "groups": []}), Ok(&[]));
        let group = decode(&json!({"id": "/a", "groups": [{"id": "b", "dependencies": ["../db", "c"]}]}));
        let groups = group.unwrap().groups.unwrap();
        assert_eq!(groups[0].dependencies, Some(["/a/b/c", "/a/db"].map(str::to_owned).into()));
    }

    #[test]
    fn distinguishes_missing_lists_from_empty_ones() {
        let group = decode(&json!({"id": "/a", "apps": []})).unwrap();
        assert_eq!((group.apps, group.groups, group.dependencies), (Some(Vec::new()), None, None));
    }

    #[test]
    fn reports_group_errors_with_json_path() {
        check(
            json!({"id": "/a", "groups": [{"id": "b", "apps": [{"id": "c", "cmd": 3}]}]}),
            Err("/groups(0)/apps(0)/cmd: error.expected.jsstring"),
        );
        check(json!({"id": "/a", "apps": [{"cmd": "x"}]}), Err("/apps(0)/id: error.path.missing"));
        check(json!({"id": "/a", "groups": [{"apps": []}]}), Err("/groups(0)/id: error.path.missing"));
        check(
            json!({"id": "/a", "apps": [{"id": "/b/c", "cmd": "x"}]}),
            Err("/apps(0)/id: Identifier is not child of '/a'"),
        );
        check(json!({"id": "/a", "apps": {}}), Err("/apps: error.expected.jsarray"));
        check(
            json!({"apps": [{"id": "a", "cmd": "x"}, {"id": "/a", "cmd": "y"}]}),
            Err("/: '/a' is defined more than once; keep one"),
        );
        check(
            json!({"id": "/a/b", "enforceRole": true}),
            Err("/enforceRole: enforceRole can only be set for top-level groups, and /a/b is not top-level"),
        );
    }

    #[test]
    fn rejects_scaling_and_rollback_combined_with_other_fields() {
        let decode = |body: Value| decode_group(&body, "/a").map(|update| (update.group, update.change));
        assert_eq!(decode(json!({"scaleBy": 1.5})), Ok(("/a".into(), GroupUpdateKind::Scale(1.5))));
        let version = "2020-01-01T00:00:00.000Z";
        let at = Timestamp::parse(version).unwrap();
        assert_eq!(decode(json!({"version": version})), Ok(("/a".into(), GroupUpdateKind::Rollback(at))));
        for body in [json!({"scaleBy": 2, "id": "/a"}), json!({"version": version, "apps": []})] {
            let error = decode(body).unwrap_err();
            assert!(error.violations()[0].message.starts_with("not allowed in conjunction"), "{error}");
        }
        let complete = json!({"id": "/a", "apps": [], "groups": [], "dependencies": [], "version": version});
        assert!(matches!(decode(complete), Ok((_, GroupUpdateKind::Define(_)))));
    }
}
