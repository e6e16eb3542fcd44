//! Checks the directory of a build before the builder reads it.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::Path;

use crate::compose::convert::Build;
use crate::output::print_note;
use crate::{ExitError, exit_code};

/// The default data directory of `platformd dev`. It has the cluster's keys and secrets.
const DEV_DIR: &str = ".platformd";
const IGNORE_FILE: &str = ".dockerignore";
/// A builder reads one of these instead of [`IGNORE_FILE`], if it exists.
const PREFERRED_IGNORE_FILES: [&str; 2] = [".containerignore", "Dockerfile.dockerignore"];

/// Fails if the directory is missing, and keeps the data of `platformd dev` out of the image.
pub(super) fn prepare(build: &Build) -> Result<(), ExitError> {
    let Build { place, service, recipe, .. } = build;
    let dir = Path::new(&recipe.context);
    // Any other context is a URL.
    if dir.is_absolute() && !dir.exists() {
        let text =
            format!("{place}: {service}: the directory {} does not exist; correct 'build'", dir.display());
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    ignore_dev_dir(dir)
}

fn ignore_dev_dir(dir: &Path) -> Result<(), ExitError> {
    if !dir.join(DEV_DIR).is_dir() {
        return Ok(());
    }
    let preferred = PREFERRED_IGNORE_FILES.iter().map(|name| dir.join(name)).filter(|file| file.exists());
    for file in preferred.chain([dir.join(IGNORE_FILE)]) {
        let bytes = fs::read(&file).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let ignores = |line: &str| {
            [DEV_DIR, "*", "**", ".*"].contains(&line.trim().trim_start_matches("**/").trim_matches('/'))
        };
        if text.lines().any(ignores) {
            continue;
        }
        let (name, gap) = (file.display(), if text.is_empty() || text.ends_with('\n') { "" } else { "\n" });
        let added = OpenOptions::new().create(true).append(true).open(&file);
        added.and_then(|mut file| writeln!(file, "{gap}{DEV_DIR}")).map_err(|error| {
            let text =
                format!("the image would contain the keys in {DEV_DIR}; add that line to {name} ({error})");
            ExitError::new(exit_code::FAILED, text)
        })?;
        print_note(&format!("added {DEV_DIR} to {name}, so that the cluster's keys stay out of the image"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_the_data_of_dev_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(IGNORE_FILE);
        ignore_dev_dir(dir.path()).unwrap();
        assert!(!file.exists());
        fs::create_dir(dir.path().join(DEV_DIR)).unwrap();
        fs::write(&file, "node_modules").unwrap();
        for _ in 0..2 {
            ignore_dev_dir(dir.path()).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), "node_modules\n.platformd\n");
        }
    }
}
