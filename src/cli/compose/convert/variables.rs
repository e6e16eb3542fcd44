//! Decides which variables of a service become secrets, and warns about secrets that stay in its definition.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::draft::{Draft, plain_name};
use super::field::Field;
use super::{EXTENSION, Inputs, commands};
use crate::compose::problems::Place;
use crate::compose::project::Value as NodeValue;
use platformd_core::domain::release::HIDDEN_FIELDS_LABEL;

/// A variable of a service with one of these anywhere in its name becomes a secret.
const SECRET_PARTS: [&str; 4] = ["PASS", "SECRET", "TOKEN", "KEY"];

/// Only whole words make other values secret, too, so that `VALKEY_VERSION` and `KEYCLOAK_URL` do not.
const SECRET_WORDS: [&str; 6] = ["PASS", "PWD", "KEY", "APIKEY", "ACCESSKEY", "SECRETKEY"];
const SECRET_ENDINGS: [&str; 6] = ["PASSWORD", "PASSWD", "PASSPHRASE", "SECRET", "TOKEN", "WEBHOOK"];

/// A name that ends with one of these words only describes a secret.
const HARMLESS_WORDS: [&str; 9] =
    ["FILE", "PATH", "DIR", "PORT", "HOST", "VERSION", "TAG", "PREFIX", "ENABLED"];

/// Keys with images, ports and paths, those that reach no master, and those that become secrets.
const EXEMPT_KEYS: [&str; 7] = ["image", "ports", "expose", "volumes", "working_dir", "build", "environment"];

/// The variables of a project that are secret, and the texts that contain them.
#[derive(Default)]
pub(super) struct SecretVariables<'a> {
    marked: BTreeSet<String>,
    /// Names and values, by the line that uses them.
    used: BTreeMap<&'a Place, BTreeSet<(&'a str, &'a str)>>,
    /// A variable of `.env` may get such a text, and pass it on.
    texts: BTreeSet<&'a str>,
    /// The `links` of all services, since an alias becomes a part of the linked one.
    links: Vec<Field<'a>>,
}

impl<'a> SecretVariables<'a> {
    pub(super) fn new(root: Field<'a>, inputs: &Inputs<'a>) -> Self {
        let names = root.get(EXTENSION).check_keys("secretVariables").get("secretVariables");
        let mut secrets = Self { marked: names.texts().into_iter().collect(), ..Self::default() };
        for substitution in &inputs.project.substitutions {
            for (name, value) in &substitution.variables {
                if secrets.is_secret(name, value) {
                    secrets.used.entry(&substitution.place).or_default().insert((name, value));
                    secrets.texts.insert(&substitution.result);
                }
            }
        }
        let services = root.get("services").entries().into_iter();
        secrets.links = services.map(|service| service.get("links")).filter(|links| links.is_set()).collect();
        secrets
    }

    pub(super) fn is_secret(&self, name: &str, value: &str) -> bool {
        // Such as `REQUIRE_AUTH=true`.
        let is_switch = super::field::parse_flag(value).is_some() || value.len() == 1;
        self.marked.contains(name)
            || self.texts.contains(value)
            || has_secret_name(name) && !is_switch
            || has_password(value)
    }

    /// The secret variables in a field and below it, each with the place of its use.
    fn find(&self, field: Field<'a>, found: &mut BTreeMap<(&'a str, &'a str), Field<'a>>) {
        let Some(node) = field.node else { return };
        let children = match &node.value {
            NodeValue::List(_) => field.items(),
            NodeValue::Map(_) => field.entries(),
            _ => Vec::new(),
        };
        children.into_iter().for_each(|child| self.find(child, found));
        let text = node.to_text().unwrap_or_default();
        for (name, value) in self.used.get(field.place).into_iter().flatten() {
            if text.contains(longest_word(value)) || field.key.contains(longest_word(value)) {
                found.entry((name, longest_word(value))).or_insert(field);
            }
        }
    }

    fn makes_secret(&self, variable: Field<'a>, value: &str) -> bool {
        let mut used = self.used.get(variable.place).into_iter().flatten();
        self.is_secret(variable.key, value) || used.any(|(_, secret)| value.contains(secret))
    }
}

/// What is left of a value in one piece when a command is split into words.
fn longest_word(value: &str) -> &str {
    let words = value.split(|character: char| character.is_whitespace() || "'\"\\".contains(character));
    words.filter(|word| !word.is_empty()).max_by_key(|word| word.len()).unwrap_or(value)
}

fn has_secret_name(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let last = name.rsplit('_').next().unwrap_or_default();
    let is_secret = |word: &str| {
        SECRET_WORDS.contains(&word) || SECRET_ENDINGS.iter().any(|ending| word.ends_with(ending))
    };
    // `PWD` alone is the working directory.
    name != "PWD" && !HARMLESS_WORDS.contains(&last) && (last == "AUTH" || name.split('_').any(is_secret))
}

fn is_url_with_password(value: &str) -> bool {
    value.split("://").skip(1).any(|url| {
        let (user, _) = url.rsplit_once('@').unwrap_or_default();
        user.contains(':') || url.to_ascii_lowercase().contains("password=")
    })
}

/// Also knows the connection strings of .NET, ODBC and Go's driver for MySQL.
fn has_password(value: &str) -> bool {
    let lower = value.to_ascii_lowercase();
    is_url_with_password(value)
        || lower.contains("password=")
        || lower.contains(";pwd=")
        || lower.split_once("@tcp(").is_some_and(|(user, _)| user.contains(':'))
}

/// Adds the paths of the fields that contain `word`. A list counts as one field, since its items may move.
fn find_fields(value: &Value, path: &str, word: &str, paths: &mut BTreeSet<String>) {
    match value.as_object() {
        Some(fields) if !fields.keys().any(|name| name.contains(word)) => {
            for (name, field) in fields {
                find_fields(field, &format!("{path}/{name}"), word, paths);
            }
        }
        _ if value.to_string().contains(word) => drop(paths.insert(path.to_owned())),
        _ => {}
    }
}

impl<'a> Draft<'a> {
    pub(super) fn add_environment(&mut self, secrets: &SecretVariables<'a>) {
        for variable in self.service.get("environment").entries() {
            if self.keep_stored_secret(variable) {
                continue;
            }
            let Some(value) = variable.raw_text() else { continue };
            let name = variable.key.to_ascii_uppercase();
            let is_always_secret =
                SECRET_PARTS.iter().any(|part| name.contains(part)) || is_url_with_password(&value);
            let mut is_secret =
                !value.is_empty() && (is_always_secret || secrets.makes_secret(variable, &value));
            // Earlier versions would still show it, and an unchanged file must restart nothing.
            if is_secret
                && !is_always_secret
                && self.current.is_some_and(|it| it.env.get(variable.key) == Some(&value))
            {
                variable.warn("an earlier deployment has stored this secret where viewers can read it; change its value to hide it");
                self.hidden_fields.insert(format!("/env/{}", variable.key));
                is_secret = false;
            }
            if is_secret {
                let secret = self.add_secret("env", variable.key, value.into_bytes(), variable);
                self.insert("/env", variable.key, json!({ "secret": secret }), variable);
            } else {
                self.insert("/env", variable.key, value, variable);
            }
        }
    }

    /// Keeps the secret that the app has for `variable`, if the new value lacks a variable that is not set. That is usual
    /// in a checkout without `.env`.
    fn keep_stored_secret(&mut self, variable: Field<'a>) -> bool {
        let name = format!("env.{}", plain_name(variable.key));
        let Some(source) = self.current.and_then(|current| current.secrets.get(&name)) else { return false };
        let is_incomplete =
            |text: String| self.inputs.project.incomplete_values.contains(&(variable.place.clone(), text));
        let is_unset = variable.node.is_none_or(|node| {
            node.to_text().is_some_and(|value| {
                is_incomplete(format!("{}={value}", variable.key)) || is_incomplete(value)
            })
        });
        if !is_unset {
            return false;
        }
        variable.warn(format!(
            "a variable is not set, so {} keeps its stored secret; set the variable to change that",
            self.id
        ));
        self.insert("/secrets", &name, json!({ "source": source }), variable);
        self.insert("/env", variable.key, json!({ "secret": name }), variable);
        true
    }

    /// Call it when the definition is complete.
    pub(super) fn warn_about_exposed_secrets(&mut self, secrets: &SecretVariables<'a>) {
        let own = self.service.entries().into_iter().filter(|key| !EXEMPT_KEYS.contains(&key.key));
        for key in own.chain(secrets.links.iter().copied()) {
            let is_command = commands::KEYS.contains(&key.key);
            if is_command && !self.has_stored_command {
                continue;
            }
            let mut found = BTreeMap::new();
            secrets.find(key, &mut found);
            for ((name, word), field) in found {
                let mut paths = BTreeSet::new();
                find_fields(&self.json, "", word, &mut paths);
                if !paths.is_empty() && !is_command {
                    field.named(key.key).warn(format!(
                        "every viewer of the app can read {name} here; pass it in 'environment' or the command"
                    ));
                }
                self.hidden_fields.extend(paths);
            }
        }
        if !self.hidden_fields.is_empty() {
            let paths = Vec::from_iter(std::mem::take(&mut self.hidden_fields)).join(",");
            self.insert("/labels", HIDDEN_FIELDS_LABEL, paths, self.service);
        }
    }
}
