//! `deploy --with-registry-auth`: reads the caller's logins to registries, as Docker stores them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::client::json::Json;
use crate::compose::convert::Converted;
use crate::documents::invalid;
use crate::{ExitError, exit_code};
use platformd_base::env::text;
use platformd_core::domain::ImageName;
use platformd_core::domain::image::DEFAULT_REGISTRY;
use platformd_core::domain::stored_image::CLUSTER_REGISTRY;

const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// A helper may ask for the password of a key ring.
const HELPER_TIMEOUT: Duration = Duration::from_secs(60);

/// The name under which Docker stores the login to its own registry.
const DEFAULT_SERVER: &str = "https://index.docker.io/v1/";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DockerConfig {
    auths: BTreeMap<String, Login>,
    cred_helpers: BTreeMap<String, String>,
    creds_store: Option<String>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
struct Login {
    #[serde(skip_serializing_if = "String::is_empty")]
    auth: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    identitytoken: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HelperLogin {
    username: String,
    secret: String,
}

/// For each registry of the project to which the caller is logged in, a configuration with only that login.
pub(super) async fn read(converted: &Converted) -> Result<BTreeMap<String, Vec<u8>>, ExitError> {
    let of_user = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".docker"));
    let path = std::env::var_os("DOCKER_CONFIG")
        .map(PathBuf::from)
        .or_else(of_user)
        .unwrap_or_default()
        .join("config.json");
    let unreadable = |error| invalid(&path.display().to_string(), &format!("{error}; run 'docker login'"));
    let config: DockerConfig =
        Json::parse(text::read(&path, CONFIG_BYTES_MAX).map_err(unreadable)?.as_bytes()).decode_or_default();
    let images =
        converted.services.iter().filter_map(|service| ImageName::parse(service.spec.as_ref()?.image()?));
    let registries: BTreeSet<&str> =
        images.map(|image| image.registry()).filter(|it| *it != CLUSTER_REGISTRY).collect();
    let mut logins = BTreeMap::new();
    for registry in &registries {
        let server = if *registry == DEFAULT_REGISTRY { DEFAULT_SERVER } else { registry };
        let stored =
            config.auths.iter().find(|(name, _)| host(name) == host(server)).map(|(_, login)| login.clone());
        let login = match config.cred_helpers.get(server).or(config.creds_store.as_ref()) {
            Some(helper) => ask_helper(helper, server).await?.or(stored),
            None => stored,
        };
        if let Some(login) = login.filter(|it| !it.auth.is_empty() || !it.identitytoken.is_empty()) {
            let config = Json::field("auths", BTreeMap::from([(server, login)]));
            logins.insert((*registry).to_owned(), config.to_string().into_bytes());
        }
    }
    if logins.is_empty() && !registries.is_empty() {
        let text = format!("has no login to {}; run 'docker login'", Vec::from_iter(registries).join(" or "));
        return Err(invalid(&path.display().to_string(), &text));
    }
    Ok(logins)
}

fn host(server: &str) -> &str {
    server.split_once("://").map_or(server, |(_, rest)| rest).split('/').next().unwrap_or_default()
}

/// `None` if the helper has no login to this server.
async fn ask_helper(helper: &str, server: &str) -> Result<Option<Login>, ExitError> {
    let program = format!("docker-credential-{helper}");
    let run = async {
        let mut command = tokio::process::Command::new(&program);
        let mut child =
            command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        if let Some(mut input) = child.stdin.take() {
            input.write_all(server.as_bytes()).await?;
        }
        child.wait_with_output().await
    };
    let output =
        timeout(HELPER_TIMEOUT, run).await.unwrap_or_else(|late| Err(late.into())).map_err(|error| {
            ExitError::new(
                exit_code::FAILED,
                format!("cannot run {program}: {error}; check that 'docker pull' works"),
            )
        })?;
    let HelperLogin { username, secret } = Json::parse(&output.stdout).decode_or_default();
    Ok((output.status.success() && !secret.is_empty()).then(|| match username.as_str() {
        "<token>" => Login { identitytoken: secret, ..Login::default() },
        _ => Login { auth: STANDARD.encode(format!("{username}:{secret}")), ..Login::default() },
    }))
}
