//! Checks that the volumes of the cluster have backups.

use super::{Check, Finding};
use crate::api_types::volume_backups::BackupTarget;
use crate::api_types::volumes::{VolumeInfo, VolumeList};
use crate::cli::client::http::{MasterClient, get};
use crate::cli::output::now;
use crate::cli::output::table::rounded;
use crate::domain::{Timestamp, VolumeStatus};

/// `None` if no app has a volume. Failures and directories of the host are among the problems of the cluster.
pub(super) async fn check(master: &MasterClient) -> Option<Finding> {
    let mut volumes = get::<VolumeList>(master, "/v1/volumes").await.ok()?.volumes;
    volumes.retain(|volume| matches!(volume.status, VolumeStatus::InUse | VolumeStatus::Stopped));
    volumes.first()?;
    let check = Check("volumes");
    let (url, verify) = match get::<BackupTarget>(master, "/v1/backup-target").await {
        Ok(BackupTarget { read_only: true, .. }) => {
            let fix = "if they need backups, run 'platformd volumes backup-to URL --read-only=false'";
            return Some(check.warning("are not backed up, since this cluster only reads its store", fix));
        }
        Ok(BackupTarget { url: Some(url), verify, .. }) => (url, verify),
        Ok(_) => return Some(check.warning("are not backed up", "run 'platformd volumes backup-to URL'")),
        Err(_) => {
            let advice = "log in as an admin, while the masters run";
            return Some(check.not_checked("cannot read where their backups go", advice));
        }
    };
    let latest = |volume: &VolumeInfo| Timestamp::parse(&volume.backup.as_ref()?.latest.as_ref()?.at);
    let Some(oldest) = volumes.iter().filter(|volume| volume.backup.is_some()).min_by_key(|it| latest(it))
    else {
        return Some(check.ok("all their apps have opted out of backups"));
    };
    let (name, fix) = (format!("{} of {}", oldest.id.short(), oldest.app), "run 'platformd volumes backup'");
    let Some(at) = latest(oldest) else {
        return Some(check.warning(format!("{name} has no backup yet"), fix));
    };
    let message = format!(
        "are backed up to {url}; that of {name} is the oldest, from {} ago",
        rounded(now().since(at))
    );
    let is_overdue = oldest.backup.as_ref().is_some_and(|status| status.is_overdue);
    Some(match verify {
        _ if is_overdue => check.warning(message, fix),
        Some(true) => check.ok(message),
        Some(false) => check.ok(format!("{message}; none is read back")),
        // A warning would change the exit code of a cluster that was only upgraded.
        None => check.ok(format!(
            "{message}; none is read back, until 'platformd volumes backup-to --verify' allows a weekly download"
        )),
    })
}
