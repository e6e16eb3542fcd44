//! Finds the projects and groups of which a change is a release.

use std::collections::BTreeSet;

use super::Request;
use super::groups::Edits;
use crate::domain::group::enclosing_groups;
use crate::domain::{AppId, Object, Permission, authorize};
use crate::planner::Definitions;
use crate::planner::releases::new_releases;
use crate::state::{ClusterState, DeploymentExtra, Release, StartDeployment};

/// One request makes releases of at most so many groups.
const PROJECTS_MAX: usize = 256;

/// Set for the changes that are releases.
#[derive(Clone, Debug)]
pub(super) struct ReleaseRequest {
    /// The groups that the request names.
    pub(super) groups: BTreeSet<String>,
    /// Has the commit, the message, and the release that is restored.
    pub(super) about: Release,
}

impl ReleaseRequest {
    pub(super) fn of(definitions: &Definitions) -> Self {
        let (commit, message) = (definitions.commit.clone(), definitions.message.clone());
        let groups = definitions.groups.iter().map(|group| group.id.clone()).collect();
        Self { groups, about: Release { commit, message, ..Release::default() } }
    }
}

/// An app belongs to the outermost group that the request names, or else to its own.
pub(super) fn plan(
    state: &ClusterState,
    Request { access, origin, .. }: &Request,
    edits: &Edits,
    start: &StartDeployment,
) -> Vec<DeploymentExtra> {
    let mut extras = Vec::new();
    let Some(request) = &edits.release else { return extras };
    let named: BTreeSet<&AppId> = edits.apps.iter().map(|(app, _)| app).collect();
    // A request may also name the groups above its scope.
    let is_project = |group: &&str| {
        request.groups.contains(*group) && authorize(access, Permission::Deploy, Object::Group(group)).is_ok()
    };
    let projects: BTreeSet<&str> = named
        .iter()
        .map(|app| enclosing_groups(app.as_str()).find(is_project).unwrap_or(app.parent()))
        .collect();
    let about = Release { author: origin.user.clone(), ..request.about.clone() };
    for project in projects.into_iter().filter_map(|group| AppId::parse(group).ok()).take(PROJECTS_MAX) {
        for release in new_releases(state, &project, start, &named, &about) {
            extras.push(DeploymentExtra::Release { project: project.clone(), release: Box::new(release) });
        }
    }
    extras
}
