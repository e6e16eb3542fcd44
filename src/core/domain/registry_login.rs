//! The logins with which all agents pull images.

use serde::{Deserialize, Serialize};

use super::image::DEFAULT_REGISTRY;
use super::{FileContent, ImageName, TaskLaunch};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryLogin {
    pub username: String,
    pub password: FileContent,
}

/// The registry as the names of its images have it. Also accepts its URL.
///
/// # Errors
/// What is expected.
pub fn parse_registry(text: &str) -> Result<String, &'static str> {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or(text);
    let host = ["/v1/", "/v2/", "/"]
        .iter()
        .find_map(|end| host.strip_suffix(end))
        .unwrap_or(host)
        .to_ascii_lowercase();
    if ["index.docker.io", "registry-1.docker.io"].contains(&host.as_str()) {
        return Ok(DEFAULT_REGISTRY.to_owned());
    }
    let is_registry = ImageName::parse(&format!("{host}/image")).is_some_and(|name| name.registry() == host);
    is_registry
        .then_some(host)
        .ok_or("expected the host of a registry without a path, such as ghcr.io or docker.io")
}

impl TaskLaunch {
    /// The registries of its images.
    pub fn registries(&self) -> impl Iterator<Item = String> {
        let launches = std::iter::once(self).chain(self.containers.iter().map(|container| &container.launch));
        launches.filter_map(|launch| {
            Some(ImageName::parse(&launch.container.as_ref()?.image)?.registry().to_ascii_lowercase())
        })
    }
}
