//! Finds out whether the master of this machine was removed from its cluster, and prepares it for another join.

use std::path::{Path, PathBuf};

use super::layout::{Layout, OwnSettings, PRIVATE, read_if_present, write_file};
use super::services::{Service, authority_file};
use crate::api::Credentials;
use crate::api::wire::join::MasterFiles;
use crate::api_types::members::MemberList;
use crate::cli::client::http::{MasterClient, get};
use crate::cli::output::print;
use crate::cli::{ExitError, exit_code};
use crate::settings::MasterSettings;

/// Beside the data directory of a master. It has a directory for each id under which the master was removed.
pub(super) fn earlier_states(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("removed")
}

pub(super) struct RemovedMaster {
    data_dir: PathBuf,
    node: String,
}

impl RemovedMaster {
    /// `None` unless a leader says so. `addresses` are those of masters for HTTPS.
    pub(super) async fn find(settings: &OwnSettings, addresses: &[String]) -> Option<Self> {
        let master =
            MasterSettings::from_flags(settings.file.master.clone()).ok().filter(|_| settings.has_master)?;
        let node = crate::raft::node_id(&master.data_dir)?.to_string();
        let password =
            Credentials::load(master.http_credentials.as_deref()?).ok()?.authorization().to_owned();
        // A master that has never had the state lacks this file.
        let authority = authority_file(&master.data_dir);
        for address in addresses {
            let client =
                MasterClient::new(format!("https://{address}"), Some(password.clone()), Some(&authority))
                    .ok()?;
            let MemberList { members, .. } = get(&client, "/v1/members").await.unwrap_or_default();
            if members.iter().any(|member| member.is_leader) {
                let is_member = members.iter().any(|member| member.id == node && !member.is_non_member);
                return (!is_member).then_some(Self { data_dir: master.data_dir, node });
            }
        }
        None
    }

    pub(super) fn error() -> ExitError {
        let text = "the master of this machine was removed from the cluster; add it again with 'platformd join TOKEN \
                    --master', or run 'platformd leave' before the machine joins as an agent";
        ExitError::new(exit_code::FAILED, text)
    }

    /// The leader admits only a master without a state. After a restore, that state may be newer than the cluster's, so it
    /// is kept, with the secret that opens it.
    pub(super) async fn reset(&self, layout: &Layout, files: &MasterFiles) -> Result<(), ExitError> {
        Service::Master.stop(layout).await?;
        let kept = earlier_states(&self.data_dir).join(&self.node);
        write_file(
            &kept.join("cluster.secret"),
            &read_if_present(&layout.cluster_secret)?.unwrap_or_default(),
            PRIVATE,
        )?;
        std::fs::rename(&self.data_dir, kept.join("master")).map_err(|error| {
            let text = format!(
                "cannot move the outdated state in {}: {error}; move its content away, and repeat this command",
                self.data_dir.display()
            );
            ExitError::new(exit_code::FAILED, text)
        })?;
        write_file(&layout.cluster_secret, &files.cluster_secret, PRIVATE)?;
        write_file(&layout.credentials, &files.credentials, PRIVATE)?;
        print(&format!("This master had been removed. Its earlier state is in {}.\n", kept.display()))
    }
}
