//! Takes the values of secret variables out of commands and checks.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::draft::{Draft, plain_name};
use super::field::Field;
use super::variables::SecretVariables;
use crate::compose::load::split_command;
use crate::compose::project::Insertion;
use platformd_core::domain::command_secret::{fill, names, placeholder};

/// The keys of a service that have commands.
pub(super) const KEYS: [&str; 3] = ["entrypoint", "command", "healthcheck"];

/// Makes the words of commands, with placeholders in place of secret variables.
struct Templates<'s, 'a> {
    secrets: &'s SecretVariables<'a>,
    inputs: &'a super::Inputs<'a>,
    /// By the name of the secret.
    used: BTreeMap<String, Variable<'a>>,
    /// Commands that a value would split in another way than its placeholder.
    broken: Vec<Field<'a>>,
}

struct Variable<'a> {
    name: &'a str,
    /// `None` if it is not set.
    value: Option<&'a str>,
    origin: Field<'a>,
}

impl<'a> Templates<'_, 'a> {
    /// The text as which `field` was written. `None` if it has no secret variable.
    fn text(&mut self, field: Field<'a>) -> Option<String> {
        let written = self.inputs.project.substitutions.get(field.node?.substitution?)?;
        let (mut text, mut end) = (String::new(), 0);
        for Insertion { name, range, is_set } in &written.insertions {
            let value = written.result.get(range.clone())?;
            if self.secrets.is_secret(name, value) && !(*is_set && value.is_empty()) {
                let secret = format!("command.{}", plain_name(name));
                text += written.result.get(end..range.start)?;
                text += &placeholder(&secret);
                end = range.end;
                self.used.insert(secret, Variable { name, value: is_set.then_some(value), origin: field });
            }
        }
        (!text.is_empty()).then(|| text + written.result.get(end..).unwrap_or_default())
    }

    fn items(&mut self, list: Field<'a>) -> Vec<String> {
        list.items().into_iter().filter_map(|item| self.text(item).or_else(|| item.raw_text())).collect()
    }

    fn words(&mut self, command: Field<'a>) -> Vec<String> {
        let Some(text) = self.text(command) else { return self.items(command) };
        let words = split_command(&text).map(|(words, _)| words).unwrap_or_default();
        let value = |name: &str| self.used.get(name)?.value.map(str::to_owned);
        let is_complete = names(&text).all(|name| value(name).is_some());
        if is_complete && !words.iter().map(|word| fill(word, value)).eq(command.texts()) {
            self.broken.push(command);
        }
        words
    }
}

impl<'a> Draft<'a> {
    /// Call it after the command and the check were added.
    pub(super) fn hide_secrets_of_commands(&mut self, secrets: &SecretVariables<'a>) {
        let mut templates =
            Templates { secrets, inputs: self.inputs, used: BTreeMap::new(), broken: Vec::new() };
        let (entrypoint, command) = (self.service.get("entrypoint"), self.service.get("command"));
        let mut words = templates.words(entrypoint);
        if words == [""] {
            words.clear();
        }
        words.extend(templates.words(command));
        let program = entrypoint.node.and((!words.is_empty()).then_some(0)).map(|at| words.remove(at));
        let test = self.service.get("healthcheck").get("test");
        let check = self.json.pointer("/healthChecks/0/command").filter(|it| it.is_object()).map(|current| {
            let words =
                templates.text(test).map_or_else(|| templates.items(test), |line| vec![String::new(), line]);
            let words = words.get(1..).unwrap_or_default();
            if current.get("argv").is_some() {
                json!({ "argv": words })
            } else {
                json!({ "value": words.first() })
            }
        });
        let Templates { used, broken, .. } = templates;
        if used.is_empty() {
            return;
        }
        if used.values().all(|variable| variable.value.is_some()) && self.has_same_commands() {
            self.has_stored_command = true;
            return;
        }
        for command in broken {
            command.error(
                "a secret variable in it has spaces, quotes or operators of the shell; write it as a list",
            );
        }
        if program.is_some_and(|program| names(&program).next().is_some()) {
            entrypoint.error("the name of the program cannot be a secret; use a variable with another name");
        }
        if !words.is_empty() {
            self.set("/args", words, command.or(entrypoint));
        }
        if let Some((slot, check)) = self.json.pointer_mut("/healthChecks/0/command").zip(check) {
            *slot = check;
        }
        used.into_iter().for_each(|(secret, variable)| self.add_command_secret(&secret, &variable));
    }

    /// Whether the app has these commands already, with their values, and nothing else replaces its instances.
    fn has_same_commands(&self) -> bool {
        let paths = ["/args", "/healthChecks/0/command/value", "/healthChecks/0/command/argv"];
        let values = paths.into_iter().filter_map(|path| self.json.pointer(path));
        let texts =
            values.flat_map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
        let current = self.current.filter(|_| !self.inputs.cluster.replaced.contains(&self.id));
        current.is_some_and(|it| {
            it.commands().map(|(_, text)| text.as_str()).eq(texts.filter_map(Value::as_str))
        })
    }

    fn add_command_secret(&mut self, secret: &str, &Variable { name, value, origin }: &Variable<'a>) {
        let source = match (value, self.current.and_then(|current| current.secrets.get(secret))) {
            (Some(value), _) => self.store_secret(secret, value.into(), origin),
            (None, Some(source)) => {
                origin.warn(format!(
                    "{name} is not set, so {} keeps its stored secret; set it to change that",
                    self.id
                ));
                source.clone()
            }
            (None, None) => {
                origin.error(format!(
                    "the secret variable {name} is not set; set it in .env, or write ${{{name}:-}} if it may be empty, \
                     or $${name} for the container's variable"
                ));
                self.store_secret(secret, Vec::new(), origin)
            }
        };
        self.insert("/secrets", secret, json!({ "source": source }), origin);
    }
}
