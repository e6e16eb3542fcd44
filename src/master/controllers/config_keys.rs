//! Starts deployments of apps whose variables or files refer to changed keys or secrets.

mod key_users;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use self::key_users::KeyUsers;
use super::{Controller, ControllerError, LeaderStore};
use platformd_base::env::random_uuid;
use platformd_core::domain::{AppId, DeploymentId};
use platformd_core::planner::{can_update_keys, changed_keys, update_keys};
use platformd_core::state::Command;

/// Changes that follow each other within this time are deployed together.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Maximum number of deployments that one pass starts, since all apps may use the same key.
const DEPLOYMENTS_PER_PASS_MAX: u64 = 10;

pub(super) struct ConfigKeys {
    store: LeaderStore,
    users: KeyUsers,
    /// For each outdated app, the log index of the latest key change and when it was noticed.
    outdated: BTreeMap<AppId, (u64, Instant)>,
    /// Index of the latest key change that an app cannot use, so that each change is logged once.
    unusable: BTreeMap<AppId, u64>,
}

impl ConfigKeys {
    pub(super) fn new(store: LeaderStore) -> Self {
        Self { store, users: KeyUsers::default(), outdated: BTreeMap::new(), unusable: BTreeMap::new() }
    }

    async fn update(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, now) = self.store.snapshot();
        let noticed_at = Instant::now();
        let mut before = std::mem::take(&mut self.outdated);
        let mut apps = self.users.update(&view);
        apps.extend(before.keys().cloned());
        for app in &apps {
            let changed = view.current(app).map_or_else(Vec::new, |current| changed_keys(&view, current));
            let logged = self.unusable.remove(app).unwrap_or_default();
            for (index, error) in changed.iter().filter_map(|(index, it)| Some((*index, it.as_ref().err()?)))
            {
                if index > logged {
                    tracing::warn!(%app, %error, "instances keep the earlier value of a key");
                }
                self.unusable.insert(app.clone(), index.max(logged));
            }
            if let Some(index) = changed.iter().filter(|(_, it)| it.is_ok()).map(|(index, _)| *index).max() {
                let earlier = before.remove(app).filter(|(earlier, _)| *earlier == index);
                self.outdated.insert(app.clone(), earlier.unwrap_or((index, noticed_at)));
            }
        }
        // An app that is busy needs no timer, since the end of its deployment or migration starts another pass.
        let idle = || self.outdated.iter().filter(|(app, _)| can_update_keys(&view, app));
        let settled = idle().filter(|(_, (_, noticed_at))| noticed_at.elapsed() >= SETTLE_TIME);
        // Each deployment has a later version than the one before.
        let start = |(millis, (app, _)): (u64, (&AppId, _))| {
            let id = DeploymentId::new(random_uuid().hyphenated().to_string());
            let now = now.plus(Duration::from_millis(millis));
            Some(Command::StartDeployment(Box::new(update_keys(&view, app, id, now)?)))
        };
        let commands: Vec<Command> = (0..DEPLOYMENTS_PER_PASS_MAX).zip(settled).filter_map(start).collect();
        if !commands.is_empty() {
            self.store.propose(commands).await?;
        }
        Ok(idle().map(|(_, (_, noticed_at))| *noticed_at + SETTLE_TIME).min())
    }
}

impl Controller for ConfigKeys {
    fn name(&self) -> &'static str {
        "config_keys"
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.update())
    }
}
