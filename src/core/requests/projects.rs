//! The rules for deployments that concern several apps of a project.

use std::collections::{BTreeMap, BTreeSet};

use super::RequestError;
use crate::domain::{
    Access, AppId, AppVersion, DeploymentId, Object, RunSpec, VOLUME_PATHS_MAX, Violation, VolumeStatus,
};
use crate::planner::Definitions;
use crate::state::{AppChange, ClusterState, Command};

/// Maximum number of directories that one request records. It includes those that no app mounts any more.
const RECORDED_DIRECTORIES_MAX: usize = 256;

/// Source: `NAME_MAX` of Linux, which also limits the names of Docker's volumes.
const NAME_BYTES_MAX: usize = 255;

/// Checks the number of directories of each changed project. Returns a warning for each that gets a deleted volume back.
pub(super) fn check_volumes(
    state: &ClusterState,
    changes: &[AppChange],
) -> Result<Vec<(AppId, String)>, RequestError> {
    let changed = changes.iter().filter_map(|change| change.content.as_deref());
    let mut projects: BTreeMap<AppId, (&AppId, BTreeSet<&str>)> = BTreeMap::new();
    for version in changed.filter(|it| it.spec.needs_project_volume()) {
        let Some(project) = version.app.project() else { continue };
        let (_, directories) = projects.entry(project).or_insert((&version.app, BTreeSet::new()));
        directories.extend(version.spec.project_volumes().map(|(name, _)| name));
    }
    let mut warnings = Vec::new();
    for (project, (app, directories)) in &projects {
        let others =
            state.apps_needing_volume(project).filter(|it| changes.iter().all(|change| change.app != it.app));
        let mut directories = directories.clone();
        directories.extend(others.flat_map(|it| it.spec.project_volumes()).map(|(name, _)| name));
        if directories.len() > VOLUME_PATHS_MAX {
            let count = directories.len();
            let message = format!(
                "project {project} would have {count} directories in its volume; use at most {VOLUME_PATHS_MAX}"
            );
            return Err(RequestError::Violations(vec![Violation::new("/", message)]));
        }
        let Some(row) = state.project_volumes.get(project) else { continue };
        let name = row.volume.short();
        let warning = match state.volume_status(&row.agent, &row.volume) {
            VolumeStatus::Deleted => {
                format!("{project} gets its earlier volume {name} back, with the data in it")
            }
            VolumeStatus::Unclaimed => format!("{project} starts with the data in volume {name}"),
            _ => continue,
        };
        warnings.push(((*app).clone(), warning));
    }
    Ok(warnings)
}

/// # Errors
/// If there are too many directories, or a name is too long.
pub fn check_directories(definitions: &Definitions) -> Result<(), RequestError> {
    let count: usize = definitions.directories.values().map(|it| it.len().max(1)).sum();
    let entries = definitions.directories.values().flatten();
    let mut names = entries.flat_map(|(directory, name)| name.iter().chain([directory]));
    if count > RECORDED_DIRECTORIES_MAX || names.any(|name| name.len() > NAME_BYTES_MAX) {
        let message = format!(
            "use at most {RECORDED_DIRECTORIES_MAX} volumes, with names of at most {NAME_BYTES_MAX} bytes"
        );
        return Err(RequestError::Violations(vec![Violation::new("/directories", message)]));
    }
    Ok(())
}

pub(super) fn record_directories(
    definitions: &Definitions,
    deployment: &DeploymentId,
) -> impl Iterator<Item = Command> {
    definitions.directories.iter().map(|(project, directories)| Command::RecordDirectories {
        deployment: deployment.clone(),
        project: project.clone(),
        directories: directories.clone(),
    })
}

/// Refuses to add a service port that another app has, if one of the two is in a project. Other apps may share one, as in
/// Marathon.
pub(super) fn check_ports(
    access: &Access,
    state: &ClusterState,
    changes: &[AppChange],
) -> Result<(), RequestError> {
    let changed: BTreeSet<&AppId> = changes.iter().map(|change| &change.app).collect();
    let mut users: BTreeMap<u16, Vec<&AppVersion>> = BTreeMap::new();
    for version in changes.iter().filter_map(|change| change.content.as_deref()) {
        for port in version.spec.ports().filter(|port| port.service_port != 0) {
            users.entry(port.service_port).or_default().push(version);
        }
    }
    for (port, users) in &users {
        let unchanged = state.apps_with_service_port(*port).iter().filter(|app| !changed.contains(app));
        let all: Vec<&AppVersion> =
            unchanged.filter_map(|app| state.current(app)).chain(users.iter().copied()).collect();
        let is_added = |it: &&&AppVersion| {
            state.current(&it.app).is_none_or(|old| old.spec.port_origin(*port).is_none())
        };
        if all.iter().any(|it| it.spec.is_on_project_network())
            && let Some(new) = users.iter().find(is_added)
            && let Some(other) = all.iter().find(|it| it.app != new.app)
        {
            let other = match access.can_see(Object::App(&other.app)) {
                true => other.app.to_string(),
                false => "an app of another scope".to_owned(),
            };
            let message =
                format!("port {port} of {} is already published by {other}; choose another port", new.app);
            return Err(RequestError::Violations(vec![Violation::new("/", message)]));
        }
    }
    Ok(())
}

/// Refuses to start a writer of a directory beside one that the definition of their group omits. That is usually the same
/// database under its earlier name.
pub(super) fn check_omitted_writers(
    state: &ClusterState,
    definitions: &Definitions,
) -> Result<(), RequestError> {
    let is_defined = |app: &AppId| definitions.apps.iter().any(|(other, _)| other == app);
    let is_kept = |app: &AppId| !is_defined(app) && (!definitions.prune || definitions.keep.contains(app));
    for (app, edit) in &definitions.apps {
        let Some(spec) = super::edits::requested_spec(edit).filter(|spec| spec.writes_project_data()) else {
            continue;
        };
        let is_whole = |project: &AppId| definitions.groups.iter().any(|group| group.id == project.as_str());
        let Some(project) = app.project().filter(is_whole) else { continue };
        let is_new =
            |other: &RunSpec| state.current(app).is_none_or(|it| it.spec.shared_directory(other).is_none());
        for other in
            state.apps_needing_volume(&project).filter(|it| it.spec.instances > 0 && is_kept(&it.app))
        {
            let Some(directory) = spec.shared_directory(&other.spec).filter(|_| is_new(&other.spec)) else {
                continue;
            };
            let remedy = if definitions.keep.contains(&other.app) {
                "enable its profile"
            } else {
                "deploy with --prune to delete it"
            };
            let message = format!(
                "{} is not in the definition, and would keep writing to '{directory}' beside {app}; {remedy}, or stop it first",
                other.app
            );
            let path = definitions.paths.get(app).map_or("/", String::as_str);
            return Err(RequestError::Violations(vec![Violation::new(path, message)]));
        }
    }
    Ok(())
}
