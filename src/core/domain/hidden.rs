//! What a viewer gets in place of the values of variables.

use super::RunSpec;
use super::release::HIDDEN_FIELDS_LABEL;

/// No definition may have this value, so that a copy of what a viewer has read cannot replace a password.
pub const HIDDEN: &str = "(hidden)";

/// The key of the parameter of Docker whose value is `NAME=VALUE`.
pub const ENV_PARAMETER: &str = "env";

/// `NAME=(hidden)` for `NAME=VALUE`.
pub fn hidden_assignment(assignment: &str) -> String {
    assignment.split_once('=').map_or_else(|| assignment.to_owned(), |(name, _)| format!("{name}={HIDDEN}"))
}

impl RunSpec {
    pub fn has_values(&self) -> bool {
        let mut parameters = self.container.iter().flat_map(|it| &it.docker).flat_map(|it| &it.parameters);
        !self.env.is_empty()
            || self.pod.is_some()
            || self.labels.contains_key(HIDDEN_FIELDS_LABEL)
            || parameters.any(|(key, _)| key == ENV_PARAMETER)
    }

    fn has_hidden_field(&self, path: &str) -> bool {
        self.labels.get(HIDDEN_FIELDS_LABEL).is_some_and(|paths| paths.split(',').any(|it| it == path))
    }

    pub fn hide_values(&mut self) {
        self.env.values_mut().for_each(|value| HIDDEN.clone_into(value));
        let parameters =
            self.container.iter_mut().flat_map(|it| &mut it.docker).flat_map(|it| &mut it.parameters);
        for (_, value) in parameters.filter(|(key, _)| key == ENV_PARAMETER) {
            *value = hidden_assignment(value);
        }
        // A command that `deploy` has stored with the value of a secret variable.
        if self.has_hidden_field("/healthChecks") {
            let texts =
                self.health_checks.iter_mut().flat_map(|it| it.command.iter_mut().chain(&mut it.argv));
            texts.for_each(|text| HIDDEN.clone_into(text));
        }
        if self.has_hidden_field("/args") {
            self.args = vec![HIDDEN.to_owned()];
        }
        for container in self.pod.iter_mut().flat_map(|pod| &mut pod.containers) {
            container.spec.hide_values();
        }
    }
}
