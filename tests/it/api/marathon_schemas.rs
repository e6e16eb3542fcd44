//! Validates apps and groups in responses against the JSON schemas of Marathon 1.6.

use boon::{Compiler, SchemaIndex, Schemas};
use serde_json::{Map, Value, json};

/// Where the schemas refer to each other.
const BASE: &str =
    "https://raw.githubusercontent.com/mesosphere/marathon/master/docs/docs/rest-api/public/api/v2/schema/";

/// Fields that responses have besides the definition, and fields of later versions of Marathon.
const NOT_IN_SCHEMA: [&str; 16] = [
    "tasksStaged",
    "tasksRunning",
    "tasksHealthy",
    "tasksUnhealthy",
    "deployments",
    "tasks",
    "lastTaskFailure",
    "taskStats",
    "readinessCheckResults",
    "pods",
    "enforceRole",
    "role",
    "tty",
    "resourceLimits",
    "check",
    // An extension of platformd.
    "placement",
];

pub struct MarathonSchemas {
    schemas: Schemas,
    app: SchemaIndex,
    group: SchemaIndex,
}

impl MarathonSchemas {
    pub fn load() -> Self {
        let (mut schemas, mut compiler) = (Schemas::new(), Compiler::new());
        for (name, text) in [
            ("AppDefinition.json", include_str!("marathon/schema/AppDefinition.json")),
            ("Group.json", include_str!("marathon/schema/Group.json")),
        ] {
            let mut schema: Value = serde_json::from_str(text).unwrap();
            // They are of this draft, but name the latest one.
            schema["$schema"] = json!("http://json-schema.org/draft-04/schema#");
            compiler.add_resource(&format!("{BASE}{name}"), schema).unwrap();
        }
        let mut compile = |name: &str| compiler.compile(&format!("{BASE}{name}"), &mut schemas).unwrap();
        let (app, group) = (compile("AppDefinition.json"), compile("Group.json"));
        Self { schemas, app, group }
    }

    /// Checks every app and group in a response. Returns how many there are.
    #[track_caller]
    pub fn check(&self, response: &Value) -> usize {
        let has = |names: [&str; 2]| names.iter().all(|name| response.get(name).is_some());
        let schema = match () {
            () if has(["instances", "cpus"]) => Some(self.app),
            () if has(["groups", "dependencies"]) => Some(self.group),
            () => None,
        };
        if let Some(schema) = schema {
            let definition = definition(response);
            let result = self.schemas.validate(&definition, schema);
            assert!(result.is_ok(), "{definition:#}\n{:#}", result.unwrap_err());
        }
        let inner: Vec<&Value> = match response {
            Value::Array(items) => items.iter().collect(),
            Value::Object(fields) => fields.values().collect(),
            _ => Vec::new(),
        };
        inner.into_iter().map(|value| self.check(value)).sum::<usize>() + usize::from(schema.is_some())
    }
}

/// An app or a group without what the schemas do not know.
fn definition(value: &Value) -> Value {
    let is_known = |(name, value): &(&String, &Value)| {
        // Sent for old clients. The schema forbids it beside `cmd`.
        let is_empty_args = *name == "args" && **value == json!([]);
        !is_empty_args && !NOT_IN_SCHEMA.contains(&name.as_str())
    };
    let fields = value.as_object().unwrap().iter().filter(is_known);
    let fields = fields.map(|(name, value)| match (name.as_str(), value) {
        ("apps" | "groups", Value::Array(items)) => (name.clone(), items.iter().map(definition).collect()),
        _ => (name.clone(), value.clone()),
    });
    Value::Object(fields.collect::<Map<_, _>>())
}
