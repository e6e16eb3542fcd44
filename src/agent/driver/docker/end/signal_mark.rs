//! Reads whether Docker has sent a signal to a container. Unlike its events, this mark lasts, but its API does not show it.

use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::Path;

use serde::Deserialize;

use platformd_base::env;

const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredContainer {
    /// Set before `docker stop` or `docker kill` sends any signal to a running container.
    has_been_manually_stopped: bool,
}

/// Also false if the file cannot be read: it belongs to the user of the engine, and its format is not documented.
pub(super) async fn is_set(engine_root: &Path, id: &str) -> bool {
    let path = engine_root.join("containers").join(id).join("config.v2.json");
    env::blocking(move || read(&path).is_some_and(|container| container.has_been_manually_stopped)).await
}

fn read(path: &Path) -> Option<StoredContainer> {
    let file = File::open(path).ok()?;
    serde_json::from_reader(BufReader::new(file.take(FILE_BYTES_MAX))).ok()
}
