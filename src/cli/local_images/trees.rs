//! Sends the masters the mounted files that are too large for a secret.

use std::fs::File;
use std::io;

use super::archive::{SavedImage, temporary_failure, temporary_file};
use crate::ExitError;
use crate::client::http::MasterClient;
use crate::compose::convert::StoredTree;

pub(crate) async fn push_tree(master: &MasterClient, tree: &StoredTree) -> Result<(), ExitError> {
    let file = write_archive(tree, temporary_file()?).map_err(|error| temporary_failure(&error))?;
    super::push::push(master, &SavedImage::read(file, "of the mounted files").await?, &tree.path)
        .await
        .map(drop)
}

/// In the format of `docker save`.
fn write_archive(tree: &StoredTree, file: File) -> io::Result<File> {
    let manifest: &[u8] = br#"[{"Config": "config", "Layers": ["layer"]}]"#;
    let mut archive = tar::Builder::new(file);
    for (name, content) in
        [("manifest.json", manifest), ("config", tree.config.as_bytes()), ("layer", &tree.layer)]
    {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, content)?;
    }
    archive.into_inner()
}
