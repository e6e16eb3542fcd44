//! Interpolation, `.env` and `env_file`.

use super::*;

#[test]
fn interpolates_values() {
    for (written, expected) in [
        ("$SET.${SET}", "s.s"),
        ("${SET:-d}${EMPTY:-d}${UNSET:-d}", "sdd"),
        ("${SET-d}${EMPTY-d}${UNSET-d}", "sd"),
        ("${SET:+a}${EMPTY:+b}${UNSET:+c}", "a"),
        ("${SET+a}${EMPTY+b}${UNSET+c}", "ab"),
        ("${SET:?}${EMPTY?}${SET:-${UNSET:?}}", "ss"),
        ("${UNSET:-${UNSET:-$SET}}}", "s}"),
        (r#"${UNSET:-{"a":{}}}"#, r#"{"a":{}}"#),
        ("$$SET $$$SET $1 $", "$SET $s $1 $"),
        ("$DOLLAR", "$SET"),
    ] {
        let fixture = Fixture::web(&format!("labels:\n  $SET: '{written}'"));
        let fixture =
            fixture.with_variable("SET", "s").with_variable("EMPTY", "").with_variable("DOLLAR", "$SET");
        assert_eq!((fixture.get("labels"), fixture.load().warnings), (json!({"$SET": expected}), vec![]));
    }
    for written in ["${", "${}", "${1}", "${A B}", "${A:=b}", "${A:é}"] {
        Fixture::web(&format!("user: '{written}'")).refuses(&["compose.yaml:4: expected ${NAME}"]);
    }
}

#[test]
fn warns_once_about_an_unset_variable() {
    let loaded = Fixture::web("user: a$WHO\nhostname: ${WHO}").load();
    assert_eq!(loaded.root["services"]["web"]["user"], "a");
    assert!(matches!(&loaded.warnings[..], [only] if only.contains("WHO is not set")), "{loaded:?}");
}

#[test]
fn prefers_the_environment_to_env_files() {
    let mut fixture = Fixture::web("environment: [A, B, C, D]")
        .with_file(".env", "A=file\nB=$A\nC=default")
        .with_file("one.env", "B=1\nC=1")
        .with_file("two.env", "B=${B}2")
        .with_variable("A", "shell");
    assert_eq!(fixture.get("environment"), json!({"A": "shell", "B": "shell", "C": "default", "D": null}));
    fixture.selection.env_files = ["one.env", "two.env"].map(|name| fixture.directory.join(name)).into();
    assert_eq!(fixture.get("environment"), json!({"A": "shell", "B": "12", "C": "1", "D": null}));
}

#[test]
fn ignores_a_directory_named_env() {
    assert_eq!(Fixture::new(&[("compose.yaml", WEB), (".env/bin/python", "")]).get("image"), "web");
}

#[test]
fn reads_the_syntax_of_env_files() {
    let content = r#"# A comment
export A=1
B: two # comment
 C = a#b c
D="x\n\"\$A\\\0101 ${A}" # comment
E='$A\n\''
F="one
two"
G=
H=$OWN
OWN=file
FROM_SHELL
MISSING"#;
    let fixture = Fixture::web("env_file: web.env\nenvironment: {OWN: own}").with_file("web.env", content);
    let expected = json!({
        "A": "1", "B": "two", "C": "a#b c", "D": "x\n\"$A\\A 1", "E": "$A\\n'", "F": "one\ntwo", "G": "", "H": "own",
        "OWN": "own", "FROM_SHELL": "s",
    });
    assert_eq!(fixture.with_variable("FROM_SHELL", "s").get("environment"), expected);
}

#[test]
fn reads_optional_and_raw_files_and_labels() {
    let keys = "env_file: [a.env, {path: no.env, required: false}, {path: raw.env, format: raw}]\n\
                label_file: a.env\nlabels: [B=own]";
    let fixture = Fixture::web(keys).with_file("a.env", "A=1\nB=1").with_file("raw.env", "B=\"$A\" # c");
    assert_eq!(fixture.get("environment"), json!({"A": "1", "B": "\"$A\" # c"}));
    assert_eq!(fixture.get("labels"), json!({"A": "1", "B": "own"}));
}

#[test]
fn quotes_no_value_of_a_variable() {
    let keys = "ports: [$S]\ntty: $S\ndepends_on: [$S]\nvolumes: ['$S:/a:$S']\nenv_file: [$S, web.env]\n\
                networks: [$S]\nextends: $S\nuser: ${UNSET:?$S}\ncommand: $S > (";
    let content = "A=pa$hunter2\nhunter2!\nB=${hunter2\nC=${D:?hunter2}\nE='hunter2";
    let fixture = Fixture::web(keys).with_file("web.env", content).with_variable("S", "hunter2");
    let loaded = fixture.with_variable("COMPOSE_PROJECT_NAME", "hunter2!").load();
    assert_eq!((loaded.errors.len(), loaded.warnings.len()), (13, 3), "{loaded:#?}");
    assert!(!format!("{:?}{:?}", loaded.errors, loaded.warnings).contains("hunter2"), "{loaded:#?}");
    assert!(loaded.errors.iter().any(|it| it.starts_with("web.env:5: the quote")), "{loaded:#?}");
}
