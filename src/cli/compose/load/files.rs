//! Combines files: those on the command line, and those that `include` and `extends` name.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use platformd_base::env::text;

use super::env_file::{Entries, Format};
use super::interpolate::Variables;
use super::reader::{Reader, Source};
use super::yaml::{self, Document, Yaml};
use super::{complete, long_syntax, merge, tree};
use crate::compose::problems::Place;
use crate::compose::project::Node;

/// Maximum length of a chain of `include`, and of `extends`.
const CHAIN_MAX: usize = 16;

/// What the files of a project share. An included project has its own.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub directory: &'a Path,
    pub variables: &'a Variables,
    /// The files of this project, after those of the projects that include it.
    pub including: &'a [Vec<PathBuf>],
}

/// `outer`, and below it the variables of `files`, or else of the directory's `.env`.
pub(super) fn variables(
    reader: &mut Reader,
    outer: &Variables,
    files: &[Source],
    directory: &Path,
) -> Variables {
    let mut entries = Entries::default();
    if files.is_empty() {
        let source = reader.found(&directory.join(".env"));
        entries.read(reader, &source, false, Format::Usual, &[outer]);
    }
    files.iter().for_each(|source| entries.read(reader, source, true, Format::Usual, &[outer]));
    entries.values.extend(outer.clone());
    entries.values
}

pub(super) fn parse_given(reader: &mut Reader, path: &Path, stdin: Option<&[u8]>) -> Option<Vec<Yaml>> {
    let source = reader.given(path);
    let content = match stdin.filter(|_| text::is_standard_stream(path)) {
        Some(bytes) => reader.decode(&source, bytes),
        None => reader.read(&source, true),
    };
    parse(reader, content?)
}

/// Parses the file whose absolute path is in `node`.
fn parse_named(reader: &mut Reader, node: &Node) -> Option<Vec<Yaml>> {
    let source = reader.named(Path::new(node.text()?), &node.place);
    let content = reader.read(&source, true)?;
    parse(reader, content)
}

fn parse(reader: &mut Reader, (text, file): (String, Arc<str>)) -> Option<Vec<Yaml>> {
    yaml::parse(&text, &file, &mut reader.events)
        .inspect_err(|(place, problem)| reader.error(place, problem))
        .ok()
}

fn expand(reader: &mut Reader, yaml: &Yaml, scope: &Scope) -> Option<Document> {
    let mut document = yaml::expand(reader, yaml, scope.variables)?;
    long_syntax::apply(reader, &mut document.root, scope.directory);
    Some(document)
}

/// Puts `later` on top of `base`.
fn stack(base: &mut Option<Node>, later: Node, replaced: &[Vec<String>]) {
    let Some(base) = base else { return *base = Some(later) };
    replaced.iter().for_each(|path| merge::remove(base, path));
    merge::merge(base, later, &[]);
}

/// `place` stands for the files as a whole.
pub(super) fn merge_documents(
    reader: &mut Reader,
    documents: &[Yaml],
    scope: &Scope,
    place: &Place,
) -> Option<Node> {
    let mut merged = None;
    let mut is_whole = true;
    for yaml in documents {
        let document = expand(reader, yaml, scope).and_then(|document| include(reader, document, scope));
        match document {
            Some(mut document) => {
                extend(reader, &mut document, scope);
                stack(&mut merged, document.root, &document.replaced);
            }
            None => is_whole = false,
        }
    }
    let mut root = merged.unwrap_or_else(|| Node::at(place, tree::empty_map()));
    complete::defaults(reader, &mut root, scope);
    merge::drop_repeated(&mut root);
    is_whole.then_some(root)
}

/// Puts a document on top of the projects that it includes.
fn include(
    reader: &mut Reader,
    Document { mut root, replaced }: Document,
    scope: &Scope,
) -> Option<Document> {
    let Some(entries) = root.take_out("include") else { return Some(Document { root, replaced }) };
    let projects: Vec<_> = entries.as_list()?.iter().map(|entry| included(reader, entry, scope)).collect();
    let mut merged = Some(Node::at(&root.place, tree::empty_map()));
    for project in projects.into_iter().rev() {
        stack(&mut merged, project?, &[]);
    }
    stack(&mut merged, root, &replaced);
    Some(Document { root: merged?, replaced })
}

fn included(reader: &mut Reader, entry: &Node, outer: &Scope) -> Option<Node> {
    let place = &entry.place;
    let paths: Vec<PathBuf> =
        entry.items_of("path").iter().filter_map(Node::text).map(PathBuf::from).collect();
    let Some(first) = paths.first() else {
        return reader.refuse(place, "an entry of 'include' needs a 'path'");
    };
    if outer.including.iter().flatten().any(|path| path == first) {
        return reader.refuse(place, "the files include each other; remove this entry");
    }
    if outer.including.len() > CHAIN_MAX {
        return reader.refuse(place, format!("'include' must not nest deeper than {CHAIN_MAX}"));
    }
    let directory = entry.text_of("project_directory").map_or_else(|| tree::parent(first), PathBuf::from);
    let env_files = entry.items_of("env_file").iter();
    let env_files: Vec<_> =
        env_files.filter_map(|it| Some(reader.named(Path::new(it.text()?), &it.place))).collect();
    reader.count_text(place, outer.variables.iter().map(|(name, value)| name.len() + value.len()).sum())?;
    let variables = variables(reader, outer.variables, &env_files, &directory);
    let parsed: Vec<_> = entry.items_of("path").iter().map(|path| parse_named(reader, path)).collect();
    let documents = parsed.into_iter().collect::<Option<Vec<_>>>()?.concat();
    let including = [outer.including, &[paths]].concat();
    let scope = Scope { directory: &directory, variables: &variables, including: &including };
    let mut root = merge_documents(reader, &documents, &scope, place)?;
    root.map_mut()?.retain(|key, _| key != "name" && !key.starts_with("x-"));
    Some(root)
}

/// The files that `extends` names, by path. `None` for one that could not be read.
type Bases = BTreeMap<String, Option<Document>>;

fn extend(reader: &mut Reader, document: &mut Document, scope: &Scope) {
    let mut bases = Bases::new();
    let extending = document.root.entries_of("services").filter(|(_, it)| it.get("extends").is_some());
    let extended: Vec<_> = extending
        .map(|(name, _)| (name.clone(), extended(reader, name, document, &mut bases, scope)))
        .collect();
    for (name, merged) in extended {
        if let Some(service) = document.root.child_mut("services").and_then(|it| it.child_mut(&name)) {
            service.value = merged.map_or_else(|| service.value.clone(), |merged| merged.value);
            service.take_out("extends");
        }
    }
}

/// A service on top of all that it extends.
fn extended(
    reader: &mut Reader,
    name: &str,
    own: &Document,
    bases: &mut Bases,
    scope: &Scope,
) -> Option<Node> {
    let mut chain = Vec::new();
    let mut visited = Vec::new();
    let (mut file, mut name, mut place) = (None::<String>, name.to_owned(), own.root.place.clone());
    loop {
        let document = file.as_ref().map_or(Some(own), |file| bases.get(file)?.as_ref())?;
        let Some(service) = document.root.get("services").and_then(Node::as_map).and_then(|it| it.get(&name))
        else {
            let shown = reader.shown(&name, &place);
            let text =
                format!("the service {shown} is not in {}; correct 'extends'", document.root.place.file);
            return reader.refuse(&place, text);
        };
        reader.count_all(service)?;
        reader.count_text(&place, document.replaced.len())?;
        let own_path = ["services".to_owned(), name.clone()];
        let replaced =
            document.replaced.iter().filter_map(|path| path.strip_prefix(&own_path)).map(<[_]>::to_vec);
        let mut service = service.clone();
        let extends = service.take_out("extends");
        chain.push((service, replaced.collect::<Vec<_>>()));
        visited.push((file.clone(), name));

        let Some(extends) = extends else { break };
        place = extends.place.clone();
        let Some(base) = extends.text_of("service") else {
            return reader.refuse(&place, "'extends' needs a 'service'");
        };
        name = base.to_owned();
        if let Some(path) = extends.get("file") {
            let key = path.text()?.to_owned();
            bases.entry(key.clone()).or_insert_with(|| base_file(reader, path, scope));
            file = Some(key);
        }
        if visited.contains(&(file.clone(), name.clone())) {
            return reader.refuse(&place, "the services extend each other; remove this 'extends'");
        }
        if chain.len() > CHAIN_MAX {
            return reader.refuse(&place, format!("'extends' must not nest deeper than {CHAIN_MAX}"));
        }
    }
    let (mut merged, _) = chain.pop()?;
    for (service, replaced) in chain.into_iter().rev() {
        replaced.iter().for_each(|path| merge::remove(&mut merged, path));
        merge::merge(&mut merged, service, &["services", ""]);
    }
    Some(merged)
}

fn base_file(reader: &mut Reader, path: &Node, scope: &Scope) -> Option<Document> {
    let directory = tree::parent(Path::new(path.text()?));
    let (mut root, mut replaced) = (None, Vec::new());
    for yaml in parse_named(reader, path)? {
        let document = expand(reader, &yaml, &Scope { directory: &directory, ..*scope })?;
        stack(&mut root, document.root, &document.replaced);
        replaced.extend(document.replaced);
    }
    let root =
        root.or_else(|| reader.refuse(&path.place, "the file of 'extends' is empty; correct the path"))?;
    Some(Document { root, replaced })
}
