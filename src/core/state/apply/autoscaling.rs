//! Applies the policies of autoscalers, and their steps.

use std::sync::Arc;

use super::Recorder;
use crate::domain::{AppId, AutoscalePolicy, Level, RolloutPhase, ScaleCause, SpecVersion};
use crate::state::event::{AppEvent, AppEventKind};
use crate::state::{ClusterState, Event, Refusal};

impl ClusterState {
    /// Whether the app is autoscaled and in a canary phase, during which both of its versions may get more instances.
    pub fn can_grow_in_canary(&self, app: &AppId) -> bool {
        let row = self.apps.get(app).filter(|row| row.autoscaling.is_some());
        let rollout = row.and_then(|row| row.rollout.as_ref());
        rollout.is_some_and(|it| it.phase == RolloutPhase::Canary && it.paused.is_none())
            && self.level() >= Level::V0_3
    }
}

fn record_event(app: &AppId, version: SpecVersion, change: AppEventKind, record: &mut Recorder) {
    let user = record.user.clone();
    let event = AppEvent { app: app.clone(), change, version, user, origin: None, failure: None };
    record.event(Event::App(Arc::new(event)));
}

pub(super) fn set_policy(
    state: &mut ClusterState,
    app: &AppId,
    policy: Option<AutoscalePolicy>,
    record: &mut Recorder,
) {
    let Some(row) = state.apps.get_mut(app) else {
        return record.refuse(Refusal::UnknownApp(app.clone()));
    };
    if std::mem::replace(&mut row.autoscaling, policy) != policy {
        record_event(app, row.version, AppEventKind::AutoscalingChanged(policy), record);
    }
}

/// Changes the number in the current version, so that steps neither lock the app nor displace its earlier versions.
pub(super) fn scale(
    state: &mut ClusterState,
    app: &AppId,
    version: SpecVersion,
    (from, to): (u32, u32),
    cause: ScaleCause,
    record: &mut Recorder,
) {
    let row = state.apps.get(app);
    let found = row.map(|row| row.version);
    let is_allowed = found == Some(version)
        && row.and_then(|row| row.autoscaling).is_some_and(|policy| policy.limit(to) == to)
        && state.current(app).is_some_and(|current| current.spec.instances == from)
        && (state.app_deployments(app).next().is_none() || to > from && state.can_grow_in_canary(app));
    if is_allowed && let Some(current) = state.versions.get_mut(&(app.clone(), version)) {
        current.spec.instances = to;
        record_event(app, version, AppEventKind::Autoscaled { from, to, cause }, record);
    } else {
        record.refuse(Refusal::VersionConflict { app: app.clone(), expected: Some(version), found });
    }
}
