//! The few parts of the ustar format that the driver needs to copy files into and out of containers.

use std::iter;

const BLOCK_BYTES: usize = 512;
/// Longest path in a header.
pub(super) const PATH_BYTES_MAX: usize = 100;

/// An entry for a symbolic link.
pub(super) fn link(path: &str, target: &str) -> Vec<u8> {
    header(path, "2", target)
}

/// An entry for an empty file.
pub(super) fn empty_file(path: &str) -> Vec<u8> {
    header(path, "0", "")
}

/// Completes an archive.
pub(super) fn finish(mut entries: Vec<u8>) -> Vec<u8> {
    entries.extend([0; 2 * BLOCK_BYTES]);
    entries
}

/// The content of an archive with one text file.
pub(super) fn text(archive: &[u8]) -> String {
    // Extended headers before the file, and the padding after it, end up in lines of their own.
    String::from_utf8_lossy(archive.get(BLOCK_BYTES..).unwrap_or_default()).replace('\0', "\n")
}

fn header(path: &str, kind: &str, target: &str) -> Vec<u8> {
    let header = |checksum: &str| {
        let owner = [("0000777", 8), ("0000000", 8), ("0000000", 8)];
        let size_and_time = [("00000000000", 12), ("00000000000", 12)];
        let rest = [(checksum, 8), (kind, 1), (target, PATH_BYTES_MAX), ("ustar", 6), ("00", 2)];
        let fields = iter::once((path, PATH_BYTES_MAX)).chain(owner).chain(size_and_time).chain(rest);
        let mut header: Vec<u8> =
            fields.flat_map(|(text, width)| text.bytes().chain(iter::repeat(0)).take(width)).collect();
        header.resize(BLOCK_BYTES, 0);
        header
    };
    let sum: u32 = header("        ").into_iter().map(u32::from).sum();
    header(&format!("{sum:06o}\0 "))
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
        let archive = finish(link("etc/app.conf", "/mnt/mesos/files/0"));
        tar.stdin.take().unwrap().write_all(&archive).unwrap();
        let output = tar.wait_with_output().unwrap();
        let listed = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && listed.contains("etc/app.conf -> /mnt/mesos/files/0"), "{listed}");
    }
}
