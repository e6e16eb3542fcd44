//! Reads the file of `--http-credentials`, which servers and the command line share.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::private_file::{PrivateFileError, read_private};
use super::text;

/// Maximum number of users per file. Larger organizations need a proxy with a user directory.
const USERS_MAX: usize = 100;

/// What `htpasswd`, `openssl passwd` and `mkpasswd` write.
const HASH_PREFIXES: [&str; 9] = ["$apr1$", "$1$", "$2a$", "$2b$", "$2y$", "$5$", "$6$", "$y$", "{SHA}"];

/// Why a credentials file is invalid. The message is printed after the flag and the file's path.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(transparent)]
    File(#[from] PrivateFileError),
    /// The message must not contain the line, which may be a password.
    #[error("line {0} is not NAME:PASSWORD; neither may be empty")]
    Line(usize),
    #[error("contains no credentials; add a line NAME:PASSWORD for each user")]
    Empty,
    #[error("has more than {USERS_MAX} users; use a proxy with a user directory instead")]
    TooMany,
}

/// It has no `Debug`, so that passwords cannot be logged.
pub struct CredentialsFile {
    /// Each user's `NAME:PASSWORD`, without and with the blanks around its line.
    pub users: Vec<[String; 2]>,
    /// `Authorization` header of the first user.
    pub authorization: String,
    /// Describes lines that probably do not mean what they say.
    pub warnings: Vec<String>,
}

impl CredentialsFile {
    pub fn load(path: &Path) -> Result<Self, CredentialsError> {
        Self::parse(&read_private(path)?)
    }

    /// Parses one `NAME:PASSWORD` per line. Lines that start with `#` are comments.
    pub fn parse(text: &str) -> Result<Self, CredentialsError> {
        let (mut users, mut warnings) = (Vec::new(), Vec::new());
        let as_written: Vec<&str> = text.lines().collect();
        for (number, line) in text::lines(text) {
            let pair =
                line.split_once(':').filter(|(name, password)| !name.is_empty() && !password.is_empty());
            let (name, password) = pair.ok_or(CredentialsError::Line(number))?;
            if name.ends_with([' ', '\t']) || password.starts_with([' ', '\t']) {
                warnings
                    .push(format!("line {number}: the blank next to ':' is part of the name or password"));
            }
            if password.contains(" #") || password.contains("\t#") {
                warnings.push(format!(
                    "line {number}: '#' and what follows are part of the password; give a comment its own line"
                ));
            }
            if HASH_PREFIXES.iter().any(|prefix| password.starts_with(prefix)) {
                warnings.push(format!("line {number}: this looks like a hash, but counts as the password; write the password itself"));
            }
            users.push([line, as_written.get(number - 1).copied().unwrap_or(line)].map(str::to_owned));
        }
        let first = users.first().map(|[first, _]| BASE64.encode(first)).ok_or(CredentialsError::Empty)?;
        if users.len() > USERS_MAX {
            return Err(CredentialsError::TooMany);
        }
        Ok(Self { users, authorization: format!("Basic {first}"), warnings })
    }
}
