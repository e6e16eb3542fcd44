//! Several files, `extends`, `include` and profiles.

use super::*;

/// A key of `web` that two files set.
fn merged(key: &str, first: &str, second: &str) -> Value {
    let later = format!("services:\n  web:\n    {key}: {second}");
    Fixture::web(&format!("{key}: {first}")).with_file("compose.override.yaml", &later).get(key)
}

#[test]
fn merges_each_key_in_its_way() {
    for (key, first, second, expected) in [
        ("user", "a", "b", json!("b")),
        ("user", "a", "null", json!("a")),
        ("user", "a", "!reset", json!(null)),
        ("command", "[a]", "b c", json!(["b", "c"])),
        ("command", "[a]", "null", json!(null)),
        (
            "healthcheck",
            "{test: [CMD, a], retries: 2}",
            "{test: [NONE]}",
            json!({"test": ["NONE"], "retries": 2}),
        ),
        (
            "environment",
            "[A=1, B=1, C=1, D=1]",
            "{B: 2, C: ~, D: !reset ~}",
            json!({"A": "1", "B": "2", "C": null}),
        ),
        ("environment", "[A=1]", "!override [B=2]", json!({"B": "2"})),
        ("cap_add", "[A, B]", "[C, A]", json!(["A", "B", "C"])),
        ("ports", "[80]", "!reset []", json!(null)),
        ("logging", "{driver: a, options: {b: c}}", "{driver: d}", json!({"driver": "d"})),
        ("logging", "{driver: a}", "{options: {b: 1}}", json!({"driver": "a", "options": {"b": "1"}})),
        (
            "build",
            "app",
            "{target: t}",
            json!({"context": "/shop/app", "dockerfile": "Dockerfile", "target": "t"}),
        ),
    ] {
        assert_eq!(merged(key, first, second), expected, "{key}: {first} and {second}");
    }
    let field =
        |list: Value, key: &str| list.as_array().unwrap().iter().map(|it| it[key].clone()).collect::<Value>();
    assert_eq!(field(merged("volumes", "[/a:/a, /b:/b]", "[/c:/a/]"), "source"), json!(["/c", "/b"]));
    assert_eq!(field(merged("ports", "['1:80']", "['2:80', '1:80']"), "published"), json!(["1", "2"]));
}

#[test]
fn resets_only_what_earlier_files_have_set() {
    let compose = "x-a: &a {image: a, user: a}\nservices: {web: {<<: *a, user: !reset ~}, gone: {image: b}}";
    let root = Fixture::of(compose).with_file("compose.override.yaml", "services: {gone: !reset ~}").root();
    assert_eq!(root["services"], json!({"web": {"image": "a", "user": "a", "networks": {"default": null}}}));
}

#[test]
fn finds_the_files_of_a_directory() {
    let mut fixture = Fixture::new(&[
        ("compose.yaml", WEB),
        ("compose.override.yaml", "services: {web: {user: override}}"),
        ("more/prod.yaml", "services: {web: {user: prod, build: app}}"),
    ]);
    assert_eq!(fixture.get("user"), "override");
    fixture = fixture.with_file("docker-compose.yml", "");
    assert_eq!(
        fixture.load().warnings,
        ["shop: compose.yaml is read, and docker-compose.yml is not; remove one of them"]
    );
    fixture = fixture.with_file(".env", "COMPOSE_FILE=compose.yaml:more/prod.yaml");
    assert_eq!((fixture.get("user"), &fixture.get("build")["context"]), (json!("prod"), &json!("/shop/app")));
    fixture.selection.files = vec![fixture.directory.join("compose.yaml")];
    assert_eq!(fixture.get("user"), json!(null));
}

#[test]
fn extends_services_with_the_paths_of_their_files() {
    let fixture = Fixture::new(&[
        (
            "compose.yaml",
            "services:\n  web: {extends: app, environment: [B=2]}\n  db: {image: db}\n  \
             app: {extends: {file: lib/base.yaml, service: base}, expose: !reset []}",
        ),
        (
            "lib/base.yaml",
            "services:\n  base: {extends: root, expose: [1], env_file: a.env, depends_on: [db]}\n  root: {image: $IMAGE}",
        ),
        ("lib/a.env", "A=1\nB=1"),
        (".env", "IMAGE=app"),
    ]);
    let expected = json!({
        "image": "app", "environment": {"A": "1", "B": "2"}, "networks": {"default": null},
        "depends_on": {"db": {"condition": "service_started", "required": true}},
    });
    assert_eq!(fixture.root()["services"]["web"], expected);
    Fixture::web("extends: base").refuses(&["compose.yaml:4: the service 'base' is not in compose.yaml"]);
}

#[test]
fn includes_projects_with_their_own_variables() {
    let fixture = Fixture::new(&[
        (
            "compose.yaml",
            "include: [db/compose.yaml, {path: [a.yaml, b.yaml], env_file: a.env}]\nservices: {db: {user: me}}",
        ),
        (".env", "B=outer"),
        ("db/compose.yaml", "name: other\nservices: {db: {build: {}, environment: [A, B]}}"),
        ("db/.env", "A=inner\nB=inner"),
        ("a.yaml", "services: {web: {image: $IMAGE}}"),
        ("b.yaml", "services: {web: {user: b}}"),
        ("a.env", "IMAGE=web"),
    ]);
    let root = fixture.root();
    let db = &root["services"]["db"];
    assert_eq!(json!([root["name"], db["user"], db["build"]["context"]]), json!(["shop", "me", "/shop/db"]));
    assert_eq!(db["environment"], json!({"A": "inner", "B": "outer"}));
    assert_eq!([fixture.get("image"), fixture.get("user")], ["web", "b"]);
}

#[test]
fn enables_services_by_profile() {
    let compose = format!(
        "{WEB}    depends_on: {{a: {{required: false}}}}\n  a: {{image: a, profiles: [one]}}\n  \
         b: {{image: b, profiles: [two], links: [a]}}\n  c: {{image: c, profiles: ['']}}"
    );
    let names = |fixture: &Fixture| {
        fixture.root()["services"].as_object().unwrap().keys().cloned().collect::<Vec<_>>()
    };
    let fixture = Fixture::of(&compose);
    assert_eq!((names(&fixture), fixture.get("depends_on")), (vec!["c".into(), "web".into()], json!({})));
    let mut fixture = fixture.with_file(".env", "COMPOSE_PROFILES=one, two");
    assert_eq!(names(&fixture), ["a", "b", "web"]);
    fixture.selection.profiles = vec!["*".to_owned()];
    assert_eq!(names(&fixture), ["a", "b", "c", "web"]);
    fixture.selection.profiles = vec!["two".to_owned()];
    fixture.refuses(&["compose.yaml:6: the service 'a' is in a profile that is not enabled"]);
    Fixture::web("profiles: [one]\nenv_file: missing")
        .refuses(&["compose.yaml:1: every service has a profile"]);
}
