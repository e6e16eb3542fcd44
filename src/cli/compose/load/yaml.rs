//! Parses the YAML of a Compose file, and expands its aliases, merge keys, tags and variables.
//!
//! It takes the parser's events, because Compose's scalars depend on how they are written.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use platformd_base::env::text::{is_invisible, syntax_advice};
use serde_saphyr::granit_parser::{self, Event, ScalarStyle};

use super::interpolate::{self, Variables};
use super::reader::{Reader, VALUES_MAX};
use super::scalars;
use super::tree::Map;
use crate::compose::problems::Place;
use crate::compose::project::{Node, Value};

/// Also with aliases expanded.
const DEPTH_MAX: usize = 64;
const KEY_BYTES_MAX: usize = 1024;

/// A value as it is written. An alias shares the content of its anchor.
#[derive(Clone)]
pub(super) struct Yaml {
    content: Rc<Content>,
    place: Place,
    tag: Tag,
    depth: usize,
}

enum Content {
    /// A scalar that may be a number, a boolean or null.
    Plain(String),
    Text(String),
    List(Vec<Yaml>),
    Map(BTreeMap<String, Yaml>),
}

#[derive(Clone, Copy, PartialEq)]
enum Tag {
    None,
    Reset,
    Override,
}

/// An expanded document.
pub(super) struct Document {
    pub root: Node,
    /// The keys with `!reset` or `!override`, whose earlier values go.
    pub replaced: Vec<Vec<String>>,
}

type Failure = (Place, String);

impl Yaml {
    pub fn get(&self, key: &str) -> Option<&Self> {
        if let Content::Map(map) = &*self.content { map.get(key) } else { None }
    }

    pub fn is_list(&self) -> bool {
        matches!(*self.content, Content::List(_))
    }

    /// The text of a scalar that is not null.
    pub fn written(&self) -> Option<(&str, &Place)> {
        match &*self.content {
            Content::Plain(text) | Content::Text(text) if !self.is_null() => Some((text, &self.place)),
            _ => None,
        }
    }

    fn is_null(&self) -> bool {
        matches!(&*self.content, Content::Plain(text) if scalars::is_null(text))
    }
}

/// The documents that are not empty. `events` counts what the parser has found, in all files of a project.
pub(super) fn parse(text: &str, file: &Arc<str>, events: &mut usize) -> Result<Vec<Yaml>, Failure> {
    let at = |line: usize| Place { file: file.clone(), line: u32::try_from(line).unwrap_or_default() };
    let mut documents = Vec::new();
    let mut anchors = BTreeMap::new();
    // The lists and maps that have not ended, each with its start, anchor and items.
    let mut open: Vec<(Place, Tag, usize, Vec<Yaml>)> = Vec::new();
    for event in granit_parser::Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| {
            let line = error.marker().line();
            (at(line), format!("invalid YAML: {}{}", error.info(), syntax_advice(text, line)))
        })?;
        let place = at(span.start.line());
        *events += 1;
        if *events > 3 * VALUES_MAX {
            return Err((place, format!("a project may have {VALUES_MAX} values; split it")));
        }
        let tag = tag_of(&event).map_err(|problem| (place.clone(), problem))?;
        let anchor = event.anchor_id().unwrap_or_default();
        let (anchor, value) = match &event {
            Event::SequenceStart { .. } | Event::MappingStart { .. } => {
                open.push((place, tag, anchor, Vec::new()));
                continue;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let Some((place, tag, anchor, items)) = open.pop() else { continue };
                let depth = 1 + items.iter().map(|item| item.depth).max().unwrap_or_default();
                if depth > DEPTH_MAX {
                    return Err((place, format!("values must not nest deeper than {DEPTH_MAX}")));
                }
                let is_map = matches!(event, Event::MappingEnd { .. });
                let content = if is_map { Content::Map(pair(items)?) } else { Content::List(items) };
                (anchor, Yaml { content: Rc::new(content), place, tag, depth })
            }
            Event::Scalar { value, style, .. } => {
                let is_plain = match event.tag() {
                    Some(_) if tag != Tag::None => {
                        matches!(style, ScalarStyle::Plain { .. }) && scalars::is_null(value)
                    }
                    Some(core) => core.core_suffix().is_some_and(|name| name != "str"),
                    None => matches!(style, ScalarStyle::Plain { .. }),
                };
                let content = if is_plain { Content::Plain } else { Content::Text }(value.to_string());
                (anchor, Yaml { content: Rc::new(content), place, tag, depth: 0 })
            }
            Event::Alias { anchor_id, .. } => match anchors.get(anchor_id) {
                Some(value) => (0, Yaml { place, ..Yaml::clone(value) }),
                None => return Err((place, "an alias must not be within its own anchor".to_owned())),
            },
            _ => continue,
        };
        if anchor != 0 {
            anchors.insert(anchor, value.clone());
        }
        match open.last_mut() {
            Some((.., items)) => items.push(value),
            None if value.is_null() => {}
            None => documents.push(value),
        }
    }
    Ok(documents)
}

fn tag_of(event: &Event) -> Result<Tag, String> {
    let Some(tag) = event.tag() else { return Ok(Tag::None) };
    match tag.original().as_str() {
        "!reset" => Ok(Tag::Reset),
        "!override" => Ok(Tag::Override),
        "!!merge" => Ok(Tag::None),
        _ if tag.is_yaml_core_schema() => Ok(Tag::None),
        _ => {
            Err("the only tags are !reset and !override; put a value that starts with '!' in quotes"
                .to_owned())
        }
    }
}

/// Makes a map of keys and values in turns.
fn pair(items: Vec<Yaml>) -> Result<BTreeMap<String, Yaml>, Failure> {
    let mut map = BTreeMap::new();
    let mut items = items.into_iter();
    while let (Some(key), Some(value)) = (items.next(), items.next()) {
        let (Content::Plain(name) | Content::Text(name)) = &*key.content else {
            return Err((key.place, "a key must be text; put a value with '{' or '[' in quotes".to_owned()));
        };
        if name.len() > KEY_BYTES_MAX {
            return Err((key.place, format!("a key may have {KEY_BYTES_MAX} bytes")));
        }
        // Web pages indent with no-break spaces, which YAML takes for the start of a name.
        if name.starts_with(is_invisible) {
            let problem = "the line is indented with invisible characters; indent with plain spaces";
            return Err((key.place, problem.to_owned()));
        }
        if let Some(first) = map.insert(name.clone(), Yaml { place: key.place.clone(), ..value }) {
            return Err((
                key.place,
                format!("the key '{name}' is in line {} already; keep one", first.place.line),
            ));
        }
    }
    Ok(map)
}

pub(super) fn expand(reader: &mut Reader, yaml: &Yaml, variables: &Variables) -> Option<Document> {
    if !matches!(*yaml.content, Content::Map(_)) {
        return reader.refuse(&yaml.place, "expected a Compose file, which is a map with the key 'services'");
    }
    let mut expansion = Expansion { reader, variables, path: Vec::new(), replaced: Vec::new() };
    let root = expansion.node(yaml)?;
    Some(Document { root, replaced: expansion.replaced })
}

struct Expansion<'a, 'b> {
    reader: &'a mut Reader<'b>,
    variables: &'a Variables,
    /// The keys that lead to the present value. An item of a list has none.
    path: Vec<Option<&'a str>>,
    replaced: Vec<Vec<String>>,
}

impl<'a> Expansion<'a, '_> {
    /// `None` if the project is too large.
    fn node(&mut self, yaml: &'a Yaml) -> Option<Node> {
        let Yaml { content, place, .. } = yaml;
        self.reader.count(place, yaml.written().map_or(0, |(text, _)| text.len()))?;
        let position = self.reader.substitutions.len();
        let value = match &**content {
            Content::Plain(text) => scalars::plain(text).unwrap_or_else(|| self.text(text, place)),
            Content::Text(text) => self.text(text, place),
            Content::List(items) => {
                self.path.push(None);
                let mut list = Vec::new();
                for item in items {
                    match item.tag {
                        Tag::Reset => self.reader.count(place, 0)?,
                        _ => list.push(self.node(item)?),
                    }
                }
                self.path.pop();
                Value::List(list)
            }
            Content::Map(_) => {
                let mut map = Map::new();
                self.fill(&mut map, &mut BTreeSet::new(), yaml)?;
                Value::Map(map)
            }
        };
        let has_variables = matches!(value, Value::Text(_)) && self.reader.substitutions.len() > position;
        Some(Node { substitution: has_variables.then_some(position), ..Node::at(place, value) })
    }

    fn text(&mut self, text: &str, place: &Place) -> Value {
        let interpolated = interpolate::in_compose_file(self.reader, text, place, self.variables);
        Value::Text(interpolated.unwrap_or_else(|| text.to_owned()))
    }

    /// Adds the entries of a map, and then those of its `<<`. The first value of a key counts.
    fn fill(&mut self, map: &mut Map, seen: &mut BTreeSet<&'a str>, yaml: &'a Yaml) -> Option<()> {
        let Content::Map(entries) = &*yaml.content else {
            self.reader.error(&yaml.place, "'<<' takes a map or a list of maps, such as *defaults");
            return Some(());
        };
        for (key, value) in entries.iter().filter(|(key, _)| *key != "<<") {
            // Compose drops a key with `!reset` first, so it does not hide that of `<<`.
            if value.tag != Tag::Reset && !seen.insert(key) {
                self.reader.count(&value.place, key.len())?;
                continue;
            }
            self.reader.count_text(&value.place, key.len())?;
            self.path.push(Some(key));
            if value.tag != Tag::None {
                self.path
                    .iter()
                    .try_for_each(|key| self.reader.count(&value.place, key.map_or(0, str::len)))?;
                self.replaced
                    .extend(self.path.iter().map(|key| key.map(str::to_owned)).collect::<Option<_>>());
            }
            if value.tag != Tag::Reset {
                map.insert(key.clone(), self.node(value)?);
            }
            self.path.pop();
        }
        let Some(merged) = entries.get("<<") else { return Some(()) };
        let sources =
            if let Content::List(items) = &*merged.content { items } else { std::slice::from_ref(merged) };
        sources.iter().try_for_each(|source| {
            self.reader.count(&source.place, 0)?;
            self.fill(map, seen, source)
        })
    }
}
