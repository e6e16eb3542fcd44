//! Secrets in commands. A definition has `{{secret:NAME}}`, and only the launch of a task has the value.

use super::{Process, RunSpec, TaskLaunch};

const START: &str = "{{secret:";
const END: &str = "}}";

/// Stands for the value of the app's secret `name`.
pub fn placeholder(name: &str) -> String {
    format!("{START}{name}{END}")
}

/// The text before the first placeholder, its name, and the text after it.
fn split(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once(START)?;
    rest.split_once(END).map(|(name, after)| (before, name, after))
}

/// The names in the placeholders of `text`.
pub fn names(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (_, name, after) = split(text)?;
        text = after;
        Some(name)
    })
}

/// Keeps the placeholders without a `value`. A value is not searched for further ones.
pub fn fill(mut text: &str, mut value: impl FnMut(&str) -> Option<String>) -> String {
    let mut filled = String::new();
    while let Some((before, name, after)) = split(text) {
        filled += before;
        filled += &value(name).unwrap_or_else(|| placeholder(name));
        text = after;
    }
    filled + text
}

impl RunSpec {
    /// The texts that may have placeholders, each with the path of its field.
    pub fn commands(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let checks = self.health_checks.iter().flat_map(|check| check.command.iter().chain(&check.argv));
        let own = self.cmd.iter().map(|it| ("/cmd", it)).chain(self.args.iter().map(|it| ("/args", it)));
        own.chain(checks.map(|it| ("/healthChecks", it)))
    }

    /// Both need [`Level::V0_5`](super::Level::V0_5).
    pub fn has_segments_or_command_secrets(&self) -> bool {
        self.membership().is_some_and(|it| !it.is_default()) || self.command_secrets().next().is_some()
    }

    /// The names in its placeholders.
    pub fn command_secrets(&self) -> impl Iterator<Item = &str> {
        self.commands().flat_map(|(_, text)| names(text))
    }
}

impl TaskLaunch {
    /// See [`RunSpec::commands`].
    pub fn commands_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let own = match &mut self.process {
            Process::Shell(line) => std::slice::from_mut(line),
            Process::Args(words) => words.as_mut_slice(),
            Process::Image => &mut [],
        };
        let checks = self.health_checks.iter_mut().map(|it| &mut it.check);
        own.iter_mut().chain(checks.flat_map(|check| check.command.iter_mut().chain(&mut check.argv)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fills_each_placeholder_once_and_keeps_other_text() {
        let text = "{{.Name}} -a {{secret:a}}{{secret:b}} {{secret:";
        assert_eq!(names(text).collect::<Vec<_>>(), ["a", "b"]);
        let filled = fill(text, |name| (name == "a").then(|| "<{{secret:a}}>".to_owned()));
        assert_eq!(filled, "{{.Name}} -a <{{secret:a}}>{{secret:b}} {{secret:");
    }
}
