//! `platformd dev --datacenters`: the settings of each cluster, and the links between them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::dir;
use super::output::print_line;
use crate::api_types::datacenters::LinkRequest;
use crate::cli::{ExitError, exit_code};
use crate::daemon::master::RunningMaster;
use crate::service::{Caller, ServiceError};
use crate::settings::{DATACENTERS_MAX, DevSettings};

/// Longest wait for the leaders of all datacenters.
const LINK_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The settings of each datacenter to start, and of those whose state `--fresh` deletes besides.
pub(super) fn split(settings: &DevSettings) -> Result<(Vec<DevSettings>, Vec<DevSettings>), ExitError> {
    let has_state = |number: &u8| dir::master_dir(&settings.data_dir_of(*number), 1).exists();
    let existing = (2..=DATACENTERS_MAX).rev().find(has_state).unwrap_or(1);
    let count = settings.datacenters.unwrap_or(if settings.fresh { 1 } else { existing });
    if settings.datacenters.is_none() && count > 1 {
        print_line(&format!("Note     {count} datacenters, as in {}", settings.data_dir.display()));
    }
    let started = (1..=count).map(|number| settings.for_datacenter(number, count));
    let deleted = (count + 1..=existing)
        .filter(|_| settings.fresh)
        .map(|number| DevSettings { data_dir: settings.data_dir_of(number), ..settings.clone() });
    Ok((started.collect::<Result<_, _>>()?, deleted.collect()))
}

/// Links each cluster to all others. Replaces the links of an earlier run, whose ports may have changed.
pub(super) async fn link_all(clusters: &[(&DevSettings, &[RunningMaster])]) -> Result<(), ExitError> {
    if clusters.len() < 2 {
        return Ok(());
    }
    let linking = async {
        // A link that fails at first is tried again only after a pause.
        for (_, masters) in clusters {
            while !masters.iter().all(|master| master.store.snapshot().cluster.is_some())
                || !masters.iter().any(|master| master.store.leadership().borrow().is_leader)
            {
                sleep(RETRY_INTERVAL).await;
            }
        }
        for (from, masters) in clusters {
            for (to, others) in clusters.iter().filter(|(to, _)| to.datacenter != from.datacenter) {
                link(masters, to, others).await.map_err(|error| error.to_string())?;
            }
        }
        Ok::<(), String>(())
    };
    let late = |_| Err(format!("no leader within {} s", LINK_TIMEOUT.as_secs()));
    timeout(LINK_TIMEOUT, linking).await.unwrap_or_else(late).map_err(|problem| {
        ExitError::new(exit_code::FAILED, format!("cannot link the datacenters: {problem}; try --fresh"))
    })
}

async fn link(
    masters: &[RunningMaster],
    to: &DevSettings,
    others: &[RunningMaster],
) -> Result<(), ServiceError> {
    let urls = others.iter().map(|master| master.local_master.url()).collect();
    let request = LinkRequest { urls, token: None, certificates: None };
    let (caller, name) = (Caller { user: Some(Arc::from("dev")), ..Caller::default() }, to.datacenter_name());
    loop {
        for master in masters {
            match master.service.add_link(&caller, &name, &request).await {
                Err(ServiceError::NotLeader | ServiceError::Unavailable(_)) => {}
                result => return result,
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}
