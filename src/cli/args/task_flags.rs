//! Values of flags that describe what an app or a job runs: command, variables, memory and ports.

use serde_json::{Map, Value, json};

use super::PortFlag;
use crate::{ExitError, exit_code};
use platformd_core::domain::parse_secret_name;

/// Parses `64`, `64M`, `512MiB` or `1G` to MiB.
pub(crate) fn parse_mem(text: &str) -> Result<u32, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at_checked(digits).unwrap_or_default();
    let factor = match unit.to_ascii_lowercase().as_str() {
        "" | "m" | "mb" | "mi" | "mib" => Some(1),
        "g" | "gb" | "gi" | "gib" => Some(1024),
        _ => None,
    };
    let mem = number.parse::<u32>().ok().zip(factor).and_then(|(number, factor)| number.checked_mul(factor));
    mem.ok_or_else(|| "expected MiB, such as 64, or a unit, such as 512M or 1G".to_owned())
}

/// Parses a number of CPUs, or thousandths as in Kubernetes: `100m`.
pub(crate) fn parse_cpus(text: &str) -> Result<f64, String> {
    let (number, divisor) = text.strip_suffix('m').map_or((text, 1.0), |number| (number, 1000.0));
    let cpus = number.parse::<f64>().ok().filter(|number| number.is_finite()).map(|number| number / divisor);
    cpus.ok_or_else(|| "expected a number of CPUs, such as 0.5 or 500m".to_owned())
}

/// Parses `NAME=VALUE` of `--env` and `NAME=KEY` of `--env-key`.
pub(crate) fn variables(values: &[String], keys: &[String]) -> Result<Map<String, Value>, ExitError> {
    let parse = |variable: &String, expected: &str, to_json: fn(&str) -> Value| {
        let parts = variable.split_once('=').map(|(name, value)| (name.to_owned(), to_json(value)));
        parts.ok_or_else(|| {
            let text = format!("variable {variable:?} has no value; expected {expected}");
            ExitError::new(exit_code::USAGE, text)
        })
    };
    let values = values.iter().map(|it| parse(it, "--env NAME=VALUE", |value| json!(value)));
    let keys = keys.iter().map(|it| parse(it, "--env-key NAME=KEY", |key| json!({ "kv": key })));
    values.chain(keys).collect()
}

/// Adds the variables of `--secret NAME=PATH` to the definition of an app, or to the `run` of a job.
pub(crate) fn add_secrets(definition: &mut Value, flags: &[String]) -> Result<(), ExitError> {
    let Some(fields) = definition.as_object_mut() else { return Ok(()) };
    for flag in flags {
        // The flag is not repeated in errors, since it may hold the value by mistake.
        let parts = flag.split_once('=').filter(|(variable, _)| !variable.is_empty());
        let Some((variable, Ok(source))) = parts.map(|(variable, path)| (variable, parse_secret_name(path)))
        else {
            let text =
                "--secret takes a variable and the path of a secret, such as DB_PASSWORD=/shop/db-password";
            return Err(ExitError::new(exit_code::USAGE, text));
        };
        for (field, value) in
            [("env", json!({ "secret": variable })), ("secrets", json!({ "source": source }))]
        {
            if let Some(entries) = fields.entry(field).or_insert_with(|| json!({})).as_object_mut() {
                entries.insert(variable.to_owned(), value);
            }
        }
    }
    Ok(())
}

/// Builds `portMappings` if `is_mapped`, otherwise `portDefinitions` (for a process, or a container in the host's network).
/// Each element takes its other settings from the element of `current` at the same position.
pub(crate) fn ports(flags: &[PortFlag], current: &[Value], is_mapped: bool) -> Result<Vec<Value>, ExitError> {
    let port = |(at, flag): (usize, &PortFlag)| {
        let mut fields = current.get(at).and_then(Value::as_object).cloned().unwrap_or_default();
        if is_mapped {
            fields.insert("containerPort".to_owned(), json!(flag.port));
            fields.extend(flag.service.map(|service| ("servicePort".to_owned(), json!(service))));
        } else if flag.service.is_some() {
            let text = "--port takes only the service port of a process, which must listen on $PORT0";
            return Err(ExitError::new(exit_code::USAGE, text));
        } else {
            fields.insert("port".to_owned(), json!(flag.port));
        }
        Ok(Value::Object(fields))
    };
    flags.iter().enumerate().map(port).collect()
}

/// Converts the command after `--` to a field of a definition: `cmd` for a shell command, otherwise `args`. A single
/// argument is a shell command, except that a single word for an image is passed to its entrypoint. `env` has the
/// variables of the task.
///
/// # Errors
/// If `args` would refer to a variable of the task, since no shell expands it there.
pub(crate) fn command_field(
    command: &[String],
    has_image: bool,
    env: &Map<String, Value>,
) -> Result<Option<(String, Value)>, ExitError> {
    let arguments = match command {
        [] => return Ok(None),
        [line] if !has_image || line.contains(char::is_whitespace) => {
            return Ok(Some(("cmd".to_owned(), json!(line))));
        }
        arguments => arguments,
    };
    let is_set = |name: &str| is_set_by_platformd(name) || env.contains_key(name);
    // An argument with spaces is probably a script for `sh -c`.
    let words = arguments.iter().filter(|argument| !argument.contains(char::is_whitespace));
    if let Some(name) = words.flat_map(|argument| references(argument)).find(|name| is_set(name)) {
        let line: Vec<String> = arguments.iter().map(|argument| quote_for_expansion(argument)).collect();
        let text = format!(
            "no shell replaces ${name} in separate arguments; pass the command as a single one: -- {}",
            quote(&line.join(" "))
        );
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    Ok(Some(("args".to_owned(), json!(arguments))))
}

/// # Errors
/// If `value` contains whitespace, which suggests a command without `--` before it. `expected` names what it should be.
pub(crate) fn check_not_command(value: &str, expected: &str, subcommand: &str) -> Result<(), ExitError> {
    if !value.contains(char::is_whitespace) {
        return Ok(());
    }
    let command = quote(value);
    let text = format!(
        "{command} is not {expected}; a command goes after '--': platformd {subcommand} -- {command}"
    );
    Err(ExitError::new(exit_code::USAGE, text))
}

fn is_set_by_platformd(name: &str) -> bool {
    ["PORT", "HOST"].contains(&name.trim_end_matches(|c: char| c.is_ascii_digit()))
        || ["PORT_", "MARATHON_", "MESOS_"].iter().any(|prefix| name.starts_with(prefix))
}

/// Names after `$` or `${`.
fn references(argument: &str) -> impl Iterator<Item = &str> {
    argument.split('$').skip(1).map(|rest| {
        let rest = rest.strip_prefix('{').unwrap_or(rest);
        rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default()
    })
}

fn is_plain(argument: &str, more: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@%+".contains(c) || more.contains(c);
    !argument.is_empty() && argument.chars().all(is_plain)
}

/// Quotes an argument for a shell.
pub(crate) fn quote(argument: &str) -> String {
    if is_plain(argument, "") {
        argument.to_owned()
    } else {
        format!("'{}'", argument.replace('\'', r"'\''"))
    }
}

/// Quotes an argument for a shell that replaces the variables in it.
fn quote_for_expansion(argument: &str) -> String {
    if is_plain(argument, "${}") {
        argument.to_owned()
    } else if references(argument).next().is_none() {
        quote(argument)
    } else {
        format!("\"{}\"", argument.replace('\\', r"\\").replace('"', r#"\""#).replace('`', r"\`"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(command: &[&str], has_image: bool) -> Result<Option<(String, Value)>, String> {
        let command: Vec<String> = command.iter().map(|part| (*part).to_owned()).collect();
        let env = [("COLOR".to_owned(), json!("red"))].into_iter().collect();
        command_field(&command, has_image, &env).map_err(|error| error.message)
    }

    #[test]
    fn runs_single_argument_with_several_words_in_shell() {
        let check = |command: &[&str], has_image, name: &str, value: Value| {
            assert_eq!(field(command, has_image), Ok(Some((name.to_owned(), value))));
        };
        check(&["ls /srv; echo x"], true, "cmd", json!("ls /srv; echo x"));
        check(&["ls"], true, "args", json!(["ls"]));
        check(&["ls"], false, "cmd", json!("ls"));
        check(&["ls", "/srv"], false, "args", json!(["ls", "/srv"]));
        assert_eq!(field(&[], true), Ok(None));
    }

    #[test]
    fn refuses_variables_that_no_shell_replaces() {
        for (command, expected) in [
            (&["python3", "-m", "http.server", "$PORT0"] as &[_], "-- 'python3 -m http.server $PORT0'"),
            (&["serve", "--at=${HOST}:1", "a b"] as &[_], "-- 'serve --at=${HOST}:1 '\\''a b'\\'''"),
            (&["paint", "#$COLOR"] as &[_], "-- 'paint \"#$COLOR\"'"),
        ] {
            let error = field(command, false).unwrap_err();
            assert!(error.ends_with(expected), "{error}");
        }
        for command in [&["sh", "-c", "exec serve $PORT0"] as &[_], &["awk", "$1"], &["grep", "$PORTAL"]] {
            assert!(field(command, false).is_ok(), "{command:?}");
        }
    }

    #[test]
    fn parses_memory_with_units() {
        for (text, expected) in [("64", 64), ("64M", 64), ("512MiB", 512), ("1G", 1024), ("2gb", 2048)] {
            assert_eq!(parse_mem(text), Ok(expected), "{text}");
        }
        for text in ["", "G", "64K", "1.5G", "-1", "9999999G"] {
            assert!(parse_mem(text).is_err(), "{text}");
        }
    }

    #[test]
    fn parses_cpus_and_thousandths() {
        assert_eq!((parse_cpus("0.5"), parse_cpus("250m")), (Ok(0.5), Ok(0.25)));
        assert!(parse_cpus("m").is_err() && parse_cpus("NaN").is_err());
    }
}
