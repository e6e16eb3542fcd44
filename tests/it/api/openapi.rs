//! Compares `/v2/openapi.json` with the router, and with every response that the tests of this directory get.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use axum::http::Method;
use boon::{Compiler, Draft, SchemaIndex, Schemas};
use regex::Regex;
use serde_json::{Value, json};

use super::test_api::{Response, TestApi};

const LOCATION: &str = "http://localhost/v2/openapi.json";

/// The web UI, what exists in Marathon only, and requests of Consul's clients that are always refused.
const UNDOCUMENTED: &[&str] = &[
    "/",
    // The same as without this prefix.
    "/service/metronome/ping",
    "/ui",
    "/ui/",
    "/ui/docs",
    "/ui/docs/",
    "/ui/docs/{*path}",
    "/ui/{*path}",
    "/v1/acl/{*rest}",
    "/v1/agent/check/register",
    "/v1/agent/maintenance",
    "/v1/agent/service/maintenance/{}",
    "/v1/catalog/deregister",
    "/v1/catalog/register",
    "/v2/plugins/{}/{*rest}",
    // Always a 404.
    "/v2/pods/{}::{}",
];

pub static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(platformd::api::openapi()).unwrap());

static OPERATIONS: LazyLock<Operations> = LazyLock::new(Operations::load);

struct Operations {
    schemas: Schemas,
    all: Vec<Operation>,
}

struct Operation {
    method: String,
    path: Regex,
    /// Characters of the path outside of parameters. Of several paths that match, the most literal one is meant.
    literal: usize,
    /// By status, if the body is JSON.
    responses: Vec<(String, Option<SchemaIndex>)>,
}

impl Operations {
    fn load() -> Self {
        let (mut schemas, mut compiler) = (Schemas::new(), Compiler::new());
        compiler.set_default_draft(Draft::V2020_12);
        let mut document = DOCUMENT.clone();
        close(&mut document["components"]["schemas"]);
        compiler.add_resource(LOCATION, document).unwrap();
        let mut compile = |name: &str| {
            let location = format!("{LOCATION}{name}");
            compiler.compile(&location, &mut schemas).unwrap_or_else(|error| panic!("{name}: {error:#}"))
        };
        let (name, escaped_name) = (Regex::new(r"\{\w+\}").unwrap(), Regex::new(r"\\\{\w+\\\}").unwrap());
        let mut all = Vec::new();
        for (path, method, operation) in operations() {
            let responses = operation["responses"].as_object().unwrap().iter().map(|(status, response)| {
                let schema = response.pointer("/content/application~1json/schema/$ref");
                (status.clone(), schema.map(|schema| compile(schema.as_str().unwrap())))
            });
            let responses = responses.collect();
            let literal = name.replace_all(path, "").len();
            let path = regex::escape(path)
                .replace(r"\{app\}", ".+")
                .replace(r"\{pod\}", ".+")
                .replace(r"\{key\}", ".+")
                .replace(r"\{group\}", ".*");
            let path = escaped_name.replace_all(&path, "[^/]+").into_owned();
            let path = Regex::new(&format!("^{}/?$", path.replace("/.*", "(/.*)?"))).unwrap();
            all.push(Operation { method: method.to_uppercase(), path, literal, responses });
        }
        Self { schemas, all }
    }
}

/// Path, method and description of each operation.
pub fn operations() -> impl Iterator<Item = (&'static str, &'static str, &'static Value)> {
    let paths = DOCUMENT["paths"].as_object().unwrap().iter();
    paths.flat_map(|(path, methods)| {
        let methods = methods.as_object().unwrap().iter().filter(|(method, _)| *method != "parameters");
        methods.map(move |(method, operation)| (path.as_str(), method.as_str(), operation))
    })
}

/// Forbids undocumented fields.
fn close(schema: &mut Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(close),
        Value::Object(fields) => {
            fields.values_mut().for_each(close);
            if fields.get("properties").is_some_and(Value::is_object) && fields.contains_key("type") {
                fields.insert("additionalProperties".to_owned(), json!(false));
            }
        }
        _ => {}
    }
}

/// Checks status and body of a response. Called for every response in these tests.
#[track_caller]
pub fn check(method: &Method, path: &str, response: &Response) {
    let (document, status) = (&*OPERATIONS, response.status);
    let matching = document.all.iter().filter(|it| it.method == method.as_str() && it.path.is_match(path));
    let Some(operation) = matching.max_by_key(|it| it.literal) else { return };
    let find = |name: &str| operation.responses.iter().find(|(known, _)| known == name);
    let is_error = status.as_u16() >= 400;
    let documented = find(status.as_str()).or_else(|| find("default").filter(|_| is_error));
    assert!(documented.is_some() || status == 304, "{method} {path}: {status} is not documented");
    let schema = documented.and_then(|(_, schema)| *schema);
    if let Some(schema) = schema.filter(|_| response.header("content-type") == "application/json") {
        let body = response.json();
        let result = document.schemas.validate(&body, schema);
        assert!(result.is_ok(), "{method} {path}: {status} {body:#}\n{}", result.unwrap_err());
    }
}

/// A path whose parameters have no names.
fn without_names(path: &str) -> String {
    Regex::new(r"\{\w+\}").unwrap().replace_all(path, "{}").into_owned()
}

#[test]
fn document_names_every_route() {
    let unlisted = platformd::api::routes().iter().filter(|route| !route.is_documented);
    let unlisted: BTreeSet<String> = unlisted.map(|route| without_names(route.path)).collect();
    assert_eq!(Vec::from_iter(unlisted), UNDOCUMENTED, "give the route a summary");
    assert_eq!(operations().count() + UNDOCUMENTED.len(), platformd::api::routes().len());
}

#[tokio::test]
async fn router_has_every_documented_operation_and_no_other() {
    let api = TestApi::default();
    let documented: BTreeSet<(&str, &str)> = operations().map(|(path, method, _)| (path, method)).collect();
    // Without `Accept: text/event-stream` this one is a 405, as in Marathon.
    let name = Regex::new(r"\{\w+\}").unwrap();
    for (path, ..) in operations().filter(|(path, ..)| *path != "/v2/events") {
        let uri = name.replace_all(path, "x").into_owned();
        for method in ["get", "post", "put", "patch", "delete"] {
            let response = api.ask(&method.to_uppercase(), &uri, &[]).await;
            let is_known = response.status != 405
                && !["URI not found", "Unknown route"].iter().any(|text| response.text.contains(text));
            if documented.contains(&(path, method)) {
                assert!(is_known, "{method} {uri}: {}", response.text);
            } else {
                assert!(
                    response.status.as_u16() >= 400,
                    "{method} {uri} is not documented: {}",
                    response.text
                );
            }
            api.settle();
        }
    }
}

#[tokio::test]
async fn every_master_serves_document() {
    let document = TestApi::default().get("/v2/openapi.json").await.expect_status(200);
    assert_eq!(
        (&document.json()["openapi"], document.header("content-type")),
        (&json!("3.1.0"), "application/json")
    );
}
