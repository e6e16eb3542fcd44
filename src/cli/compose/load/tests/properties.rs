//! What holds for all inputs.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const KEYS: &str = "command entrypoint environment labels ports volumes depends_on networks secrets build extends \
                    env_file ulimits extra_hosts healthcheck devices links profiles tty scale tmpfs";
const WORDS: &str = "web db data 80 1-3 : : / ./ ~ = $ $$ ${ ${A:- A } ' \" \\ ro udp é true";

fn words(list: &'static str) -> impl Strategy<Value = &'static str> {
    select(list.split(' ').collect::<Vec<_>>())
}

fn any_value() -> impl Strategy<Value = Value> {
    let text = vec(words(WORDS), 1..4).prop_map(|words| json!(words.concat()));
    let scalar = prop_oneof![6 => text, 1 => Just(json!(null)), 1 => (0..99).prop_map(Value::from)];
    scalar.prop_recursive(2, 8, 3, |inner| {
        let key = words("source target type path test service file context db");
        prop_oneof![
            3 => vec(inner.clone(), 0..3).prop_map(Value::from),
            1 => vec((key, inner), 0..3).prop_map(Value::from_iter),
        ]
    })
}

fn any_file() -> impl Strategy<Value = String> {
    vec((words(KEYS), any_value()), 0..3).prop_map(|keys| {
        let services = json!({"web": Value::from_iter(keys), "db": {"image": "db"}});
        json!({"services": services, "volumes": {"data": null}, "secrets": {"data": {"file": "a"}}})
            .to_string()
    })
}

fn with_doubled_dollars(value: &Value) -> Value {
    match value {
        Value::String(text) => text.replace('$', "$$").into(),
        Value::Array(items) => items.iter().map(with_doubled_dollars).collect(),
        Value::Object(map) => map.iter().map(|(key, it)| (key.clone(), with_doubled_dollars(it))).collect(),
        other => other.clone(),
    }
}

proptest! {
    #[test]
    fn gives_a_reason_or_a_project_that_loads_as_itself(first in any_file(), second in any_file()) {
        let loaded = Fixture::of(&first).with_file("compose.override.yaml", &second).with_variable("HOME", "/me").load();
        if loaded.errors.is_empty() {
            prop_assert_eq!(Fixture::of(&with_doubled_dollars(&loaded.root).to_string()).root(), loaded.root);
        }
        for error in loaded.errors {
            prop_assert!(error.starts_with("compose."), "{}", error);
        }
    }

    #[test]
    fn passes_any_quoted_text_unchanged(text in "[a-c$'\"\\\\{}#=: \n\té]{0,12}") {
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
        let word = text.replace('\'', r"'\''").replace('$', "$$");
        let fixture = Fixture::web(&format!("user: $A\nenvironment: [A]\ncommand: {}", json!(format!("'{word}'"))))
            .with_file(".env", &format!("A=\"{quoted}\""));
        let web = &fixture.root()["services"]["web"];
        prop_assert_eq!([&web["user"], &web["environment"]["A"], &web["command"][0]], [text.as_str(); 3]);
    }
}
