//! Converts between YAML and JSON, and finds the lines of fields.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{MessageFormatter as _, Spanned, UserMessageFormatter};

use crate::output::terminal::escape;
use platformd_base::env::text::{is_invisible, syntax_advice};

/// Limits of a file, with its aliases expanded.
const VALUES_MAX: usize = 1_000_000;
const TEXT_BYTES_MAX: usize = 32 << 20;
/// The parser needs up to 50 KiB of stack per level.
const DEPTH_MAX: usize = 32;

/// Fields that contain only strings. In them, `8080`, `1.10` and `true` are the text as it is written.
const TEXT_FIELDS: [&str; 12] = [
    "args",
    "argv",
    "cmd",
    "constraints",
    "env",
    "environment",
    "fileMode",
    "id",
    "labels",
    "shell",
    "user",
    "value",
];

pub(super) type Located = Spanned<Node>;

pub(super) enum Node {
    Scalar(Value),
    List(Vec<Located>),
    Map(Vec<(Spanned<String>, Located)>),
}

/// One value for each document that is not empty.
pub(super) fn parse(text: &str) -> Result<Vec<Value>, String> {
    parse_nodes(text)?.into_iter().map(|node| to_json(node, text, false)).collect()
}

pub(super) fn parse_nodes(text: &str) -> Result<Vec<Located>, String> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_nodes: VALUES_MAX,
            max_events: 3 * VALUES_MAX,
            max_documents: VALUES_MAX,
            max_aliases: VALUES_MAX,
            max_merge_keys: VALUES_MAX,
            max_total_scalar_bytes: TEXT_BYTES_MAX,
            max_depth: DEPTH_MAX,
            // Thousands of apps may share one anchor.
            enforce_alias_anchor_ratio: false,
        },
        // `no` is a word, and `010` is neither eight nor ten.
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        reject_unsupported_tags: true,
        with_snippet: false,
    };
    serde_saphyr::from_multiple_with_options(text, options).map_err(|error| describe(&error, text))
}

fn describe(error: &serde_saphyr::Error, text: &str) -> String {
    let problem = match error.budget_breach() {
        Some(BudgetBreach::Depth { .. }) => format!("values must not nest deeper than {DEPTH_MAX}"),
        Some(_) => format!(
            "with its aliases expanded, a file may have {VALUES_MAX} values and {} MiB of text",
            TEXT_BYTES_MAX >> 20
        ),
        None => UserMessageFormatter.format_message(error.original_error()).into_owned(),
    };
    let Some(at) = error.location() else { return format!("invalid YAML: {problem}") };
    let advice = syntax_advice(text, usize::try_from(at.line()).unwrap_or_default());
    format!("invalid YAML at line {} column {}: {problem}{advice}", at.line(), at.column())
}

fn to_json(node: Located, text: &str, is_text: bool) -> Result<Value, String> {
    Ok(match node.value {
        Node::Scalar(value @ (Value::Bool(_) | Value::Number(_))) if is_text => {
            let span = node.defined.span();
            let written = span.byte_offset().zip(span.byte_len()).and_then(|(start, length)| {
                text.get(usize::try_from(start).ok()?..)?.get(..usize::try_from(length).ok()?)
            });
            written.map_or(value, Value::from)
        }
        Node::Scalar(value) => value,
        Node::List(items) => {
            items.into_iter().map(|it| to_json(it, text, is_text)).collect::<Result<_, _>>()?
        }
        Node::Map(entries) => {
            let mut fields = Map::new();
            for (name, value) in entries {
                // Web pages indent with no-break spaces, which YAML takes for the start of a name.
                if name.value.starts_with(is_invisible) {
                    let line = name.defined.line();
                    return Err(format!(
                        "line {line} is indented with invisible characters; indent with plain spaces"
                    ));
                }
                let is_text = is_text || TEXT_FIELDS.contains(&name.value.as_str());
                fields.insert(name.value, to_json(value, text, is_text)?);
            }
            Value::Object(fields)
        }
    })
}

/// The line of the field at a path such as `/a(0)/b`, or of its closest parent that exists.
pub(super) fn line_of(mut node: &Located, mut path: &str) -> u64 {
    let mut line = node.defined.line();
    loop {
        let rest = path.trim_start_matches('/');
        let child = match &node.value {
            Node::Scalar(_) => None,
            Node::List(items) => rest.strip_prefix('(').and_then(|rest| {
                let (index, rest) = rest.split_once(')')?;
                let item = items.get(index.parse::<usize>().ok()?)?;
                Some((item, item.defined.line(), rest))
            }),
            // Names of labels may contain slashes, so the longest name wins.
            Node::Map(entries) => entries
                .iter()
                .filter_map(|(name, value)| {
                    Some((value, name.defined.line(), rest.strip_prefix(&name.value)?))
                })
                .filter(|(_, _, rest)| rest.is_empty() || rest.starts_with(['/', '(']))
                .min_by_key(|(_, _, rest)| rest.len()),
        };
        let Some(child) = child else { return line };
        (node, line, path) = child;
    }
}

/// Formats a definition, with its id first.
pub fn format(definition: &Value) -> String {
    let fields = definition.as_object().cloned().unwrap_or_default();
    let (id, others): (Map<String, Value>, Map<String, Value>) =
        fields.into_iter().partition(|(name, _)| name == "id");
    let parts = [id, others].into_iter().filter(|part| !part.is_empty());
    let text: Option<String> = parts.map(|part| serde_saphyr::to_string(&part).ok()).collect();
    // Deploying the output must change nothing, whatever its strings contain. JSON is YAML, too.
    let is_exact = |text: &String| parse(text).is_ok_and(|read| read == [definition.clone()]);
    text.map(|text| escape(&text)).filter(is_exact).unwrap_or_else(|| escape(&format!("{definition:#}\n")))
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

macro_rules! scalars {
    ($($method:ident($value:ty)),*) => {
        $(fn $method<E: Error>(self, value: $value) -> Result<Node, E> {
            Ok(Node::Scalar(value.into()))
        })*
    };
}

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that JSON can hold; put it in quotes")
    }

    scalars!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_unit<E: Error>(self) -> Result<Node, E> {
        Ok(Node::Scalar(Value::Null))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose()).collect::<Result<_, _>>().map(Node::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        std::iter::from_fn(|| entries.next_entry().transpose()).collect::<Result<_, _>>().map(Node::Map)
    }
}
