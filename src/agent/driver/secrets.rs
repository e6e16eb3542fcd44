//! Gives a task its secrets: the values that the leader has sent, or else files in `--secrets-dir`.
//!
//! Errors never contain a value.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown,
};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::image_store::PULL_CONFIG;
use super::task_dir::create_task_dir;
use platformd_base::env::text;
use platformd_core::domain::{TaskLaunch, VolumeSource, secret_name};

/// Subdirectory of a task's directory, for secret files. They are outside the sandbox because the API exposes the
/// sandbox.
pub(super) const SECRETS: &str = "secrets";

/// Largest value of an environment variable.
const VARIABLE_BYTES_MAX: usize = 128 * 1024 - 1;

/// Without a `fileMode`, every user of a container can read a secret file, but on the host only the owner of its directory can open it.
const FILE_MODE: u32 = 0o444;

/// The part of a Docker configuration that a secret of the cluster may provide. A credential helper would give the app
/// the identity of the host.
#[derive(Serialize, Deserialize)]
struct StoredCredentials {
    auths: serde_json::Map<String, serde_json::Value>,
}

/// Moves the secrets of variables into the environment, and replaces the secret for pulls by the path of its file.
pub(super) fn resolve(dir: Option<&PathBuf>, launch: &mut TaskLaunch, task_dir: &Path) -> Result<(), String> {
    if let Some(source) = launch.container.as_ref().and_then(|container| container.pull_secret.as_ref()) {
        let path = match launch.secret_value(source)? {
            Some(value) => write_pull_config(source, value, task_dir)?,
            None => secret_path(dir, source)?,
        };
        if let Some(container) = &mut launch.container {
            container.pull_secret = Some(path.display().to_string());
        }
    }
    for (variable, source) in std::mem::take(&mut launch.secrets) {
        let value = match launch.secret_value(&source)? {
            Some(value) => as_variable(&source, value)?,
            None => read_secret(dir, &source)?,
        };
        launch.env.insert(variable, value);
    }
    Ok(())
}

fn write_pull_config(source: &str, value: &[u8], task_dir: &Path) -> Result<PathBuf, String> {
    let credentials =
        text::clean(value).ok().and_then(|text| serde_json::from_str::<StoredCredentials>(&text).ok());
    let Some(bytes) = credentials.and_then(|credentials| serde_json::to_vec(&credentials).ok()) else {
        return Err(format!(
            "secret {} is not a Docker configuration with \"auths\"; set it to the file that 'docker login' writes \
             without a credential helper",
            secret_name(source)
        ));
    };
    let path = task_dir.join(PULL_CONFIG);
    let written = create_task_dir(task_dir).and_then(|_| create(&path, 0o600)?.write_all(&bytes));
    written.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    Ok(path)
}

fn as_variable(source: &str, value: &[u8]) -> Result<String, String> {
    let text = std::str::from_utf8(value).ok().filter(|text| !text.contains('\0'));
    text.map(str::to_owned).ok_or_else(|| {
        let name = secret_name(source);
        format!("secret {name} cannot be an environment variable: it is not UTF-8 or contains NUL; use it as a file")
    })
}

/// Path of the file of a secret. In Marathon, `source` may begin with a slash.
fn secret_path(dir: Option<&PathBuf>, source: &str) -> Result<PathBuf, String> {
    let missing = || {
        let name = secret_name(source);
        format!(
            "the cluster has no secret {name}, and this agent no --secrets-dir; run 'platformd secret set {name}'"
        )
    };
    Ok(dir.ok_or_else(missing)?.join(source.trim_start_matches('/')))
}

fn read_secret(dir: Option<&PathBuf>, source: &str) -> Result<String, String> {
    let path = secret_path(dir, source)?;
    let text = fs::read_to_string(&path)
        .map_err(|error| format!("cannot read secret {}: {error}", path.display()))?;
    // Editors and `echo` end files with a newline.
    let value = text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(&text);
    if value.len() > VARIABLE_BYTES_MAX || value.contains('\0') {
        return Err(format!(
            "secret {} cannot be an environment variable: it is larger than {VARIABLE_BYTES_MAX} bytes or contains NUL",
            path.display()
        ));
    }
    Ok(value.to_owned())
}

/// Writes the file of the volume at position `at`, and returns its path.
pub(super) fn provide_file(
    dir: Option<&PathBuf>,
    launch: &TaskLaunch,
    source: &str,
    task_dir: &Path,
    at: usize,
) -> Result<io::Result<PathBuf>, String> {
    let mut content: Box<dyn io::Read + '_> = match launch.secret_value(source)? {
        Some(value) => Box::new(value),
        None => match fs::File::open(secret_path(dir, source)?) {
            Ok(file) => Box::new(file),
            Err(error) => return Ok(Err(error)),
        },
    };
    let mut write = || {
        let dir = task_dir.join(SECRETS);
        fs::create_dir_all(task_dir)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let path = dir.join(at.to_string());
        let mode = launch.agent_volumes.get(at).and_then(|volume| volume.file_mode);
        io::copy(&mut content, &mut create(&path, mode.unwrap_or(FILE_MODE))?)?;
        Ok(path)
    };
    Ok(write())
}

/// Gives the secret files of a running task the values in `launch`.
pub(super) fn replace_files(launch: &TaskLaunch, task_dir: &Path) -> io::Result<()> {
    let dir = task_dir.join(SECRETS);
    for (at, volume) in launch.agent_volumes.iter().enumerate() {
        let VolumeSource::Secret(source) = &volume.source else { continue };
        let Some(value) = launch.secret_value(source).map_err(io::Error::other)? else { continue };
        let (path, mode) = (dir.join(at.to_string()), volume.file_mode.unwrap_or(FILE_MODE));
        if launch.container.is_some() {
            overwrite(&path, value, mode)?;
        } else {
            // The directory may belong to the task's user, so nothing in it is opened.
            let (new, owner) = (path.with_extension("new"), dir.metadata()?);
            let mut file = create(&new, mode)?;
            file.write_all(value)?;
            fchown(&file, Some(owner.uid()), None)?;
            fs::rename(new, path)?;
        }
    }
    Ok(())
}

/// Keeps the inode, which is mounted into a container.
fn overwrite(path: &Path, value: &[u8], mode: u32) -> io::Result<()> {
    if fs::read(path)? == value {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode | 0o200))?;
    let mut file = OpenOptions::new().write(true).open(path)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(value)?;
    file.set_len(value.len() as u64)
}

/// Replaces what an earlier attempt has left, and follows no link.
fn create(path: &Path, mode: u32) -> io::Result<fs::File> {
    let _may_not_exist = fs::remove_file(path);
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    // The agent's umask may have removed the access of other users.
    file.set_permissions(Permissions::from_mode(mode))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_secret_without_final_newline() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("shop")).unwrap();
        fs::write(dir.path().join("shop/db"), "pass word\n").unwrap();
        let root = dir.path().to_owned();
        assert_eq!(read_secret(Some(&root), "shop/db").unwrap(), "pass word");
        assert!(read_secret(Some(&root), "other").unwrap_err().contains("cannot read secret"));
        assert!(read_secret(None, "shop/db").unwrap_err().contains("--secrets-dir"));
    }

    #[test]
    fn drops_credential_helpers_from_secret_of_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let config = br#"{"auths":{"r":{"auth":"YTpi"}},"credsStore":"x","credHelpers":{"r":"y"}}"#;
        let path = write_pull_config("pull", config, dir.path()).unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), r#"{"auths":{"r":{"auth":"YTpi"}}}"#);
        let error = write_pull_config("pull", b"hunter2", dir.path()).unwrap_err();
        assert!(error.contains("secret /pull is not") && !error.contains("hunter2"), "{error}");
    }
}
