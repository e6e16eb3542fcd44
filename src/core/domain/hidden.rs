//! What a viewer gets in place of the values of variables.

use super::RunSpec;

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
        !self.env.is_empty() || self.pod.is_some() || parameters.any(|(key, _)| key == ENV_PARAMETER)
    }

    pub fn hide_values(&mut self) {
        self.env.values_mut().for_each(|value| HIDDEN.clone_into(value));
        let parameters =
            self.container.iter_mut().flat_map(|it| &mut it.docker).flat_map(|it| &mut it.parameters);
        for (_, value) in parameters.filter(|(key, _)| key == ENV_PARAMETER) {
            *value = hidden_assignment(value);
        }
        for container in self.pod.iter_mut().flat_map(|pod| &mut pod.containers) {
            container.spec.hide_values();
        }
    }
}
