//! Encodings, JSON and YAML, `kv import`, and what reaches the terminal.

use std::path::Path;

use platformd::cli::documents::{Documents, yaml};
use platformd::cli::output::terminal::{escape, escape_line};
use platformd::env::text;
use platformd::settings::{SettingsFile, separator_warning};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::{Files, Master, saved_forms};

fn read(name: &str, content: impl AsRef<[u8]>) -> Result<Documents, String> {
    let mut documents = Documents::default();
    documents.add(name, content.as_ref()).map_err(|error| error.message)?;
    Ok(documents)
}

#[track_caller]
fn check_refused(name: &str, content: impl AsRef<[u8]>, parts: &[&str]) {
    let error = read(name, content).map(|documents| documents.values).unwrap_err();
    parts.iter().for_each(|part| assert!(error.contains(part), "{part:?} is missing in {error:?}"));
}

#[test]
fn reads_definitions_and_settings_however_they_are_saved() {
    let expected = [json!({"id": "/notes", "cmd": "echo grüß 😀", "instances": 0})];
    let yaml = "# notes\nid: /notes\ncmd: echo grüß 😀\ninstances: 0\n";
    for text in [yaml.to_owned(), format!("{:#}\n", expected[0])] {
        for (form, bytes) in saved_forms(&text) {
            assert_eq!(read("<stdin>", bytes).unwrap().values, expected, "{form}");
        }
    }
    let files = Files::new();
    for (form, bytes) in saved_forms("[agent] # of rack 1\nattributes = \"rack:r1\"\n") {
        let settings = SettingsFile::load(Some(Path::new(&files.write("settings.toml", bytes))));
        assert_eq!(settings.unwrap().agent.attributes.as_deref(), Some("rack:r1"), "{form}");
    }
}

#[test]
fn names_cause_and_line_of_unreadable_text() {
    check_refused("a.json", b"{\n\"cmd\": \"gr\xfc\xdf\"}", &["a.json: line 2 is not valid UTF-8"]);
    check_refused("a.json", b"\xff\xfe\0\0{\0\0\0", &["UTF-32"]);
    check_refused("a.json", b"{\0}\0", &["UTF-16 without a byte order mark"]);
    check_refused("a.json", b"\xff\xfe{\0\n\0}", &["line 2 is not valid UTF-16"]);
    check_refused("a.json", "{\n  // the name\n  \"id\": \"a\"}", &["line 2", "no comments"]);
    check_refused("<stdin>", "// the name\n{}", &["line 1", "no comments"]);
    check_refused("a.json", "{\n\"id\": “a”}", &["line 2", "straight double quotes"]);
    check_refused("a.json", "{\n\u{a0}\"id\": \"a\"}", &["line 2"]);
    check_refused("a.json", "{\"id\": \"a\",\n}", &["line 2", "trailing comma"]);
    check_refused("a.yaml", "env:\n\tA: b\n", &["line 2", "plain spaces"]);
    check_refused("a.yaml", "env:\n\u{a0}\u{a0}A: b\n", &["line 2", "plain spaces"]);
    check_refused("a.yaml", "id: a\nmem: 1\nmem: 2\n", &["line 3", "mem"]);
    check_refused("a.yaml", "id: a\ncmd: !Ref other\n", &["line 2"]);
    let warnings = read("a.json", "{\"mem\": 1,\n\"mem\": 2}").unwrap().warnings;
    assert!(warnings[0].contains("'mem' is given a second time at line 2"), "{warnings:?}");
    let files = Files::new();
    let copied = Documents::of_apps(&[files.write("a.yaml", "id: a\ncmd: sleep\u{a0}1\n")]).unwrap();
    assert!(copied.warnings[0].contains("a.yaml:2: has an invisible character"), "{:?}", copied.warnings);
    let settings = files.write("a.toml", "[agent]\nhostname =\u{a0}\"a\"\n");
    let error = SettingsFile::load(Some(Path::new(&settings))).unwrap_err().to_string();
    assert!(error.contains("line 2, column"), "{error}");
    let file = files.write("large.json", vec![b' '; (16 << 20) + 1]);
    let error = Documents::of_apps(&[file]).map(drop).unwrap_err().message;
    assert!(error.ends_with("the file is larger than 16 MiB"), "{error}");
}

#[test]
fn keeps_unquoted_text_of_yaml_as_it_is_written() {
    let text = "id: 7\ncmd: true\nuser: no\nmem: 0x20\nargs: [ü, 1e3]\nconstraints: [[rack, GROUP_BY, 3]]\n\
                env: {A: 1.10, B: 010, C: True, D: &port 8_080, E: *port, 8: {kv: 2}}\n";
    let expected = json!({
        "id": "7", "cmd": "true", "user": "no", "mem": 32, "args": ["ü", "1e3"],
        "constraints": [["rack", "GROUP_BY", "3"]],
        "env": {"A": "1.10", "B": "010", "C": "True", "D": "8_080", "E": "8_080", "8": {"kv": "2"}},
    });
    assert_eq!(read("a.yaml", text).unwrap().values, [expected]);
}

#[test]
fn expands_aliases_and_documents_within_limits() {
    let text = "- &base {id: a, mem: 32, env: {A: 1.0}}\n- <<: *base\n  id: b\n---\n---\nid: c\n";
    let app = |id: &str| json!({"id": id, "mem": 32, "env": {"A": "1.0"}});
    assert_eq!(read("a.yaml", text).unwrap().values, [app("a"), app("b"), json!({"id": "c"})]);
    let long = format!("a: &a {}\nb: [{}]\n", "x".repeat(100_000), "*a, ".repeat(1_000));
    check_refused("a.yaml", long, &["aliases expanded", "32 MiB"]);
    let level = |n: usize| format!("l{}: &l{} [{}]\n", n + 1, n + 1, format!("*l{n}, ").repeat(10));
    let nested = format!("l0: &l0 {}\n{}", "x".repeat(1_000), (0..12).map(level).collect::<String>());
    check_refused("a.yaml", nested, &["aliases expanded"]);
    check_refused("a.yaml", "- ".repeat(200), &["deeper than 32"]);
}

#[test]
fn finds_lines_of_fields() {
    let yaml = "id: a\n---\n- id: b\n- id: c\n  labels:\n    a: x\n    a/b: y\n  healthChecks:\n    - path: /\n    - path: /\n      port: 1\n";
    let documents = read("a.yaml", yaml).unwrap();
    for (index, path, line) in [
        (0, "", 1),
        (1, "/id", 3),
        (2, "/labels/a/b", 7),
        (2, "/healthChecks(1)/port", 11),
        (2, "/healthChecks(0)/port", 9),
    ] {
        assert_eq!(documents.place(index, path), format!("a.yaml:{line}"), "{path}");
    }
    let json = "{\n\t\"id\": \"a\",\n\t\"args\": [\n\t\t\"x\",\n\t\t1\n\t]\n}";
    assert_eq!(read("a.json", json).unwrap().place(0, "/args(1)"), "a.json:5");
}

#[test]
fn points_out_attributes_that_are_joined_by_commas() {
    assert!(separator_warning("rack", "r1,zone:a").unwrap().contains("separate attributes with ';'"));
    assert!(separator_warning("rack", "r1, zone=a").is_some());
    for value in ["r1", "a,b", "{a:1,b:2}", "[1-2,4-5]", "fd00::1", "http://host:80"] {
        assert_eq!(separator_warning("rack", value), None, "{value}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_keys_as_meant_or_writes_none() {
    let master = Master::start().await;
    let import = async |entries: Value| master.run("kv import -", &format!("\u{feff}{entries:#}")).await;
    let value = async || master.run("kv get /site/name", "").await.expect(0, &[]);
    import(json!([{"key": "/site/name", "flags": 0, "value": "b25l"}])).await.expect(0, &["1 keys written"]);
    assert_eq!(value().await, "one");
    import(json!([{"key": "site/name", "Value": "bm90ZXM=", "flag": 1}]))
        .await
        .expect(0, &["unknown field 'flag'; did you mean 'flags'?"]);
    assert_eq!(value().await, "notes");
    let first = json!({"key": "site/name", "value": ""});
    import(json!([first, {"key": "b", "vaule": "b25l"}]))
        .await
        .expect(2, &["<stdin>:6", "did you mean 'value'?"]);
    import(json!([first, {"key": "b", "value": "not base64"}])).await.expect(2, &["key 'b'", "base64"]);
    master.run("kv import -", "\n").await.expect(2, &["the file is empty"]);
    assert_eq!(value().await, "notes");
    master.run("kv put raw -", "\u{feff}a \r\n\x1b").await.expect(0, &[]);
    assert_eq!(master.run("kv get raw", "").await.expect(0, &[]), "\u{feff}a \r\n\x1b");
}

#[tokio::test(flavor = "multi_thread")]
async fn escapes_control_characters_of_definitions_and_tasks() {
    use platformd::domain::{AgentId, TaskState, TaskStatus};
    let master = Master::start().await;
    let cmd = "sleep 600 #\x1b[41m\u{9b}2J\nsecond row";
    let app = json!({"id": "/paint", "cmd": cmd, "odd\x1b[2J": 1});
    let mut outputs = vec![master.deploy(&app.to_string()).await.expect(2, &["odd\\u001b[2J"])];
    master.deploy(&json!({"id": "/paint", "cmd": cmd}).to_string()).await.expect(0, &[]);
    let task = master.api.run("/paint", "h1").remove(0);
    let failed =
        TaskStatus::new(TaskState::Failed, master.api.state().now, "\x1b[31mfailed\x1b[0m\nsecond row");
    let statuses = vec![(task, failed)];
    master.api.record(platformd::state::Command::RecordStatuses { agent: AgentId::new("h1"), statuses });
    for line in ["ps", "ps paint", "status paint", "events", "status paint -o yaml", "status paint -o json"] {
        outputs.push(master.run(line, "").await.expect(0, &[]));
    }
    outputs.push(master.run("explain paint", "").await.expect(0, &[]));
    outputs.push(master.run("scale \x1b[2J 1", "").await.expect(2, &[]));
    for output in &outputs {
        assert!(!output.contains(|it: char| it.is_control() && it != '\n'), "{output:?}");
    }
    assert_eq!(outputs[1].lines().count(), 2, "{}", outputs[1]);
    assert!(outputs[2].contains("\\u001b[31mfailed\\u001b[0m\\nsecond row"), "{}", outputs[2]);
    assert_eq!(serde_json::from_str::<Value>(&outputs[6]).unwrap()["cmd"], cmd);
}

fn any_text() -> impl Strategy<Value = String> {
    let words = [
        "true", "no", "~", "null", "1.10", "0x1f", "", " ", "\n", "\r", "\t", ": ", " #", "- ", "---", "'",
        "\"", "\\",
    ];
    let part = prop_oneof![
        proptest::sample::select(words.to_vec()).prop_map(str::to_owned),
        any::<char>().prop_map(String::from)
    ];
    proptest::collection::vec(part, 0..6).prop_map(|parts| parts.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(28), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn decodes_any_text_from_each_encoding(text in any_text()) {
        let text = format!("{{ {text}");
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let encoded: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect();
            prop_assert_eq!(text::decode(&encoded).unwrap(), text.as_str());
        }
    }

    #[test]
    fn reads_back_the_yaml_that_it_prints(cmd in any_text(), name in any_text(), value in any_text()) {
        let definition = json!({"id": "/a", "cmd": cmd, "labels": {name: value}, "cpus": 0.1, "args": [], "role": value});
        let printed = yaml::format(&definition);
        prop_assert_eq!(&escape(&printed), &printed);
        prop_assert_eq!(read("<stdin>", &printed).unwrap().values, [definition]);
    }

    #[test]
    fn refuses_any_text_with_the_name_of_the_file(text in any_text(), is_yaml: bool) {
        let name = if is_yaml { "a.yaml" } else { "a.json" };
        match read(name, &text) {
            Ok(documents) => prop_assert!(documents.values.is_empty() || documents.place(0, &text).starts_with(name)),
            Err(error) => prop_assert!(error.starts_with(name) && (error.contains("line") || error.contains("UTF-32")), "{error}"),
        }
        prop_assert!(!escape_line(&text).contains(char::is_control));
    }
}
