//! Finds the functions and constants of formatted sources, and by their names what each of them uses.
//!
//! It knows no types. A method call counts for every method with that name, unless its receiver is `self` or the state.
//! It misses the implementations of traits that are called without their name, such as `Display`.

use std::collections::{BTreeMap, BTreeSet};

use super::sources::Source;

/// A function or a constant.
pub struct Item<'a> {
    pub file: &'a Source,
    /// The type of its `impl` block.
    pub owner: Option<&'a str>,
    pub name: &'a str,
    /// Whether only its own module can use it.
    is_private: bool,
    /// Its words and signs, so that its visibility, comments and line breaks make no difference.
    pub tokens: Vec<&'a str>,
}

impl Item<'_> {
    pub fn label(&self) -> String {
        self.owner.map_or(self.name.to_owned(), |owner| format!("{owner}::{}", self.name))
    }

    pub fn is_method(&self) -> bool {
        self.tokens.iter().take_while(|token| **token != "{").any(|token| *token == "self")
    }

    /// Whether the name of `other`, between the tokens `before` and `next` of this item, may stand for it.
    fn may_mean(&self, other: &Self, before: &[&str], next: &str) -> bool {
        let is_of = |owner: &str| other.owner.is_some_and(|it| it == owner || it == "$name");
        let module = other.file.path.trim_end_matches(".rs").trim_end_matches("/mod");
        match before {
            _ if other.is_private && !self.file.path.starts_with(module) => false,
            [.., "."] if next != "(" && next != ":" => false,
            [.., "self", "."] | [.., "Self", ":", ":"] => self.owner.is_some_and(is_of),
            [.., last, "state", "."] if *last != "." => is_of("ClusterState"),
            [.., one, "."] if *one != "." => other.is_method(),
            [.., owner, ":", ":"] if owner.starts_with(char::is_uppercase) => is_of(owner),
            [.., ":", ":"] => other.owner.is_none(),
            _ => {
                let is_imported = || self.file.imports(other.name);
                other.owner.is_none() && (other.file.path == self.file.path || is_imported())
            }
        }
    }
}

pub struct Items<'a> {
    pub all: Vec<Item<'a>>,
    by_name: BTreeMap<&'a str, Vec<usize>>,
}

impl<'a> Items<'a> {
    pub fn new(all: Vec<Item<'a>>) -> Self {
        let mut by_name: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (at, item) in all.iter().enumerate() {
            by_name.entry(item.name).or_default().push(at);
        }
        Self { all, by_name }
    }

    /// The positions of the items that `user` may use directly.
    fn used_by(&self, user: &Item<'a>) -> BTreeSet<usize> {
        let mut used = BTreeSet::new();
        for (at, pair) in user.tokens.windows(2).enumerate() {
            let named = self.by_name.get(pair[0]).into_iter().flatten();
            used.extend(named.filter(|it| user.may_mean(&self.all[**it], &user.tokens[..at], pair[1])));
        }
        used
    }

    /// The roots, and all that they use, also through others.
    pub fn reached_from(&self, is_root: impl Fn(&Item<'a>) -> bool) -> Vec<&Item<'a>> {
        let mut next: Vec<usize> = (0..self.all.len()).filter(|at| is_root(&self.all[*at])).collect();
        let mut reached = BTreeSet::new();
        while let Some(at) = next.pop() {
            if reached.insert(at) {
                next.extend(self.used_by(&self.all[at]));
            }
        }
        reached.into_iter().map(|at| &self.all[at]).collect()
    }
}

/// Relies on rustfmt: a block ends with a line that has its indentation.
pub fn items(file: &Source) -> Vec<Item<'_>> {
    let (mut found, mut owner, mut lines) = (Vec::new(), None, file.code.lines());
    let indent = |line: &str| line.len() - line.trim_start().len();
    while let Some(line) = lines.next() {
        let mut tokens = tokenize(line);
        let start = match tokens[..] {
            ["pub", "(", ..] => tokens.iter().position(|it| *it == ")").unwrap() + 1,
            ["pub", ..] => 1,
            _ => 0,
        };
        tokens.drain(..start);
        let name = match tokens[..] {
            ["const", "fn", name, ..] | ["fn" | "const", name, ..] => name,
            ["impl", ..] => {
                owner = Some((implemented_type(&tokens), indent(line), tokens.contains(&"for")));
                continue;
            }
            _ => continue,
        };
        let end =
            if tokens.contains(&"fn") { format!("{}}}", " ".repeat(indent(line))) } else { ";".to_owned() };
        let is_end = |line: &str| line == end || end == ";" && line.trim_end().ends_with(';');
        if !line.trim_end().ends_with([';', '}']) {
            for line in lines.by_ref() {
                tokens.extend(tokenize(line));
                if is_end(line) {
                    break;
                }
            }
        }
        let block = owner.filter(|(_, outer, _)| *outer < indent(line));
        let is_private = start == 0 && !block.is_some_and(|(.., is_of_trait)| is_of_trait);
        found.push(Item { file, owner: block.map(|(owner, ..)| owner), name, is_private, tokens });
    }
    found
}

/// `Table` for `impl<K: Ord> Default for Table<K> {`.
fn implemented_type<'a>(tokens: &[&'a str]) -> &'a str {
    let (mut depth, mut name) = (0, "");
    for token in tokens.iter().take_while(|token| !["{", "where"].contains(token)) {
        match *token {
            "<" => depth += 1,
            ">" => depth -= 1,
            word if depth == 0 && word.starts_with(is_word_part) => name = word,
            _ => {}
        }
    }
    name
}

fn is_word_part(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '$'
}

fn tokenize(line: &str) -> Vec<&str> {
    let (mut tokens, mut rest) = (Vec::new(), line.trim_start());
    while let Some(first) = rest.chars().next() {
        let word = rest.find(|c| !is_word_part(c)).unwrap_or(rest.len());
        let (token, tail) = rest.split_at(word.max(first.len_utf8()));
        tokens.push(token);
        rest = tail.trim_start();
    }
    tokens
}
