//! Turns `build` into the arguments of `docker build`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::field::Field;
use super::{Inputs, Place};
use platformd_core::domain::{AppId, Architecture, ImageName};

const KEYS: &str = "additional_contexts args cache_from cache_to context dockerfile dockerfile_inline entitlements \
    extra_hosts isolation labels network no_cache no_cache_filter platforms privileged provenance pull sbom secrets \
    shm_size ssh tags target ulimits";

/// Keys whose values, or items, are those of an option.
const OPTIONS: [(&str, &str); 6] = [
    ("cache_from", "cache-from"),
    ("cache_to", "cache-to"),
    ("entitlements", "allow"),
    ("network", "network"),
    ("no_cache_filter", "no-cache-filter"),
    ("target", "target"),
];

/// What decides the result of a build. It has no `Debug`, since `variables` has secrets.
#[derive(Default, PartialEq, Eq)]
pub struct Recipe {
    /// A directory or a URL.
    pub context: String,
    pub options: Vec<String>,
    pub dockerfile_text: Option<String>,
    pub variables: BTreeMap<String, String>,
}

pub struct Build {
    /// The first service that has it, and the place of its `build`.
    pub service: String,
    pub place: Place,
    pub recipe: Recipe,
    /// The names that Compose would give the image in the caller's engine.
    pub tags: Vec<String>,
    /// The apps that run the image.
    pub apps: Vec<AppId>,
}

/// Equal builds appear once. Each comes after those that it needs.
pub(super) fn plan(
    root: Field,
    services: &[Field],
    ids: &BTreeMap<&str, AppId>,
    inputs: &Inputs,
) -> Vec<Build> {
    let (mut waiting, others): (Vec<Field>, Vec<Field>) =
        services.iter().partition(|it| it.get("build").node.is_some());
    let default_tag = |service: &Field| format!("{}-{}", inputs.project.name, service.key.to_lowercase());
    let tags: BTreeMap<&str, String> = waiting
        .iter()
        .map(|it| (it.key, it.get("image").text().unwrap_or_else(|| default_tag(it))))
        .collect();
    let mut builds: Vec<Build> = Vec::new();
    let dependencies: BTreeMap<_, _> =
        waiting.iter().map(|it| (it.key, all_dependencies(root, it.key))).collect();
    while !waiting.is_empty() {
        let is_ready =
            |service: &Field| needed(*service).iter().all(|name| waiting.iter().all(|it| it.key != name));
        // A Dockerfile may start from the image of a dependency.
        let is_next = |service: &Field| {
            is_ready(service)
                && dependencies
                    .get(service.key)
                    .is_none_or(|all| waiting.iter().all(|it| !all.contains(it.key)))
        };
        let next = waiting.iter().position(is_next).or_else(|| waiting.iter().position(is_ready));
        let service = waiting.remove(next.unwrap_or_else(|| {
            waiting
                .iter()
                .take(1)
                .for_each(|it| it.get("build").error("needs its own image; remove a 'service:' context"));
            0
        }));
        let recipe = recipe(root, service, &tags, inputs);
        let own_tags =
            tags.get(service.key).cloned().into_iter().chain(service.get("build").get("tags").texts());
        let (tags, apps) = (own_tags.collect(), Vec::from_iter(ids.get(service.key).cloned()));
        match builds.iter_mut().find(|build| build.recipe == recipe) {
            Some(equal) => {
                equal.tags.extend(tags);
                equal.apps.extend(apps);
            }
            None => {
                let (service, place) = (service.key.to_owned(), service.get("build").place.clone());
                builds.push(Build { service, place, recipe, tags, apps });
            }
        }
    }
    let canonical = |name: &str| ImageName::parse(name).map(|name| name.canonical());
    for service in others {
        let Some(image) = service.get("image").text().and_then(|name| canonical(&name)) else { continue };
        let has_image =
            |build: &&mut Build| build.tags.iter().any(|tag| canonical(tag).as_ref() == Some(&image));
        if let Some(build) = builds.iter_mut().find(has_image) {
            build.apps.extend(ids.get(service.key).cloned());
        }
    }
    builds
}

/// Includes those that it has through other services.
fn all_dependencies<'a>(root: Field<'a>, service: &str) -> BTreeSet<&'a str> {
    let direct = |name: &str| root.get("services").get(name).get("depends_on").entries();
    let (mut found, mut next) = (BTreeSet::new(), direct(service));
    while let Some(dependency) = next.pop() {
        if found.insert(dependency.key) {
            next.extend(direct(dependency.key));
        }
    }
    found
}

/// The services whose images are contexts of this one's build.
fn needed(service: Field) -> Vec<String> {
    let contexts =
        service.get("build").get("additional_contexts").entries().into_iter().filter_map(Field::text);
    contexts.filter_map(|context| Some(context.strip_prefix("service:")?.to_owned())).collect()
}

fn recipe(root: Field, service: Field, tags: &BTreeMap<&str, String>, inputs: &Inputs) -> Recipe {
    let build = service.get("build").check_keys(KEYS);
    let context = build.get("context").text().unwrap_or_default();
    let mut recipe = Recipe { dockerfile_text: build.get("dockerfile_inline").text(), ..Recipe::default() };
    let mut add = |option: &str, value: &str| recipe.options.push(format!("--{option}={value}"));
    match build.get("dockerfile").text() {
        Some(_) if build.get("dockerfile_inline").is_set() => {
            build.get("dockerfile").error("cannot be used with 'dockerfile_inline'; remove one");
        }
        Some(file) if context.starts_with('/') => {
            add("file", &Path::new(&context).join(file).to_string_lossy());
        }
        Some(file) => add("file", &file),
        None => {}
    }
    platform(service, &inputs.cluster.architectures).iter().for_each(|platform| add("platform", platform));
    for (key, option) in OPTIONS {
        build.get(key).texts().iter().for_each(|value| add(option, value));
    }
    for (key, option) in [("args", "build-arg"), ("labels", "label")] {
        for entry in build.get(key).entries() {
            add(option, &format!("{}={}", entry.key, entry.raw_text().unwrap_or_default()));
        }
    }
    for (key, option) in [("no_cache", "no-cache"), ("pull", "pull")] {
        if build.get(key).flag() {
            add(option, "true");
        }
    }
    build.get("shm_size").bytes().iter().for_each(|bytes| add("shm-size", &bytes.to_string()));
    build.get("extra_hosts").texts().iter().for_each(|host| add("add-host", &host.replacen('=', ":", 1)));
    for entry in build.get("additional_contexts").entries() {
        let source = entry.text().unwrap_or_default();
        match source.strip_prefix("service:").map(|name| tags.get(name)) {
            None => add("build-context", &format!("{}={source}", entry.key)),
            Some(Some(tag)) => add("build-context", &format!("{}=docker-image://{tag}", entry.key)),
            Some(None) => entry.error("names no service that is built; enable it, or correct the name"),
        }
    }
    ssh_keys(build.get("ssh"), &inputs.project.directory).iter().for_each(|key| add("ssh", key));
    for item in build.get("secrets").items() {
        let name = item.get("source").text().unwrap_or_default();
        let (definition, id) = (root.get("secrets").get(&name), item.get("target").text().unwrap_or(name));
        let source = match (definition.get("file").text(), definition.get("environment").text()) {
            (Some(file), _) => format!("src={file}"),
            (None, Some(variable)) => {
                let value = inputs.project.environment.get(&variable);
                if value.is_none() {
                    item.error(format!("the variable {variable} is not set; set it, or add it to .env"));
                }
                recipe.variables.extend(value.map(|value| (variable.clone(), value.clone())));
                format!("env={variable}")
            }
            (None, None) => {
                item.error("a build cannot read the cluster's secrets; give it 'file' or 'environment'");
                continue;
            }
        };
        add("secret", &format!("{},{}", csv_field(format!("id={id}")), csv_field(source)));
    }
    if build.get("privileged").flag() {
        build.get("privileged").error("is not supported; use 'entitlements'");
    }
    for key in ["isolation", "provenance", "sbom", "ulimits"] {
        build.get(key).warn_if_set("has no effect");
    }
    Recipe { context, ..recipe }
}

fn csv_field(text: String) -> String {
    if text.contains([',', '"']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text }
}

/// Each is `default`, or `ID=PATH`.
fn ssh_keys(ssh: Field, directory: &Path) -> Vec<String> {
    let pair = |entry: Field| {
        entry.text().map_or_else(|| entry.key.to_owned(), |path| format!("{}={path}", entry.key))
    };
    let is_map = ssh.node.is_some_and(|node| node.as_map().is_some());
    let keys = if is_map { ssh.entries().into_iter().map(pair).collect() } else { ssh.texts() };
    let resolve = |key: String| {
        let Some((id, path)) = key.split_once('=') else { return key };
        let home = path.strip_prefix("~/").zip(std::env::home_dir()).map(|(path, home)| home.join(path));
        format!("{id}={}", home.unwrap_or_else(|| directory.join(path)).display())
    };
    keys.into_iter().map(resolve).collect()
}

/// `None` leaves the choice to the builder, since no agent has told its architecture.
fn platform(service: Field, agents: &BTreeSet<Architecture>) -> Option<String> {
    let field = service.get("platform").or(service.get("build").get("platforms"));
    let mut platforms = field.texts();
    let of_agents = || agents.iter().map(|it| format!("linux/{it}")).collect::<Vec<_>>();
    let is_of_agent =
        |platform: &String| Architecture::of_platform(platform).is_some_and(|it| agents.contains(&it));
    if platforms.is_empty() {
        platforms = of_agents();
    } else if platforms.iter().any(is_of_agent) {
        platforms.retain(is_of_agent);
    } else if !agents.is_empty() {
        field.error(format!("no agent could run this image; use {}", of_agents().join(" or ")));
        platforms.truncate(1);
    }
    if platforms.len() > 1 {
        let choices = platforms.join(" or ");
        service
            .get("build")
            .error(format!("an image has one architecture; give the service a 'platform': {choices}"));
    }
    platforms.into_iter().next()
}
