//! The releases of projects and groups. A release names versions of apps, which name the values of their secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{AppChangeRecord, ClusterState, DeploymentRow, JobContent};
use crate::domain::group::enclosing_groups;
use crate::domain::{AppId, AutoscalePolicy, DeploymentId, JobId, SpecVersion, Timestamp};

/// Releases that are kept per project.
pub const RELEASES_MAX: usize = 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Release {
    pub number: u32,
    /// `None` for what ran before the next release, if that was no release that had succeeded.
    pub deployment: Option<DeploymentId>,
    pub at: Timestamp,
    pub author: Option<Arc<str>>,
    pub commit: Option<String>,
    pub message: Option<String>,
    /// The release to which this one rolls back.
    pub restores: Option<u32>,
    /// Includes those that it leaves as they are.
    pub apps: BTreeMap<AppId, SpecVersion>,
    /// The apps that it creates, replaces or deletes.
    pub changed: BTreeSet<AppId>,
    pub created: BTreeSet<AppId>,
    pub outcome: ReleaseOutcome,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseOutcome {
    #[default]
    Deploying,
    Succeeded,
    Failed,
    Cancelled,
}

/// A change that takes effect only together with the start of a deployment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DeploymentExtra {
    Release { project: AppId, release: Box<Release> },
    Job { job: JobId, content: JobContent },
    Autoscaling { app: AppId, policy: AutoscalePolicy },
    DeleteSecret { name: String },
}

impl ClusterState {
    /// Of all projects.
    pub fn all_releases(&self) -> impl Iterator<Item = (&AppId, &Release)> {
        self.releases.iter().map(|((project, _), release)| (project, &**release))
    }

    /// The oldest first.
    pub fn releases_of(&self, project: &AppId) -> Vec<&Release> {
        let rows = self.releases.range_from(&(project.clone(), 0));
        rows.take_while(|((owner, _), _)| owner == project).map(|(_, release)| &**release).collect()
    }

    /// The releases that a deployment has made, each with its project.
    pub fn releases_of_deployment(&self, deployment: &DeploymentRow) -> Vec<(AppId, &Release)> {
        let mut releases = self.releases_around(&deployment.changes);
        releases.retain(|(_, release)| release.deployment.as_ref() == Some(&deployment.id));
        releases
    }

    /// The releases of all groups that contain a changed app.
    pub(super) fn releases_around(&self, changes: &[AppChangeRecord]) -> Vec<(AppId, &Release)> {
        let mut found = Vec::new();
        if self.releases.is_empty() {
            return found;
        }
        let groups: BTreeSet<&str> =
            changes.iter().flat_map(|change| enclosing_groups(change.app.as_str())).collect();
        for project in groups.into_iter().filter_map(|group| AppId::parse(group).ok()) {
            found.extend(self.releases_of(&project).into_iter().map(|release| (project.clone(), release)));
        }
        found
    }

    /// A deployment that runs, or is among the latest that have ended.
    pub fn find_deployment(&self, id: &DeploymentId) -> Option<&DeploymentRow> {
        let mut ended = self.ended_deployments.values().map(|ended| &ended.deployment);
        self.deployments.get(id).map(|row| &**row).or_else(|| ended.find(|row| row.id == *id))
    }
}
