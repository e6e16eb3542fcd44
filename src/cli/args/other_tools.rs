//! Adds an omitted `list` subcommand, and suggests commands to people who type kubectl, Docker or Nomad commands.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};

use crate::{ExitError, exit_code};

/// Prefixes of other tools' commands, each with the equivalent platformd command. The first match applies.
const EQUIVALENTS: [(&str, &str); 44] = [
    ("get no", "agents list"),
    ("get ev", "events"),
    ("get", "ps' or 'platformd ps APP"),
    ("describe no", "status AGENT"),
    ("describe", "status APP"),
    ("inspect", "status APP"),
    ("apply", "deploy FILE"),
    ("create", "deploy FILE' or 'platformd run IMAGE"),
    ("replace", "deploy FILE"),
    ("up", "deploy FILE"),
    ("push", "deploy FILE"),
    ("rollout undo", "rollback APP"),
    ("rollout restart", "restart APP"),
    ("rollout pause", "pause APP"),
    ("rollout resume", "resume APP"),
    ("rollout status", "wait APP"),
    ("rollout", "status APP"),
    ("set", "update APP --image IMAGE"),
    ("edit", "update APP --image IMAGE"),
    ("upgrade", "update APP --image IMAGE"),
    ("service update", "update APP --image IMAGE"),
    ("build", "deploy FILE' or 'platformd images push IMAGE"),
    ("port", "ps' or 'platformd ps APP"),
    ("stats", "top"),
    ("history", "status APP' or 'platformd events APP"),
    ("cp", "files APP PATH' or 'platformd exec APP cat PATH"),
    ("version", "--version"),
    ("ls", "ps"),
    ("list", "ps"),
    ("services", "ps"),
    ("rm", "delete APP"),
    ("kill", "stop APP' or 'platformd restart INSTANCE"),
    ("down", "stop APP"),
    ("uncordon", "agents activate AGENT"),
    ("agents un", "agents activate AGENT"),
    ("cordon", "agents drain AGENT"),
    ("drain", "agents drain AGENT"),
    ("node", "agents list"),
    ("nodes", "agents list"),
    ("cluster-info", "status"),
    ("info", "status"),
    ("health", "status"),
    ("alloc", "ps APP"),
    ("server", "members list"),
];

/// Commands that list something if no subcommand follows.
const LIST_COMMANDS: &[&str] = &[
    "agents",
    "cert",
    "image",
    "images",
    "context",
    "datacenters",
    "frameworks",
    "members",
    "job",
    "kv",
    "notify",
    "quota",
    "registry",
    "settings",
    "volumes",
];

/// Adds the omitted subcommand `list`. The first argument is the program's name.
pub fn add_default_list_subcommand(arguments: &mut Vec<OsString>) {
    let is_list = arguments.get(1).is_some_and(|command| LIST_COMMANDS.iter().any(|list| command == list));
    let is_flag =
        |next: &OsString| next.as_encoded_bytes().starts_with(b"-") && next != "--help" && next != "-h";
    if is_list && arguments.get(2).is_none_or(is_flag) {
        arguments.insert(2, "list".into());
    }
}

/// The error for `arguments` that cannot be parsed. They do not contain the program's name.
pub fn usage_error(arguments: &[OsString], error: &clap::Error) -> ExitError {
    if !matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument) {
        return ExitError::from_clap(error);
    }
    if let Some(command) = equivalent(arguments) {
        return ExitError::new(exit_code::USAGE, format!("unknown command; use '{command}'"));
    }
    let command = arguments.first().and_then(|command| command.to_str()).unwrap_or_default();
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    let advice = match (command, argument.as_str()) {
        ("ps", "-a" | "-A" | "--all") => "'platformd ps' lists all apps, also stopped ones",
        ("ps", "-w" | "--watch") => "'platformd events -f' follows changes",
        ("deploy", "-f" | "--filename") => "files need no flag: platformd deploy FILE",
        ("run", "--rm") => "to run a command once, use 'platformd job run --image IMAGE -- COMMAND'",
        ("run", "-i" | "-t") => "start the app, then use 'platformd exec -it APP sh'",
        ("run" | "update", "-v" | "--volume" | "--mount" | "--health-cmd") => {
            "volumes and health checks need a file; see 'platformd deploy --help'"
        }
        ("run", word) if !word.starts_with('-') => {
            "a command goes after '--': platformd run IMAGE -- COMMAND"
        }
        _ => return ExitError::from_clap(error),
    };
    ExitError::new(exit_code::USAGE, format!("unexpected argument '{argument}'; {advice}"))
}

/// Returns the platformd command equivalent to `arguments`, which do not contain the program's name. The caller must
/// enclose the result in single quotes.
fn equivalent(arguments: &[OsString]) -> Option<String> {
    let typed = arguments.iter().take(2).map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
    let is_start = |start: &str| {
        // The first word must match in full, the second only by its prefix.
        typed
            .strip_prefix(start)
            .is_some_and(|rest| start.contains(' ') || rest.is_empty() || rest.starts_with(' '))
    };
    let (_, command) = EQUIVALENTS.iter().find(|(start, _)| is_start(start))?;
    Some(format!("platformd {command}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_own_command_for_those_of_other_tools() {
        let check = |line: &str, expected: Option<&str>| {
            let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(equivalent(&arguments).as_deref(), expected, "{line}");
        };
        check("get pods", Some("platformd ps' or 'platformd ps APP"));
        check("get nodes", Some("platformd agents list"));
        check("describe pod web", Some("platformd status APP"));
        check("apply -f app.json", Some("platformd deploy FILE"));
        check("cluster-info", Some("platformd status"));
        check("deploy app.json", None);
        check("set image web web:2", Some("platformd update APP --image IMAGE"));
        check("upgrade web", Some("platformd update APP --image IMAGE"));
        check("agents uncordon a", Some("platformd agents activate AGENT"));
        check("agents drain a", None);
        check("frobnicate web", None);
    }
}
