//! `platformd backup` and `platformd recover`.

pub mod secrets;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use self::secrets::{KeyFiles, Keys, Purpose};
use crate::cli::commands::save_backup::{self, NO_VOLUMES, SaveFlags};
use crate::cli::commands::volumes::backup_status::BackupStatusCommand;
use crate::cli::output::screen::confirm;
use crate::cli::output::table::{count_of, rounded};
use crate::cli::output::{now, print};
use crate::cli::{ExitError, exit_code};
use crate::domain::Timestamp;
use crate::exit::IntoExit;
use crate::raft::backup::{self, Backup, Restored, Survivor};
use crate::state::ClusterState;
use crate::state::invariants::broken_invariants;

/// Maximum number of broken invariants that are printed.
const INVARIANTS_MAX: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
pub enum RecoveryCommand {
    /// Show what is backed up; save, verify and restore the cluster's state
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Make a cluster of one stopped master, after the majority was lost
    ///
    /// Shows what the master has, asks once, and keeps a copy of its directory. The cluster starts with the brake on.
    Recover {
        #[command(flatten)]
        dir: DataDir,
        #[command(flatten)]
        keys: KeyFiles,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
pub enum BackupCommand {
    #[command(flatten)]
    Status(BackupStatusCommand),
    Save(SaveFlags),
    /// Check a backup and show what it holds
    Verify {
        /// File with the backup, or '-' for the standard input
        file: PathBuf,
        #[command(flatten)]
        keys: KeyFiles,
    },
    /// Make a cluster of one stopped master from a backup
    ///
    /// Keeps a copy of what the directory holds. The cluster starts with the brake on.
    Restore {
        /// File with the backup, or '-' for the standard input
        file: PathBuf,
        #[command(flatten)]
        dir: DataDir,
        #[command(flatten)]
        keys: KeyFiles,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct DataDir {
    /// Data directory of the master
    #[arg(long, env = "PLATFORMD_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
}

pub async fn run(command: RecoveryCommand) -> Result<(), ExitError> {
    match command {
        RecoveryCommand::Backup(BackupCommand::Save(flags)) => save_backup::run(flags).await,
        RecoveryCommand::Backup(BackupCommand::Status(command)) => command.run().await,
        RecoveryCommand::Backup(BackupCommand::Verify { file, keys }) => verify(&file, &keys.read()?),
        RecoveryCommand::Backup(BackupCommand::Restore { file, dir, keys }) => {
            restore(&file, &dir.checked()?, &keys.read()?)
        }
        RecoveryCommand::Recover { dir, keys, yes } => recover(&dir.checked()?, &keys.read()?, yes),
    }
}

impl DataDir {
    /// Files that another user creates, such as root, would be unusable for the master.
    fn checked(self) -> Result<PathBuf, ExitError> {
        use std::os::unix::fs::MetadataExt as _;
        let dir = std::path::absolute(&self.data_dir).unwrap_or(self.data_dir);
        // The directory itself may be a mount point, which belongs to root.
        let owner = [dir.join("log"), dir.clone()].iter().find_map(|path| Some(path.metadata().ok()?.uid()));
        match owner.filter(|owner| ![0, rustix::process::geteuid().as_raw()].contains(owner)) {
            None => Ok(dir),
            Some(owner) => {
                let dir = dir.display();
                let text = format!(
                    "'{dir}' belongs to user {owner}; repeat the command after \"sudo -u '#{owner}'\""
                );
                Err(ExitError::new(exit_code::DATA, text))
            }
        }
    }
}

fn verify(file: &Path, keys: &Keys) -> Result<(), ExitError> {
    let mut backup = keys.load(file)?;
    print(&describe_backup(&backup))?;
    if print_broken_invariants(&backup.state)? {
        let text = "the file is intact, but the state in it is inconsistent; please report this with the lines above";
        return Err(ExitError::new(exit_code::FAILED, text));
    }
    print(&keys.unlock(&mut backup.state, Purpose::Verify)?)?;
    print(&format!("\nThe backup is intact.\n{NO_VOLUMES}"))
}

fn restore(file: &Path, dir: &Path, keys: &Keys) -> Result<(), ExitError> {
    let mut backup = keys.load(file)?;
    let (description, created_at) = (describe_backup(&backup), backup.created_at);
    // The cluster ran with this state, and there may be no other.
    print_broken_invariants(&backup.state)?;
    let tokens = warning_after_restore(&backup.state);
    print(&keys.unlock(&mut backup.state, Purpose::Restore)?)?;
    let restored = backup::restore(backup, dir, now()).map_err(IntoExit::into_exit)?;
    let warning = clock_warning(created_at);
    print(&format!(
        "{description}\nRestored to {}.\n{NO_VOLUMES}{tokens}{warning}{}",
        dir.display(),
        next_steps(&restored)
    ))
}

fn recover(dir: &Path, keys: &Keys, is_confirmed: bool) -> Result<(), ExitError> {
    let mut survivor = Survivor::open(dir).map_err(IntoExit::into_exit)?;
    let backup::Contents { state, term, unconfirmed_entries, others, is_superseded, damage } =
        &survivor.contents;
    let others: Vec<&str> = others.iter().map(|other| other.cluster_address.as_str()).collect();
    let mut text =
        format!("Last change:  {}, term {term}, index {}\n{}", time(state.now), state.index, describe(state));
    if !others.is_empty() {
        text += &format!(
            "\nThese masters stop being members: {}.\n\
             Changes that only they have are lost. If one still has its data, compare its last change first.\n",
            others.join(", ")
        );
    }
    if *unconfirmed_entries > 0 {
        let changes = count_of(*unconfirmed_entries as u64, "change");
        text += &format!("Kept, although clients may have got an error: the last {changes}.\n");
    }
    if let Some(damage) = damage {
        text += &format!(
            "\nThe log is damaged: {damage}.\nAll changes after the last one above are lost, so use another master or \
             a newer backup if there is one.\n"
        );
    }
    if *is_superseded {
        text +=
            "The cluster was restored or recovered without this master. All changes since then are lost.\n";
    }
    print(&(text + &warning_after_restore(state) + &clock_warning(state.now)))?;
    print_broken_invariants(state)?;
    print(&keys.unlock(&mut survivor.contents.state, Purpose::Restore)?)?;
    if !is_confirmed {
        if !(std::io::stdin().is_terminal() && std::io::stderr().is_terminal()) {
            return Err(ExitError::new(
                exit_code::FAILED,
                "nothing was changed; to recover, repeat with --yes",
            ));
        }
        confirm("Make this master a cluster of its own?")?;
    }
    let restored = survivor.recover(now()).map_err(IntoExit::into_exit)?;
    print(&format!("\nRecovered {}.\n{}", dir.display(), next_steps(&restored)))
}

fn time(at: Timestamp) -> String {
    format!("{at} ({} ago)", rounded(now().since(at)))
}

fn clock_warning(state_at: Timestamp) -> String {
    let now = now();
    if now >= state_at {
        return String::new();
    }
    format!(
        "Warning: this machine's clock ({now}) is behind the state. If it is wrong, set it and repeat this command, \
         or fencing tokens may go backwards.\n"
    )
}

fn describe_backup(backup: &Backup) -> String {
    let Backup { created_at, version, state } = backup;
    let version = version.escape_debug();
    format!("Saved:        {} by {version}, at index {}\n{}", time(*created_at), state.index, describe(state))
}

fn describe(state: &ClusterState) -> String {
    let instances = || state.instances.values().filter(|row| !row.expunged);
    let with_volumes = instances().filter(|row| state.stays_with_data(row)).count();
    // A stopped project has a volume, but no instances.
    let volumes: std::collections::BTreeSet<_> = state.all_data().filter_map(|data| data.volume).collect();
    let cluster = state.cluster.as_ref().map_or("none", |id| id.as_str()).escape_debug();
    let lines = [
        format!("Cluster:      {cluster}"),
        format!("Agents:       {}", state.agents.len()),
        format!("Apps:         {}", state.apps.len()),
        format!("Instances:    {}, {with_volumes} with volumes", instances().count()),
        format!("Volumes:      {}", volumes.len()),
        format!("Deployments:  {} running", state.deployments.len()),
        format!("Jobs:         {}", state.jobs.len()),
        format!("Keys:         {}", state.kv.entries.len()),
        format!("Secrets:      {}", state.secrets.len()),
        format!("Certificates: {}", state.certificates.own.len() + state.certificates.issued.len()),
    ];
    lines.join("\n") + "\n"
}

/// Returns whether there are any.
fn print_broken_invariants(state: &ClusterState) -> Result<bool, ExitError> {
    let broken = broken_invariants(state);
    for invariant in broken.iter().take(INVARIANTS_MAX) {
        print(&format!("Inconsistent: {}\n", invariant.escape_debug()))?;
    }
    Ok(!broken.is_empty())
}

fn next_steps(restored: &Restored) -> String {
    let kept =
        restored.kept.as_ref().map(|dir| format!("The earlier content is kept in {}.\n", dir.display()));
    kept.unwrap_or_default()
        + "\nNext:\n  \
           1. Start this master at its old addresses: 'systemctl start platformd-master' after 'init' or 'join', and\n     \
              otherwise without --masters. The brake is on: no task starts or stops.\n  \
           2. 'platformd status' shows how the state differs from what runs. Deploy what is missing.\n  \
           3. 'platformd brake release' lets the cluster act again.\n  \
           4. Add the other masters with empty directories: 'platformd join TOKEN --master', or 'platformd members add'.\n"
}

/// What a user must know after the cluster has gone back to `state`. Empty if it has no tokens and no keys of agents.
fn warning_after_restore(state: &ClusterState) -> String {
    let tokens = "Warning: tokens that were revoked since then are valid again, and newer ones are gone. Check 'platformd token \
                  list'.\n";
    let keys = "Warning: agents that were removed since then have valid keys again. Those that joined since then need \
                'platformd join' with a new token before you release the brake.\n";
    let warnings = [(tokens, state.tokens.is_empty()), (keys, state.joins.is_empty())];
    warnings.into_iter().filter(|(_, is_unused)| !is_unused).map(|(warning, _)| warning).collect()
}
