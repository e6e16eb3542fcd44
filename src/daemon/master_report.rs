//! Tries the settings on this master, also while it does not lead, and tells the other masters the result.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Access, access};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::api::AuditLog;
use crate::domain::machine_usage::MachineUsage;
use crate::domain::{MachineReport, MasterReport, Setting};
use crate::env;
use crate::raft::Membership;
use crate::state::{ClusterState, OwnSettings};
use crate::store::StateStore;
use crate::transport::AcmeClient;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Unchanged settings are tried again after this time, or sooner if one does not work.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A network file system can block forever.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct MasterReporter {
    pub(super) membership: Membership,
    pub(super) own: Arc<OwnSettings>,
    pub(super) has_own_certificate: bool,
    pub(super) usage: watch::Receiver<Option<Arc<MachineUsage>>>,
}

impl MasterReporter {
    pub(super) fn publish(&self, problems: &[(Setting, String)]) {
        let mut machine = MachineReport { name: env::net::machine_name(), ..MachineReport::default() };
        problems.iter().for_each(|(setting, problem)| machine.set_problem(*setting, Some(problem)));
        let own =
            self.own.0.iter().map(|(setting, value)| (setting.name().to_owned(), setting.summary(value)));
        let has_own_certificate = self.has_own_certificate;
        self.membership.set_report(MasterReport {
            machine,
            own_settings: own.collect(),
            has_own_certificate,
            usage: self.usage.borrow().clone(),
        });
    }

    /// Runs until it is dropped.
    pub(super) async fn run(self, store: Arc<dyn StateStore>) {
        loop {
            let (state, own) = (store.snapshot(), Arc::clone(&self.own));
            let checked = state.settings.clone();
            let mut checking = std::pin::pin!(env::blocking(move || problems(&own, &state)));
            let problems = match timeout(CHECK_TIMEOUT, &mut checking).await {
                Ok(problems) => problems,
                Err(_) => {
                    let paths = Setting::ALL.into_iter().filter(|it| it.is_path());
                    let paths = paths.filter(|it| self.own.value(&store.snapshot(), *it).is_some());
                    self.publish(
                        &paths
                            .map(|it| (it, "a file system does not respond".to_owned()))
                            .collect::<Vec<_>>(),
                    );
                    checking.await
                }
            };
            self.publish(&problems);
            let next = Instant::now() + if problems.is_empty() { CHECK_INTERVAL } else { RETRY_INTERVAL };
            while Instant::now() < next && store.snapshot().settings.changes_since(&checked).is_empty() {
                sleep(POLL_INTERVAL).await;
                // With the latest usage.
                self.publish(&problems);
            }
        }
    }
}

fn problems(own: &OwnSettings, state: &ClusterState) -> Vec<(Setting, String)> {
    let acme = own
        .acme(state)
        .and_then(|it| AcmeClient::new(it.directory, it.email, it.certificates.as_deref()).err());
    // A file that a flag names was opened at the start.
    let audit_log = state.setting(Setting::AuditLog).filter(|_| !own.0.contains_key(&Setting::AuditLog));
    let audit_log = audit_log.and_then(|file| AuditLog::open_for_cluster(Path::new(file)).err());
    let tried = [
        (Setting::AcmeEmail, acme),
        (Setting::AuditLog, audit_log.map(|error| format!("cannot open the file: {error}"))),
        (Setting::BackupDir, own.backups(state).and_then(|settings| directory_problem(&settings.dir))),
    ];
    tried.into_iter().filter_map(|(setting, problem)| Some((setting, problem?))).collect()
}

/// Only the leader creates the directory.
fn directory_problem(dir: &Path) -> Option<String> {
    let existing = dir.ancestors().find(|path| path.exists())?;
    let error =
        access(existing.join("."), Access::WRITE_OK | Access::EXEC_OK).err().map(std::io::Error::from);
    let error = error.or_else(|| (!existing.is_dir()).then(|| std::io::ErrorKind::NotADirectory.into()))?;
    Some(format!("cannot write to the directory: {error}"))
}
