//! Task records on disk, from which a restarted agent continues. One small file per task.
//!
//! Also detects disk pressure, and reserves space for records that are written while the disk is full.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::checksummed_file;
use crate::core::record::TaskRecord;
use platformd_base::env::fs;
use platformd_core::domain::TaskId;

const DIRECTORY: &str = "checkpoints";
const SUFFIX: &str = ".task";
const DAMAGED_SUFFIX: &str = ".damaged";
const RESERVE_FILE: &str = "reserved-space";
/// Space for about 100 records.
const RESERVE_BYTES: usize = 256 << 10;
/// Below this free space, the agent reports disk pressure. The margin is for tasks that are already starting.
const FREE_BYTES_MIN: u64 = 32 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Checkpoints {
    directory: PathBuf,
    reserve: PathBuf,
}

impl Checkpoints {
    /// Reads all records in `data_dir`. Renames damaged files; the leader replaces their tasks.
    pub(crate) fn load(data_dir: &Path) -> io::Result<(Self, Vec<TaskRecord>)> {
        let directory = data_dir.join(DIRECTORY);
        // Records contain the environment of tasks, which may hold secrets.
        fs::create_private_dir(&directory)?;
        let mut files = Vec::new();
        for entry in fs::read_dir(&directory)? {
            files.push(entry?.path());
        }
        files.sort();
        let is_record = |file: &&PathBuf| file.to_string_lossy().ends_with(SUFFIX);
        let records = files.iter().filter(is_record).filter_map(|file| read_record(file)).collect();
        Ok((Self { directory, reserve: data_dir.join(RESERVE_FILE) }, records))
    }

    /// Writes records durably. If that fails, frees the reserved space and tries again.
    pub(crate) fn save(&self, records: &[TaskRecord]) -> io::Result<()> {
        self.write(records).or_else(|error| {
            if fs::remove_file(&self.reserve).is_err() {
                return Err(error);
            }
            self.write(records)
        })
    }

    fn write(&self, records: &[TaskRecord]) -> io::Result<()> {
        let mut written = Vec::with_capacity(records.len());
        for record in records {
            let temporary = self.directory.join(format!(".{}.tmp", record.task()));
            fs::write_private(&temporary, &checksummed_file::seal(record)?).inspect_err(|_| {
                let _ = fs::remove_file(&temporary);
            })?;
            written.push((temporary, self.record_path(record.task())));
        }
        for (temporary, file) in written {
            fs::rename(&temporary, &file)?;
        }
        fs::sync_dir(&self.directory)
    }

    /// Returns the reason for disk pressure, if any. Otherwise reserves space for [`Self::save`].
    pub(crate) fn check_disk(&self) -> Option<String> {
        let path = self.directory.display();
        match self.probe_free_bytes() {
            Ok(free) if free >= FREE_BYTES_MIN => None,
            // Omits the exact amount, since every change of this text is recorded in the cluster state.
            Ok(_) => Some(format!("disk pressure: less than {} MiB free at {path}", FREE_BYTES_MIN >> 20)),
            Err(error) => Some(format!("disk pressure: cannot write to {path}: {error}")),
        }
    }

    /// Returns the free space after a test write. Creates the reserve file if there is enough space.
    fn probe_free_bytes(&self) -> io::Result<u64> {
        // Only a write detects exceeded quotas and read-only file systems.
        let probe = self.directory.join(".probe.tmp");
        let written = fs::File::create(&probe).and_then(|mut file| file.write_all(&[0; 4096]));
        written.and(fs::remove_file(&probe))?;
        let free = fs::free_bytes(&self.directory)?;
        if free >= FREE_BYTES_MIN && !fs::exists(&self.reserve) {
            fs::write_private(&self.reserve, &[0; RESERVE_BYTES])?;
        }
        Ok(free)
    }

    /// Does not sync the directory. If a crash restores the record, the agent reports the end of the task again.
    pub(crate) fn delete(&self, task: &TaskId) {
        match fs::remove_file(self.record_path(task)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%task, %error, "failed to delete task record");
            }
            _ => {}
        }
    }

    /// The condition of a disk that hangs.
    pub(crate) fn stall_message(&self) -> String {
        format!("disk pressure: writes to {} do not complete; check the disk", self.directory.display())
    }

    fn record_path(&self, task: &TaskId) -> PathBuf {
        self.directory.join(format!("{task}{SUFFIX}"))
    }
}

fn read_record(file: &Path) -> Option<TaskRecord> {
    let result = fs::read(file).and_then(|bytes| checksummed_file::open::<TaskRecord>(&bytes));
    let error = match result {
        Ok(record) => return Some(record),
        Err(error) => error,
    };
    tracing::warn!(file = %file.display(), %error, "ignored damaged task record; the leader replaces its task");
    let mut renamed = file.as_os_str().to_owned();
    renamed.push(DAMAGED_SUFFIX);
    if let Err(error) = fs::rename(file, PathBuf::from(renamed)) {
        tracing::warn!(file = %file.display(), %error, "failed to rename damaged task record");
    }
    None
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;
    use platformd_core::domain::Timestamp;

    fn a_record(name: &str) -> TaskRecord {
        TaskRecord::with_id_only(&TaskId::new(name), "boot", Timestamp::from_millis(1))
    }

    #[test]
    fn keeps_checkpoints_until_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let (checkpoints, records) = Checkpoints::load(dir.path()).unwrap();
        assert!(records.is_empty());
        let (a, b) = (a_record("a"), a_record("b"));
        checkpoints.save(&[a.clone(), b.clone()]).unwrap();
        checkpoints.delete(a.task());
        checkpoints.delete(a.task());
        assert_eq!(Checkpoints::load(dir.path()).unwrap().1, [b]);
    }

    #[test]
    fn restricts_existing_checkpoint_directory_to_owner() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join(DIRECTORY);
        std::fs::create_dir(&directory).unwrap();
        std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o755)).unwrap();
        Checkpoints::load(dir.path()).unwrap();
        assert_eq!(directory.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn quarantines_damaged_checkpoint_and_loads_others() {
        let dir = tempfile::tempdir().unwrap();
        let (checkpoints, _) = Checkpoints::load(dir.path()).unwrap();
        checkpoints.save(&[a_record("a"), a_record("b")]).unwrap();
        let file = checkpoints.record_path(&TaskId::new("a"));
        let mut bytes = std::fs::read(&file).unwrap();
        bytes.truncate(bytes.len() / 2);
        std::fs::write(&file, bytes).unwrap();
        assert_eq!(Checkpoints::load(dir.path()).unwrap().1, [a_record("b")]);
        assert!(dir.path().join("checkpoints/a.task.damaged").exists());
    }

    #[test]
    fn frees_reserved_space_for_records_on_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        let (checkpoints, _) = Checkpoints::load(dir.path()).unwrap();
        assert_eq!(checkpoints.check_disk(), None);
        assert_eq!(checkpoints.reserve.metadata().unwrap().len(), RESERVE_BYTES as u64);
        let record = a_record("a");
        let temporary = checkpoints.directory.join(".a.tmp");
        std::os::unix::fs::symlink("/dev/full", &temporary).unwrap();
        checkpoints.save(std::slice::from_ref(&record)).unwrap();
        assert!(!checkpoints.reserve.exists());
        assert_eq!(Checkpoints::load(dir.path()).unwrap().1, std::slice::from_ref(&record));
        std::os::unix::fs::symlink("/dev/full", &temporary).unwrap();
        assert_eq!(checkpoints.save(&[record]).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(checkpoints.check_disk(), None);
        assert!(checkpoints.reserve.exists(), "reserved again once there is space");
    }

    #[test]
    fn reports_disk_pressure_when_directory_is_not_writable() {
        let dir = tempfile::tempdir().unwrap();
        let (checkpoints, _) = Checkpoints::load(dir.path()).unwrap();
        std::fs::remove_dir(&checkpoints.directory).unwrap();
        let reason = checkpoints.check_disk().unwrap();
        assert!(reason.starts_with("disk pressure: cannot write to "), "{reason}");
    }
}
