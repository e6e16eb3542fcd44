//! `platformd backup save`. The other commands on backups need the code of a master.

use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::timeout;

use crate::client::http::{MasterClient, get_stream};
use crate::output::table::count_of;
use crate::output::{print, print_note};
use crate::{ExitError, MasterAddress, disk_advice, exit_code};
use platformd_base::backup_file::{self, BACKUP_BYTES_MAX, FileError, FormatError};
use platformd_base::env::text::is_standard_stream;

/// Longest wait for the next part of a backup.
const PART_TIMEOUT: Duration = Duration::from_secs(30);

pub const NO_VOLUMES: &str = "Volumes are not in a backup: their data stays on the agents.\n";

const STATUS_ADVICE: &str = "'platformd backup status' shows whether they have backups of their own.\n";

/// Save the state of a running cluster to a file, without the data in volumes
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct SaveFlags {
    #[command(flatten)]
    master: MasterAddress,
    /// File to write, or '-' for the standard output; an earlier backup in it is replaced
    file: PathBuf,
    /// Save the copy of the master in --url, which works without a leader but may lack the latest changes
    #[arg(long)]
    stale: bool,
}

pub async fn run(flags: SaveFlags) -> Result<(), ExitError> {
    let (master, file) = (&flags.master.connect()?, flags.file.as_path());
    let is_piped = is_standard_stream(file) || file == Path::new("/dev/stdout");
    if is_piped && std::io::stdout().is_terminal() {
        return Err(ExitError::new(exit_code::USAGE, "cannot write a backup to a terminal; name a file"));
    }
    let bytes = download(master, flags.stale).await?;
    backup_file::check(&bytes).map_err(|problem| not_saved(master, &format!("the response {problem}")))?;
    if is_piped {
        // cron mails all output of a script.
        if std::io::stderr().is_terminal() {
            print_note("this backup holds no volumes; see 'platformd backup status'");
        }
        // A reader that ends early has no backup, so that is an error, too.
        let mut output = std::io::stdout().lock();
        let written = output.write_all(&bytes).and_then(|()| output.flush());
        return written
            .map_err(|error| not_saved(master, &format!("cannot write to the standard output: {error}")));
    }
    backup_file::write(file, &bytes)?;
    print(&format!(
        "Saved {} to {}.\n{NO_VOLUMES}{STATUS_ADVICE}",
        count_of(bytes.len() as u64, "byte"),
        file.display()
    ))
}

async fn download(master: &MasterClient, stale: bool) -> Result<Vec<u8>, ExitError> {
    let mut response = get_stream(master, if stale { "/v1/backup?stale=true" } else { "/v1/backup" }).await?;
    let status = response.status;
    if !status.is_success() {
        let advice = if status.is_server_error() && !stale { " (--stale needs no leader)" } else { "" };
        let error =
            response.read(master).await?.check(master).err().map(|error| error.message).unwrap_or_default();
        return Err(ExitError::new(exit_code::FAILED, format!("{error}{advice}")));
    }
    let mut bytes = Vec::new();
    while bytes.len() as u64 <= BACKUP_BYTES_MAX {
        match timeout(PART_TIMEOUT, response.next_chunk()).await {
            Ok(Ok(Some(part))) => bytes.extend_from_slice(&part),
            Ok(Ok(None)) => return Ok(bytes),
            Ok(Err(error)) => return Err(not_saved(master, &format!("{error:#}; try again"))),
            Err(_) => return Err(not_saved(master, "the transfer has stalled; try again")),
        }
    }
    Err(not_saved(master, &format!("the response {}", FormatError::TooLarge)))
}

fn not_saved(master: &MasterClient, why: &str) -> ExitError {
    ExitError::new(exit_code::FAILED, format!("nothing was saved from master {}: {why}", master.url))
}

impl From<FileError> for ExitError {
    fn from(error: FileError) -> Self {
        let advice = match &error {
            FileError::Write { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
                "; create its directory".to_owned()
            }
            FileError::Write { source, .. } => format!("; {}", disk_advice(source)),
            FileError::Read { .. } => "; expected a file from 'platformd backup save'".to_owned(),
            FileError::Format { .. } | FileError::Occupied { .. } => String::new(),
        };
        Self::new(exit_code::FAILED, format!("{error}{advice}"))
    }
}
