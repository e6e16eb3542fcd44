//! Starts a created container, after adding symlinks for the key-value store's files that have absolute paths.
//!
//! The symlinks point into a mounted directory, because a bind-mounted file cannot be replaced while the container
//! runs.

use std::iter;

use super::engine::{CallError, Engine};
use crate::agent::driver::DriverError;
use crate::agent::driver::volumes::{KEY_FILES_INSIDE, key_files};
use crate::domain::TaskLaunch;

const BLOCK_BYTES: usize = 512;

pub(super) async fn link_files_and_start(
    engine: &Engine,
    id: &str,
    launch: &TaskLaunch,
) -> Result<(), CallError> {
    let files = key_files(&launch.agent_volumes).filter(|(_, path)| path.starts_with('/'));
    let mut archive: Vec<u8> = files
        .flat_map(|(at, path)| tar_link(path.trim_start_matches('/'), &format!("{KEY_FILES_INSIDE}/{at}")))
        .collect();
    if !archive.is_empty() {
        archive.extend([0; 2 * BLOCK_BYTES]);
        engine.unpack(id, archive).await.map_err(|error| match error {
            CallError::Refused(reason) => CallError::Refused(format!(
                "cannot create the files of keys: {reason}; use a relative containerPath, which is in $MESOS_SANDBOX"
            )),
            error => error,
        })?;
    }
    engine.start(id).await
}

/// A symbolic link in the ustar format. Both paths have at most 100 bytes.
fn tar_link(path: &str, target: &str) -> Vec<u8> {
    let header = |checksum: &str| {
        let owner = [("0000777", 8), ("0000000", 8), ("0000000", 8)];
        let size_and_time = [("00000000000", 12), ("00000000000", 12)];
        let rest = [(checksum, 8), ("2", 1), (target, 100), ("ustar", 6), ("00", 2)];
        let fields = iter::once((path, 100)).chain(owner).chain(size_and_time).chain(rest);
        let mut header: Vec<u8> =
            fields.flat_map(|(text, width)| text.bytes().chain(iter::repeat(0)).take(width)).collect();
        header.resize(BLOCK_BYTES, 0);
        header
    };
    let sum: u32 = header("        ").into_iter().map(u32::from).sum();
    header(&format!("{sum:06o}\0 "))
}

/// Only the error text distinguishes permanent failures from temporary ones.
pub(super) fn start_error(reason: &str, image: &str) -> DriverError {
    let is_permanent =
        ["executable file not found", "no such file or directory", "permission denied", "exec format error"]
            .iter()
            .any(|text| reason.to_lowercase().contains(text));
    if is_permanent {
        DriverError::Refused(format!("cannot run the command in image '{image}': {reason}"))
    } else {
        DriverError::Failed(format!("cannot start a container from image '{image}': {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn tar_reads_links() {
        let mut tar =
            Command::new("tar").arg("-tv").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut archive = tar_link("etc/app.conf", "/mnt/mesos/files/0");
        archive.extend([0; 2 * BLOCK_BYTES]);
        tar.stdin.take().unwrap().write_all(&archive).unwrap();
        let output = tar.wait_with_output().unwrap();
        let listed = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && listed.contains("etc/app.conf -> /mnt/mesos/files/0"), "{listed}");
    }
}
