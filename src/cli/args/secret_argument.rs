//! An argument that `Debug` does not show.

use std::fmt;

#[derive(Clone, PartialEq, Eq)]
pub struct SecretArgument(pub String);

impl From<String> for SecretArgument {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for SecretArgument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretArgument")
    }
}
