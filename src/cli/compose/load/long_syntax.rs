//! Brings one document into the long syntax, with typed values and absolute paths. Invalid values are removed.

use std::path::Path;

use super::reader::Reader;
use super::tree::{self, Map, text};
use super::{scalars, short_syntax};
use crate::compose::project::{Node, Value};

/// What a value must be, or become.
#[derive(Clone, Copy)]
enum Form {
    Map,
    List,
    Flag,
    Integer,
    Decimal,
    Text,
    /// A list of text; one text is a list, too.
    Texts,
    /// A list, of which one item may stand alone.
    Several,
    /// A map; text is the value of this key.
    Keyed(&'static str),
    /// A map of text or null, or a list of `NAME=value`.
    Pairs,
    /// A map, or a list of its keys.
    Names,
    Dependencies,
    Command,
    Test,
    Ports,
    Mount,
    Device,
    Hosts,
    Limit,
    FileMode,
    Gpus,
    /// A named volume, network, secret or config.
    Resource,
    Path,
    /// A path, or the address of a repository or an image.
    Context,
}

/// Forms with the patterns of their keys, in the order in which they apply.
type Forms = &'static [(Form, &'static str)];

const TOP_LEVEL: Forms = &[
    (Form::Map, "services services.* volumes networks secrets configs"),
    (Form::Resource, "volumes.* networks.* secrets.* configs.*"),
    (Form::Pairs, "volumes.*.labels networks.*.labels secrets.*.labels configs.*.labels"),
    (Form::Text, "volumes.*.driver_opts.* networks.*.driver_opts.*"),
    (
        Form::Flag,
        "volumes.*.external networks.*.external secrets.*.external configs.*.external networks.*.internal \
         networks.*.attachable networks.*.enable_ipv4 networks.*.enable_ipv6",
    ),
    (Form::List, "include"),
    (Form::Keyed("path"), "include.*"),
    (Form::Texts, "include.*.path include.*.env_file"),
    (
        Form::Path,
        "secrets.*.file configs.*.file include.*.path.* include.*.env_file.* include.*.project_directory",
    ),
];

const SERVICE: Forms = &[
    (Form::Map, "deploy healthcheck logging ulimits"),
    (Form::List, "volumes devices secrets configs"),
    (Form::Several, "env_file"),
    (Form::Keyed("context"), "build"),
    (Form::Keyed("service"), "extends"),
    (Form::Keyed("path"), "env_file.*"),
    (Form::Keyed("source"), "secrets.* configs.* build.secrets.*"),
    (
        Form::Texts,
        "cap_add cap_drop dns dns_opt dns_search expose group_add label_file links profiles tmpfs volumes_from",
    ),
    (
        Form::Pairs,
        "annotations environment labels sysctls deploy.labels build.args build.labels build.additional_contexts",
    ),
    (Form::Names, "networks models"),
    (Form::Dependencies, "depends_on"),
    (Form::Map, "networks.* depends_on.*"),
    (Form::Command, "command entrypoint"),
    (Form::Test, "healthcheck.test"),
    (Form::Ports, "ports"),
    (Form::Mount, "volumes.*"),
    (Form::Device, "devices.*"),
    (Form::Hosts, "extra_hosts build.extra_hosts"),
    (Form::Limit, "ulimits.* build.ulimits.*"),
    (Form::FileMode, "secrets.*.mode configs.*.mode"),
    (Form::Gpus, "gpus"),
    (Form::Text, "ports.*.published logging.options.* extends.service secrets.*.source configs.*.source"),
    (
        Form::Flag,
        "attach init oom_kill_disable privileged read_only stdin_open tty healthcheck.disable env_file.*.required \
         depends_on.*.required depends_on.*.restart volumes.*.read_only volumes.*.volume.nocopy \
         volumes.*.bind.create_host_path build.no_cache build.pull build.privileged",
    ),
    (
        Form::Integer,
        "cpu_count cpu_period cpu_quota cpu_shares oom_score_adj pids_limit scale healthcheck.retries ports.*.target \
         ulimits.*.soft ulimits.*.hard deploy.replicas deploy.update_config.parallelism \
         deploy.rollback_config.parallelism deploy.restart_policy.max_attempts \
         deploy.placement.max_replicas_per_node deploy.resources.limits.pids",
    ),
    (
        Form::Decimal,
        "cpus cpu_percent deploy.resources.limits.cpus deploy.resources.reservations.cpus \
         deploy.update_config.max_failure_ratio deploy.rollback_config.max_failure_ratio",
    ),
    (Form::Path, "env_file.*.path label_file.* extends.file develop.watch.*.path"),
    (Form::Context, "build.context build.additional_contexts.*"),
];

/// Relative paths start at `directory`.
pub(super) fn apply(reader: &mut Reader, root: &mut Node, directory: &Path) {
    let mut apply_all = |node: &mut Node, forms: Forms| {
        for (form, patterns) in forms {
            for pattern in patterns.split(' ') {
                node.retain(pattern, &mut |node| Step { reader, directory, pattern }.apply(*form, node));
            }
        }
    };
    apply_all(root, TOP_LEVEL);
    root.visit("services.*", &mut |service| apply_all(service, SERVICE));
    root.take_out("version");
}

struct Step<'a, 'b> {
    reader: &'a mut Reader<'b>,
    directory: &'a Path,
    pattern: &'static str,
}

impl Step<'_, '_> {
    fn expected<T>(&mut self, node: &Node, what: &str) -> Option<T> {
        let key = self.pattern.replace(".*.", ".");
        let subject = key.strip_suffix(".*").map_or(format!("'{key}'"), |key| format!("an entry of '{key}'"));
        self.reader.refuse(&node.place, format!("{subject} must be {what}"))
    }

    fn apply(&mut self, form: Form, node: &mut Node) -> Option<()> {
        let place = &node.place.clone();
        node.value = match (form, &node.value) {
            (
                Form::Map | Form::Keyed(_) | Form::Names | Form::Dependencies | Form::Device | Form::Limit,
                Value::Map(_),
            )
            | (Form::Flag, Value::Bool(_))
            | (Form::Decimal, Value::Number(_)) => return Some(()),
            (Form::List | Form::Several, Value::List(items)) => {
                Value::List(items.iter().filter(|item| self.is_filled(item)).cloned().collect())
            }
            (Form::Map, _) => self.expected(node, "a map of keys and values")?,
            (Form::List, _) => self.expected(node, "a list; start each entry with '- '")?,
            (Form::Several, _) => Value::List(vec![node.clone()]),
            (Form::Keyed(key), Value::Text(_)) => tree::map(place, [(key, node.value.clone())]),
            (Form::Flag, _) => {
                node.text().and_then(scalars::boolean).or_else(|| self.expected(node, "true or false"))?
            }
            (Form::Integer | Form::Limit, _) => {
                let number = scalars::to_text(node).and_then(|text| text.parse::<i64>().ok());
                Value::Number(number.or_else(|| self.expected(node, "a whole number"))?.into())
            }
            (Form::Decimal, _) => {
                node.text().and_then(scalars::decimal).or_else(|| self.expected(node, "a number"))?
            }
            (Form::Text, _) => Value::Text(self.text(node)?),
            (Form::Texts, _) => {
                let texts = self
                    .texts(node)
                    .into_iter()
                    .filter(|(text, _)| !text.is_empty() || self.pattern == "profiles");
                Value::List(texts.map(|(text, item)| Node::at(&item.place, Value::Text(text))).collect())
            }
            (Form::Pairs, _) => Value::Map(self.pairs(node)?),
            (Form::Names | Form::Dependencies, Value::List(_)) => {
                let entry = |(name, item): (String, &Node)| {
                    let started = [("condition", text("service_started")), ("required", Value::Bool(true))];
                    let value =
                        if let Form::Names = form { Value::Null } else { tree::map(&item.place, started) };
                    (name, Node::at(&item.place, value))
                };
                Value::Map(self.texts(node).into_iter().map(entry).collect())
            }
            (Form::Names | Form::Dependencies, _) => self.expected(node, "a list of names, or a map")?,
            (Form::Command, Value::Text(line)) => short_syntax::words(self.reader, line, place)?,
            (Form::Test, Value::Text(line)) => tree::list(place, [text("CMD-SHELL"), text(line)]),
            (Form::Command | Form::Test, Value::List(items)) => {
                let Some(other) = items.iter().find(|item| item.text().is_none()) else { return Some(()) };
                self.expected(other, "a list of text; put this entry in quotes")?
            }
            (Form::Command | Form::Test, _) => self.expected(node, "text or a list; put it in quotes")?,
            (Form::Ports, Value::List(items)) => {
                Value::List(items.iter().filter_map(|it| self.ports(it)).flatten().collect())
            }
            (Form::Ports, _) => self.expected(node, "a list; start each entry with '- '")?,
            (Form::Mount, _) => return self.mount(node),
            (Form::Device, Value::Text(device)) => short_syntax::device(self.reader, device, place)?,
            (Form::Keyed(_) | Form::Device, _) => self.expected(node, "text or a map")?,
            (Form::Hosts, _) => Value::List(self.hosts(node)),
            (Form::FileMode, value) => {
                let mode = match value {
                    Value::Number(number) => number.as_u64(),
                    _ => node.text().and_then(|it| u64::from_str_radix(it.trim_start_matches("0o"), 8).ok()),
                };
                Value::Text(format!("0{:o}", mode.or_else(|| self.expected(node, "octal, such as 0440"))?))
            }
            (Form::Gpus, Value::Text(all)) if all == "all" => {
                tree::list(place, [tree::map(place, [("count", Value::Number((-1).into()))])])
            }
            (Form::Gpus, _) => return Some(()),
            (Form::Resource, _) => return self.resource(node),
            (Form::Context, Value::Text(it)) if is_remote(it) => return Some(()),
            (Form::Context, Value::Text(it)) if it.is_empty() => text(&self.directory.to_string_lossy()),
            (Form::Path | Form::Context, _) => return self.reader.resolve(node, self.directory),
        };
        Some(())
    }

    fn is_filled(&mut self, item: &Node) -> bool {
        item.value != Value::Null || self.expected::<()>(item, "a list without empty entries").is_some()
    }

    fn text(&mut self, node: &Node) -> Option<String> {
        scalars::to_text(node).or_else(|| self.expected(node, "text here; put it in quotes"))
    }

    /// The items of a list, or one scalar.
    fn texts<'a>(&mut self, node: &'a Node) -> Vec<(String, &'a Node)> {
        let items = node.as_list().unwrap_or(std::slice::from_ref(node));
        items.iter().filter_map(|item| Some((self.text(item)?, item))).collect()
    }

    fn pairs(&mut self, node: &Node) -> Option<Map> {
        let mut pairs = Map::new();
        match &node.value {
            Value::Map(map) => {
                for (name, item) in map {
                    let value = if item.value == Value::Null {
                        Some(Value::Null)
                    } else {
                        self.text(item).map(Value::Text)
                    };
                    pairs.extend(value.map(|value| (name.clone(), Node::at(&item.place, value))));
                }
            }
            Value::List(items) => {
                for item in items {
                    let (name, value) = match item.text().map(|it| (it, it.split_once('='))) {
                        // `- ${OPTIONAL:+NAME=value}` may leave nothing.
                        Some(("", _)) => continue,
                        Some((name, None)) => (name, Value::Null),
                        Some((_, Some((name, value)))) if !name.is_empty() => (name, text(value)),
                        _ => {
                            self.expected::<()>(
                                item,
                                "a list of NAME=value; put an entry with ': ' in quotes",
                            );
                            continue;
                        }
                    };
                    pairs.insert(name.to_owned(), Node::at(&item.place, value));
                }
            }
            _ => return self.expected(node, "a map, or a list of NAME=value"),
        }
        Some(pairs)
    }

    fn ports(&mut self, item: &Node) -> Option<Vec<Node>> {
        match item.to_text() {
            Some(written) => short_syntax::ports(self.reader, &written, &item.place),
            None if item.get("target").is_some() => Some(vec![item.clone()]),
            None => {
                self.reader.refuse(&item.place, "expected a port such as \"8080:80\", or a map with 'target'")
            }
        }
    }

    fn mount(&mut self, node: &mut Node) -> Option<()> {
        if let Some(written) = node.text() {
            node.value = short_syntax::mount(self.reader, written, &node.place)?;
        }
        let (Some(kind), Some(target)) = (node.text_of("type"), node.text_of("target")) else {
            return self.expected(
                node,
                "SOURCE:TARGET without a space after ':', or a map with 'type' and 'target'",
            );
        };
        let is_bind = kind == "bind";
        if target.starts_with('/') {
            node.child_mut("target")?.value = text(&tree::clean(Path::new(target)).to_string_lossy());
        }
        if !is_bind {
            return Some(());
        }
        match node.child_mut("source") {
            Some(source) => self.reader.resolve(source, self.directory),
            None => self.reader.refuse(&node.place, "a mount of the type 'bind' needs a 'source'"),
        }
    }

    /// Each as `NAME=ADDRESS`.
    fn hosts(&mut self, node: &Node) -> Vec<Node> {
        let mut hosts = Vec::new();
        let groups = match node.as_map() {
            Some(map) => map.iter().map(|(name, addresses)| (Some(name.as_str()), addresses)).collect(),
            None => vec![(None, node)],
        };
        for (name, group) in groups {
            for (written, item) in self.texts(group) {
                let named = name.map(|name| (name, written.as_str()));
                let pair = named.or_else(|| written.split_once('=')).or_else(|| written.split_once(':'));
                let host = pair.or_else(|| self.expected(item, "a list of NAME=ADDRESS")).and_then(
                    |(name, address)| {
                        self.reader.count_text(&item.place, name.len())?;
                        Some(format!("{name}={}", short_syntax::without_brackets(address)))
                    },
                );
                hosts.extend(host.map(|host| Node::at(&item.place, Value::Text(host))));
            }
        }
        hosts
    }

    /// The old `external: {name: ...}` becomes `external` and `name`.
    fn resource(&mut self, node: &mut Node) -> Option<()> {
        self.apply(Form::Map, node)?;
        if node.get("driver_opts").and_then(|options| options.text_of("o")) == Some("bind") {
            node.retain("driver_opts.device", &mut |device| self.reader.resolve(device, self.directory));
        }
        let Some(external) = node.child_mut("external").filter(|it| it.as_map().is_some()) else {
            return Some(());
        };
        let name = external.take_out("name");
        external.value = Value::Bool(true);
        let Some(name) = name else { return Some(()) };
        if node.or_insert("name", name.value.clone())?.value != name.value {
            self.reader
                .error(&name.place, "'name' and 'external.name' differ; keep 'name', with 'external: true'");
        }
        Some(())
    }
}

fn is_remote(context: &str) -> bool {
    context.contains("://")
        || ["service:", "github.com/", "git@"].iter().any(|start| context.starts_with(start))
}
