//! Reads the text of files and requests that people write, whatever editor has saved it.
//!
//! Errors name the cause and the line. They never quote the text, which may contain passwords.

use std::borrow::Cow;
use std::io::Read;
use std::path::Path;
use std::sync::OnceLock;

const MARK: char = '\u{feff}';

/// Callers add the name of the file before the message.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    #[error("cannot read the file: {0}")]
    Io(#[from] std::io::Error),
    #[error("the file is larger than {}", size(*.0))]
    TooLarge(u64),
    #[error("line {line} is not valid {encoding}; save the file as UTF-8")]
    Encoding { line: usize, encoding: &'static str },
    #[error("the text is UTF-32, or UTF-16 without a byte order mark; save the file as UTF-8")]
    Wide,
}

fn size(bytes: u64) -> String {
    if bytes >= 1 << 20 { format!("{} MiB", bytes >> 20) } else { format!("{} KiB", bytes >> 10) }
}

/// Whether `path` stands for the standard input or output.
pub fn is_standard_stream(path: &Path) -> bool {
    path == Path::new("-")
}

/// Reads a file as [`clean`] text.
pub fn read(path: &Path, bytes_max: u64) -> Result<String, TextError> {
    clean(&read_file(path, bytes_max)?)
}

/// Reads a file as it is. `-` is the standard input, and has the same content each time that it is named.
pub fn read_file(path: &Path, bytes_max: u64) -> Result<Vec<u8>, TextError> {
    static INPUT: OnceLock<Vec<u8>> = OnceLock::new();
    if !is_standard_stream(path) {
        return read_bytes(std::fs::File::open(path)?, bytes_max);
    }
    if INPUT.get().is_none() {
        let _read_by_another_thread = INPUT.set(read_bytes(std::io::stdin(), bytes_max)?);
    }
    read_bytes(INPUT.get().map_or(&[][..], Vec::as_slice), bytes_max)
}

/// Reads values that must stay as they are.
pub fn read_bytes(source: impl Read, bytes_max: u64) -> Result<Vec<u8>, TextError> {
    let mut bytes = Vec::new();
    source.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max { Err(TextError::TooLarge(bytes_max)) } else { Ok(bytes) }
}

/// As [`decode`], and every line ends with `\n` alone.
pub fn clean(bytes: &[u8]) -> Result<String, TextError> {
    Ok(decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. Drops the marks at the start.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let (text, encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
    let text = if text.starts_with(MARK) { text.trim_start_matches(MARK).to_owned().into() } else { text };
    // Such text is often valid UTF-8, and parsers would not name the cause.
    if text.chars().take(2).any(|it| it == '\0') {
        return Err(TextError::Wide);
    }
    if has_errors {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        return Err(TextError::Encoding { line: last_line(valid.as_bytes()), encoding: encoding.name() });
    }
    Ok(text)
}

/// The text as it is, with its byte order mark if it has one.
pub fn utf8(bytes: &[u8]) -> Result<&str, TextError> {
    std::str::from_utf8(bytes).map_err(|error| {
        let is_utf16 = matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
        let encoding = if is_utf16 { "UTF-8, but UTF-16" } else { "UTF-8" };
        TextError::Encoding {
            line: last_line(bytes.get(..error.valid_up_to()).unwrap_or_default()),
            encoding,
        }
    })
}

fn last_line(text: &[u8]) -> usize {
    text.split(|byte| *byte == b'\n').count()
}

/// Lines with their numbers, without blanks around them. Leaves out empty lines and those that start with `#`.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    // Files that were joined with `cat` have byte order marks in later lines.
    let trimmed = text.lines().map(|line| line.trim_start_matches(MARK).trim());
    (1..).zip(trimmed).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// No-break spaces and the like, which come with text that is copied from web pages. Parsers take them for a part of a
/// name or a value without any error.
pub fn is_invisible(character: char) -> bool {
    matches!(character, '\u{a0}' | '\u{202f}' | '\u{200b}' | '\u{feff}')
}

/// Advice to append to a syntax error of YAML in this line of `text`. Empty unless it has a usual cause.
pub fn syntax_advice(text: &str, line: usize) -> &'static str {
    match text.lines().nth(line.saturating_sub(1)) {
        Some(it) if it.trim_start_matches(' ').starts_with('\t') => "; indent with plain spaces",
        Some(it) if needs_quotes(it) => "; put the value in quotes",
        _ => "",
    }
}

/// Whether YAML takes the value in this line for an alias or a mapping.
fn needs_quotes(line: &str) -> bool {
    let value =
        line.split_once(": ").or_else(|| line.split_once("- ")).map_or("", |(_, value)| value.trim_start());
    value.starts_with('*')
        || value.starts_with("{{")
        || (value.contains(": ") && !value.starts_with(['"', '\'', '{', '[']))
}

/// Describes a syntax error of `serde_json` in `text`. Adds the cause if it is a usual one.
pub fn json_error(text: &str, error: &serde_json::Error) -> String {
    let line = text.split('\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    let at = (0..error.column()).rev().find(|at| line.is_char_boundary(*at)).unwrap_or_default();
    let found = line.get(at..).and_then(|rest| rest.chars().next()).filter(|_| error.is_syntax());
    let cause = match found {
        Some('/' | '#') => "JSON has no comments",
        Some('\'' | '‘' | '’' | '“' | '”' | '„') => "JSON needs straight double quotes",
        _ => return error.to_string(),
    };
    format!("{error}: {cause}")
}
