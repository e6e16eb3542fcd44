//! Compares docs/reference/app-definition.md with the decoder.
//!
//! The first cell of a table row names fields, relative to the line `Fields of ...` above it. In tables with four
//! columns, the third one is the default: JSON, `none` or `required`.

use std::collections::BTreeSet;

use super::*;
use crate::reader::Problems;
use platformd_core::domain::RolloutOptions;

const PAGE: &str = include_str!("../../../../docs/reference/app-definition.md");

/// Stands for any key of an object whose keys the user chooses.
const ANY_KEY: &str = "NAME";

struct Row {
    /// Such as `container.volumes[].mode`.
    field: String,
    default: Option<&'static str>,
}

fn code_spans(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

fn rows() -> Vec<Row> {
    let (mut rows, mut parents) = (Vec::new(), Vec::new());
    for line in PAGE.lines() {
        if line.starts_with('#') || line.starts_with("Fields of ") {
            parents = code_spans(line);
        }
        let Some(cells) = line.strip_prefix("| ") else { continue };
        let cells: Vec<&str> = cells.split(" | ").collect();
        for name in code_spans(cells[0]) {
            let mut fields = parents.iter().map(|parent| format!("{parent}.{name}"));
            let field = fields.next().unwrap_or_else(|| name.to_owned());
            rows.push(Row { field, default: (cells.len() == 4).then(|| cells[2]) });
            rows.extend(fields.map(|field| Row { field, default: None }));
        }
    }
    rows
}

fn examples() -> Vec<Value> {
    let blocks = PAGE.split("```json\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    blocks.map(|text| serde_json::from_str(text).expect(text)).collect()
}

/// A document that has only `value`, at `field`.
fn document_with(field: &str, value: Value) -> Value {
    field.rsplit('.').fold(value, |inner, part| match part.strip_suffix("[]") {
        Some(name) => json!({ name: [inner] }),
        None => json!({ part: inner }),
    })
}

/// Finds nested fields by offering the decoder an object in each field that it asks for.
fn decoder_fields() -> BTreeSet<String> {
    let (mut fields, mut documents) = (BTreeSet::new(), vec![json!({})]);
    while let Some(document) = documents.pop() {
        let problems = Problems::default();
        read_app(&document, "", "/", &problems);
        for path in problems.into_known_paths() {
            let field = path.trim_start_matches('/').replace('/', ".").replace("(0)", "[]");
            if fields.insert(field.clone()) {
                let values = [json!({ ANY_KEY: {} }), json!([{}])];
                documents.extend(values.map(|value| document_with(&field, value)));
            }
        }
    }
    fields
}

/// JSON pointers of the objects in `example` that can have `field`, and the last part of `field`.
fn holders<'f>(example: &Value, field: &'f str) -> (Vec<String>, &'f str) {
    let mut parts: Vec<&str> = field.split('.').collect();
    let name = parts.pop().unwrap();
    let mut pointers = vec![String::new()];
    for part in parts {
        let children = |pointer: &String| -> Vec<String> {
            let value = example.pointer(pointer).unwrap();
            let keys: Vec<String> = match part.strip_suffix("[]") {
                Some(list) => {
                    let count = value[list].as_array().map_or(0, Vec::len);
                    (0..count).map(|at| format!("{list}/{at}")).collect()
                }
                None if part == ANY_KEY => value.as_object().unwrap().keys().cloned().collect(),
                None => value.get(part).map(|_| part.to_owned()).into_iter().collect(),
            };
            keys.iter().map(|key| format!("{pointer}/{key}")).collect()
        };
        pointers = pointers.iter().flat_map(children).collect();
    }
    (pointers, name)
}

/// An object in an example, with one of its fields removed.
struct Omission {
    document: Value,
    object: String,
    name: String,
    was_set: bool,
}

/// All ways to omit `field` from an example. Examples that set it come first, since it has an effect there.
fn omissions(field: &str) -> Vec<Omission> {
    let mut omissions = Vec::new();
    for example in examples() {
        let (objects, name) = holders(&example, field);
        for object in objects {
            let mut document = example.clone();
            let fields = document.pointer_mut(&object).unwrap().as_object_mut().unwrap();
            let was_set = fields.remove(name).is_some();
            omissions.push(Omission { document, object, name: name.to_owned(), was_set });
        }
    }
    omissions.sort_by_key(|omission| !omission.was_set);
    omissions
}

/// Decodes a definition, and fills in the defaults that accessors apply.
fn effective(document: &Value) -> Option<RunSpec> {
    let mut spec = decode_app(document, "/").ok()?.spec;
    spec.kill_grace = Some(spec.kill_grace());
    let options = spec.upgrade.options;
    spec.upgrade.options = RolloutOptions {
        deadline: Some(options.deadline()),
        bake: Some(options.bake.unwrap_or_default()),
        canary: options.canary,
        auto_rollback: Some(options.has_auto_rollback()),
        drain: Some(options.drain()),
        max_error_percent: Some(options.max_error_percent()),
        min_ready: Some(options.min_ready()),
        on_key_change: Some(options.on_key_change()),
        keep_image: Some(options.keeps_image()),
        wait_for_data_work: Some(options.waits_for_data_work()),
        ignore_image_check: Some(options.ignores_image_check()),
        ..options
    };
    Some(spec)
}

fn is_default(field: &str, default: &str) -> bool {
    let omissions = omissions(field);
    if default == "required" {
        return omissions.first().is_some_and(|omission| effective(&omission.document).is_none());
    }
    let decoded = omissions.into_iter().find_map(|omission| Some((effective(&omission.document)?, omission)));
    let Some((spec, Omission { mut document, object, name, .. })) = decoded else { return false };
    if default == "none" {
        return Value::Object(canonical(&spec)).pointer(&format!("{object}/{name}")).is_none();
    }
    let value: Value = serde_json::from_str(default.trim_matches('`')).expect(field);
    document.pointer_mut(&object).unwrap()[name.as_str()] = value;
    effective(&document) == Some(spec)
}

#[test]
fn lists_exactly_the_fields_of_the_decoder() {
    let mut listed = BTreeSet::new();
    for Row { field, .. } in rows() {
        // `a[].b` also documents `a`.
        let parents = field.match_indices('.').map(|(at, _)| field.split_at(at).0.trim_end_matches("[]"));
        listed.extend(parents.filter(|parent| !parent.ends_with(ANY_KEY)).map(str::to_owned));
        listed.insert(field);
    }
    let read = decoder_fields();
    let missing: Vec<&String> = read.difference(&listed).collect();
    let unknown: Vec<&String> = listed.difference(&read).collect();
    assert!(missing.is_empty() && unknown.is_empty(), "add {missing:?} to the page, and remove {unknown:?}");
}

#[test]
fn states_the_defaults_of_the_decoder() {
    let mut wrong = rows();
    wrong.retain(|row| row.default.is_some_and(|default| !is_default(&row.field, default)));
    let wrong: Vec<String> = wrong.into_iter().map(|row| row.field).collect();
    assert!(wrong.is_empty(), "the page has wrong defaults for {wrong:?}");
}

#[test]
fn detects_wrong_defaults() {
    let wrong = [
        ("mem", "`64`"),
        ("mem", "none"),
        ("mem", "required"),
        ("fetch[].uri", "none"),
        ("healthChecks[].intervalSeconds", "`5`"),
        ("upgradeStrategy.deadlineSeconds", "`60`"),
    ];
    for (field, default) in wrong {
        assert!(!is_default(field, default), "{field}: {default}");
    }
}

#[test]
fn has_an_example_of_each_current_field() {
    let current = rows().into_iter().filter(|row| row.default.is_some()).map(|row| row.field);
    let missing: Vec<String> =
        current.filter(|field| !omissions(field).iter().any(|omission| omission.was_set)).collect();
    assert!(missing.is_empty(), "no example sets {missing:?}");
}

#[test]
fn examples_are_valid_without_warnings() {
    let examples = examples();
    assert!(!examples.is_empty());
    for example in examples {
        let result = accept(&example);
        assert!(result.is_ok(), "{example}: {result:?}");
        assert_eq!(warnings_about(&example), [], "{example}");
    }
}
