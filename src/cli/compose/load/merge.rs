//! Merges values in the long syntax: maps by key, and lists by appending, with some exceptions.

use std::collections::BTreeMap;

use crate::compose::project::{Node, Value};

/// Removes the value at `path`, for `!reset` and `!override`.
pub(super) fn remove(root: &mut Node, path: &[String]) {
    let Some((last, parents)) = path.split_last() else { return };
    if let Some(parent) = parents.iter().try_fold(root, |node, key| node.child_mut(key)) {
        parent.take_out(last);
    }
}

/// Merges `later` into `base`. Both are at `path` in their documents.
pub(super) fn merge(base: &mut Node, later: Node, path: &[&str]) {
    let is_replaced = match path {
        ["services", _, "command" | "entrypoint"]
        | ["services", _, "healthcheck", "test"]
        | ["services", _, "environment" | "labels" | "annotations" | "sysctls" | "ulimits", _]
        | ["services", _, "build" | "deploy", "args" | "labels", _] => true,
        ["services", _, "logging"] => {
            base.text_of("driver").zip(later.text_of("driver")).is_some_and(|(old, new)| old != new)
        }
        _ => false,
    };
    match (&mut base.value, later.value) {
        (Value::Map(map), Value::Map(entries)) if !is_replaced => {
            for (key, node) in entries {
                match map.get_mut(&key) {
                    Some(earlier) => merge(earlier, node, &[path, &[key.as_str()]].concat()),
                    None => drop(map.insert(key, node)),
                }
            }
        }
        (Value::List(list), Value::List(items)) if !is_replaced => list.extend(items),
        (_, Value::Null) if !is_replaced => {}
        (_, value) => *base = Node { value, place: later.place, substitution: later.substitution },
    }
}

type Identity = fn(&Node) -> Option<String>;

/// The lists whose items are the same if they agree in something.
const IDENTITIES: &[(&str, Identity)] = &[
    ("volumes devices", |item| item.get("target")?.to_text()),
    ("configs", |item| {
        item.get("target").map_or(Some(format!("/{}", item.text_of("source")?)), Node::to_text)
    }),
    ("secrets", |item| item.get("target")?.to_text()),
    ("env_file", |item| item.get("path")?.to_text()),
    ("ports", |item| {
        let field = |key| item.get(key).and_then(Node::to_text);
        let address = field("host_ip").unwrap_or_else(|| "0.0.0.0".to_owned());
        Some(format!("{address} {:?}", ["published", "target", "protocol"].map(field)))
    }),
    ("tmpfs", |item| item.text()?.split('=').next().map(str::to_owned)),
    (
        "cap_add cap_drop dns dns_opt dns_search expose extra_hosts links profiles security_opt build.tags \
         build.extra_hosts networks.*.aliases networks.*.link_local_ips",
        Node::to_text,
    ),
];

/// Of the same items in a list, the last takes the position of the first.
pub(super) fn drop_repeated(root: &mut Node) {
    root.visit("services.*", &mut |service| {
        for (patterns, identity) in IDENTITIES {
            patterns.split(' ').for_each(|pattern| {
                service.visit(pattern, &mut |list| unite(list, *identity, |old, new| *old = new));
            });
        }
    });
    root.visit("networks.*.ipam.config", &mut |list| {
        unite(list, |item| item.get("subnet")?.to_text(), |old, new| merge(old, new, &[]));
    });
}

fn unite(list: &mut Node, identity: Identity, combine: fn(&mut Node, Node)) {
    let Value::List(items) = &mut list.value else { return };
    let mut positions = BTreeMap::new();
    for item in std::mem::take(items) {
        let position = identity(&item).map(|key| *positions.entry(key).or_insert(items.len()));
        match position.and_then(|position| items.get_mut(position)) {
            Some(earlier) => combine(earlier, item),
            None => items.push(item),
        }
    }
}
