//! Registry credentials from a Docker configuration file (`--docker-config`, or the app's secret in `pullConfig`).
//!
//! The file is read for each pull, so that changes take effect immediately. Credential helpers are not supported.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bollard::auth::DockerCredentials;
use serde::Deserialize;

use super::DockerSettings;
use crate::domain::LaunchContainer;

const DEFAULT_REGISTRY: &str = "docker.io";
/// Names of the default registry in configuration files.
const DEFAULT_REGISTRY_KEYS: [&str; 3] = ["index.docker.io", "docker.io", "registry-1.docker.io"];

#[derive(Deserialize)]
struct Config {
    #[serde(default)]
    auths: BTreeMap<String, Auth>,
}

#[derive(Deserialize)]
struct Auth {
    /// `user:password` in base64.
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    #[serde(rename = "identitytoken")]
    identity_token: Option<String>,
}

/// Credentials for the registry of a container's image: those of the app, or else those of the agent.
///
/// # Errors
/// If a file is missing, unreadable or invalid.
pub(super) fn for_container(
    container: &LaunchContainer,
    settings: &DockerSettings,
) -> Result<Option<DockerCredentials>, String> {
    if let Some(file) = &container.pull_secret
        && let Some(credentials) = for_image(Path::new(file), &container.image)?
    {
        return Ok(Some(credentials));
    }
    settings.docker_config.as_ref().map_or(Ok(None), |file| for_image(file, &container.image))
}

/// Credentials for the registry of `image`, if the file has any.
fn for_image(file: &Path, image: &str) -> Result<Option<DockerCredentials>, String> {
    let config = read(file)?;
    let registry = registry_of(image);
    let matches = |key: &str| {
        let host = host_of(key);
        host == registry || (registry == DEFAULT_REGISTRY && DEFAULT_REGISTRY_KEYS.contains(&host))
    };
    let Some((key, auth)) = config.auths.into_iter().find(|(key, _)| matches(key)) else { return Ok(None) };
    auth.into_credentials(key).map(Some)
}

/// # Errors
/// If the file is unreadable or invalid.
pub fn check_config(file: &Path) -> Result<(), String> {
    read(file).map(drop)
}

fn read(file: &Path) -> Result<Config, String> {
    let text = std::fs::read(file).map_err(|error| format!("read {}: {error}", file.display()))?;
    serde_json::from_slice(&text)
        .map_err(|error| format!("read {} as a Docker configuration: {error}", file.display()))
}

impl Auth {
    fn into_credentials(self, registry: String) -> Result<DockerCredentials, String> {
        let decoded = self.auth.as_deref().filter(|auth| !auth.is_empty()).map(|auth| {
            let bytes = BASE64_STANDARD.decode(auth.trim()).ok()?;
            let text = String::from_utf8(bytes).ok()?;
            let (user, password) = text.split_once(':')?;
            Some((user.to_owned(), password.trim_end_matches('\0').to_owned()))
        });
        let (username, password) = match decoded {
            Some(Some((user, password))) => (Some(user), Some(password)),
            Some(None) => {
                return Err(format!(
                    "read the credentials of {registry}: 'auth' must be user:password in base64"
                ));
            }
            None => (self.username, self.password),
        };
        Ok(DockerCredentials {
            username,
            password,
            identitytoken: self.identity_token,
            serveraddress: Some(registry),
            ..DockerCredentials::default()
        })
    }
}

/// The first part of an image reference is a registry if it contains `.` or `:`, and otherwise a user name.
fn registry_of(image: &str) -> &str {
    match image.split_once('/') {
        Some((first, _)) if first.contains(['.', ':']) || first == "localhost" => first,
        _ => DEFAULT_REGISTRY,
    }
}

/// Keys may be URLs like `https://index.docker.io/v1/`.
fn host_of(key: &str) -> &str {
    let key = key.strip_prefix("https://").or_else(|| key.strip_prefix("http://")).unwrap_or(key);
    key.split('/').next().unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(image: &str, user: Option<&str>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = r#"{"auths": {
            "https://index.docker.io/v1/": {"auth": "aHViOnMzY3JldA=="},
            "registry.example:5000": {"auth": "dGVhbTphOmI/fg=="},
            "plain.example": {"username": "u", "password": "p"},
            "helper.example": {}
        }, "credsStore": "desktop"}"#;
        std::fs::write(file.path(), text).unwrap();
        let found = for_image(file.path(), image).unwrap();
        assert_eq!(found.and_then(|found| found.username).as_deref(), user);
    }

    #[test]
    fn selects_credentials_by_image_registry() {
        check("nginx:1", Some("hub"));
        check("library/nginx", Some("hub"));
        check("registry.example:5000/team/web:2", Some("team"));
        check("plain.example/web", Some("u"));
        check("other.example/web", None);
        check("localhost/web", None);
    }

    #[test]
    fn accepts_passwords_with_colons() {
        let auth = |text: &str| Auth {
            auth: Some(text.to_owned()),
            username: None,
            password: None,
            identity_token: None,
        };
        let read = auth("dGVhbTphOmI/fg==").into_credentials("r".to_owned()).unwrap();
        assert_eq!(read.password.as_deref(), Some("a:b?~"));
        assert!(auth("%%%").into_credentials("r".to_owned()).unwrap_err().contains("base64"));
    }

    #[test]
    fn names_invalid_docker_config_in_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "{").unwrap();
        assert!(for_image(file.path(), "web").unwrap_err().contains("as a Docker configuration"));
        assert!(check_config(file.path()).unwrap_err().contains("as a Docker configuration"));
        assert!(check_config(Path::new("/nope")).unwrap_err().contains("/nope"));
        std::fs::write(file.path(), "{}").unwrap();
        assert_eq!(check_config(file.path()), Ok(()));
    }
}
