//! Checks the order of the modules inside the crate of the API.

use super::expect_none;
use super::sources::{Source, names_after, sources};

/// Lowest layer first. A module may use those of lower layers, but no other one of its own layer.
const API_LAYERS: &[&[&str]] = &[
    &["http", "wire"],
    &["error"],
    &["caches", "credentials", "deprecated", "extract"],
    &["context"],
    &["route"],
    &["leader_proxy"],
    &["access"],
    &["server"],
    &["datacenters"],
    &["pipeline"],
    &["consul", "jobs", "mesos", "ui", "v2"],
    &["ops", "v1"],
    &["openapi"],
    &["router"],
    &["listen"],
];

fn layer_of(module: &str) -> Option<usize> {
    API_LAYERS.iter().position(|layer| layer.contains(&module))
}

/// Names that `lib.rs` re-exports have no layer, so they count as violations.
fn violations(file: &Source) -> Vec<String> {
    let path = file.path.trim_start_matches("src/api/").trim_end_matches(".rs").trim_end_matches("/mod");
    let module = path.split('/').next().unwrap_or_default();
    let Some(layer) = layer_of(module) else {
        return vec![format!("{}: module `{module}` is missing in API_LAYERS", file.path)];
    };
    let mut used = names_after("crate::", &file.code);
    used.extend(names_after(&"super::".repeat(path.split('/').count()), &file.code));
    used.retain(|used| used != module && layer_of(used).is_none_or(|other| other >= layer));
    used.iter().map(|used| format!("{}: `{module}` must not use `{used}`", file.path)).collect()
}

#[test]
fn api_modules_depend_only_on_lower_layers() {
    let files = sources("src/api").into_iter().filter(|file| file.path != "src/api/lib.rs");
    expect_none(&files.flat_map(|file| violations(&file)).collect::<Vec<_>>());
}

#[test]
fn api_layer_check_detects_known_violations() {
    let count = |path: &str, code: &str| {
        violations(&Source { path: format!("src/api/{path}"), text: String::new(), code: code.to_owned() })
            .len()
    };
    assert_eq!(count("pipeline.rs", "use crate::{access, consul};"), 1);
    assert_eq!(count("error.rs", "super::v1::invalid()"), 1);
    assert_eq!(count("wire/mod.rs", "use super::error::ApiError;"), 1);
    assert_eq!(count("jobs/routes.rs", "use super::super::v2; use crate::ApiError;"), 2);
    assert_eq!(count("v2/apps.rs", "use super::pods; use crate::route::Route;"), 0);
    assert_eq!(count("new.rs", ""), 1);
}
