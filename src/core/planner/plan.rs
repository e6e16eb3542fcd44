//! Plans the steps of a deployment.

use std::collections::{BTreeMap, BTreeSet};

use super::dependency_order::{CyclicDependencies, layers};
use crate::domain::group::enclosing_groups;
use crate::domain::{
    Action, ActionKind, AppId, AppVersion, GroupSettings, Plan, ROOT_GROUP, RunSpec, SpecChange, Step,
};
use crate::policy::gate::Gate;
use crate::state::{ClusterState, GroupChanges, InstanceRow};

/// The new definition of an app and whether to replace its instances even if it did not change, or `None` to remove the
/// app.
pub type TargetApp = Option<(RunSpec, bool)>;

/// Plans the changes in `target` and `groups`.
///
/// Removed apps stop first. The next step starts new apps; it has no effect, but clients of Marathon expect it.
/// New and changed apps follow in the order of their dependencies. If all of them get no instances, and are in projects or
/// include a running migration, the order is reversed, so that an app stops before those that it needs.
/// Migrations then stop first.
pub fn plan_deployment(
    state: &ClusterState,
    target: &[(AppId, TargetApp)],
    groups: &GroupChanges,
) -> Result<Plan, CyclicDependencies> {
    let target = Target::of(state, target, groups);
    let gate = Gate::new(state, state.now);
    let mut removed = Vec::new();
    let mut starts = Vec::new();
    let mut changes: BTreeMap<&AppId, ActionKind> = BTreeMap::new();
    for (app, edit) in &target.apps {
        let current = state.current(app).map(|app_version| &app_version.spec);
        match (current, edit) {
            (None, None) => {}
            (Some(_), None) => removed.push(*app),
            (None, Some(_)) => {
                starts.push(action(app, ActionKind::Start));
                changes.insert(app, ActionKind::Scale);
            }
            (Some(old), Some((new, restart))) => {
                let restart = *restart || should_finish_replacement(&gate, app, old, new);
                changes.extend(kind_of(old, new, restart).map(|kind| (*app, kind)));
            }
        }
    }
    take_over_waiting(state, &target, &removed, &mut changes);
    let new_spec = |app: &AppId| Some(&target.apps.get(app)?.as_ref()?.0);
    let is_in_project = |app: &&AppId| new_spec(app).is_some_and(|spec| spec.name_in_project(app).is_some());
    let is_stop = starts.is_empty()
        && changes.keys().all(|app| new_spec(app).is_some_and(|spec| spec.instances == 0))
        && (changes.keys().all(is_in_project) || changes.keys().any(|app| has_live_run(state, app)));
    let mut layers = layers(&target.dependencies())?;
    let mut steps = removal_steps(state, &removed);
    steps.push(starts);
    if is_stop {
        layers.reverse();
        // A migration that finished while other apps stop would be left without instances, and run again at the next start.
        let migrations: BTreeMap<&AppId, ActionKind>;
        (migrations, changes) = changes
            .into_iter()
            .partition(|(app, _)| state.current(app).is_some_and(AppVersion::is_migration));
        steps.push(migrations.into_iter().map(|(app, kind)| action(app, kind)).collect());
    }
    for layer in layers {
        steps.push(layer.iter().filter_map(|app| Some(action(app, *changes.get(app)?))).collect());
    }
    steps.retain(|actions| !actions.is_empty());
    Ok(Plan { steps: steps.into_iter().map(|actions| Step { actions }).collect() })
}

/// Adds the unchanged migrations and apps of projects that still wait in a deployment which this one replaces. Otherwise they would keep
/// their old instances, or start before the apps that they need.
fn take_over_waiting<'a>(
    state: &ClusterState,
    target: &Target<'a>,
    removed: &[&AppId],
    changes: &mut BTreeMap<&'a AppId, ActionKind>,
) {
    let affected = changes.keys().chain(removed);
    let replaced: BTreeMap<_, _> =
        affected.flat_map(|app| state.app_deployments(app)).map(|it| (&it.id, it)).collect();
    let steps = replaced.values().flat_map(|row| row.plan.steps.iter().skip(row.steps_done as usize));
    for Action { app, kind, .. } in steps.flat_map(|step| &step.actions) {
        if let Some((app, Some((spec, _)))) = target.apps.get_key_value(app)
            && (spec.name_in_project(app).is_some() || spec.is_migration())
            && matches!(kind, ActionKind::Scale | ActionKind::Restart)
        {
            changes.entry(app).or_insert(*kind);
        }
    }
}

/// One step, as in Marathon. If all apps are on the network of a project, each stops before those that it needs.
fn removal_steps(state: &ClusterState, removed: &[&AppId]) -> Vec<Vec<Action>> {
    let stop = |app: &AppId| action(app, ActionKind::Stop);
    let in_project = |app: &&AppId| {
        let spec = Some(&state.current(app)?.spec).filter(|spec| spec.is_on_project_network())?;
        Some(((*app).clone(), Some((spec.clone(), false))))
    };
    let before: Option<Vec<(AppId, TargetApp)>> = removed.iter().map(in_project).collect();
    let order =
        |before: Vec<_>| layers(&Target::of(state, &before, &GroupChanges::new()).dependencies()).ok();
    let Some(layers) = before.and_then(order) else {
        return vec![removed.iter().copied().map(stop).collect()];
    };
    let is_removed = |app: &&AppId| removed.binary_search(app).is_ok();
    layers.iter().rev().map(|layer| layer.iter().filter(is_removed).map(stop).collect()).collect()
}

fn action(app: &AppId, kind: ActionKind) -> Action {
    Action { app: app.clone(), kind, tasks_to_kill: Vec::new() }
}

/// Whether this deployment must also finish the upgrade that a cancelled deployment has left. It does so even
/// if it only scales the app. With an unchanged definition, it does so only if the app has no other deployment.
fn should_finish_replacement(gate: &Gate<'_>, app: &AppId, old: &RunSpec, new: &RunSpec) -> bool {
    gate.has_unfinished_upgrade(app) && (new != old || gate.state().app_deployments(app).next().is_none())
}

fn has_live_run(state: &ClusterState, app: &AppId) -> bool {
    state.current(app).is_some_and(AppVersion::is_migration)
        && state.app_instances(app).any(InstanceRow::is_live)
}

fn kind_of(old: &RunSpec, new: &RunSpec, restart: bool) -> Option<ActionKind> {
    match new.diff(old) {
        SpecChange::Nothing if !restart => None,
        SpecChange::Scale if !restart => Some(ActionKind::Scale),
        _ if new.instances == 0 => Some(ActionKind::Scale),
        _ => Some(ActionKind::Restart),
    }
}

/// The state after the change.
struct Target<'a> {
    state: &'a ClusterState,
    apps: BTreeMap<&'a AppId, &'a TargetApp>,
    groups: &'a GroupChanges,
}

impl<'a> Target<'a> {
    fn of(state: &'a ClusterState, apps: &'a [(AppId, TargetApp)], groups: &'a GroupChanges) -> Self {
        let apps = apps.iter().map(|(id, edit)| (id, edit)).collect();
        Self { state, apps, groups }
    }

    fn settings(&self, group: &str) -> Option<&'a GroupSettings> {
        match self.groups.get(group) {
            Some(changed) => changed.as_ref(),
            None => self.state.groups.get(group).map(|settings| &**settings),
        }
    }

    /// Dependencies of an app and of the groups that contain it. `None` if the app does not exist.
    fn dependencies_of(&self, app: &AppId) -> Option<BTreeSet<&'a str>> {
        let spec = match self.apps.get(app) {
            Some(edit) => edit.as_ref().map(|(spec, _)| spec),
            None => self.state.current(app).map(|current| &current.spec),
        };
        let groups = enclosing_groups(app.as_str()).chain([ROOT_GROUP]);
        let inherited = groups.filter_map(|group| self.settings(group)).flat_map(|it| &it.dependencies);
        Some(spec?.dependencies.iter().chain(inherited).map(String::as_str).collect())
    }

    /// Dependencies of the changed apps, of the apps on which these depend, and so on. Other apps affect neither the
    /// order of the changed ones nor whether they are part of a cycle.
    fn dependencies(&self) -> BTreeMap<&'a AppId, BTreeSet<&'a str>> {
        let mut found: BTreeMap<&AppId, BTreeSet<&str>> = BTreeMap::new();
        let mut visited: BTreeSet<&str> = BTreeSet::new();
        let mut next: Vec<&AppId> = self.apps.keys().copied().collect();
        let has_new_dependencies = |group: &&String| {
            let before = self.state.groups.get(group.as_str()).map(|settings| &settings.dependencies);
            let after = self.settings(group).map(|settings| &settings.dependencies);
            after.is_some_and(|after| !after.is_empty() && before != Some(after))
        };
        next.extend(
            self.groups.keys().filter(has_new_dependencies).flat_map(|group| self.state.apps_in_group(group)),
        );
        while let Some(app) = next.pop() {
            if found.contains_key(app) {
                continue;
            }
            let Some(names) = self.dependencies_of(app) else { continue };
            // Changed apps are in `next` from the start, so only unchanged apps have to be looked up.
            for name in names.iter().filter(|name| visited.insert(name)) {
                next.extend(self.state.apps.key(*name));
                next.extend(self.state.apps_in_group(name));
            }
            found.insert(app, names);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::{AppBuilder, TestCluster, an_app};

    /// One line per step, such as `Stop /x`.
    fn format_plan(plan: &Plan) -> Vec<String> {
        let one = |action: &Action| format!("{:?} {}", action.kind, action.app);
        let line = |step: &Step| step.actions.iter().map(one).collect::<Vec<_>>().join(", ");
        plan.steps.iter().map(line).collect()
    }

    #[track_caller]
    fn check(before: &[AppBuilder], edits: &[(&str, Option<AppBuilder>)], steps: &[&str]) {
        let mut test_cluster = TestCluster::default();
        for app in before {
            test_cluster.put(app);
        }
        let target: Vec<_> = edits
            .iter()
            .map(|(id, app)| (AppId::parse(id).unwrap(), app.clone().map(|app| (app.spec(), false))))
            .collect();
        assert_eq!(
            format_plan(&plan_deployment(&test_cluster.state, &target, &GroupChanges::new()).unwrap()),
            steps
        );
    }

    #[test]
    fn plans_start_and_scale_for_new_app() {
        check(&[], &[("/web", Some(an_app("/web")))], &["Start /web", "Scale /web"]);
        check(&[], &[("/web", Some(an_app("/web").instances(0)))], &["Start /web", "Scale /web"]);
    }

    #[test]
    fn plans_no_steps_without_changes() {
        check(&[an_app("/web")], &[("/web", Some(an_app("/web")))], &[]);
    }

    #[test]
    fn plans_scale_only_for_instance_count_changes() {
        check(&[an_app("/web")], &[("/web", Some(an_app("/web").instances(4)))], &["Scale /web"]);
        check(&[an_app("/web")], &[("/web", Some(an_app("/web").cmd("b").instances(4)))], &["Restart /web"]);
        check(&[an_app("/web")], &[("/web", Some(an_app("/web").cmd("b").instances(0)))], &["Scale /web"]);
    }

    #[test]
    fn plans_stop_for_removed_app() {
        check(&[an_app("/web")], &[("/web", None)], &["Stop /web"]);
        check(&[], &[("/web", None)], &[]);
    }

    #[test]
    fn stops_apps_before_those_that_they_need() {
        let old = [an_app("/shop/db"), an_app("/shop/web").after("/shop/db")];
        let network =
            || vec![crate::domain::Network::Project { aliases: Vec::new(), membership: Default::default() }];
        let project = old.clone().map(|app| app.with(|spec| spec.networks = network()));
        let scaled = |apps: &[crate::testkit::AppBuilder; 2], count: u32| {
            [
                ("/shop/db", Some(apps[0].clone().instances(count))),
                ("/shop/web", Some(apps[1].clone().instances(count))),
            ]
        };
        check(&project, &scaled(&project, 0), &["Scale /shop/web", "Scale /shop/db"]);
        check(&project, &scaled(&project, 2), &["Scale /shop/db", "Scale /shop/web"]);
        check(&old, &scaled(&old, 0), &["Scale /shop/db", "Scale /shop/web"]);

        let removed = [("/shop/db", None), ("/shop/web", None)];
        check(&old, &removed, &["Stop /shop/db, Stop /shop/web"]);
        check(&project, &removed, &["Stop /shop/web", "Stop /shop/db"]);
    }

    #[test]
    fn groups_independent_updates_and_orders_dependent_ones() {
        let old = [an_app("/mongo"), an_app("/service").after("/mongo")];
        let new = |id: &str| Some(an_app(id).cmd("new"));
        let service = Some(an_app("/service").after("/mongo").cmd("new"));
        check(
            &[an_app("/a"), an_app("/b")],
            &[("/a", new("/a")), ("/b", new("/b"))],
            &["Restart /a, Restart /b"],
        );
        check(
            &old,
            &[("/mongo", new("/mongo")), ("/service", service)],
            &["Restart /mongo", "Restart /service"],
        );
        check(&old, &[("/mongo", new("/mongo"))], &["Restart /mongo"]);
    }

    #[test]
    fn orders_updates_by_dependencies_on_unchanged_apps() {
        let old = [an_app("/db/x"), an_app("/service").after("/db"), an_app("/web").after("/service")];
        let new = |id: &str, after: &str| Some(an_app(id).after(after).cmd("new"));
        check(
            &old,
            &[("/db/x", Some(an_app("/db/x").cmd("new"))), ("/web", new("/web", "/service"))],
            &["Restart /db/x", "Restart /web"],
        );
    }

    #[test]
    fn rejects_cycle_through_unchanged_apps() {
        let mut test_cluster = TestCluster::default();
        test_cluster.put(&an_app("/web").after("/service"));
        test_cluster.put(&an_app("/service").after("/db"));
        test_cluster.put(&an_app("/other"));
        let [web, db, service] = ["/web", "/db/x", "/service"].map(|id| AppId::parse(id).unwrap());
        let target = [(db.clone(), Some((an_app("/db/x").after("/web").spec(), false)))];
        let cycle = CyclicDependencies(vec![db, service, web]);
        assert_eq!(plan_deployment(&test_cluster.state, &target, &GroupChanges::new()), Err(cycle));
    }

    #[test]
    fn orders_deployment_steps_like_marathon() {
        let old =
            [an_app("/mongo"), an_app("/service").after("/mongo"), an_app("/independent"), an_app("/x")];
        let edits = [
            ("/x", None),
            ("/mongo", Some(an_app("/mongo").cmd("new"))),
            ("/service", Some(an_app("/service").after("/mongo").cmd("new"))),
            ("/independent", Some(an_app("/independent").cmd("new"))),
            ("/new", Some(an_app("/new").after("/service"))),
        ];
        let steps = [
            "Stop /x",
            "Start /new",
            "Restart /independent, Restart /mongo",
            "Restart /service",
            "Scale /new",
        ];
        check(&old, &edits, &steps);
    }

    #[test]
    fn plans_restart_without_changes_when_requested() {
        let mut test_cluster = TestCluster::default();
        test_cluster.put(&an_app("/web"));
        let restart = |instances| {
            let spec = an_app("/web").instances(instances).spec();
            format_plan(
                &plan_deployment(
                    &test_cluster.state,
                    &[(AppId::parse("/web").unwrap(), Some((spec, true)))],
                    &GroupChanges::new(),
                )
                .unwrap(),
            )
        };
        assert_eq!(restart(1), ["Restart /web"]);
        assert_eq!(restart(0), ["Scale /web"]);
    }

    #[test]
    fn rejects_dependency_cycles() {
        let mut test_cluster = TestCluster::default();
        test_cluster.put(&an_app("/a").after("/b"));
        let target = [(AppId::parse("/b").unwrap(), Some((an_app("/b").after("/a").spec(), false)))];
        assert!(plan_deployment(&test_cluster.state, &target, &GroupChanges::new()).is_err());
    }
}
