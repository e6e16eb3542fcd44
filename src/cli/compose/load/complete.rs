//! Completes merged files: adds the defaults, applies profiles and `env_file`, and checks the references.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::env_file::{Entries, Format};
use super::files::Scope;
use super::interpolate::Variables;
use super::reader::Reader;
use super::scalars;
use super::tree::{self, Map, text};
use crate::compose::project::{Node, Value};

/// What depends on the directory and the variables of one project, which may be an included one.
pub(super) fn defaults(reader: &mut Reader, root: &mut Node, scope: &Scope) {
    root.visit("services.*.build", &mut |build| {
        if let Some(context) = build.or_insert("context", text(".")).filter(|it| it.text() == Some(".")) {
            reader.resolve(context, scope.directory);
        }
    });
    for pattern in ["services.*.environment", "services.*.build.args"] {
        root.visit(pattern, &mut |pairs| {
            for (name, node) in
                pairs.map_mut().into_iter().flatten().filter(|(_, it)| it.value == Value::Null)
            {
                let value =
                    scope.variables.get(name).filter(|it| reader.count_text(&node.place, it.len()).is_some());
                node.value = value.map_or(Value::Null, |value| text(value));
            }
        });
    }
    root.visit("services.*.ports.*", &mut |port| {
        port.or_insert("protocol", text("tcp"));
        port.or_insert("mode", text("ingress"));
    });
    root.visit("services.*.secrets.*", &mut |secret| {
        let target = format!("/run/secrets/{}", secret.text_of("source").unwrap_or_default());
        secret.or_insert("target", Value::Text(target));
    });
}

/// Returns the services of the profiles that are not enabled.
pub(super) fn project(
    reader: &mut Reader,
    root: &mut Node,
    name: &str,
    profiles: &[&str],
    variables: &Variables,
) -> BTreeSet<String> {
    let place = root.place.clone();
    let all = root.or_insert("services", tree::empty_map()).and_then(Node::map_mut).map(std::mem::take);
    let profiles: BTreeSet<&str> = profiles.iter().copied().collect();
    let (mut services, disabled): (Map, Map) = all.into_iter().flatten().partition(|(_, service)| {
        let own = service.items_of("profiles");
        own.is_empty()
            || profiles.contains("*")
            || own.iter().filter_map(Node::text).any(|it| profiles.contains(it))
    });
    match (services.is_empty(), disabled.is_empty()) {
        (true, true) => reader.error(&place, "the project has no services; add one below 'services'"),
        (true, false) => {
            reader.error(&place, "every service has a profile, and none is enabled; pass --profile");
        }
        (false, _) => {}
    }
    for service in services.values_mut() {
        service_defaults(service);
        read_env_files(reader, service, variables);
        read_label_files(reader, service);
    }
    check_dependencies(reader, &mut services, &disabled);
    refuse_cycles(reader, &services);
    for kind in ["networks", "volumes", "secrets", "configs"] {
        keep_used(reader, root, &services, kind, name);
    }
    if let Some(map) = root.map_mut() {
        map.entry("services".to_owned()).and_modify(|node| node.value = Value::Map(services));
        map.entry("name".to_owned()).or_insert(Node::at(&place, Value::Null)).value = text(name);
    }
    disabled.into_keys().collect()
}

fn service_defaults(service: &mut Node) {
    if service.get("network_mode").is_none() && service.entries_of("networks").next().is_none() {
        service.or_insert("networks", tree::empty_map()).and_then(|it| it.or_insert("default", Value::Null));
    }
    service.visit("build", &mut |build| {
        if build.get("dockerfile_inline").is_none() {
            build.or_insert("dockerfile", text("Dockerfile"));
        }
        if let Some(arguments) = build.child_mut("args").and_then(Node::map_mut) {
            arguments.retain(|_, node| node.value != Value::Null);
        }
    });
    service.visit("pull_policy", &mut |policy| {
        if policy.text() == Some("if_not_present") {
            policy.value = text("missing");
        }
    });
    for pattern in ["labels", "deploy.labels", "build.labels", "annotations", "sysctls"] {
        service.visit(pattern, &mut |pairs| {
            let unset = pairs.map_mut().into_iter().flatten().filter(|(_, it)| it.value == Value::Null);
            unset.for_each(|(_, node)| node.value = text(""));
        });
    }
    for pattern in ["extra_hosts", "build.extra_hosts"] {
        service.visit(pattern, &mut |hosts| {
            if let Value::List(hosts) = &mut hosts.value {
                hosts.sort_by(|one, other| one.text().cmp(&other.text()));
            }
        });
    }
    // Zero stands for no limit.
    for pattern in ["deploy.resources.*.*", "cpus", "mem_limit", "mem_reservation", "pids_limit", "shm_size"]
    {
        service
            .retain(pattern, &mut |amount| (scalars::to_text(amount).as_deref() != Some("0")).then_some(()));
    }
    imply_dependencies(service);
}

/// A service depends on those that it links to, or shares something with.
fn imply_dependencies(service: &mut Node) {
    let named = |node: &Node, name: Option<&str>, restarts: bool| {
        let fields = restarts.then_some(("restart", Value::Bool(true)));
        Some((name?.split(':').next()?.to_owned(), Node::at(&node.place, tree::map(&node.place, fields))))
    };
    let links = service.items_of("links").iter().filter_map(|it| named(it, it.text(), true));
    let shared =
        ["network_mode", "ipc", "pid", "uts", "cgroup"].into_iter().filter_map(|key| service.get(key));
    let shared = shared.filter_map(|it| named(it, it.text()?.strip_prefix("service:"), true));
    let volumes = service.items_of("volumes_from").iter();
    let volumes =
        volumes.filter_map(|it| named(it, it.text().filter(|it| !it.starts_with("container:")), false));
    for (name, node) in links.chain(shared).chain(volumes).collect::<Vec<_>>() {
        if let Some(dependencies) = service.or_insert("depends_on", tree::empty_map()).and_then(Node::map_mut)
        {
            dependencies.entry(name).or_insert(node);
        }
    }
    for dependency in
        service.child_mut("depends_on").and_then(Node::map_mut).into_iter().flat_map(Map::values_mut)
    {
        dependency.or_insert("condition", text("service_started"));
        dependency.or_insert("required", Value::Bool(true));
    }
}

fn read_env_files(reader: &mut Reader, service: &mut Node, variables: &Variables) {
    let Some(files) = service.take_out("env_file") else { return };
    let own = service
        .entries_of("environment")
        .filter_map(|(name, it)| Some((name.clone(), it.to_text()?)))
        .collect();
    let mut entries = Entries::default();
    for file in files.as_list().unwrap_or_default() {
        let format = match file.text_of("format") {
            None | Some("") => Some(Format::Usual),
            Some("raw") => Some(Format::Raw),
            Some(_) => reader
                .refuse(&file.place, "the only 'format' of an env_file is raw; remove it for the usual one"),
        };
        let path =
            file.get("path").or_else(|| reader.refuse(&file.place, "an entry of 'env_file' needs a 'path'"));
        if let (Some(format), Some(path)) = (format, path) {
            let source = reader.named(Path::new(path.text().unwrap_or_default()), &path.place);
            entries.read(reader, &source, !file.is("required", false), format, &[variables, &own]);
        }
    }
    add_below(service, "environment", entries);
}

fn read_label_files(reader: &mut Reader, service: &mut Node) {
    let Some(files) = service.take_out("label_file") else { return };
    let mut entries = Entries::default();
    for file in files.as_list().unwrap_or_default() {
        let source = reader.named(Path::new(file.text().unwrap_or_default()), &file.place);
        entries.read(reader, &source, true, Format::Usual, &[]);
    }
    add_below(service, "labels", entries);
}

/// Adds the entries that the map at `key` lacks.
fn add_below(service: &mut Node, key: &str, Entries { values, places }: Entries) {
    let Some(map) = service.or_insert(key, tree::empty_map()).and_then(Node::map_mut) else { return };
    for ((name, value), place) in values.into_iter().zip(places.into_values()) {
        map.entry(name).or_insert(Node { value: Value::Text(value), place, substitution: None });
    }
}

/// Afterwards, every dependency is a service of the project.
fn check_dependencies(reader: &mut Reader, services: &mut Map, disabled: &Map) {
    let enabled: BTreeSet<String> = services.keys().cloned().collect();
    for dependencies in services.values_mut().filter_map(|service| service.child_mut("depends_on")?.map_mut())
    {
        dependencies.retain(|name, node| {
            if !enabled.contains(name) && !node.is("required", false) {
                let problem = match disabled.contains_key(name) {
                    true => "is in a profile that is not enabled; pass --profile, or set 'required: false'",
                    false => "is not in the project; add it, or correct the name",
                };
                reader
                    .error(&node.place, format!("the service {} {problem}", reader.shown(name, &node.place)));
            }
            enabled.contains(name)
        });
    }
}

fn refuse_cycles(reader: &mut Reader, services: &Map) {
    // Whether the search has left a service again.
    let mut is_done = BTreeMap::new();
    for (start, service) in services {
        let mut path = vec![(start, service.entries_of("depends_on"))];
        while let Some((name, dependencies)) = path.last_mut() {
            let name = *name;
            let Some((next, node)) = dependencies.next().filter(|_| !*is_done.entry(name).or_insert(false))
            else {
                is_done.insert(name, true);
                path.pop();
                continue;
            };
            match is_done.get(next) {
                None => path.extend(services.get(next).map(|it| (next, it.entries_of("depends_on")))),
                Some(false) => {
                    let text = format!(
                        "the service '{name}' depends on itself through this line; remove a dependency"
                    );
                    reader.error(&node.place, text);
                }
                Some(true) => {}
            }
        }
    }
}

/// The networks, volumes, secrets or configs that a service names.
fn references<'a>(service: &'a Node, kind: &str) -> Vec<(&'a str, &'a Node)> {
    if kind == "networks" {
        return service.entries_of(kind).map(|(name, node)| (name.as_str(), node)).collect();
    }
    let items =
        service.items_of(kind).iter().chain(service.get("build").map_or(&[][..], |it| it.items_of(kind)));
    let named = items.filter(|item| kind != "volumes" || item.text_of("type") == Some("volume"));
    named.filter_map(|item| Some((item.text_of("source").filter(|it| !it.is_empty())?, item))).collect()
}

/// Leaves the entries of a top-level map that services use, each with its `name`.
fn keep_used(reader: &mut Reader, root: &mut Node, services: &Map, kind: &str, project: &str) {
    let mut defined = root.take_out(kind).unwrap_or_else(|| Node::at(&root.place, tree::empty_map()));
    let mut used = Map::new();
    for (name, reference) in services.values().flat_map(|service| references(service, kind)) {
        if used.contains_key(name) {
            continue;
        }
        let mut resource = defined.map_mut().and_then(|map| map.remove(name)).unwrap_or_else(|| {
            if (kind, name) != ("networks", "default") {
                let (one, shown) = (kind.trim_end_matches('s'), reader.shown(name, &reference.place));
                reader.error(
                    &reference.place,
                    format!("the {one} {shown} is not defined; add it to the top-level '{kind}'"),
                );
            }
            Node::at(&reference.place, Value::Null)
        });
        let full_name =
            if resource.is("external", true) { name.to_owned() } else { format!("{project}_{name}") };
        if reader.count_text(&resource.place, full_name.len()).is_none() {
            return;
        }
        resource.or_insert("name", Value::Text(full_name));
        used.insert(name.to_owned(), resource);
    }
    if let Some(map) = root.map_mut().filter(|_| !used.is_empty()) {
        map.insert(kind.to_owned(), Node::at(&defined.place, Value::Map(used)));
    }
}
