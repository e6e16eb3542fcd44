//! The first line of a file of kept output has those secrets of its task that the output contains, so that a viewer can
//! read the rest. It adds nothing that the file would not have anyway.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;

use super::pod_files;
use crate::driver::task_dir::task_dir;
use crate::secret_mask::TaskSecrets;
use platformd_core::domain::{FileContent, TaskId};

/// No line of output starts like this.
const START: &str = "secrets:";

pub(super) fn first_line(found: &BTreeSet<Vec<u8>>) -> Vec<u8> {
    format!("{START}{}\n", Vec::from_iter(found.iter().map(hex::encode)).join(",")).into_bytes()
}

/// Blocks. `None` if the secrets were unknown when the file was written.
pub(super) fn of_file(file: &Path) -> Option<TaskSecrets> {
    let line = BufReader::new(File::open(file).ok()?).lines().next()?.ok()?;
    let decode = |text: &str| hex::decode(text).ok().map(|bytes| FileContent::new(&bytes));
    line.strip_prefix(START)?.split(',').map(decode).collect::<Option<_>>().map(TaskSecrets)
}

/// Like [`of_file`], also for all containers of a pod.
pub(crate) fn of_task(dir: &Path, task: &TaskId) -> Option<TaskSecrets> {
    of_file(&task_dir(dir, task).ok()?).or_else(|| {
        let all: Vec<TaskSecrets> = pod_files(dir, task).map(|file| of_file(&file)).collect::<Option<_>>()?;
        all.into_iter().reduce(|one, other| TaskSecrets([one.0, other.0].concat()))
    })
}
