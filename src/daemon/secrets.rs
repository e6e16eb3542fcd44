//! Loads the secret and credential files named in settings.

use std::path::Path;
use std::sync::Arc;

use crate::api::{AuditLog, Credentials};
use crate::cli::output::print_note;
use crate::cli::{ExitError, disk_advice, exit_code};
use crate::transport::{ClusterSecret, SecretError, Security};

/// Refuses a secret that consists of comments. A master that has run before keeps its keys, however weak they are.
pub(super) fn check_for_new_master(file: Option<&Path>, data_dir: &Path) -> Result<(), ExitError> {
    let Some(path) = file.filter(|_| !crate::raft::has_identity(data_dir)) else { return Ok(()) };
    if !ClusterSecret::load(path).is_ok_and(|secret| secret.has_only_comments()) {
        return Ok(());
    }
    let problem =
        "the file has nothing but comments; replace them by the output of 'platformd secret create'";
    Err(invalid_secret(path, &SecretError::Invalid(problem)))
}

pub(super) fn for_master(file: Option<&Path>) -> Result<Security, ExitError> {
    let Some(path) = file else { return Ok(Security::off()) };
    let secret = ClusterSecret::load(path).map_err(|error| invalid_secret(path, &error))?;
    warn("--cluster-secret-file", path, &secret.warnings());
    Security::for_master(&secret).map_err(|error| invalid_secret(path, &error))
}

pub(super) fn for_agent(file: Option<&Path>) -> Result<Security, ExitError> {
    let Some(path) = file else { return Ok(Security::off()) };
    Security::load_for_agent(path).map_err(|error| invalid_secret(path, &error))
}

pub(super) fn credentials(file: Option<&Path>) -> Result<Option<Arc<Credentials>>, ExitError> {
    let Some(path) = file else { return Ok(None) };
    let credentials = Credentials::load(path)
        .map_err(|error| ExitError::invalid_file("--http-credentials", path, &error))?;
    warn("--http-credentials", path, credentials.warnings());
    Ok(Some(Arc::new(credentials)))
}

pub(super) fn audit_log(file: Option<&Path>) -> Result<Option<Arc<AuditLog>>, ExitError> {
    let Some(path) = file else { return Ok(None) };
    let log = AuditLog::open(path).map_err(|error| {
        let text = format!("cannot open --audit-log {}: {error}; {}", path.display(), disk_advice(&error));
        ExitError::new(exit_code::USAGE, text)
    })?;
    Ok(Some(Arc::new(log)))
}

/// Servers have a log. Other commands write to the standard error.
fn warn(flag: &str, path: &Path, warnings: &[String]) {
    for warning in warnings {
        if tracing::dispatcher::has_been_set() {
            tracing::warn!(flag, file = %path.display(), "{warning}");
        } else {
            print_note(&format!("{flag} {}: {warning}", path.display()));
        }
    }
}

fn invalid_secret(path: &Path, error: &SecretError) -> ExitError {
    ExitError::invalid_file("--cluster-secret-file", path, error)
}
