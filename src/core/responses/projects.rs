//! A project as clients see it. It is derived from the group, and from what refers to the group.

use std::collections::BTreeSet;

use crate::api_types::projects::{ProjectApp, ProjectInfo, ReleaseInfo, ReleaseResult};
use crate::domain::group::is_in_group;
use crate::domain::release::SECRETS_GROUP;
use crate::domain::{AppId, JobId, RunSpec};
use crate::planner::needs::unproven_migration;
use crate::planner::releases::{is_undone, obstacle};
use crate::policy::gate::Gate;
use crate::state::{ClusterState, Release, ReleaseOutcome};

/// `None` if the group has no apps.
pub fn project_info(state: &ClusterState, project: &AppId) -> Option<ProjectInfo> {
    let describe = |app: &AppId| {
        let spec = &state.current(app)?.spec;
        Some(ProjectApp {
            id: app.clone(),
            service: spec.name_in_project(app).map(str::to_owned),
            version: state.apps.get(app)?.version.to_string(),
            instances: spec.instances,
            instances_before_stop: spec_before_stop(state, app).map(|earlier| earlier.instances),
            is_writer: spec.is_writing_service(),
        })
    };
    let apps: Vec<ProjectApp> = state.apps_in_group(project.as_str()).filter_map(describe).collect();
    if apps.is_empty() {
        return None;
    }
    let releases = state.releases_of(project).into_iter().rev();
    Some(ProjectInfo {
        id: project.to_string(),
        apps,
        jobs: jobs_of(state, project).iter().map(ToString::to_string).collect(),
        secrets: made_secrets(state, project),
        volume: state.project_volumes.get(project).map(|row| row.volume.to_string()),
        releases: releases.map(|release| release_info(state, project, release)).collect(),
        changes: None,
    })
}

pub fn release_info(state: &ClusterState, project: &AppId, release: &Release) -> ReleaseInfo {
    let all = state.releases_of(project);
    let is_latest =
        all.iter().all(|other| other.number <= release.number || other.outcome == ReleaseOutcome::Failed);
    let result = match release.outcome {
        ReleaseOutcome::Deploying => ReleaseResult::Deploying,
        ReleaseOutcome::Failed => ReleaseResult::Failed,
        _ if is_undone(&all, release) => ReleaseResult::RolledBack,
        ReleaseOutcome::Cancelled => ReleaseResult::Cancelled,
        ReleaseOutcome::Succeeded if is_latest => ReleaseResult::Current,
        ReleaseOutcome::Succeeded => ReleaseResult::Superseded,
    };
    let gate = Gate::new(state, state.now);
    let has_failed = |app: &&AppId| {
        let has_failed_migration = || {
            gate.has_failed_last_run(app)
                && release.apps.get(*app).is_some_and(|it| unproven_migration(state, app, *it).is_some())
        };
        result == ReleaseResult::Current
            && (has_failed_migration()
                || state.app_instances(app).any(|row| row.has_failed && !state.is_outdated(row)))
    };
    ReleaseInfo {
        project: project.to_string(),
        number: release.number,
        at: release.at.to_string(),
        author: release.author.as_deref().map(str::to_owned),
        commit: release.commit.clone(),
        message: release.message.clone(),
        restores: release.restores,
        deployment_id: release.deployment.as_ref().map(ToString::to_string),
        result,
        changed: release.changed.iter().cloned().collect(),
        failed: release.apps.keys().filter(has_failed).cloned().collect(),
        versions: release.apps.iter().map(|(app, version)| (app.clone(), version.to_string())).collect(),
        obstacle: obstacle(state, release),
    }
}

pub(crate) fn is_stopped(spec: &RunSpec) -> bool {
    spec.instances == 0 && !spec.is_on_every_agent()
}

/// For a stopped app, its latest definition that had instances.
pub(crate) fn spec_before_stop<'a>(state: &'a ClusterState, app: &'a AppId) -> Option<&'a RunSpec> {
    if !is_stopped(&state.current(app)?.spec) {
        return None;
    }
    state.app_versions(app).map(|(_, version)| &version.spec).filter(|spec| !is_stopped(spec)).last()
}

/// Reads every job.
pub(crate) fn jobs_of<'a>(state: &'a ClusterState, project: &AppId) -> Vec<&'a JobId> {
    let prefix = format!("{}.", project.as_str().trim_start_matches('/').replace('/', "."));
    let own = state.jobs.values().filter(|job| {
        let like = job.definition.spec.like.as_ref();
        job.id.as_str().starts_with(&prefix)
            || like.is_some_and(|like| is_in_group(like.app.as_str(), project.as_str()))
    });
    own.map(|job| &job.id).collect()
}

/// The secrets that `deploy` has made for the group, and for the projects in it.
pub(crate) fn made_secrets(state: &ClusterState, group: &AppId) -> Vec<String> {
    let projects: BTreeSet<&str> = state.apps_in_group(group.as_str()).map(AppId::parent).collect();
    let mut names = Vec::new();
    for folder in projects.into_iter().map(|project| format!("{project}/{SECRETS_GROUP}/")) {
        let following = state.secrets.range_from(folder.as_str()).map(|(name, _)| name);
        names.extend(following.take_while(|name| name.starts_with(&folder)).cloned());
    }
    names
}
