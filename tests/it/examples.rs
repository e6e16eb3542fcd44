//! Checks that every file in `examples/` is valid.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use platformd::api::wire::app::decode_app;
use platformd::api::wire::pod::decode_pod;
use platformd::cli::{Command, parse_from};
use platformd::domain::validate;
use platformd::settings::{AgentSettings, MasterSettings, SettingsFile};
use serde_json::Value;

fn examples(extension: &str) -> Vec<(String, String)> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("examples");
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|it| it == extension) {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            found.push((name, fs::read_to_string(path).unwrap()));
        }
    }
    assert!(!found.is_empty(), "no *.{extension} in examples/");
    found
}

/// Validates an app, or all apps of a group. Returns their number.
fn check_app_or_group(name: &str, json: &Value, group: &str) -> usize {
    let (Some(apps), groups) = (json.get("apps").and_then(Value::as_array), json.get("groups")) else {
        let is_pod = json.get("containers").is_some();
        let app = if is_pod { decode_pod(json) } else { decode_app(json, group) };
        let app = app.unwrap_or_else(|error| panic!("{name}: {error:?}"));
        let id = json.get("id").and_then(Value::as_str).unwrap();
        let found = app.id.unwrap();
        assert_eq!(found.as_str(), id, "{name}");
        assert_eq!(validate::run_spec(&found, &app.spec), [], "{name}");
        return 1;
    };
    let id = json.get("id").and_then(Value::as_str).unwrap();
    let nested = groups.and_then(Value::as_array).into_iter().flatten();
    apps.iter().chain(nested).map(|json| check_app_or_group(name, json, id)).sum()
}

#[test]
fn json_examples_are_valid_apps_or_groups() {
    for (name, text) in examples("json") {
        let json: Value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(check_app_or_group(&name, &json, "/") > 0, "{name} defines no app");
    }
}

#[test]
fn parses_example_settings_files() {
    for (name, text) in examples("toml") {
        let file = SettingsFile::parse(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
        MasterSettings::from_flags(file.master).unwrap_or_else(|error| panic!("{name}: {error}"));
        AgentSettings::from_flags(file.agent).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}

#[test]
fn systemd_units_use_valid_commands_and_keep_tasks() {
    let settings = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("examples/platformd.toml");
    for (name, text) in examples("service") {
        let line = text.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
        let args = line.split_whitespace().map(|arg| match arg {
            "/etc/platformd.toml" => settings.clone().into_os_string(),
            arg => OsString::from(arg),
        });
        let command = parse_from(args).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(text.contains("Restart=always"), "{name}");
        if matches!(command, Command::Agent(_)) {
            assert!(text.contains("KillMode=process") && text.contains("Delegate=yes"), "{name}");
        }
    }
}
