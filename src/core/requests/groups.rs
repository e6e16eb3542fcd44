//! Changes of groups, as edits of the apps in them.

use std::collections::{BTreeMap, BTreeSet};

use super::RequestError;
use super::releases::ReleaseRequest;
use crate::domain::group::{enclosing_groups, parent_group};
use crate::domain::{AppId, GroupDefinition, GroupSettings, ROOT_GROUP, RunSpec, SpecVersion, Violation};
use crate::planner::{Definitions, Edit};
use crate::state::{ClusterState, DeploymentExtra, GroupChanges};

/// A change of a group and everything in it.
#[derive(Clone, Debug)]
pub enum GroupEdit {
    /// Fails if there is a group or an app with this id.
    Create(GroupDefinition),
    /// Creates or updates the group.
    Put(GroupDefinition),
    /// Multiplies the number of instances of all apps, rounded up. As in Marathon, pods stay as they are.
    Scale {
        group: String,
        factor: f64,
    },
    /// Restores the content of an earlier version.
    Rollback {
        group: String,
        version: SpecVersion,
    },
    EnforceRole {
        group: String,
        enforce: bool,
    },
    Remove {
        group: String,
    },
}

impl GroupEdit {
    pub fn group(&self) -> &str {
        match self {
            Self::Create(definition) | Self::Put(definition) => &definition.id,
            Self::Scale { group, .. }
            | Self::Rollback { group, .. }
            | Self::EnforceRole { group, .. }
            | Self::Remove { group } => group,
        }
    }
}

/// Edits of apps, and the changes of groups that belong to them.
#[derive(Clone, Debug, Default)]
pub struct Edits {
    pub(super) apps: Vec<(AppId, Edit)>,
    pub(super) groups: GroupChanges,
    /// Whether error messages must name the app.
    pub(super) include_app_in_errors: bool,
    /// See [`Definitions::paths`].
    pub(super) paths: BTreeMap<AppId, String>,
    /// For the client, each with the app or project that it is about.
    pub(super) notes: Vec<(AppId, String)>,
    pub(super) release: Option<ReleaseRequest>,
    pub(super) extras: Vec<DeploymentExtra>,
    /// Lets the deployment begin even if the gate blocks one of its apps.
    pub(super) allows_blocked: bool,
}

impl Edits {
    /// Whether their deployment is a rollback, which runs no migration and is not rolled back itself.
    pub(super) fn make_rollback(&self) -> bool {
        self.apps.iter().any(|(_, edit)| matches!(edit, Edit::Rollback(_) | Edit::Restore { .. }))
    }

    /// Groups stay when their last app is removed. A new app replaces an empty group that has the same id.
    pub(super) fn of_apps(state: &ClusterState, apps: Vec<(AppId, Edit)>) -> Self {
        let mut groups = GroupChanges::new();
        for (app, edit) in &apps {
            if matches!(edit, Edit::Remove) {
                keep(state, app.parent(), &mut groups);
            } else {
                replace_empty_group(state, app, &mut groups);
            }
        }
        Self { apps, groups, ..Self::default() }
    }

    pub(super) fn of_definitions(state: &ClusterState, definitions: &Definitions) -> Self {
        let mut editor = Editor { state, apps: BTreeMap::new(), groups: GroupChanges::new() };
        let groups = || definitions.groups.iter().map(|group| group.id.as_str());
        if definitions.prune {
            let defined = definitions.apps.iter().map(|(app, _)| app);
            let apps: BTreeSet<&str> = defined.chain(&definitions.keep).map(AppId::as_str).collect();
            let parents = apps.iter().copied().chain(groups()).flat_map(enclosing_groups);
            let kept_groups: BTreeSet<&str> = groups().chain(parents).collect();
            for group in groups() {
                editor.remove_apps(group, |app| apps.contains(app.as_str()));
                editor.remove_groups(group, |group| kept_groups.contains(group));
            }
        }
        definitions.groups.iter().for_each(|group| editor.put(group));
        let mut edits = Self::of_apps(state, definitions.apps.clone());
        edits.notes.extend(super::stopped_apps::left_stopped(state, &edits.apps));
        edits.apps.extend(editor.apps);
        edits.groups.extend(editor.groups);
        Self {
            paths: definitions.paths.clone(),
            release: Some(ReleaseRequest::of(definitions)),
            extras: definitions.extras.clone(),
            ..edits
        }
    }

    pub(super) fn of_group(state: &ClusterState, edit: &GroupEdit) -> Result<Self, RequestError> {
        let mut editor = Editor { state, apps: BTreeMap::new(), groups: GroupChanges::new() };
        match edit {
            GroupEdit::Create(definition) => {
                let id = definition.id.as_str();
                if state.has_group(id) {
                    let message = format!("Group {id} is already created. Use PUT to change this group.");
                    return Err(RequestError::Conflict(message));
                }
                if state.apps.contains(id) {
                    return Err(RequestError::Conflict(format!("An app with the path {id} already exists.")));
                }
                editor.put(definition);
            }
            GroupEdit::Put(definition) => {
                editor.put(definition);
                editor.check_role_change(definition)?;
            }
            GroupEdit::Scale { group, factor } => {
                existing(state, group)?;
                for app in state.apps_in_group(group).filter(|app| !state.is_pod(app)) {
                    let Some(spec) = state.current(app).map(|current| &current.spec) else { continue };
                    if spec.is_on_every_agent() {
                        continue;
                    }
                    let instances = spec.instances;
                    editor.apps.insert(app.clone(), Edit::Scale(scaled(instances, *factor)));
                }
            }
            GroupEdit::Rollback { group, version } => editor.roll_back(group, *version)?,
            GroupEdit::EnforceRole { group, enforce } => {
                existing(state, group)?;
                let settings = state.groups.get(group).map(|settings| GroupSettings::clone(settings));
                let settings = GroupSettings { enforce_role: Some(*enforce), ..settings.unwrap_or_default() };
                editor.groups.insert(group.clone(), Some(settings));
            }
            GroupEdit::Remove { group } => {
                existing(state, group)?;
                editor.remove_apps(group, |_| false);
                editor.remove_groups(group, |_| false);
                keep(state, parent_group(group), &mut editor.groups);
            }
        }
        for (app, edit) in &editor.apps {
            if !matches!(edit, Edit::Remove) {
                replace_empty_group(state, app, &mut editor.groups);
            }
        }
        Ok(Self {
            apps: editor.apps.into_iter().collect(),
            groups: editor.groups,
            include_app_in_errors: true,
            ..Self::default()
        })
    }
}

/// Adds a row for a group that would otherwise disappear with its last app.
fn keep(state: &ClusterState, group: &str, changes: &mut GroupChanges) {
    if group != ROOT_GROUP && !state.groups.contains(group) {
        changes.entry(group.to_owned()).or_insert_with(|| Some(GroupSettings::default()));
    }
}

/// Removes the stored groups at and below the path of a new app. If they contain apps, `check_paths` rejects the change.
fn replace_empty_group(state: &ClusterState, app: &AppId, changes: &mut GroupChanges) {
    if !state.apps.contains(app) {
        for (group, _) in state.stored_groups(app.as_str()) {
            changes.entry(group.clone()).or_insert(None);
        }
    }
}

fn existing(state: &ClusterState, group: &str) -> Result<(), RequestError> {
    let missing = || RequestError::NotFound(format!("Group '{group}' does not exist"));
    state.has_group(group).then_some(()).ok_or_else(missing)
}

/// Multiplies and rounds up, as Marathon does.
fn scaled(instances: u32, factor: f64) -> u32 {
    let scaled = (f64::from(instances) * factor).ceil().clamp(0.0, f64::from(u32::MAX));
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "clamped above")]
    let scaled = scaled as u32;
    scaled
}

struct Editor<'a> {
    state: &'a ClusterState,
    apps: BTreeMap<AppId, Edit>,
    groups: GroupChanges,
}

impl Editor<'_> {
    /// If the definition lists apps or subgroups, removes the existing ones that the list omits.
    fn put(&mut self, definition: &GroupDefinition) {
        let id = definition.id.as_str();
        let current = self.state.groups.get(id).map(|settings| &**settings);
        let mut settings = current.cloned().unwrap_or_default();
        if let Some(dependencies) = &definition.dependencies {
            settings.dependencies.clone_from(dependencies);
        }
        settings.enforce_role = definition.enforce_role.or(settings.enforce_role);
        let is_default_root = id == ROOT_GROUP && settings == GroupSettings::default();
        if current != Some(&settings) && !is_default_root {
            self.groups.insert(id.to_owned(), Some(settings));
        }
        if let Some(apps) = &definition.apps {
            let own = self.state.apps_in_group(id).filter(|app| app.parent() == id);
            for app in own.filter(|app| !self.state.is_pod(app)) {
                self.apps.insert(app.clone(), Edit::Remove);
            }
            let put = |(app, spec): &(AppId, RunSpec)| (app.clone(), Edit::Put(Box::new(spec.clone())));
            self.apps.extend(apps.iter().map(put));
        }
        if let Some(groups) = &definition.groups {
            let listed: BTreeSet<&str> = groups.iter().map(|group| group.id.as_str()).collect();
            let is_listed =
                |path: &str| enclosing_groups(path).chain([path]).any(|group| listed.contains(group));
            self.remove_apps(id, |app| app.parent() == id || is_listed(app.as_str()));
            self.remove_groups(id, |group| group == id || is_listed(group));
            groups.iter().for_each(|group| self.put(group));
        }
    }

    /// Removes the apps in a group and its subgroups for which `is_kept` returns false.
    fn remove_apps(&mut self, group: &str, is_kept: impl Fn(&AppId) -> bool) {
        let removed = self.state.apps_in_group(group).filter(|app| !is_kept(app));
        self.apps.extend(removed.map(|app| (app.clone(), Edit::Remove)));
    }

    /// Removes the rows of a group and its subgroups for which `is_kept` returns false.
    fn remove_groups(&mut self, group: &str, is_kept: impl Fn(&str) -> bool) {
        let removed = self.state.stored_groups(group).filter(|(group, _)| !is_kept(group));
        self.groups.extend(removed.map(|(group, _)| (group.clone(), None)));
    }

    fn roll_back(&mut self, group: &str, version: SpecVersion) -> Result<(), RequestError> {
        let earlier = self
            .state
            .groups_at(version)
            .map(|earlier| (earlier.apps(self.state, group), earlier.groups(self.state, group)));
        let (apps, groups) =
            earlier.filter(|(apps, groups)| !apps.is_empty() || !groups.is_empty()).ok_or_else(|| {
                RequestError::Invalid(format!("Group {group} not available in version {version}"))
            })?;
        self.remove_apps(group, |_| false);
        self.remove_groups(group, |_| false);
        self.apps.extend(apps.into_iter().map(|(app, version)| (app, Edit::Rollback(version))));
        self.groups.extend(groups.into_iter().map(|(group, settings)| (group, Some(settings))));
        Ok(())
    }

    /// Marathon rejects a change of `enforceRole` together with changes of apps.
    fn check_role_change(&self, definition: &GroupDefinition) -> Result<(), RequestError> {
        let id = definition.id.as_str();
        let current = self.state.groups.get(id).and_then(|settings| settings.enforce_role);
        let new = definition.enforce_role.unwrap_or_default();
        if !self.state.has_group(id)
            || definition.enforce_role.is_none()
            || new == current.unwrap_or_default()
        {
            return Ok(());
        }
        let defaults = super::edits::DataDefaults::new(self.state, self.apps.iter());
        let is_change = |(app, edit): (&AppId, &Edit)| match edit {
            Edit::Put(spec) => self.state.current(app).is_none_or(|current| {
                // A request has no values of keys and secrets.
                let mut stored = current.spec.clone();
                stored.reset_keys();
                // Nor has it the fields that masters set.
                stored.checks_name_host = spec.checks_name_host;
                stored.port_origins.clone_from(&spec.port_origins);
                let mut requested = (**spec).clone();
                defaults.add(app, Some(&current.spec), &mut requested);
                stored != requested
            }),
            _ => true,
        };
        if !self.apps.iter().any(is_change) {
            return Ok(());
        }
        let message = "enforceRole cannot be modified in a request that adds, removes or modifies services; \
                       change it with PATCH /v2/groups/{id}";
        Err(RequestError::Violations(vec![Violation::new("/enforceRole", message)]))
    }
}
