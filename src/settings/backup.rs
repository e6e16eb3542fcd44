//! Checked settings of scheduled backups.

use std::path::PathBuf;
use std::time::Duration;

use super::{BadSetting, values};

const EVERY: Duration = Duration::from_secs(3_600);
const EVERY_BOUNDS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30 * 86_400));
const KEEP: usize = 48;
const KEEP_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    pub dir: PathBuf,
    pub every: Duration,
    /// At least 1.
    pub keep: usize,
}

pub(super) fn backups(
    dir: Option<PathBuf>,
    every: Option<String>,
    keep: Option<usize>,
) -> Result<Option<BackupSettings>, BadSetting> {
    let Some(dir) = dir else {
        let given =
            every.map(|it| ("--backup-every", it)).or(keep.map(|it| ("--backup-keep", it.to_string())));
        let problem = "has no effect without --backup-dir; add that flag";
        return given.map_or(Ok(None), |(flag, value)| Err(BadSetting::new(flag, value, problem)));
    };
    let dir = std::path::absolute(&dir)
        .map_err(|_| BadSetting::new("--backup-dir", dir.to_string_lossy(), "expected a directory"))?;
    let keep = keep.unwrap_or(KEEP);
    if !(1..=KEEP_MAX).contains(&keep) {
        return Err(BadSetting::new("--backup-keep", keep.to_string(), format!("expected 1 to {KEEP_MAX}")));
    }
    Ok(Some(BackupSettings {
        dir,
        every: values::duration("--backup-every", every, EVERY, EVERY_BOUNDS)?,
        keep,
    }))
}
