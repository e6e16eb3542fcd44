//! Parses the strings that stand for ports, mounts, devices and commands.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::reader::Reader;
use super::tree::{self, text};
use crate::compose::problems::Place;
use crate::compose::project::{Node, Value};

/// One entry for each port of the container in `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`.
pub(super) fn ports(reader: &mut Reader, written: &str, place: &Place) -> Option<Vec<Node>> {
    let mut parts = written.rsplitn(3, ':');
    let (last, published, address) = (parts.next()?, parts.next().unwrap_or(""), parts.next().unwrap_or(""));
    let (target, protocol) = last.split_once('/').unwrap_or((last, ""));
    let protocol = if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_ascii_lowercase() };
    let address = without_brackets(address);
    if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
        return reader.refuse(place, "the protocol of a port is tcp or udp, as in \"53:53/udp\"");
    }
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return reader.refuse(place, "expected an IP address before the ports, as in \"127.0.0.1:8080:80\"");
    }
    let outer = range(published);
    let Some(targets) = range(target).filter(|_| published.is_empty() || outer.is_some()) else {
        return reader
            .refuse(place, "expected ports up to 65535, as in \"8080:80\" or \"8000-8009:8000-8009\"");
    };
    if targets.len() > 1 && outer.as_ref().is_some_and(|outer| outer.len() != targets.len()) {
        return reader.refuse(place, "the two ranges of ports must have the same length");
    }
    let entry = |(index, target): (usize, u16)| {
        let published = outer.clone().and_then(|mut outer| match outer.len() == targets.len() {
            true => outer.nth(index).map(|port| port.to_string()),
            false => Some(format!("{}-{}", outer.start(), outer.end())),
        });
        let fields = [("target", Value::Number(target.into())), ("protocol", text(&protocol))]
            .into_iter()
            .chain(published.map(|published| ("published", Value::Text(published))))
            .chain((!address.is_empty()).then(|| ("host_ip", text(address))));
        let entry = Node::at(place, tree::map(place, fields));
        reader.count_all(&entry).map(|()| entry)
    };
    targets.clone().enumerate().map(entry).collect()
}

fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}

pub(super) fn without_brackets(address: &str) -> &str {
    address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address)
}

/// `[SOURCE:]TARGET[:OPTIONS]`
pub(super) fn mount(reader: &mut Reader, written: &str, place: &Place) -> Option<Value> {
    let parts: Vec<&str> = written.splitn(5, ':').collect();
    let (source, target, options) = match parts[..] {
        _ if parts.contains(&"") => {
            return reader
                .refuse(place, "a part of this mount is empty; write SOURCE:TARGET, and set its variables");
        }
        [drive, path, _, ..] if drive.len() == 1 && drive != "." && is_windows_path(path, &parts) => {
            return reader.refuse(place, "this is a path of Windows; use a relative path or a named volume");
        }
        [target] => (None, target, ""),
        [source, target] => (Some(source), target, ""),
        [source, target, options] => (Some(source), target, options),
        _ => {
            return reader
                .refuse(place, "this mount has too many colons; write SOURCE:TARGET or SOURCE:TARGET:ro");
        }
    };
    let kind = if source.is_some_and(|it| it.starts_with(['.', '/', '~'])) { "bind" } else { "volume" };
    let fields = [("type", text(kind)), ("target", text(target)), (kind, tree::empty_map())];
    let mut mount =
        Node::at(place, tree::map(place, fields.into_iter().chain(source.map(|it| ("source", text(it))))));
    for option in options.split(',') {
        let (group, key, value) = match option {
            "ro" => {
                mount.or_insert("read_only", Value::Bool(true));
                continue;
            }
            "rw" => {
                mount.take_out("read_only");
                continue;
            }
            // The last three concern only Docker Desktop.
            "" | "cached" | "delegated" | "consistent" => continue,
            "nocopy" => ("volume", "nocopy", Value::Bool(true)),
            "z" | "Z" => ("bind", "selinux", text(option)),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                ("bind", "propagation", text(option))
            }
            _ => {
                reader.warn(
                    place,
                    "an option of this mount is unknown, and is ignored; the usual ones are ro and rw",
                );
                continue;
            }
        };
        mount.or_insert(group, tree::empty_map())?.or_insert(key, value);
    }
    Some(mount.value)
}

/// Whether `C:path:...` starts with a drive, and not with a volume of one letter.
fn is_windows_path(path: &str, parts: &[&str]) -> bool {
    path.starts_with('\\') || parts.get(2).is_some_and(|target| target.starts_with('/'))
}

/// `SOURCE[:TARGET[:PERMISSIONS]]`
pub(super) fn device(reader: &mut Reader, written: &str, place: &Place) -> Option<Value> {
    let (source, target, permissions) = match written.splitn(4, ':').collect::<Vec<_>>()[..] {
        [source] => (source, "", "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => {
            return reader
                .refuse(place, "this device has too many colons; write 'source' and 'target' as keys");
        }
    };
    let target = if target.is_empty() { source } else { target };
    Some(tree::map(
        place,
        [("source", text(source)), ("target", text(target)), ("permissions", text(permissions))],
    ))
}

/// Splits a command as a shell would, but runs and expands nothing. It ends at the first operator.
pub(super) fn words(reader: &mut Reader, written: &str, place: &Place) -> Option<Value> {
    let (words, is_cut) = match split_command(written) {
        Ok(split) => split,
        Err(problem) => return reader.refuse(place, problem),
    };
    if is_cut {
        reader.warn(
            place,
            "as in Compose, the command ends at its first ; & | < or >; for a shell, use sh -c '...'",
        );
    }
    words.iter().skip(1).try_for_each(|_| reader.count(place, 0))?;
    Some(tree::list(place, words.into_iter().map(Value::Text)))
}

/// The words of a command, and whether an operator of the shell has ended it.
pub(in crate::compose) fn split_command(written: &str) -> Result<(Vec<String>, bool), &'static str> {
    let (mut words, mut is_cut) = (Vec::new(), false);
    let mut word: Option<String> = None;
    // The open quote, and the end of an open `$(...)` or `` `...` ``, which stays as it is.
    let (mut quote, mut substitution) = (None, None);
    let mut characters = written.chars();
    let invalid = "a quote, '(' or '\\' of this command has no partner; write the command as a list";
    while let Some(mut character) = characters.next() {
        match (character, quote, substitution) {
            ('\\', _, Some(_)) => {
                word.get_or_insert_default().push(character);
                character = characters.next().unwrap_or(character);
            }
            ('\\', None | Some('"'), None) => {
                character = match characters.next() {
                    Some('n') => '\n',
                    Some('t') => '\t',
                    Some(escaped) => escaped,
                    None => return Err(invalid),
                };
            }
            ('"' | '\'', _, None) if quote.is_none_or(|open| open == character) => {
                quote = quote.xor(Some(character));
                word.get_or_insert_default();
                continue;
            }
            (_, Some(_), _) => {}
            (_, None, Some(end)) if end == character => substitution = None,
            ('(', None, Some(')')) => return Err(invalid),
            (_, None, Some(_)) => {}
            ('`', ..) => substitution = Some('`'),
            ('(', ..) if word.as_ref().is_some_and(|word| word.ends_with('$')) => substitution = Some(')'),
            ('(' | ')', ..) => {
                return Err("'(' and ')' need quotes in a command; write it as a list");
            }
            (' ' | '\t' | '\r' | '\n', ..) => {
                words.extend(word.take());
                continue;
            }
            (';' | '&' | '|' | '<' | '>', ..) => {
                // In `2>file`, the number belongs to the operator.
                word.take_if(|word| character == '>' && word.parse::<u32>().is_ok());
                is_cut = true;
                break;
            }
            _ => {}
        }
        word.get_or_insert_default().push(character);
    }
    if quote.is_some() || substitution.is_some() {
        return Err(invalid);
    }
    words.extend(word);
    Ok((words, is_cut))
}
