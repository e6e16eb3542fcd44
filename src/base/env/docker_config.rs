//! Reads logins to registries from Docker's `config.json`, for agents and the command line.

pub mod helper;

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::text;

const HUB: &str = "docker.io";
/// Names of Docker Hub in configuration files.
const HUB_KEYS: [&str; 3] = ["index.docker.io", HUB, "registry-1.docker.io"];
const CONFIG_BYTES_MAX: u64 = 1 << 20;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DockerConfig {
    auths: BTreeMap<String, Auth>,
    /// The helper for registries that `cred_helpers` does not list.
    creds_store: Option<String>,
    cred_helpers: BTreeMap<String, String>,
}

#[derive(Clone, Deserialize)]
struct Auth {
    /// `user:password` in base64.
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    identitytoken: Option<String>,
}

/// It has no `Debug`, which would show the password.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct DockerLogin {
    pub server: String,
    pub username: Option<String>,
    pub password: Option<String>,
    pub identity_token: Option<String>,
}

/// The name under which `docker login` stores the login to a registry.
pub fn server_name(registry: &str) -> &str {
    if registry == HUB { "https://index.docker.io/v1/" } else { registry }
}

impl DockerConfig {
    /// # Errors
    /// If the file is unreadable or invalid. The error does not quote it, since it contains passwords.
    pub fn read(file: &Path) -> Result<Self, String> {
        read_json(file)
    }

    /// Reads the format of Docker before 1.7, which has only the content of `auths`.
    pub fn read_legacy(file: &Path) -> Result<Self, String> {
        Ok(Self { auths: read_json(file)?, ..Self::default() })
    }

    pub fn helpers(&self) -> impl Iterator<Item = &String> {
        self.creds_store.iter().chain(self.cred_helpers.values()).filter(|name| !name.is_empty())
    }

    /// As in Docker's client, its login takes precedence over a stored one.
    pub fn helper(&self, registry: &str) -> Option<&String> {
        let own = entries(&self.cred_helpers, registry).first().map(|(_, name)| *name);
        own.or(self.creds_store.as_ref()).filter(|name| !name.is_empty())
    }

    pub fn stored_login(&self, registry: &str) -> Result<Option<DockerLogin>, String> {
        let mut entries = entries(&self.auths, registry).into_iter();
        entries.find_map(|(key, auth)| auth.clone().into_login(key).transpose()).transpose()
    }
}

fn read_json<T: DeserializeOwned>(file: &Path) -> Result<T, String> {
    let invalid = |why: String| format!("read {} as a Docker configuration: {why}", file.display());
    let text = text::read(file, CONFIG_BYTES_MAX).map_err(|error| invalid(error.to_string()))?;
    serde_json::from_str(&text).map_err(|error| {
        invalid(if error.is_data() {
            format!("unexpected value at line {} column {}", error.line(), error.column())
        } else {
            format!("invalid JSON: {}", text::json_error(&text, &error))
        })
    })
}

/// The entries for a registry. Of Docker Hub's names, the one that `docker login` keeps up to date comes first.
fn entries<'a, T>(all: &'a BTreeMap<String, T>, registry: &str) -> Vec<(&'a String, &'a T)> {
    let hosts: &[&str] = if registry == HUB { &HUB_KEYS } else { &[registry] };
    hosts.iter().flat_map(|host| all.iter().filter(move |(key, _)| host_of(key) == *host)).collect()
}

/// Keys may be URLs like `https://index.docker.io/v1/`.
fn host_of(key: &str) -> &str {
    let key = key.strip_prefix("https://").or_else(|| key.strip_prefix("http://")).unwrap_or(key);
    key.split('/').next().unwrap_or(key)
}

impl Auth {
    /// `None` for the empty entry that `docker login` writes if a helper stores the secret.
    fn into_login(mut self, server: &str) -> Result<Option<DockerLogin>, String> {
        if let Some(auth) = self.auth.as_deref().filter(|auth| !auth.is_empty()) {
            let text = BASE64_STANDARD.decode(auth.trim()).ok().and_then(|it| String::from_utf8(it).ok());
            let (user, password) = text.as_deref().and_then(|it| it.split_once(':')).ok_or_else(|| {
                format!("read the credentials of {server}: 'auth' must be user:password in base64")
            })?;
            self.username = Some(user.to_owned());
            self.password = Some(password.trim_end_matches('\0').to_owned());
        }
        let Self { username, password, identitytoken, .. } = self;
        let identity_token = identitytoken.filter(|token| !token.is_empty());
        let is_login = username.is_some() || identity_token.is_some();
        Ok(is_login.then(|| DockerLogin { server: server.to_owned(), username, password, identity_token }))
    }
}
