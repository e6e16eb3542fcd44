//! Compares the tables of fields in docs/reference/jobs.md with the decoder.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::decode::{decode_job, read_job};
use crate::reader::Problems;
use platformd_core::domain::Timestamp;

const PAGE: &str = include_str!("../../../docs/reference/jobs.md");
const NOW: Timestamp = Timestamp::from_millis(1_767_225_600_000);

fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Such as `run.volumes[].mode`.
fn listed_fields() -> BTreeSet<String> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with("Fields")).unwrap();
    let (mut fields, mut parent) = (BTreeSet::new(), "");
    for line in section.lines() {
        if line.starts_with("Fields of ") {
            parent = if line.contains("schedule") { "schedules[]." } else { "run." };
        }
        let Some(cells) = line.strip_prefix("| `") else { continue };
        let (name, cells) = cells.split_once("` | ").unwrap();
        fields.insert(format!("{parent}{name}"));
        if let Some(keys) = cells.split(" | ").next().unwrap().strip_prefix("list of objects with") {
            fields.extend(code_spans(keys).map(|key| format!("{parent}{name}[].{key}")));
        }
    }
    fields
}

/// Finds nested fields by offering the decoder an object in each field that it asks for.
fn decoder_fields() -> BTreeSet<String> {
    let document_with = |field: &str, value: Value| {
        field.rsplit('.').fold(value, |inner, part| match part.strip_suffix("[]") {
            Some(name) => json!({ name: [inner] }),
            None => json!({ part: inner }),
        })
    };
    // The decoder asks for some fields only if they, or others beside them, are given.
    let start = json!({
        "schedules": [{"id": "a", "cron": "0 3 * * *"}],
        "run": {
            "like": "/a", "console": "input",
            "volumes": [{"containerPath": "a", "secret": "NAME", "fileMode": "0600"}],
        },
    });
    let (mut fields, mut documents) = (BTreeSet::new(), vec![start]);
    while let Some(document) = documents.pop() {
        let problems = Problems::default();
        read_job(&document, NOW, &problems);
        for path in problems.into_known_paths() {
            let field = path.trim_start_matches('/').replace('/', ".").replace("(0)", "[]");
            if fields.insert(field.clone()) {
                documents
                    .extend([json!({"NAME": {}}), json!([{}])].map(|value| document_with(&field, value)));
            }
        }
    }
    fields
}

#[test]
fn lists_exactly_the_fields_of_the_decoder() {
    let (listed, read) = (listed_fields(), decoder_fields());
    // `a[].b` also documents `a`, and the rows of these describe their keys in words.
    let described = [
        "run.env.NAME.secret",
        "run.docker.parameters[].key",
        "run.docker.parameters[].value",
        "schedules[].timeZone",
    ];
    let is_listed = |field: &&String| {
        described.contains(&field.as_str())
            || listed.iter().any(|it| {
                it.strip_prefix(*field).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
            })
    };
    let missing: Vec<&String> = read.iter().filter(|field| !is_listed(field)).collect();
    // The decoder keeps no list of the fields of a secret. The example has this one.
    let unknown: Vec<&String> =
        listed.difference(&read).filter(|it| *it != "run.secrets.NAME.source").collect();
    assert!(missing.is_empty() && unknown.is_empty(), "add {missing:?} to the page, and remove {unknown:?}");
}

#[test]
fn example_is_valid_without_warnings() {
    let example = PAGE.split("```json\n").nth(1).unwrap().split_once("```").unwrap().0;
    let job = decode_job(&serde_json::from_str(example).unwrap(), NOW).unwrap();
    assert_eq!(job.warnings, Vec::<String>::new());
}
