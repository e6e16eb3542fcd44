//! Checks the order of the modules inside the crates of the API and of the client.

use super::expect_none;
use super::sources::{Source, names_after, sources};

/// Lowest layer first. A module may use those of lower layers, but no other one of its own layer.
const API_LAYERS: &[&[&str]] = &[
    &["http", "wire"],
    &["error"],
    &["caches", "credentials", "extract"],
    &["context"],
    &["route"],
    &["leader_proxy"],
    &["access"],
    &["server"],
    &["datacenters", "progress"],
    &["pipeline"],
    &["consul", "jobs", "mesos", "ui", "v2"],
    &["ops", "v1"],
    &["openapi"],
    &["router"],
    &["listen"],
];

/// Each name that `lib.rs` re-exports for use inside the crate stands beside its module.
const CLI_LAYERS: &[&[&str]] = &[
    &["exit", "ExitError", "exit_code", "disk_advice"],
    &["output", "OutputFormat"],
    &["client", "ChangeAddress", "Consent", "MasterAddress", "MasterClient"],
    &[
        "args",
        "EventFlags",
        "FollowFlags",
        "ImportFlags",
        "LogFlags",
        "LogRange",
        "PortFlag",
        "RunFlags",
        "UpdateFlags",
    ],
    &["compose", "hosts", "images"],
    &["documents"],
    &["apps", "local_images"],
    &["follow", "groups"],
    &["definitions"],
    &["commands"],
    &["command", "ClientCommand"],
    &["program"],
];

/// A name without a layer counts as a violation.
fn violations(file: &Source, dir: &str, layers: &[&[&str]]) -> Vec<String> {
    let layer_of = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let path = file.path.trim_start_matches(dir).trim_end_matches(".rs").trim_end_matches("/mod");
    let module = path.split('/').next().unwrap_or_default();
    let Some(layer) = layer_of(module) else {
        return vec![format!("{}: module `{module}` has no layer", file.path)];
    };
    let mut used = names_after("crate::", &file.code);
    used.extend(names_after(&"super::".repeat(path.split('/').count()), &file.code));
    used.retain(|used| used != module && layer_of(used).is_none_or(|other| other >= layer));
    used.iter().map(|used| format!("{}: `{module}` must not use `{used}`", file.path)).collect()
}

#[test]
fn modules_of_a_crate_depend_only_on_lower_layers() {
    for (dir, layers) in [("src/api/", API_LAYERS), ("src/cli/", CLI_LAYERS)] {
        let files = sources(dir).into_iter().filter(|file| !file.path.ends_with("/lib.rs"));
        expect_none(&files.flat_map(|file| violations(&file, dir, layers)).collect::<Vec<_>>());
    }
}

#[test]
fn api_layer_check_detects_known_violations() {
    let count = |path: &str, code: &str| {
        violations(
            &Source { path: format!("src/api/{path}"), text: String::new(), code: code.to_owned() },
            "src/api/",
            API_LAYERS,
        )
        .len()
    };
    assert_eq!(count("pipeline.rs", "use crate::{access, consul};"), 1);
    assert_eq!(count("error.rs", "super::v1::invalid()"), 1);
    assert_eq!(count("wire/mod.rs", "use super::error::ApiError;"), 1);
    assert_eq!(count("jobs/routes.rs", "use super::super::v2; use crate::ApiError;"), 2);
    assert_eq!(count("v2/apps.rs", "use super::pods; use crate::route::Route;"), 0);
    assert_eq!(count("new.rs", ""), 1);
}
