//! The small archives with which the driver copies files into and out of containers.

use std::io::{self, Read as _};
use std::path::PathBuf;

use tar::{Archive, Builder, EntryType, Header};

/// Symbolic links, each given by its path and its target.
pub(super) fn of_links(links: &[(&str, String)]) -> io::Result<Vec<u8>> {
    let mut archive = Builder::new(Vec::new());
    for (path, target) in links {
        archive.append_link(&mut header(EntryType::Symlink), path, target)?;
    }
    archive.into_inner()
}

pub(super) fn of_empty_files(paths: &[PathBuf]) -> io::Result<Vec<u8>> {
    let mut archive = Builder::new(Vec::new());
    for path in paths {
        archive.append_data(&mut header(EntryType::Regular), path, io::empty())?;
    }
    archive.into_inner()
}

/// The content of the first file, as far as `archive` has it.
pub(super) fn first_text(archive: &[u8]) -> io::Result<String> {
    let mut content = Vec::new();
    if let Some(entry) = Archive::new(archive).entries()?.next() {
        entry?.read_to_end(&mut content)?;
    }
    Ok(String::from_utf8_lossy(&content).into_owned())
}

fn header(kind: EntryType) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(0o777);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn reads_the_start_of_a_file_that_was_cut_off() {
        let (mut archive, mut header) = (Builder::new(Vec::new()), header(EntryType::Regular));
        header.set_size(8);
        archive.append_data(&mut header, "passwd", &b"one\ntwo\n"[..]).unwrap();
        let archive = archive.into_inner().unwrap();
        assert_eq!(first_text(&archive).unwrap(), "one\ntwo\n");
        assert_eq!(first_text(&archive[..516]).unwrap(), "one\n");
    }

    #[test]
    fn tar_reads_links() {
        let mut tar =
            Command::new("tar").arg("-tv").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let archive = of_links(&[("etc/app.conf", "/mnt/mesos/files/0".to_owned())]).unwrap();
        tar.stdin.take().unwrap().write_all(&archive).unwrap();
        let output = tar.wait_with_output().unwrap();
        let listed = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && listed.contains("etc/app.conf -> /mnt/mesos/files/0"), "{listed}");
    }
}
