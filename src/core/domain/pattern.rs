//! Regular expressions in constraints and preferences.
//!
//! Matching takes linear time and the size of a pattern is limited, so no pattern can block a master. Therefore
//! look-around and back-references, which Java has, are not supported.

mod classes;

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use regex::{Regex, RegexBuilder};

use self::classes::Classes;

/// Longest pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 4_096;
/// Largest compiled pattern, in bytes. Limits compilation to about 1 ms.
const COMPILED_BYTES_MAX: usize = 128 << 10;
/// Largest cache of one pattern's matcher, in bytes.
const MATCHING_BYTES_MAX: usize = 256 << 10;
/// Maximum number of classes such as `\w` or `\pL` with all their Unicode characters. Each has hundreds of ranges.
const UNICODE_CLASSES_MAX: usize = 16;
/// Number of compiled patterns to keep.
const CACHED_MAX: usize = 1_024;

/// Results of the latest calls of [`Pattern::parse`].
static CACHE: Mutex<PatternCache> =
    Mutex::new(PatternCache { by_text: BTreeMap::new(), in_order: VecDeque::new() });

struct PatternCache {
    by_text: BTreeMap<String, Result<Pattern, PatternError>>,
    /// Oldest first.
    in_order: VecDeque<String>,
}

/// A regular expression that must match a whole text.
#[derive(Clone, Debug)]
pub struct Pattern {
    regex: Regex,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("is not a valid regular expression")]
    Syntax,
    /// Valid in Java, but not supported here.
    #[error("uses look-around or a back-reference, which are not supported")]
    LookAround,
    #[error(
        "is too large for a regular expression, which has at most {PATTERN_BYTES_MAX} bytes, and {} KiB when compiled; \
         use + instead of large counts",
        COMPILED_BYTES_MAX >> 10
    )]
    TooLarge,
    #[error("must not have more than {UNICODE_CLASSES_MAX} Unicode classes such as \\pL")]
    TooManyClasses,
    #[error(
        "must not combine (?i) with \\p, a range of more than 1024 characters, or a negated class inside brackets; \
         remove (?i)"
    )]
    WideIgnoringCase,
}

impl Pattern {
    /// # Errors
    /// [`PatternError`]. Its message is meant to follow the pattern, as in `'(' is not a valid regular expression`.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        if text.len() > PATTERN_BYTES_MAX {
            return Err(PatternError::TooLarge);
        }
        if let Some(cached) = with_cache(|cache| cache.by_text.get(text).cloned()) {
            return cached;
        }
        let compiled = Self::compile(text);
        with_cache(|cache| cache.insert(text, compiled.clone()));
        compiled
    }

    /// Checks the limits for new patterns without compiling. Stored ones may exceed them.
    ///
    /// # Errors
    /// If compiling would take long. [`Self::parse`] reports everything else.
    pub fn check_cost(text: &str) -> Result<(), PatternError> {
        let classes = (text.len() <= PATTERN_BYTES_MAX).then(|| Classes::of(text));
        match classes {
            Some(Ok(it)) if it.unicode > UNICODE_CLASSES_MAX => Err(PatternError::TooManyClasses),
            Some(Ok(it)) if it.ignores_case && it.has_wide => Err(PatternError::WideIgnoringCase),
            _ => Ok(()),
        }
    }

    /// With all of Unicode, three `\w` are too large. They then match only ASCII, as in Java.
    fn compile(text: &str) -> Result<Self, PatternError> {
        // Parsed without the parentheses that `build` adds, which could make an invalid pattern valid.
        let classes = Classes::of(text).map_err(|error| parse_error(&error.kind().to_string()))?;
        if classes.perl.len() <= UNICODE_CLASSES_MAX {
            match Self::build(text) {
                Err(PatternError::TooLarge) if !classes.perl.is_empty() => {}
                result => return result,
            }
        }
        Self::build(&classes.with_ascii_only(text))
    }

    fn build(text: &str) -> Result<Self, PatternError> {
        let mut builder = RegexBuilder::new(&format!(r"\A(?:{text})\z"));
        builder.size_limit(COMPILED_BYTES_MAX).dfa_size_limit(MATCHING_BYTES_MAX);
        builder.build().map(|regex| Self { regex }).map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => PatternError::TooLarge,
            other => parse_error(&other.to_string()),
        })
    }

    /// Whether the pattern matches all of `text`, like Java's `matches`.
    pub fn matches(&self, text: &str) -> bool {
        self.regex.is_match(text)
    }
}

impl PatternCache {
    fn insert(&mut self, text: &str, compiled: Result<Pattern, PatternError>) {
        if self.by_text.insert(text.to_owned(), compiled).is_none() {
            self.in_order.push_back(text.to_owned());
        }
        if self.in_order.len() > CACHED_MAX
            && let Some(oldest) = self.in_order.pop_front()
        {
            self.by_text.remove(&oldest);
        }
    }
}

fn with_cache<T>(work: impl FnOnce(&mut PatternCache) -> T) -> T {
    work(&mut CACHE.lock())
}

fn parse_error(message: &str) -> PatternError {
    if is_unsupported(message) { PatternError::LookAround } else { PatternError::Syntax }
}

/// Whether the library's message says that a construct is not supported.
fn is_unsupported(message: &str) -> bool {
    ["look-around", "look-ahead", "look-behind", "backreference"]
        .iter()
        .any(|construct| message.contains(construct))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(pattern: &str, text: &str, wanted: bool) {
        assert_eq!(Pattern::parse(pattern).unwrap().matches(text), wanted, "{pattern:?} on {text:?}");
    }

    #[test]
    fn matches_only_the_whole_text() {
        check("rack-[1-3]", "rack-2", true);
        check("rack-[1-3]", "rack-22", false);
        check("a|ab", "ab", true);
        check("^b|c$", "c", true);
        check(".*", "", true);
        check("(?i)RACK", "rack", true);
        check("é+", "éé", true);
    }

    #[track_caller]
    fn check_rejected(pattern: &str, wanted: &PatternError) {
        assert_eq!(Pattern::parse(pattern).map(|_| ()).unwrap_err(), *wanted, "{pattern:?}");
    }

    #[test]
    fn rejects_invalid_or_unsupported_patterns() {
        check_rejected("*", &PatternError::Syntax);
        check_rejected("a)|(b", &PatternError::Syntax);
        check_rejected("[", &PatternError::Syntax);
        check_rejected("(?=a)b", &PatternError::LookAround);
        check_rejected(r"(a)\1", &PatternError::LookAround);
        check_rejected(r"\w{50000}", &PatternError::TooLarge);
        check_rejected(&"a".repeat(5_000), &PatternError::TooLarge);
    }

    #[test]
    fn limits_number_of_cached_patterns() {
        check("rack", "rack", true);
        // Errors are cached, too.
        for number in 0..CACHED_MAX {
            check_rejected(&format!("{number}("), &PatternError::Syntax);
        }
        let (texts, positions) = with_cache(|cache| (cache.by_text.len(), cache.in_order.len()));
        assert_eq!((texts, positions), (CACHED_MAX, CACHED_MAX));
        // An evicted pattern is compiled again.
        check("rack", "rack", true);
        check("rack", "rack1", false);
    }

    #[test]
    fn matches_pathological_patterns_in_linear_time() {
        check("(a*)*b", &"a".repeat(100_000), false);
        check("(a|a)*c", &"a".repeat(100_000), false);
    }
}
