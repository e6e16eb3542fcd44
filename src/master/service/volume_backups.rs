//! Configures and requests the backups of volumes, and starts their moves.

use std::collections::BTreeSet;

use super::volumes::find_volume;
use super::{Caller, ClusterService, ServiceError, find_agent};
use crate::keyring::Plaintext;
use platformd_core::api_types::volume_backups::{BackupTargetRequest, MoveRequest};
use platformd_core::domain::volume_backup::BACKUP_SCHEDULE;
use platformd_core::domain::{
    AgentId, AppId, BackupPolicy, BackupStore, KeepRule, StoreOptions, Timestamp, VolumeStatus,
};
use platformd_core::planner::volume_moves::plan_move;
use platformd_core::responses::volume_backups::OpenFinding;
use platformd_core::state::{
    BACKUP_STORE_KEY, BackupChange, BackupSubject, ClusterState, Command, MoveChange, PersistentVolume,
    SettingChange, SettingRow, VolumeMove,
};

fn not_configured() -> ServiceError {
    ServiceError::Conflict(
        "Backups of volumes are off; run 'platformd volumes backup-to URL' first".to_owned(),
    )
}

/// The volumes that an app or a project has now, or else the volume with this name.
///
/// # Errors
/// As [`find_volume`].
pub fn find_volumes(state: &ClusterState, name: &str) -> Result<Vec<PersistentVolume>, ServiceError> {
    let owner = AppId::parse(name).ok().map(|app| volume_owner(state, app));
    let mut volumes = owner.map(|owner| state.persistent_volumes(Some(&owner))).unwrap_or_default();
    volumes.retain(|volume| matches!(volume.status, VolumeStatus::InUse | VolumeStatus::Stopped));
    if volumes.is_empty() { Ok(vec![find_volume(state, name)?]) } else { Ok(volumes) }
}

/// The move of the volume, app or project with this name as it would start, without its size.
///
/// # Errors
/// `Conflict` if it cannot start now, and as [`find_volumes`] and [`find_agent`].
pub fn plan_requested_move(
    state: &ClusterState,
    name: &str,
    request: &MoveRequest,
) -> Result<VolumeMove, ServiceError> {
    let refused = |why: &str| ServiceError::Conflict(format!("Cannot move '{name}': {why}"));
    let volumes = find_volumes(state, name)?;
    let [volume] = volumes.as_slice() else {
        return Err(refused("it has several volumes; name one from 'platformd volumes list'"));
    };
    plan_move(state, volume, &find_agent(state, &request.to)?, request.force).map_err(|why| refused(&why))
}

/// The project of `app` if the app keeps its data there, or else the app.
pub fn volume_owner(state: &ClusterState, app: AppId) -> AppId {
    let is_member = state.current(&app).is_some_and(|current| current.spec.needs_project_volume());
    app.project().filter(|_| is_member).unwrap_or(app)
}

impl ClusterService {
    /// # Errors
    /// `Conflict` if backups are off, or their credentials cannot be decrypted.
    pub fn backup_store(&self, state: &ClusterState) -> Result<BackupStore, ServiceError> {
        let sealed = state.settings.get(BACKUP_STORE_KEY).and_then(|row| row.secret.as_ref());
        let opened = self.keyring.open(
            state,
            &SettingRow::sealed_name(BACKUP_STORE_KEY),
            sealed.ok_or_else(not_configured)?,
        );
        let opened = opened.map_err(|error| {
            ServiceError::Conflict(format!("Cannot open the credentials of backup-to: {error}"))
        })?;
        serde_json::from_slice(opened.expose()).map_err(|_| not_configured())
    }

    /// The settings after `request`. Credentials stay only with their URL.
    ///
    /// # Errors
    /// `Invalid`, without any secret in the message.
    pub fn plan_backup_target(
        &self,
        state: &ClusterState,
        request: BackupTargetRequest,
        now: Timestamp,
    ) -> Result<(BackupPolicy, BackupStore), ServiceError> {
        let invalid = |problem: String| ServiceError::Invalid(format!("Nothing was changed: {problem}"));
        let (policy, store) = (state.volume_backups.policy.as_ref(), self.backup_store(state).ok());
        let url = request.url.map(|url| url.trim().trim_end_matches('/').to_owned());
        let url = url
            .or_else(|| Some(store.as_ref()?.url.clone()))
            .ok_or_else(|| invalid("the URL is missing".into()))?;
        let password = request.password.or_else(|| Some(store.as_ref()?.password.clone()));
        let password =
            password.ok_or_else(|| invalid("the password is missing; pass --password-file".into()))?;
        let env =
            request.env.or_else(|| store.filter(|it| it.url == url).map(|it| it.env)).unwrap_or_default();
        let store = BackupStore { url, password, env, marker: None };
        store.check().map_err(invalid)?;
        let keep = request.keep.as_deref().map(KeepRule::parse).transpose().map_err(invalid)?;
        let is_new = policy.is_none_or(|it| it.url != store.public_url());
        let earlier = policy.map(|it| it.options).unwrap_or_default();
        let options = StoreOptions {
            is_read_only: request.read_only.unwrap_or(earlier.is_read_only),
            verify: request.verify.or(earlier.verify).or(is_new.then_some(true)),
            adoption: request.adopt.then_some((state.epoch, now)).or(earlier.adoption.filter(|_| !is_new)),
        };
        if request.adopt && options.is_read_only {
            return Err(invalid(
                "a cluster that only reads the store cannot adopt backups; add --read-only=false".into(),
            ));
        }
        let policy = BackupPolicy {
            url: store.public_url(),
            schedule: request
                .schedule
                .unwrap_or_else(|| policy.map_or(BACKUP_SCHEDULE, |it| &it.schedule).to_owned()),
            timezone: request.timezone.unwrap_or_else(|| policy.map_or("UTC", |it| &it.timezone).to_owned()),
            keep: keep.or(policy.map(|it| it.keep)).unwrap_or_default(),
            options,
        };
        let schedule = policy.parse_schedule().map_err(|error| invalid(error.to_string()))?;
        if schedule.next_after(state.now).and_then(|first| schedule.next_after(first)).is_none() {
            return Err(invalid(format!("the schedule does not repeat; the default is '{BACKUP_SCHEDULE}'")));
        }
        Ok((policy, store))
    }

    /// `None` turns backups off, and deletes none.
    ///
    /// # Errors
    /// Any error from encrypting the credentials or proposing the command.
    pub async fn set_backup_target(
        &self,
        caller: &Caller,
        target: Option<(BackupPolicy, &BackupStore)>,
    ) -> Result<(), ServiceError> {
        let state = self.store.consistent_snapshot().await?;
        let seal = |(policy, store): (BackupPolicy, &BackupStore)| {
            let value = Plaintext::new(serde_json::to_vec(store).unwrap_or_default());
            self.keyring
                .seal(&state, &SettingRow::sealed_name(BACKUP_STORE_KEY), &value)
                .map(|sealed| (policy, sealed))
        };
        // The setting without a store tells that an admin has decided against backups.
        let off = target.is_none().then(|| Command::ChangeSetting {
            key: BACKUP_STORE_KEY.to_owned(),
            change: SettingChange::Set { text: "off".to_owned(), secret: None },
        });
        let change = BackupChange::Configure(target.map(seal).transpose()?);
        let commands = [Command::ChangeBackups(Box::new(change))].into_iter().chain(off);
        let applied = self.propose(caller, commands.collect()).await?;
        applied.refusal().map_or(Ok(()), |refusal| Err(refusal.clone().into()))
    }

    /// Asks for backups of the state, and of the volumes that [`find_volumes`] finds, by default all. Returns those volumes.
    ///
    /// # Errors
    /// `Conflict` if backups are off, or none of the named volumes is backed up.
    pub async fn request_backups(
        &self,
        caller: &Caller,
        name: Option<&str>,
    ) -> Result<Vec<PersistentVolume>, ServiceError> {
        let state = self.store.consistent_snapshot().await?;
        super::volumes::check_can_change(&state)?;
        self.backup_store(&state)?;
        if state.volume_backups.writing_policy().is_none() {
            return Err(ServiceError::Conflict(
                "This cluster only reads the store; 'platformd volumes backup-to --read-only=false' changes that".to_owned(),
            ));
        }
        let mut volumes =
            name.map_or_else(|| Ok(state.persistent_volumes(None)), |name| find_volumes(&state, name))?;
        volumes.retain(|volume| state.backup_plan(volume).is_some());
        if let Some(name) = name.filter(|_| volumes.is_empty()) {
            return Err(ServiceError::Conflict(format!(
                "'{name}' is not backed up: no app has the volume, or its apps have backup.enabled set to false"
            )));
        }
        let subjects = volumes.iter().map(|volume| BackupSubject::Volume(volume.instance.clone()));
        let subjects: BTreeSet<BackupSubject> = subjects.chain([BackupSubject::Cluster]).collect();
        let change = BackupChange::Request(subjects.into_iter().collect());
        self.propose_accepted(caller, Command::ChangeBackups(Box::new(change))).await?;
        Ok(volumes)
    }

    /// Accepts the findings about the volumes that [`find_volumes`] finds, or else about the state. Returns them.
    ///
    /// # Errors
    /// `Conflict` if there are none, or a backup runs, which would report them again.
    pub async fn accept_findings(
        &self,
        caller: &Caller,
        name: Option<&str>,
    ) -> Result<Vec<String>, ServiceError> {
        let state = self.state_for_recoveries().await?;
        let subjects = match name {
            Some(name) => {
                let mut subjects = std::collections::BTreeSet::new();
                for volume in find_volumes(&state, name)? {
                    subjects.extend(state.lost_volumes(&volume.app).map(|lost| lost.volume.clone()));
                    subjects.insert(volume.instance);
                }
                subjects.into_iter().map(BackupSubject::Volume).collect()
            }
            None => vec![BackupSubject::Cluster],
        };
        let what = name.unwrap_or("the cluster's state");
        let (mut backups, mut facts) = (Vec::new(), Vec::new());
        for subject in subjects {
            let Some(record) = state.volume_backups.records.get(&subject) else { continue };
            let Some(latest) = record.last_report().filter(|it| it.report.open_findings().is_some()) else {
                continue;
            };
            if record.running.is_some() {
                return Err(ServiceError::Conflict(format!(
                    "A backup of {what} is running; repeat this when it has ended"
                )));
            }
            facts.extend(OpenFinding::all_of(latest).into_iter().map(|it| it.fact));
            backups.push((subject, latest.backup.id.clone()));
        }
        if backups.is_empty() {
            return Err(ServiceError::Conflict(format!(
                "The backups of {what} have nothing to accept; see 'platformd backup status'"
            )));
        }
        self.propose_accepted(caller, Command::ChangeBackups(Box::new(BackupChange::Accept(backups))))
            .await?;
        Ok(facts)
    }

    /// # Errors
    /// `Conflict` while the brake of a restored cluster is on, and any error from proposing the command.
    pub async fn change_move(&self, caller: &Caller, change: MoveChange) -> Result<(), ServiceError> {
        super::volumes::check_can_change(&*self.store.consistent_snapshot().await?)?;
        self.propose_accepted(caller, Command::MoveVolume(Box::new(change))).await
    }

    /// Lets the volumes of a draining agent move.
    ///
    /// # Errors
    /// As [`Self::change_move`].
    pub async fn drain_volumes(&self, caller: &Caller, agent: AgentId) -> Result<(), ServiceError> {
        self.change_move(caller, MoveChange::Drain { agent }).await
    }
}
