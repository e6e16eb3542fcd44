//! Hides the secrets of a task in its output, for viewers and for whatever quotes or forwards it.

use std::collections::BTreeSet;

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};
use bytes::Bytes;

use platformd_core::domain::FileContent;

/// Shorter values, such as `true` or `3600`, occur in ordinary output.
const SECRET_BYTES_MIN: usize = 6;

const MASK: &str = "***";

/// The values of a task's secrets of the cluster. It does not know those in files of the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskSecrets(pub(crate) Vec<FileContent>);

impl TaskSecrets {
    /// Output is read by lines, so each line of a value counts on its own.
    pub(crate) fn mask(&self) -> SecretMask {
        let texts = self.0.iter().filter_map(|value| std::str::from_utf8(value.as_bytes()).ok());
        let lines = texts.flat_map(str::lines).map(str::trim);
        let all = lines.flat_map(|line| password_of_url(line).into_iter().chain([line]));
        let patterns: BTreeSet<&str> = all.filter(|text| text.len() >= SECRET_BYTES_MIN).collect();
        if patterns.is_empty() {
            return SecretMask::Nothing;
        }
        // A value may contain a shorter one. The default kind needs much memory for long values.
        let mut builder = AhoCorasick::builder();
        builder.match_kind(MatchKind::LeftmostLongest).kind(Some(AhoCorasickKind::ContiguousNFA));
        builder.build(patterns).map_or(SecretMask::Everything, SecretMask::Matches)
    }
}

#[derive(Clone)]
pub(crate) enum SecretMask {
    Nothing,
    Matches(AhoCorasick),
    /// The secrets are too large to search for.
    Everything,
}

impl SecretMask {
    /// The parts of `line` that it hides.
    pub(crate) fn find<'a>(&self, line: &'a [u8]) -> Vec<&'a [u8]> {
        match self {
            Self::Nothing => Vec::new(),
            Self::Matches(all) => all.find_iter(line).filter_map(|it| line.get(it.range())).collect(),
            Self::Everything => vec![line],
        }
    }

    pub(crate) fn apply(&self, line: Bytes) -> Bytes {
        match self {
            Self::Matches(all) if all.is_match(&line) => {
                let mut masked = Vec::new();
                all.replace_all_with_bytes(&line, &mut masked, |_, _, masked| {
                    masked.extend_from_slice(MASK.as_bytes());
                    true
                });
                masked.into()
            }
            Self::Nothing | Self::Matches(_) => line,
            Self::Everything => format!("{MASK}\n").into(),
        }
    }

    pub(crate) fn apply_to_text(&self, text: &mut String) {
        *text = String::from_utf8_lossy(&self.apply(std::mem::take(text).into())).into_owned();
    }
}

/// Clients often print the parts of a URL, or the URL in another form.
fn password_of_url(value: &str) -> Option<&str> {
    let (user, _host) = value.split_once("://")?.1.rsplit_once('@')?;
    Some(user.split_once(':')?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hides_the_longest_value_each_line_and_the_password_of_a_url() {
        let values =
            ["hunter2", "hunter2-long\n", "true", "first line\r\n  second line", "pg://ann:s3cret@db"];
        let mask = TaskSecrets(values.map(|it| FileContent::new(it.as_bytes())).into()).mask();
        let line = Bytes::from_static(b"\xff hunter2-long true second line, s3cret\n");
        assert_eq!(mask.apply(line), b"\xff *** true ***, ***\n".as_slice());
    }
}
