//! Names of container images, and what agents and masters know about their content.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{DockerImage, RunSpec, SpecVersion, TaskId};

/// The registry of names that have none.
pub const DEFAULT_REGISTRY: &str = "docker.io";
/// Docker allows 255 bytes for the repository and 128 for the tag. The rest is for a digest.
pub const IMAGE_NAME_BYTES_MAX: usize = 600;

/// Has the digest for which `deploy --pull` has last upgraded the app. Its change resolves the tag despite `keepImage`.
pub const PULLED_LABEL: &str = "compose.pulled";

/// Maximum number of unused images per message. The rest wait for a later one.
pub const UNUSED_IMAGES_MAX: usize = 512;

/// `[REGISTRY/]PATH[:TAG][@DIGEST]`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageName<'a> {
    /// As written, without tag and digest.
    pub repository: &'a str,
    pub tag: Option<&'a str>,
    pub digest: Option<&'a str>,
}

impl<'a> ImageName<'a> {
    /// Accepts only text that is safe in the path of a URL. The container runtime checks the rest of the syntax.
    pub fn parse(text: &'a str) -> Option<Self> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@[]".contains(&byte);
        let is_part = |part: &str| !part.is_empty() && !part.starts_with('.');
        if text.len() > IMAGE_NAME_BYTES_MAX || !text.bytes().all(is_allowed) || !text.split('/').all(is_part)
        {
            return None;
        }
        let (name, digest) = text.split_once('@').map_or((text, None), |(name, digest)| (name, Some(digest)));
        Some(match name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')) {
            Some((repository, _)) if repository.rsplit('/').next()?.contains(':') => return None,
            Some((repository, tag)) => Self { repository, tag: Some(tag), digest },
            None => Self { repository: name, tag: None, digest },
        })
    }

    /// The first part of a name is a registry if it contains `.` or `:`, and otherwise a user name.
    fn registry_and_path(&self) -> (&'a str, &'a str) {
        match self.repository.split_once('/') {
            Some(("index.docker.io", path)) => (DEFAULT_REGISTRY, path),
            Some((first, path)) if first.contains(['.', ':']) || first == "localhost" => (first, path),
            _ => (DEFAULT_REGISTRY, self.repository),
        }
    }

    pub fn registry(&self) -> &'a str {
        self.registry_and_path().0
    }

    /// The same for all ways to write a repository, such as `nginx` and `docker.io/library/nginx`.
    pub fn canonical_repository(&self) -> String {
        match self.registry_and_path() {
            (DEFAULT_REGISTRY, path) if !path.contains('/') => format!("{DEFAULT_REGISTRY}/library/{path}"),
            (registry, path) => format!("{registry}/{path}"),
        }
    }

    /// The same for all ways to write a name. A digest takes precedence over a tag.
    pub fn canonical(&self) -> String {
        match self.digest {
            Some(digest) => format!("{}@{digest}", self.canonical_repository()),
            None => format!("{}:{}", self.canonical_repository(), self.tag.unwrap_or("latest")),
        }
    }

    pub fn with_digest(&self, digest: &str) -> String {
        format!("{}@{digest}", self.repository)
    }
}

/// Whether `text` is the digest of a manifest, such as `sha256:` and 64 hexadecimal digits.
pub fn is_image_digest(text: &str) -> bool {
    let is_hex = |hex: &str| hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    match text.split_once(':') {
        Some(("sha256", hex)) => hex.len() == 64 && is_hex(hex),
        Some(("sha512", hex)) => hex.len() == 128 && is_hex(hex),
        _ => false,
    }
}

/// What an agent has found out about an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ImageDetails {
    /// The paths of its `VOLUME` instructions.
    pub volumes: Vec<String>,
    pub has_health_check: bool,
    /// What its tag names now. `None` unless the registry was asked.
    pub registry_digest: Option<String>,
}

/// Registry digests, by the name of the image in the definition.
pub type ImageDigests = BTreeMap<String, String>;

/// The images that the instances of one configuration of an app run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PinnedImages {
    /// Lacks images that no instance has run yet, and those that were built on the agents.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub digests: ImageDigests,
    /// Whether a rollback restored the configuration. Its digests then also apply with `forcePullImage`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
}

impl PinnedImages {
    /// Whether a container runs the pinned digest instead of what its tag names at each start.
    pub fn applies_to(&self, docker: &DockerImage) -> bool {
        self.is_restored || !docker.force_pull
    }
}

impl RunSpec {
    /// The image of an app, or those of the containers of a pod.
    pub fn images(&self) -> impl Iterator<Item = &DockerImage> {
        let containers = self.pod.iter().flat_map(|pod| &pod.containers).map(|container| &container.spec);
        containers.chain([self]).filter_map(|spec| spec.container.as_ref()?.docker.as_ref())
    }
}

/// A pull that a task waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullProgress {
    pub task: TaskId,
    pub image: String,
    pub downloaded_bytes: u64,
    /// Compressed size of the layers whose download has begun.
    pub total_bytes: u64,
    pub extracted_bytes: u64,
}

/// The end of a pull that precedes the stop of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullResult {
    /// The task that is to be replaced.
    pub task: TaskId,
    /// The configuration whose images were pulled.
    pub config: SpecVersion,
    /// The digests of the tags that were resolved, or a message for users.
    pub outcome: Result<ImageDigests, String>,
}

/// An image that an agent has pulled and that no container uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnusedImage {
    /// The container runtime's id.
    pub id: String,
    /// All of its names, as [`ImageName::canonical`] writes them.
    pub names: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gives_equal_names_one_canonical_form() {
        for (text, expected) in [
            ("nginx", "docker.io/library/nginx:latest"),
            ("index.docker.io/library/nginx:1", "docker.io/library/nginx:1"),
            ("docker.io/nginx:1", "docker.io/library/nginx:1"),
            ("team/web:2", "docker.io/team/web:2"),
            ("localhost/web", "localhost/web:latest"),
            ("registry.example:5000/web", "registry.example:5000/web:latest"),
            ("[::1]:5000/a/web:2@sha256:ab", "[::1]:5000/a/web@sha256:ab"),
        ] {
            assert_eq!(ImageName::parse(text).unwrap().canonical(), expected);
        }
    }

    #[test]
    fn rejects_names_that_would_change_a_url() {
        for text in
            ["", "../containers/a", "a/../b", "a?b", "a#b", "a b", "a//b", "%2e%2e/a", &"a".repeat(601)]
        {
            assert_eq!(ImageName::parse(text), None, "{text}");
        }
    }

    #[test]
    fn recognizes_digests() {
        assert!(is_image_digest(&format!("sha256:{}", "0f".repeat(32))));
        for text in ["", "sha256:0f", &format!("sha256:{}", "/x".repeat(32)), &"0f".repeat(32)] {
            assert!(!is_image_digest(text), "{text}");
        }
    }
}
