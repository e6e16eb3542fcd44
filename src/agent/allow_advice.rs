//! Tells users how to permit what this agent has refused.

use std::path::PathBuf;
use std::sync::OnceLock;

/// A process has one settings file.
static SOURCE: OnceLock<AllowSource> = OnceLock::new();

/// Where a settings file has, or would have, the key `allow`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowSource {
    pub file: PathBuf,
    /// The line of the key, also if it is a comment.
    pub line: Option<usize>,
    /// Empty if nothing is allowed.
    pub value: String,
}

impl AllowSource {
    /// Without a call, errors name the flag.
    pub fn use_in_errors(self) {
        SOURCE.get_or_init(|| self);
    }
}

/// `option` is one item of the list, such as `exec`.
pub(crate) fn allow_advice(option: &str) -> String {
    let Some(AllowSource { file, line, value }) = SOURCE.get() else {
        return format!("start the agent with --allow {option}");
    };
    let list = if value.is_empty() { option.to_owned() } else { format!("{value},{option}") };
    let place = line.map_or("below [agent] in".to_owned(), |line| format!("in line {line} of"));
    format!("on its machine, write allow = {list:?} {place} {}, and restart the agent", file.display())
}
