//! Apps of `platformd dev`: reads and deploys the given file, or finds the apps of an earlier run.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::output::print_line;
use crate::api::wire::decode::AppError;
use crate::api::wire::definitions::Decoder;
use crate::cli::Consent;
use crate::cli::commands::deploy::{DeployFlags, LoadedProject, is_project};
use crate::cli::documents::{Documents, Scope};
use crate::cli::output::print_note;
use crate::cli::{ExitError, FollowFlags, MasterClient, exit_code};
use crate::daemon::master::RunningMaster;
use crate::domain::AppId;
use crate::service::{Caller, Definitions, ServiceError, WriteOptions};
use crate::store::StateStore;

/// What the given file or directory has.
pub(super) enum Given {
    /// With warnings.
    Apps(Box<Definition>, Vec<String>),
    Project(Box<LoadedProject>),
}

/// Apps, pods and groups.
pub(super) struct Definition {
    definitions: Definitions,
    documents: Documents,
}

impl Definition {
    pub(super) fn app_ids(&self) -> Vec<AppId> {
        self.definitions.apps.iter().map(|(id, _)| id.clone()).collect()
    }
}

/// Longest wait until a leader accepts the apps.
const PUT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time without a leader after which a notice is printed.
const NO_LEADER_NOTICE: Duration = Duration::from_secs(10);

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Longest wait for the services of a Compose project.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(600);

const HAZARD_ADVICE: &str = "start 'platformd dev' without the file, and run 'platformd deploy FILE --yes'";

/// Reads a file as `platformd deploy` does.
pub(super) fn read(path: &Path) -> Result<Given, ExitError> {
    if is_project(&[path.to_owned()]) {
        let project = LoadedProject::load(&DeployFlags::of_file(path.to_owned()))?;
        return project.check_files().map(|()| Given::Project(Box::new(project)));
    }
    let documents = Documents::of_apps(&[path])?;
    let (definitions, warnings) = Decoder::of(&documents.values).finish();
    let warnings =
        [documents.warnings.clone(), documents.describe_warnings(&warnings, Scope::DEFINITIONS)].concat();
    let definitions = definitions.map_err(|error| {
        warnings.iter().for_each(|warning| print_note(warning));
        refusal(&documents, &error)
    })?;
    if definitions.apps.is_empty() {
        let text = format!("{}: no app found; expected an object with \"id\" or \"apps\"", path.display());
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    Ok(Given::Apps(Box::new(Definition { definitions, documents }), warnings))
}

/// Deploys a Compose project through the API at `http`, and waits for its services. Fails only if the project is
/// refused: the cluster keeps running for a service that does not start, so that its output can be read.
pub(super) async fn deploy_project(
    project: &LoadedProject,
    http: &str,
    api_ports: BTreeSet<u16>,
) -> Result<(), ExitError> {
    let mut master = MasterClient::new(format!("http://{http}"), None, None)?;
    master.consent = Consent::Missing(HAZARD_ADVICE);
    // A deployment of an earlier run may still lock the apps.
    let Some(started) = project.start(&master, /* force */ true, api_ports).await? else { return Ok(()) };
    if let Err(error) = started.follow(&master, &FollowFlags { detach: false, timeout: FOLLOW_TIMEOUT }).await
    {
        error
            .message
            .lines()
            .for_each(|line| print_line(&format!("Failed   {}", line.trim_start_matches("error: "))));
    }
    print_line(&format!("Try      platformd ps --url {http}"));
    Ok(())
}

fn refusal(documents: &Documents, error: &AppError) -> ExitError {
    documents.refusal(exit_code::USAGE, &error.body(), Scope::DEFINITIONS)
}

/// Creates or updates the apps through the leader. Retries while there is none, and while a deployment of
/// an earlier run still locks an app.
pub(super) async fn put(
    masters: &[RunningMaster],
    caller: &Caller,
    definition: &Definition,
) -> Result<(), ExitError> {
    let put = async {
        loop {
            for master in masters {
                match put_once(master, caller, definition).await {
                    Err(ServiceError::NotLeader | ServiceError::Unavailable(_) | ServiceError::Locked(_)) => {
                    }
                    other => return other,
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    match timeout(PUT_TIMEOUT, put).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(ServiceError::Violations(violations))) => {
            Err(refusal(&definition.documents, &AppError::NotValid(violations)))
        }
        Ok(Err(ServiceError::Hazards(hazards))) => {
            let effects: String = hazards.iter().map(|hazard| format!("{}; ", hazard.message)).collect();
            Err(ExitError::new(exit_code::FAILED, format!("{effects}to accept that, {HAZARD_ADVICE}")))
        }
        Ok(Err(error)) => Err(ExitError::new(exit_code::FAILED, format!("cannot deploy the app: {error}"))),
        Err(_) => {
            let text = format!(
                "cannot deploy the app: no leader accepted it within {} s; start without the file to see whether \
                 an earlier deployment is still running",
                PUT_TIMEOUT.as_secs()
            );
            Err(ExitError::new(exit_code::FAILED, text))
        }
    }
}

async fn put_once(
    master: &RunningMaster,
    caller: &Caller,
    definition: &Definition,
) -> Result<(), ServiceError> {
    let options = WriteOptions { caller: caller.clone(), ..WriteOptions::default() };
    master.service.define(definition.definitions.clone(), options).await.map(drop)
}

/// Waits for a leader and returns the apps in its state.
pub(super) async fn find_resumed(
    stores: &[Arc<dyn StateStore>],
    print_line: &mut (dyn FnMut(&str) + Send),
) -> Vec<AppId> {
    let notice_at = Instant::now() + NO_LEADER_NOTICE;
    let mut is_notice_printed = false;
    loop {
        for store in stores {
            if let Ok(view) = store.consistent_snapshot().await {
                return view.apps.iter().map(|(id, _)| id.clone()).collect();
            }
        }
        if !is_notice_printed && Instant::now() >= notice_at {
            is_notice_printed = true;
            print_line("Masters  still electing a leader; apps are listed once there is one");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::ManualClock;
    use crate::store::in_memory::InMemoryStore;
    use crate::testkit::{TestCluster, an_app};

    #[tokio::test(start_paused = true)]
    async fn finds_resumed_apps_after_slow_election() {
        let mut test_cluster = TestCluster::with_agents(1);
        test_cluster.deploy(&an_app("/web"));
        let store = InMemoryStore::new(Arc::new(ManualClock::at(1))).with_initial_state(test_cluster.state);
        store.set_leader(1, false);
        let store = Arc::new(store);
        let elect = async {
            tokio::time::sleep(3 * NO_LEADER_NOTICE).await;
            store.set_leader(2, true);
        };
        let mut lines = Vec::new();
        let stores = [Arc::clone(&store) as Arc<dyn StateStore>];
        let mut print_line = |line: &str| lines.push(line.to_owned());
        let (apps, ()) = tokio::join!(find_resumed(&stores, &mut print_line), elect);
        assert_eq!(apps, [an_app("/web").id()]);
        assert_eq!(lines.len(), 1, "{lines:?}");
    }
}
