//! What all steps of loading share: the problems, the limits, and the access to files.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use platformd_base::env::text::{self, TextError};

use super::tree;
use crate::compose::problems::{Place, Problems};
use crate::compose::project::{Node, Value};

pub(super) const FILE_BYTES_MAX: u64 = 4 << 20;
/// Limits of a project, with every copy that an alias, a variable, `extends` or a range of ports makes.
pub(super) const VALUES_MAX: usize = 200_000;
const TEXT_BYTES_MAX: usize = 32 << 20;

pub(super) struct Reader<'a> {
    problems: &'a mut Problems,
    current: PathBuf,
    home: Option<PathBuf>,
    values: usize,
    text_bytes: usize,
    /// Lines with a variable. Messages do not quote their values.
    with_variable: BTreeSet<Place>,
    /// Lines whose interpolation has failed. Further errors would only follow from that.
    failed: BTreeSet<Place>,
    /// Variables that have had their warning.
    pub unset: BTreeSet<String>,
    /// See [`crate::compose::project::Project::incomplete_values`].
    pub incomplete_values: BTreeSet<(Place, String)>,
    pub substitutions: Vec<crate::compose::project::Substitution>,
    /// The paths that were written as relative ones.
    pub relative_paths: BTreeSet<PathBuf>,
    /// What the YAML parser has found, in all files.
    pub events: usize,
}

/// A file to read.
pub(super) struct Source {
    pub path: PathBuf,
    name: Arc<str>,
    /// Where the file is named, and how a message may refer to it.
    named_at: Place,
    shown: String,
}

impl<'a> Reader<'a> {
    pub fn new(problems: &'a mut Problems, current: PathBuf, home: Option<PathBuf>) -> Self {
        let (with_variable, failed, unset, relative_paths) = Default::default();
        Self {
            problems,
            current,
            home,
            values: 0,
            text_bytes: 0,
            with_variable,
            failed,
            unset,
            incomplete_values: BTreeSet::new(),
            substitutions: Vec::new(),
            relative_paths,
            events: 0,
        }
    }

    pub fn error(&mut self, place: &Place, text: impl Display) {
        if !self.is_exhausted() && !self.failed.contains(place) {
            self.problems.error(place, text);
        }
    }

    /// Reports an error, and returns `None`.
    pub fn refuse<T>(&mut self, place: &Place, text: impl Display) -> Option<T> {
        self.error(place, text);
        None
    }

    pub fn warn(&mut self, place: &Place, text: impl Display) {
        self.problems.warn(place, text);
    }

    pub fn note_variable(&mut self, place: &Place) {
        self.with_variable.insert(place.clone());
    }

    pub fn note_failure(&mut self, place: &Place) {
        self.failed.insert(place.clone());
    }

    /// A name or path from this place, for a message.
    pub fn shown(&self, value: impl Display, place: &Place) -> String {
        if self.with_variable.contains(place) { "of this line".to_owned() } else { format!("'{value}'") }
    }

    pub fn is_exhausted(&self) -> bool {
        self.values > VALUES_MAX || self.text_bytes > TEXT_BYTES_MAX
    }

    /// Counts one value with this much text. `None` once the project is too large.
    pub fn count(&mut self, place: &Place, text_bytes: usize) -> Option<()> {
        self.add(place, 1, text_bytes)
    }

    pub fn count_text(&mut self, place: &Place, text_bytes: usize) -> Option<()> {
        self.add(place, 0, text_bytes)
    }

    fn add(&mut self, place: &Place, values: usize, text_bytes: usize) -> Option<()> {
        if self.is_exhausted() {
            return None;
        }
        self.values += values;
        self.text_bytes = self.text_bytes.saturating_add(text_bytes);
        if !self.is_exhausted() {
            return Some(());
        }
        let text = format!(
            "with its aliases, variables and ranges expanded, a project may have {VALUES_MAX} values and {} MiB of \
             text; split it",
            TEXT_BYTES_MAX >> 20
        );
        self.problems.error(place, text);
        None
    }

    /// Counts a copy of `node`.
    pub fn count_all(&mut self, node: &Node) -> Option<()> {
        self.count(&node.place, node.text().map_or(0, str::len))?;
        match &node.value {
            Value::List(items) => items.iter().try_for_each(|item| self.count_all(item)),
            Value::Map(map) => map.iter().try_for_each(|(key, item)| {
                self.count_text(&item.place, key.len())?;
                self.count_all(item)
            }),
            _ => Some(()),
        }
    }

    /// The absolute form of a path on the command line.
    pub fn locate(&self, path: &Path) -> PathBuf {
        tree::clean(&self.current.join(path))
    }

    /// Makes the path in `node` absolute.
    pub fn resolve(&mut self, node: &mut Node, directory: &Path) -> Option<()> {
        let Some(written) = node.text().filter(|text| !text.is_empty()) else {
            return self.refuse(&node.place, "expected a path");
        };
        let path = match (written.strip_prefix('~'), &self.home) {
            (Some(rest), Some(home)) => directory.join(home).join(rest.trim_start_matches('/')),
            (Some(_), None) => {
                return self.refuse(&node.place, "'~' needs the variable HOME; write the whole path");
            }
            (None, _) if written.starts_with('/') => return Some(()),
            (None, _) => directory.join(written),
        };
        self.count_text(&node.place, path.as_os_str().len())?;
        let Ok(path) = tree::clean(&path).into_os_string().into_string() else {
            return self.refuse(&node.place, "the name of the project's directory is not UTF-8; rename it");
        };
        self.relative_paths.extend((!written.starts_with('~')).then(|| PathBuf::from(&path)));
        node.value = Value::Text(path);
        Some(())
    }

    /// A file on the command line.
    pub fn given(&self, path: &Path) -> Source {
        let name = name_as_given(path);
        let named_at = Place { file: name.clone(), line: 0 };
        Source { path: path.to_owned(), name, named_at, shown: String::new() }
    }

    /// A file with an absolute path, which nobody has named.
    pub fn found(&self, path: &Path) -> Source {
        Source { path: path.to_owned(), ..self.given(path.strip_prefix(&self.current).unwrap_or(path)) }
    }

    /// A file with an absolute path, which comes from `place`.
    pub fn named(&self, path: &Path, place: &Place) -> Source {
        let name: Arc<str> = path.strip_prefix(&self.current).unwrap_or(path).to_string_lossy().into();
        let shown = format!(" {}", self.shown(&name, place));
        Source { path: path.to_owned(), name, named_at: place.clone(), shown }
    }

    /// The text and the name of a file. If it is not required, a missing file is empty.
    pub fn read(&mut self, source: &Source, is_required: bool) -> Option<(String, Arc<str>)> {
        self.count(&source.named_at, 0)?;
        let absent = [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::IsADirectory];
        match text::read_file(&source.path, FILE_BYTES_MAX) {
            Ok(bytes) => self.decode(source, &bytes),
            Err(TextError::Io(error)) if !is_required && absent.contains(&error.kind()) => {
                self.decode(source, &[])
            }
            Err(TextError::Io(error)) => {
                let advice = match error.kind() {
                    ErrorKind::NotFound => "; create it, or correct the path",
                    ErrorKind::IsADirectory => "; name a file",
                    _ => "",
                };
                self.refuse(
                    &source.named_at,
                    format!("cannot read the file{}: {error}{advice}", source.shown),
                )
            }
            Err(error) => {
                let whole = Place { file: source.name.clone(), line: 0 };
                self.error(&whole, error);
                self.count(&whole, usize::try_from(FILE_BYTES_MAX).ok()?).and(None)
            }
        }
    }

    pub fn decode(&mut self, source: &Source, bytes: &[u8]) -> Option<(String, Arc<str>)> {
        let whole = Place { file: source.name.clone(), line: 0 };
        self.count(&source.named_at, bytes.len())?;
        let cleaned = text::read_bytes(bytes, FILE_BYTES_MAX).and_then(|bytes| text::clean(&bytes));
        let content = cleaned.inspect_err(|error| self.error(&whole, error)).ok()?;
        if let Some((line, _)) = text::lines(&content).find(|(_, line)| line.contains(text::is_invisible)) {
            let place = Place { line: u32::try_from(line).unwrap_or_default(), ..whole.clone() };
            self.warn(&place, "the line has an invisible character, such as a no-break space");
        }
        Some((content, whole.file))
    }
}

pub(super) fn name_as_given(path: &Path) -> Arc<str> {
    if text::is_standard_stream(path) { "<stdin>".into() } else { path.to_string_lossy().into() }
}
