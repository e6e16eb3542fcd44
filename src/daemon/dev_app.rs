//! Apps of `platformd dev`: reads and deploys the given file, or finds the apps of an earlier run.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::master::RunningMaster;
use crate::api::wire::app::{decode_app, warnings_about};
use crate::api::wire::decode::{AppError, parse_body};
use crate::api::wire::group::{GroupUpdateKind, decode_group};
use crate::api::wire::pod::decode_pod;
use crate::cli::{ExitError, exit_code};
use crate::domain::{AppId, GroupDefinition, ROOT_GROUP, RunSpec, Violation};
use crate::service::{Caller, Edit, GroupEdit, ServiceError, WriteOptions};
use crate::store::StateStore;

/// Content of the given file.
#[derive(Debug)]
pub(super) enum Definition {
    App(AppId, Box<RunSpec>),
    Group(GroupDefinition),
}

impl Definition {
    pub(super) fn app_ids(&self) -> Vec<AppId> {
        match self {
            Self::App(id, _) => vec![id.clone()],
            Self::Group(group) => group.all_apps().into_iter().map(|(id, _)| id.clone()).collect(),
        }
    }
}

/// Longest wait until a leader accepts the apps.
const PUT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time without a leader after which a notice is printed.
const NO_LEADER_NOTICE: Duration = Duration::from_secs(10);

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Reads a file with an app or a group. Also returns warnings, for example about unknown fields.
pub(super) fn read(path: &Path) -> Result<(Definition, Vec<String>), ExitError> {
    let bad = |problem: String| ExitError::new(exit_code::USAGE, format!("{}: {problem}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| bad(format!("cannot read the file: {error}")))?;
    let body = parse_body(&bytes).map_err(|error| bad(error.to_string()))?;
    let is_group = body.get("apps").is_some() || body.get("groups").is_some();
    let read = if is_group { read_group(&body) } else { read_app(&body) };
    let (definition, warnings) = read.map_err(|error| {
        let warnings = if is_group { Vec::new() } else { warnings_about(&body) };
        bad([vec![describe(&error)], warnings].concat().join("; "))
    })?;
    let definition = definition.filter(|definition| !definition.app_ids().is_empty());
    let missing = || bad("no app found; expected an object with \"id\" or \"apps\"".to_owned());
    Ok((definition.ok_or_else(missing)?, warnings))
}

fn read_app(body: &Value) -> Result<(Option<Definition>, Vec<String>), AppError> {
    let is_pod = body.get("containers").is_some();
    let decoded = if is_pod { decode_pod(body)? } else { decode_app(body, ROOT_GROUP)? };
    Ok((decoded.id.map(|id| Definition::App(id, Box::new(decoded.spec))), decoded.warnings))
}

fn read_group(body: &Value) -> Result<(Option<Definition>, Vec<String>), AppError> {
    let update = decode_group(body, ROOT_GROUP)?;
    let definition = match update.change {
        GroupUpdateKind::Define(group) => Some(Definition::Group(group)),
        GroupUpdateKind::Scale(_) | GroupUpdateKind::Rollback(_) => None,
    };
    Ok((definition, update.warnings))
}

fn describe(error: &AppError) -> String {
    let (AppError::InvalidJson(violations) | AppError::NotValid(violations)) = error;
    join(violations)
}

fn join(violations: &[Violation]) -> String {
    violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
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
            Err(ExitError::new(exit_code::USAGE, join(&violations)))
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
    let (service, options) =
        (&master.service, WriteOptions { caller: caller.clone(), ..WriteOptions::default() });
    let started = match definition {
        Definition::App(id, spec) => {
            service.edit_apps(vec![(id.clone(), Edit::Put(spec.clone()))], options).await
        }
        Definition::Group(group) => service.edit_group(GroupEdit::Put(group.clone()), options).await,
    };
    started.map(drop)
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
