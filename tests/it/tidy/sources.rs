//! Reads the files of the repository, and finds words and imports in them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::CRATES_OF_MODULES;

pub struct Source {
    pub path: String,
    pub text: String,
    /// Without comments and unit tests.
    pub code: String,
}

impl Source {
    pub fn module_name(&self) -> &str {
        match self.path.split('/').collect::<Vec<_>>()[1..] {
            [_] | ["commands" | "settings" | "daemon" | "web", ..] => "top",
            [_, "testkit.rs"] => "testkit",
            [name, "lib.rs"] if CRATES_OF_MODULES.contains(&name) => "top",
            [name, module, ..] if CRATES_OF_MODULES.contains(&name) => module,
            [name, ..] => name,
            [] => unreachable!(),
        }
    }

    /// The modules of the table that this file names, in its own crate and in others.
    pub fn used_modules(&self) -> BTreeSet<String> {
        let is_crate = root().join("src").join(self.module_name()).join("Cargo.toml").exists();
        let mut used = if is_crate { BTreeSet::new() } else { names_after("crate::", &self.code) };
        used.extend(names_after("platformd_", &self.code));
        for name in CRATES_OF_MODULES {
            used.extend(names_after(&format!("platformd_{name}::"), &self.code));
        }
        used
    }

    /// Whether a `use` at the top of the file has this name.
    pub fn imports(&self, name: &str) -> bool {
        let mut imports = self.code.split("\nuse ").skip(1).filter_map(|rest| rest.split(';').next());
        imports.any(|import| contains_word(import, name))
    }

    pub fn is_tests(&self) -> bool {
        self.path.ends_with("/tests.rs") || self.path.contains("/tests/")
    }

    pub fn lines_with<'a>(&'a self, word: &'a str) -> impl Iterator<Item = String> + 'a {
        let found = self.code.lines().enumerate().filter(move |(_, line)| contains_word(line, word));
        found.map(|(number, _)| format!("{}:{}", self.path, number + 1))
    }
}

/// Whether `line` contains `word` as a whole word.
fn contains_word(line: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line.get(..at).and_then(|text| text.chars().next_back());
        let after = line.get(at + word.len()..).and_then(|text| text.chars().next());
        let opens = before.is_none_or(|c| !is_part(c));
        let closes = word.ends_with(':') || after.is_none_or(|c| !is_part(c));
        opens && closes
    })
}

/// With the prefix `crate::`, the modules in `crate::module` and `use crate::{module, ...}`.
pub fn names_after(prefix: &str, code: &str) -> BTreeSet<String> {
    let mut used = BTreeSet::new();
    for (at, _) in code.match_indices(prefix) {
        let rest = code.get(at + prefix.len()..).unwrap_or_default();
        match rest.strip_prefix('{') {
            None => drop(used.insert(leading_word(rest))),
            Some(list) => used.extend(first_words(list)),
        }
    }
    used
}

/// The first word of each item in a list that ends with a closing brace.
fn first_words(list: &str) -> Vec<String> {
    let (mut depth, mut start, mut words) = (0_usize, 0, Vec::new());
    for (at, c) in list.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => {
                words.push(leading_word(list.get(start..at).unwrap_or_default()));
                return words;
            }
            '}' => depth -= 1,
            ',' if depth == 0 => {
                words.push(leading_word(list.get(start..at).unwrap_or_default()));
                start = at + 1;
            }
            _ => {}
        }
    }
    words
}

fn leading_word(text: &str) -> String {
    text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
}

pub fn sources(dir: &str) -> Vec<Source> {
    let paths = files_below(&root().join(dir)).into_iter();
    let paths = paths.filter(|path| path.extension().is_some_and(|extension| extension == "rs"));
    paths
        .map(|path| {
            let text = fs::read_to_string(&path).unwrap();
            let relative = path.strip_prefix(root()).unwrap().to_string_lossy().into_owned();
            let is_tests = relative.ends_with("/tests.rs") || relative.contains("/tests/");
            let code = if is_tests { String::new() } else { strip_comments_and_tests(&text) };
            Source { path: relative, text, code }
        })
        .collect()
}

/// Removes comments and the test module at the end of a file. Keeps line numbers.
fn strip_comments_and_tests(text: &str) -> String {
    let tests = text.find("#[cfg(test)]\nmod tests {").unwrap_or(text.len());
    let code = text.get(..tests).unwrap_or_default().lines();
    let code: Vec<&str> = code.map(|line| line.split("//").next().unwrap_or_default()).collect();
    code.join("\n")
}

pub fn documents() -> Vec<(PathBuf, String)> {
    let mut paths = files_below(&root().join("docs"));
    paths.extend([root().join("README.md"), root().join("CHANGELOG.md")]);
    paths.extend(["shop", "vagrant"].map(|name| root().join("examples").join(name).join("README.md")));
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    paths.into_iter().map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

pub fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().filter(|_| !dir.ends_with(".vagrant")) {
        let path = entry.unwrap().path();
        if path.is_dir() { files.extend(files_below(&path)) } else { files.push(path) }
    }
    files.sort();
    files
}

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn source_checks_detect_known_violations() {
    assert_eq!(
        names_after("crate::", "use crate::{store::{View, X}, env};\nfn f(_: crate::api::Y) {}")
            .into_iter()
            .collect::<Vec<_>>(),
        ["api", "env", "store"]
    );
    assert!(contains_word("let x: HashMap<u8, u8>;", "HashMap") && !contains_word("MyHashMap", "HashMap"));
    assert!(contains_word("use axum::Router;", "axum::") && !contains_word("relaxum::x", "axum::"));
    assert_eq!(strip_comments_and_tests("a // b\n#[cfg(test)]\nmod tests {\n}"), "a ");
}
