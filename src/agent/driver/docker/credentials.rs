//! Finds registry credentials in Docker configuration files: the app's secret in `pullConfig`, a file that the task has
//! fetched into its sandbox, and the agent's `--docker-config`. The login of the cluster comes last.
//!
//! The files are read for each pull, so that changes take effect immediately.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::auth::DockerCredentials;

use crate::driver::task_dir::resolve_in_sandbox;
use platformd_base::env::docker_config::{DockerConfig, DockerLogin, helper, server_name};

/// Helpers of cloud providers send requests of their own.
const HELPER_TIMEOUT: Duration = Duration::from_secs(30);
/// What Marathon's `docker.tar.gz` contains.
const SANDBOX_CONFIG: &str = ".docker/config.json";
const SANDBOX_LEGACY_CONFIG: &str = ".dockercfg";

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
    Stored(DockerLogin),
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
            Some(file) => sources(&DockerConfig::read(file)?, registry),
            None => Ok(Vec::new()),
        };
        let fetched = self.sandbox.as_deref().map(read_fetched).transpose()?.unwrap_or_default();
        let fetched = sources(&fetched, registry)?.into_iter().map(|source| match source {
            Source::Helper { name, .. } => Source::ForbiddenHelper(name),
            other => other,
        });
        let mut sources = of_file(&self.pull_secret)?;
        sources.extend(fetched);
        if !sources.iter().any(|source| matches!(source, Source::Stored(_))) {
            sources.extend(of_file(&self.docker_config)?);
            sources.extend(self.of_cluster.as_ref().map(|login| {
                Source::Stored(DockerLogin {
                    username: Some(login.username.clone()),
                    password: Some(String::from_utf8_lossy(login.password.as_bytes()).into_owned()),
                    server: server_name(registry).to_owned(),
                    identity_token: None,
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
                Source::Helper { name, server } => {
                    helper::get(name, server, HELPER_TIMEOUT).await.map_err(|error| error.to_string())
                }
                Source::ForbiddenHelper(name) => Err(format!(
                    "the fetched {SANDBOX_CONFIG} names the credential helper {name:?}, which only --docker-config \
                     and pullConfig may do"
                )),
            };
            match found {
                Ok(None) => {}
                Ok(Some(DockerLogin { server, username, password, identity_token })) => {
                    let credentials = DockerCredentials {
                        username,
                        password,
                        identitytoken: identity_token,
                        serveraddress: Some(server),
                        ..DockerCredentials::default()
                    };
                    return Login { credentials: Some(credentials), ..login };
                }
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
    for error in DockerConfig::read(file)?.helpers().filter_map(|name| helper::find(name).err()) {
        tracing::warn!(error, file = %file.display(), "found no credential helper; pulls of private images will fail");
    }
    Ok(())
}

/// Follows no link that leads out of the sandbox, where the credentials of others are.
fn read_fetched(sandbox: &Path) -> Result<DockerConfig, String> {
    let find = |name: &str| match resolve_in_sandbox(sandbox, Path::new(name)) {
        Ok(file) => Ok(file.is_file().then_some(file)),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(format!("read the fetched {name}: {error}")),
    };
    if let Some(file) = find(SANDBOX_CONFIG)? {
        return DockerConfig::read(&file);
    }
    Ok(find(SANDBOX_LEGACY_CONFIG)?
        .as_deref()
        .map(DockerConfig::read_legacy)
        .transpose()?
        .unwrap_or_default())
}

fn sources(config: &DockerConfig, registry: &str) -> Result<Vec<Source>, String> {
    let server = server_name(registry).to_owned();
    let helper = config.helper(registry).map(|name| Source::Helper { name: name.clone(), server });
    Ok(helper.into_iter().chain(config.stored_login(registry)?.map(Source::Stored)).collect())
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
