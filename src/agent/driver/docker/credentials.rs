//! Finds registry credentials in Docker configuration files: the app's secret in `pullConfig`, a file that the task has
//! fetched into its sandbox, and the agent's `--docker-config`. The login of the cluster comes last.
//!
//! The files are read for each pull, so that changes take effect immediately.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bollard::auth::DockerCredentials;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::credential_helper;
use crate::driver::task_dir::resolve_in_sandbox;
use platformd_base::env::text;
use platformd_core::domain::image::DEFAULT_REGISTRY;

/// Names of the default registry in configuration files.
const DEFAULT_REGISTRY_KEYS: [&str; 3] = ["index.docker.io", "docker.io", "registry-1.docker.io"];
/// The name under which `docker login` stores the credentials of the default registry.
const DEFAULT_REGISTRY_URL: &str = "https://index.docker.io/v1/";
/// What Marathon's `docker.tar.gz` contains.
const SANDBOX_CONFIG: &str = ".docker/config.json";
/// The format of Docker before 1.7, which has only the content of `auths`.
const SANDBOX_LEGACY_CONFIG: &str = ".dockercfg";
const CONFIG_BYTES_MAX: u64 = 1 << 20;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Config {
    auths: BTreeMap<String, Auth>,
    /// The helper for registries that `cred_helpers` does not list.
    creds_store: Option<String>,
    cred_helpers: BTreeMap<String, String>,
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

/// The files in which credentials are searched, in this order.
#[derive(Clone, Debug, Default)]
pub(super) struct CredentialFiles {
    pub(super) pull_secret: Option<PathBuf>,
    pub(super) sandbox: Option<PathBuf>,
    pub(super) docker_config: Option<PathBuf>,
    /// For the registry that is looked up.
    pub(super) of_cluster: Option<platformd_core::domain::RegistryLogin>,
}

/// The ways to log in to one registry, best first. Helpers have not run yet, since many return another token each time.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Credentials(Vec<Source>);

#[derive(Clone, PartialEq)]
enum Source {
    Stored(DockerCredentials),
    Helper {
        name: String,
        server: String,
    },
    /// A helper that a fetched file names. It would give the app the identity of the host.
    ForbiddenHelper(String),
}

/// What is sent to the registry.
#[derive(Default)]
pub(super) struct Login {
    pub(super) credentials: Option<DockerCredentials>,
    /// Why a helper gave no credentials. Not an error by itself, since the image may be public.
    pub(super) helper_error: Option<String>,
}

impl CredentialFiles {
    /// # Errors
    /// If a file is missing, unreadable or invalid.
    pub(super) fn read(&self, registry: &str) -> Result<Credentials, String> {
        let of_file = |file: &Option<PathBuf>| match file {
            Some(file) => read::<Config>(file)?.sources(registry),
            None => Ok(Vec::new()),
        };
        let fetched = self.sandbox.as_deref().map(read_fetched).transpose()?.unwrap_or_default();
        let fetched = fetched.sources(registry)?.into_iter().map(|source| match source {
            Source::Helper { name, .. } => Source::ForbiddenHelper(name),
            other => other,
        });
        let mut sources = of_file(&self.pull_secret)?;
        sources.extend(fetched);
        if !sources.iter().any(|source| matches!(source, Source::Stored(_))) {
            sources.extend(of_file(&self.docker_config)?);
            sources.extend(self.of_cluster.as_ref().map(|login| {
                let server = if registry == DEFAULT_REGISTRY { DEFAULT_REGISTRY_URL } else { registry };
                Source::Stored(DockerCredentials {
                    username: Some(login.username.clone()),
                    password: Some(String::from_utf8_lossy(login.password.as_bytes()).into_owned()),
                    serveraddress: Some(server.to_owned()),
                    ..DockerCredentials::default()
                })
            }));
        }
        Ok(Credentials(sources))
    }
}

impl Credentials {
    /// Runs helpers until one source has credentials.
    pub(super) async fn login(&self) -> Login {
        let mut login = Login::default();
        for source in &self.0 {
            let found = match source {
                Source::Stored(credentials) => Ok(Some(credentials.clone())),
                Source::Helper { name, server } => credential_helper::get(name, server).await,
                Source::ForbiddenHelper(name) => Err(format!(
                    "the fetched {SANDBOX_CONFIG} names the credential helper {name:?}, which only --docker-config \
                     and pullConfig may do"
                )),
            };
            match found {
                Ok(None) => {}
                Ok(credentials) => return Login { credentials, ..login },
                Err(error) => login.helper_error = Some(error),
            }
        }
        login
    }
}

/// Logs a warning for each helper that is not installed.
///
/// # Errors
/// If the file is unreadable or invalid.
pub fn check_config(file: &Path) -> Result<(), String> {
    let config: Config = read(file)?;
    let helpers = config.creds_store.iter().chain(config.cred_helpers.values());
    for error in
        helpers.filter(|name| !name.is_empty()).filter_map(|name| credential_helper::find(name).err())
    {
        tracing::warn!(error, file = %file.display(), "found no credential helper; pulls of private images will fail");
    }
    Ok(())
}

/// Follows no link that leads out of the sandbox, where the credentials of others are.
fn read_fetched(sandbox: &Path) -> Result<Config, String> {
    let find = |name: &str| match resolve_in_sandbox(sandbox, Path::new(name)) {
        Ok(file) => Ok(file.is_file().then_some(file)),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(format!("read the fetched {name}: {error}")),
    };
    if let Some(file) = find(SANDBOX_CONFIG)? {
        return read(&file);
    }
    let auths = find(SANDBOX_LEGACY_CONFIG)?.as_deref().map(read).transpose()?;
    Ok(Config { auths: auths.unwrap_or_default(), ..Config::default() })
}

/// The error does not quote the file, which contains passwords.
fn read<T: DeserializeOwned>(file: &Path) -> Result<T, String> {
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

impl Config {
    /// As in Docker's client, a helper takes precedence over an entry in `auths`.
    fn sources(self, registry: &str) -> Result<Vec<Source>, String> {
        let matches = |key: &str| {
            let host = host_of(key);
            host == registry || (registry == DEFAULT_REGISTRY && DEFAULT_REGISTRY_KEYS.contains(&host))
        };
        let own_helper = self.cred_helpers.into_iter().find(|(key, _)| matches(key)).map(|(_, name)| name);
        let server = if registry == DEFAULT_REGISTRY { DEFAULT_REGISTRY_URL } else { registry };
        let helper = own_helper.or(self.creds_store).filter(|name| !name.is_empty());
        let mut sources =
            Vec::from_iter(helper.map(|name| Source::Helper { name, server: server.to_owned() }));
        for (key, auth) in self.auths.into_iter().filter(|(key, _)| matches(key)) {
            sources.extend(auth.into_credentials(key)?.map(Source::Stored));
        }
        Ok(sources)
    }
}

impl Auth {
    /// `None` for the empty entry that `docker login` writes if a helper stores the secret.
    fn into_credentials(self, registry: String) -> Result<Option<DockerCredentials>, String> {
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
        Ok((username.is_some() || self.identity_token.is_some()).then(|| DockerCredentials {
            username,
            password,
            identitytoken: self.identity_token,
            serveraddress: Some(registry),
            ..DockerCredentials::default()
        }))
    }
}

/// Keys may be URLs like `https://index.docker.io/v1/`.
fn host_of(key: &str) -> &str {
    let key = key.strip_prefix("https://").or_else(|| key.strip_prefix("http://")).unwrap_or(key);
    key.split('/').next().unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir, write};

    use super::*;
    use platformd_core::domain::ImageName;

    fn describe(files: &CredentialFiles, image: &str) -> Vec<String> {
        let sources = files.read(ImageName::parse(image).unwrap().registry()).unwrap().0;
        let describe = |source| match source {
            Source::Stored(it) => format!("{}:{}", it.username.unwrap(), it.password.unwrap()),
            Source::Helper { name, server } => format!("{name} for {server}"),
            Source::ForbiddenHelper(name) => format!("not {name}"),
        };
        sources.into_iter().map(describe).collect()
    }

    fn agent_config(dir: &Path, text: &str) -> CredentialFiles {
        write(dir.join("config"), text).unwrap();
        CredentialFiles { docker_config: Some(dir.join("config")), ..CredentialFiles::default() }
    }

    #[test]
    fn selects_credentials_by_image_registry() {
        let dir = tempfile::tempdir().unwrap();
        let text = r#"{"auths": {
            "https://index.docker.io/v1/": {"auth": "aHViOnMzY3JldA=="},
            "registry.example:5000": {"auth": "dGVhbTphOmI/fg=="},
            "plain.example": {"username": "u", "password": "p"},
            "empty.example": {}
        }}"#;
        let files = agent_config(dir.path(), text);
        assert_eq!(describe(&files, "nginx:1"), ["hub:s3cret"]);
        assert_eq!(describe(&files, "library/nginx"), ["hub:s3cret"]);
        assert_eq!(describe(&files, "registry.example:5000/team/web:2"), ["team:a:b?~"]);
        assert_eq!(describe(&files, "plain.example/web"), ["u:p"]);
        for image in ["other.example/web", "localhost/web", "empty.example/web"] {
            assert!(describe(&files, image).is_empty(), "{image}");
        }
    }

    #[test]
    fn prefers_helper_of_registry_to_store_and_to_stored_password() {
        let dir = tempfile::tempdir().unwrap();
        let text = r#"{"auths": {"a.example": {"username": "u", "password": "p"}, "b.example": {}},
            "credsStore": "pass", "credHelpers": {"a.example": "ecr-login", "c.example": ""}}"#;
        let files = agent_config(dir.path(), text);
        assert_eq!(describe(&files, "a.example/web"), ["ecr-login for a.example", "u:p"]);
        assert_eq!(describe(&files, "b.example/web"), ["pass for b.example"]);
        assert_eq!(describe(&files, "nginx"), ["pass for https://index.docker.io/v1/"]);
        assert!(describe(&files, "c.example/web").is_empty());
    }

    #[test]
    fn reads_fetched_files_without_their_helpers_and_links() {
        let (dir, sandbox) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let entry = |user: &str| format!(r#"{{"a.example": {{"username": "{user}", "password": "p"}}}}"#);
        let files = agent_config(dir.path(), &format!(r#"{{"auths": {}}}"#, entry("agent")));
        let files = CredentialFiles { sandbox: Some(sandbox.path().to_owned()), ..files };
        assert_eq!(describe(&files, "a.example/web"), ["agent:p"]);
        write(sandbox.path().join(SANDBOX_LEGACY_CONFIG), entry("legacy")).unwrap();
        assert_eq!(describe(&files, "a.example/web"), ["legacy:p"]);
        create_dir(sandbox.path().join(".docker")).unwrap();
        let config = sandbox.path().join(SANDBOX_CONFIG);
        write(&config, format!(r#"{{"auths": {}, "credsStore": "pass"}}"#, entry("app"))).unwrap();
        assert_eq!(describe(&files, "a.example/web"), ["not pass", "app:p"]);
        std::fs::remove_file(&config).unwrap();
        std::os::unix::fs::symlink(dir.path().join("config"), &config).unwrap();
        assert!(files.read("a.example").err().unwrap().contains("leads out of the sandbox"));
    }

    #[test]
    fn names_invalid_docker_config_in_error_without_its_content() {
        let dir = tempfile::tempdir().unwrap();
        for text in ["{", r#"{"auths": {"a.example": "s3cret"}}"#] {
            let error = agent_config(dir.path(), text).read("a.example").err().unwrap();
            assert!(error.contains("as a Docker configuration") && !error.contains("s3cret"), "{error}");
            assert_eq!(check_config(&dir.path().join("config")), Err(error));
        }
        let files = agent_config(dir.path(), r#"{"auths": {"a.example": {"auth": "%%%"}}}"#);
        assert!(files.read("a.example").err().unwrap().contains("base64"));
        assert_eq!(check_config(&dir.path().join("config")), Ok(()));
        assert!(check_config(Path::new("/nope")).unwrap_err().contains("/nope"));
    }
}
