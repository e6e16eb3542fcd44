//! Loads small projects from temporary directories.

mod combining;
mod editors;
mod limits;
mod properties;
mod syntax;
mod variables;

use std::fs;

use serde_json::{Value, json};

use super::*;

/// The start of a file, up to the keys of the service `web`, which begin in line 4.
const WEB: &str = "services:\n  web:\n    image: web\n";

/// The directory `shop` with some files.
struct Fixture {
    _parent: tempfile::TempDir,
    directory: PathBuf,
    selection: Selection,
}

/// Paths are shown as if the directory were `/shop`, and in messages without it.
#[derive(Debug, PartialEq)]
struct Loaded {
    root: Value,
    errors: Vec<String>,
    warnings: Vec<String>,
}

impl Fixture {
    fn new(files: &[(&str, impl AsRef<[u8]>)]) -> Self {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("shop");
        fs::create_dir(&directory).unwrap();
        for (name, content) in files {
            fs::create_dir_all(directory.join(name).parent().unwrap()).unwrap();
            fs::write(directory.join(name), content).unwrap();
        }
        let selection = Selection { files: vec![directory.clone()], ..Selection::default() };
        Self { _parent: parent, directory, selection }
    }

    fn of(compose: &str) -> Self {
        Self::new(&[("compose.yaml", compose)])
    }

    /// `web` with more keys, which are not indented.
    fn web(keys: &str) -> Self {
        Self::of(&(WEB.to_owned() + &keys.lines().map(|line| format!("    {line}\n")).collect::<String>()))
    }

    fn with_file(self, name: &str, content: &str) -> Self {
        fs::write(self.directory.join(name), content).unwrap();
        self
    }

    fn with_variable(mut self, name: &str, value: &str) -> Self {
        self.selection.environment.insert(name.to_owned(), value.to_owned());
        self
    }

    fn load(&self) -> Loaded {
        let mut problems = Problems::default();
        let project = load(&self.selection, &mut problems);
        assert!(project.is_some() || !problems.errors.is_empty(), "no project, and no reason");
        let directory = self.directory.to_str().unwrap();
        let root = project.map(|project| project.root.to_json()).unwrap_or_default();
        let short = |lines: Vec<String>| {
            lines
                .iter()
                .map(|line| line.replace(&format!("{directory}/"), "").replace(directory, "shop"))
                .collect()
        };
        Loaded {
            root: serde_json::from_str(&root.to_string().replace(directory, "/shop")).unwrap(),
            errors: short(problems.errors),
            warnings: short(problems.warnings),
        }
    }

    #[track_caller]
    fn root(&self) -> Value {
        let loaded = self.load();
        assert_eq!(loaded.errors, [""; 0]);
        loaded.root
    }

    /// A key of the service `web`.
    #[track_caller]
    fn get(&self, key: &str) -> Value {
        self.root()["services"]["web"][key].clone()
    }

    /// Expects one error for each of `starts`, in any order.
    #[track_caller]
    fn refuses(&self, starts: &[&str]) {
        let errors = self.load().errors;
        let is_found = |start: &&str| errors.iter().any(|error| error.starts_with(start));
        assert!(errors.len() == starts.len() && starts.iter().all(is_found), "{errors:#?}");
    }
}

#[test]
fn adds_the_defaults_and_keeps_unknown_keys() {
    let compose = format!("version: '3'\nx-note: 1\n{WEB}    build: .\n    typo: [1]\nvolumes: {{unused: }}");
    let web = json!({
        "image": "web", "typo": [1], "networks": {"default": null},
        "build": {"context": "/shop", "dockerfile": "Dockerfile"},
    });
    let networks = json!({"default": {"name": "shop_default"}});
    let expected = json!({"name": "shop", "x-note": 1, "services": {"web": web}, "networks": networks});
    assert_eq!(Fixture::of(&compose).root(), expected);
}

#[test]
fn knows_the_file_and_line_of_each_value() {
    let fixture = Fixture::web("env_file: web.env\nports:\n  - 80\n  - 81\nuser: one")
        .with_file("web.env", "A='1\n2'\n\nB=3")
        .with_file("compose.override.yaml", "x-base: &base\n  user:\n    two\nservices:\n  web: *base");
    let project = load(&fixture.selection, &mut Problems::default()).unwrap();
    let web = project.root.get("services").unwrap().get("web").unwrap();
    let place = |node: Option<&crate::compose::project::Node>| {
        node.unwrap().place.to_string().rsplit('/').next().unwrap().to_owned()
    };
    assert_eq!(place(Some(web)), "compose.yaml:2");
    assert_eq!(place(web.get("ports")), "compose.yaml:5");
    assert_eq!(place(web.items_of("ports")[1].get("target")), "compose.yaml:7");
    assert_eq!(place(web.get("user")), "compose.override.yaml:2");
    assert_eq!(place(web.get("environment").unwrap().get("B")), "web.env:4");
}

#[test]
fn takes_the_name_from_the_flag_the_variable_the_file_or_the_directory() {
    let name = |fixture: &Fixture| {
        let project = load(&fixture.selection, &mut Problems::default()).unwrap();
        assert_eq!(fixture.get("user"), project.name);
        (project.name, project.is_named_by_directory)
    };
    let fixture = Fixture::web("user: $COMPOSE_PROJECT_NAME");
    assert_eq!(name(&fixture), ("shop".to_owned(), true));
    let fixture = fixture.with_file("compose.override.yaml", "name: ${UNSET:-_My.File}");
    assert_eq!(name(&fixture), ("myfile".to_owned(), false));
    let mut fixture = fixture.with_file(".env", "COMPOSE_PROJECT_NAME=variable");
    assert_eq!(name(&fixture), ("variable".to_owned(), false));
    fixture.selection.name = Some("flag".to_owned());
    assert_eq!(name(&fixture), ("flag".to_owned(), false));
    fixture.selection.name = Some("A/b".to_owned());
    fixture.refuses(&["--name: a project's name has lowercase letters"]);
}

#[test]
fn reads_the_output_of_config_from_the_standard_input() {
    let config = br#"{"name": "piped", "services": {"web": {"image": "web", "entrypoint": null,
        "command": ["echo", "$$HOME"], "depends_on": {"off": {"condition": "service_started", "required": false}}}}}"#;
    let selection = Selection { files: vec!["-".into()], ..Selection::default() };
    let mut problems = Problems::default();
    let project = load_with_stdin(&selection, Some(config), &mut problems).unwrap();
    assert_eq!((project.name.as_str(), problems.errors.len()), ("piped", 0));
    let web = &project.root.to_json()["services"]["web"];
    assert_eq!((&web["command"], &web["depends_on"]), (&json!(["echo", "$HOME"]), &json!({})));
    assert_eq!(project.root.place.to_string(), "<stdin>:1");
}

#[test]
fn tells_compose_files_from_definitions() {
    for (name, content, expected) in [
        ("stack.yml", WEB, true),
        ("all.yaml", "include: [a.yaml]", true),
        ("config.json", r#"{"services": {}}"#, true),
        ("broken.yaml", "services:\n  web: [", true),
        ("docker-compose.prod.yml", "servics: [", true),
        ("compose.override.yaml", "volumes: {}", true),
        ("compose.yaml", "id: /compose", false),
        ("compose.json", r#"[{"id": "/a"}]"#, false),
        ("web.yaml", "id: /web\nservices: {}", false),
        ("web.yaml", "id: /web\nlabels:\n  services: [", false),
        ("web.yaml", "cmd: list services", false),
    ] {
        let fixture = Fixture::new(&[(name, content)]);
        assert_eq!(is_compose(&fixture.directory.join(name), None), expected, "{name}: {content}");
    }
    assert!(is_compose(&Fixture::of(WEB).directory, None));
    assert!(!is_compose(&Fixture::new(&[("web.yaml", WEB)]).directory, None));
    assert!(is_compose(Path::new("-"), Some(WEB.as_bytes())));
    assert!(!is_compose(Path::new("-"), Some(b"id: /web")));
}

#[test]
fn names_all_problems_at_once() {
    let keys = "ports: ['80:http']\nvolumes: ['data:/data']\ntty: perhaps\nenv_file: web.env\n\
                depends_on: [db]\nnetworks: [back]\nsecrets: [key]\nscale: ${COUNT:?how many}";
    Fixture::web(keys).refuses(&[
        "compose.yaml:4: expected ports up to 65535",
        "compose.yaml:5: the volume 'data' is not defined",
        "compose.yaml:6: 'tty' must be true or false",
        "compose.yaml:7: cannot read the file 'web.env'",
        "compose.yaml:8: the service 'db' is not in the project",
        "compose.yaml:9: the network 'back' is not defined",
        "compose.yaml:10: the secret 'key' is not defined",
        "compose.yaml:11: the variable COUNT needs a value: how many",
    ]);
}

#[test]
fn refuses_what_is_no_project() {
    Fixture::of("name: shop").refuses(&["compose.yaml:1: the project has no services"]);
    Fixture::of("").with_file("compose.override.yaml", WEB).refuses(&["compose.yaml: the file is empty"]);
    assert_eq!(Fixture::of(WEB).with_file("compose.override.yaml", "# Nothing").get("image"), "web");
    Fixture::of("- web").refuses(&["compose.yaml:1: expected a Compose file"]);
    Fixture::new(&[("web.yaml", WEB)]).refuses(&["shop: the directory has no compose.yaml"]);
    Fixture::of("services: [").with_file("compose.override.yaml", "a: 1\na: 2").refuses(&[
        "compose.yaml:1: invalid YAML",
        "compose.override.yaml:2: the key 'a' is in line 1 already",
    ]);
}
