//! `deploy --with-registry-auth`: reads the caller's logins to registries, as Docker stores them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::client::json::Json;
use crate::compose::convert::Converted;
use crate::documents::{invalid, print_warnings};
use crate::{ExitError, exit_code};
use platformd_base::env::docker_config::helper::{self, HelperError};
use platformd_base::env::docker_config::{DockerConfig, DockerLogin, server_name};
use platformd_core::domain::ImageName;
use platformd_core::domain::stored_image::CLUSTER_REGISTRY;

/// A helper may ask for the password of a key ring.
const HELPER_TIMEOUT: Duration = Duration::from_secs(60);

/// For each registry of the project to which the caller is logged in, a configuration with only that login.
pub(super) async fn read(converted: &Converted) -> Result<BTreeMap<String, Vec<u8>>, ExitError> {
    let of_user = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".docker"));
    let path = std::env::var_os("DOCKER_CONFIG")
        .map(PathBuf::from)
        .or_else(of_user)
        .unwrap_or_default()
        .join("config.json");
    let images =
        converted.services.iter().filter_map(|service| ImageName::parse(service.spec.as_ref()?.image()?));
    let registries: BTreeSet<&str> =
        images.map(|image| image.registry()).filter(|it| *it != CLUSTER_REGISTRY).collect();
    let mut logins = BTreeMap::new();
    if registries.is_empty() {
        return Ok(logins);
    }
    let config = DockerConfig::read(&path).map_err(unreadable)?;
    for registry in &registries {
        if let Some(login) = find(&config, registry).await? {
            logins.insert((*registry).to_owned(), encode(registry, login).into_bytes());
        }
    }
    if logins.is_empty() {
        let text = format!("has no login to {}; run 'docker login'", Vec::from_iter(registries).join(" or "));
        return Err(invalid(&path.display().to_string(), &text));
    }
    Ok(logins)
}

fn unreadable(error: String) -> ExitError {
    ExitError::new(exit_code::USAGE, format!("cannot {error}; run 'docker login'"))
}

async fn find(config: &DockerConfig, registry: &str) -> Result<Option<DockerLogin>, ExitError> {
    if let Some(name) = config.helper(registry) {
        match helper::get(name, server_name(registry), HELPER_TIMEOUT).await {
            Ok(None) => {}
            Ok(login) => return Ok(login),
            // The images of this registry may be public.
            Err(HelperError::Failed(error)) => print_warnings(&[format!("{registry}: {error}")])?,
            Err(HelperError::Unavailable(error)) => {
                return Err(ExitError::new(
                    exit_code::FAILED,
                    format!("{error}; check that 'docker pull' works"),
                ));
            }
        }
    }
    config.stored_login(registry).map_err(unreadable)
}

/// The text must stay the same in every release, since a changed secret restarts its services.
fn encode(registry: &str, login: DockerLogin) -> String {
    let password = login.password.unwrap_or_default();
    let auth = login.username.map(|user| ("auth", STANDARD.encode(format!("{user}:{password}"))));
    let token = login.identity_token.map(|token| ("identitytoken", token));
    let fields: BTreeMap<_, _> = auth.into_iter().chain(token).collect();
    Json::field("auths", Json::field(server_name(registry), fields)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stores_each_form_of_a_login_as_earlier_releases_did() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let password = r#"{"auth":"YTpi"}"#;
        let token = r#"{"auth":"YTo=","identitytoken":"t"}"#;
        for (auths, expected) in [
            (r#""docker.io": {"auth": "YTpi"}"#, password),
            (r#""index.docker.io": {"username": "a", "password": "b"}"#, password),
            (r#""docker.io": {"auth": "eDp5"}, "https://index.docker.io/v1/": {"auth": "YTpi"}"#, password),
            (r#""index.docker.io": {"identitytoken": "t", "auth": "YTo="}"#, token),
        ] {
            std::fs::write(&file, format!(r#"{{"auths": {{{auths}}}}}"#)).unwrap();
            let login = find(&DockerConfig::read(file.path()).unwrap(), "docker.io").await.unwrap().unwrap();
            let expected = format!(r#"{{"auths":{{"https://index.docker.io/v1/":{expected}}}}}"#);
            assert_eq!(encode("docker.io", login), expected);
        }
    }
}
