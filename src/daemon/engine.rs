//! Asks a container engine what it is, and which images of the cluster it has. All calls block.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::agent::driver::docker::socket;
use crate::domain::stored_image::is_in_cluster_registry;
use crate::settings::AgentSettings;

const TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: u64 = 16 << 20;
const PODMAN: &str = "Podman Engine";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct EngineVersion {
    pub(crate) version: String,
    components: Option<Vec<Component>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Component {
    name: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Image {
    repo_tags: Option<Vec<String>>,
}

impl EngineVersion {
    /// The proxy must listen on a project's bridge before its first container starts. Podman creates the bridge later, and
    /// Docker without root hides it.
    pub(crate) fn project_problem(&self) -> Option<&'static str> {
        self.components.iter().flatten().find_map(|component| match component.name.as_str() {
            PODMAN => Some("Compose projects do not run on Podman"),
            "rootlesskit" => Some("Compose projects do not run on Docker without root"),
            _ => None,
        })
    }

    /// Podman before 4.7 does not tell whether it has stopped a container.
    pub(crate) fn can_report_stops(&self) -> bool {
        let is_podman = self.components.iter().flatten().any(|component| component.name == PODMAN);
        let numbers = self.version.split('.').map_while(|number| number.parse::<u32>().ok());
        !is_podman || numbers.ge([4, 7])
    }
}

pub(crate) fn socket_of(agent: &AgentSettings) -> PathBuf {
    socket::choose(agent.docker_socket.as_deref(), &agent.data_dir.join(socket::MARKER))
}

pub(crate) fn version(socket: &Path) -> io::Result<EngineVersion> {
    get(socket, "/version")
}

/// Whether the engine has images that it has loaded from the masters.
pub(crate) fn has_stored_images(socket: &Path) -> bool {
    let images: Vec<Image> = get(socket, "/images/json").unwrap_or_default();
    images.iter().flat_map(|image| image.repo_tags.iter().flatten()).any(|name| is_in_cluster_registry(name))
}

fn get<T: DeserializeOwned>(socket: &Path, path: &str) -> io::Result<T> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    // With HTTP/1.0, the body is not chunked and ends with the connection.
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response)?;
    Ok(serde_json::from_str(response.split_once("\r\n\r\n").map_or("", |(_, body)| body))?)
}

#[cfg(test)]
mod tests {
    use super::{Component, EngineVersion, PODMAN};

    #[test]
    fn only_old_podman_reports_no_stops() {
        let reports = |name: &str, version: &str| {
            let components = Some(vec![Component { name: name.to_owned() }]);
            EngineVersion { version: version.to_owned(), components }.can_report_stops()
        };
        let versions = ["3.4.4", "4.6.2", "4.7.0-rc1", "4.9.4-rhel", "5.0.0"];
        assert_eq!(versions.map(|version| reports(PODMAN, version)), [false, false, true, true, true]);
        assert!(reports("Engine", "dev"));
    }
}
