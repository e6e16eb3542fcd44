//! Finds out whether the rotation of a log file has deleted output.

use std::path::Path;
use std::time::Duration;

use crate::past_lines::to_timestamp;
use platformd_core::domain::Timestamp;

/// The first file is created within this time after the start of its task.
const START_MARGIN: Duration = Duration::from_secs(1);

/// `None` on a file system that does not record it.
pub(super) fn created_at(file: &Path) -> Option<Timestamp> {
    file.metadata().and_then(|it| it.created()).ok().map(to_timestamp)
}

/// When the oldest of `FILE.1`, `FILE.2` and so on was begun, unless it is the task's first file.
pub(super) fn kept_since(file: &Path, started_at: Timestamp) -> Option<Timestamp> {
    let rotated =
        (1..u8::MAX).map_while(|number| created_at(Path::new(&format!("{}.{number}", file.display()))));
    rotated.last().filter(|at| *at > started_at.plus(START_MARGIN))
}
