//! Files that a task needs before it starts.

use serde::{Deserialize, Serialize};

/// A file that the agent downloads into the sandbox of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Artifact {
    /// An `http`, `https` or `file` URL, or an absolute path on the agent.
    pub uri: String,
    /// Whether to extract the file if it is an archive.
    pub extract: bool,
    #[serde(default)]
    pub executable: bool,
    /// Whether the agent keeps a copy for later tasks.
    #[serde(default)]
    pub cache: bool,
    /// Path in the sandbox. `None` uses the last part of the URI.
    #[serde(default)]
    pub dest_path: Option<String>,
}

/// Allowed URI schemes of artifacts. An absolute path is allowed too.
pub const ARTIFACT_SCHEMES: [&str; 3] = ["http://", "https://", "file://"];

/// File extensions of archives. Source: Marathon's conversion of `uris`.
const ARCHIVES: [&str; 9] =
    [".tar", ".tar.gz", ".tar.bz2", ".tar.xz", ".gz", ".tgz", ".tbz2", ".txz", ".zip"];

impl Artifact {
    /// The artifact for an element of the legacy field `uris`.
    pub fn of_uri(uri: String) -> Self {
        let extract = is_archive(path_of(&uri));
        Self { uri, extract, executable: false, cache: false, dest_path: None }
    }

    /// Where the file is in the sandbox. `None` if neither the URI nor `dest_path` has a valid name.
    pub fn file_path(&self) -> Option<&str> {
        let path = match &self.dest_path {
            Some(path) => path.as_str(),
            None => path_of(&self.uri).rsplit('/').next()?,
        };
        let is_plain = !path.starts_with('/') && path.split('/').all(|part| !["", ".", ".."].contains(&part));
        is_plain.then_some(path)
    }

    /// The path on the agent's disk, for a `file` URL or a plain path.
    pub fn local_path(&self) -> Option<&str> {
        self.uri.strip_prefix("file://").or_else(|| self.uri.starts_with('/').then_some(self.uri.as_str()))
    }
}

pub fn is_archive(name: &str) -> bool {
    ARCHIVES.iter().any(|ending| name.ends_with(ending))
}

/// A URI without its query and fragment.
fn path_of(uri: &str) -> &str {
    uri.split(['?', '#']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_file_name_and_extraction_from_uri() {
        let check = |uri: &str, path: Option<&str>, extract: bool| {
            let artifact = Artifact::of_uri(uri.to_owned());
            assert_eq!((artifact.file_path(), artifact.extract), (path, extract), "{uri}");
        };
        check("https://example.com/a/site.tar.gz?token=x/y", Some("site.tar.gz"), true);
        check("http://example.com/a/run.sh#part", Some("run.sh"), false);
        check("file:///srv/data.zip", Some("data.zip"), true);
        check("http://example.com/", None, false);
    }

    #[test]
    fn keeps_files_inside_sandbox() {
        let at = |path: &str| Artifact { dest_path: Some(path.into()), ..Artifact::of_uri("/a".into()) };
        assert_eq!(at("lib/a").file_path(), Some("lib/a"));
        for bad in ["../a", "/a", "a/../../b", "", "a//b", "."] {
            assert_eq!(at(bad).file_path(), None, "{bad}");
        }
    }
}
