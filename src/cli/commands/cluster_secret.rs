//! `platformd secret create` and `platformd secret agent`

use std::path::Path;

use crate::output::{print, print_note};
use crate::{ExitError, exit_code};
use platformd_base::transport::{ClusterSecret, SecretError};

pub(crate) fn create() -> Result<(), ExitError> {
    let secret = ClusterSecret::generate();
    let secret = secret.map_err(|error| ExitError::new(exit_code::FAILED, format!("secret {error}")))?;
    print(&format!("{secret}\n"))
}

/// Prints the agent secret for the cluster secret in `path`.
pub(crate) fn agent(path: &Path) -> Result<(), ExitError> {
    let invalid = |error: SecretError| ExitError::invalid_file("--cluster-secret-file", path, &error);
    let secret = ClusterSecret::load(path).map_err(invalid)?;
    for warning in secret.warnings() {
        print_note(&format!("--cluster-secret-file {}: {warning}", path.display()));
    }
    print(&secret.agent_secret().map_err(invalid)?)
}
