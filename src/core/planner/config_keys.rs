//! Variables and files whose values are in the key/value store.
//!
//! An app definition stores the values that its instances get. A changed value is therefore a new version of the app:
//! it is rolled out, and rolled back if the new instances fail.

use std::cell::LazyCell;

use super::secrets::changed_secrets;
use super::{SpecSource, change_app, images, next_version, plan_deployment};
use crate::domain::{
    AppId, AppVersion, DeploymentId, FileKey, KeyChangeAction, RunSpec, SpecChange, Timestamp, Violation,
};
use crate::policy::gate::Gate;
use crate::state::{ClusterState, GroupChanges, KvEntry, StartDeployment};

/// Longest value of a variable. Linux limits a variable to 128 KiB.
const VALUE_BYTES_MAX: usize = 100 * 1024;

/// Largest file. Agents get it with each task.
const FILE_BYTES_MAX: usize = 256 * 1024;

/// Sets the values of variables and files that have none yet. A value that a rollback has restored stays until its key
/// changes again. The previous value also stays if its key was deleted or became too large.
///
/// # Errors
/// One violation for each key that the app did not use before, and that does not exist or cannot be the value of a
/// variable or file.
pub fn resolve_keys(
    state: &ClusterState,
    app: &AppId,
    current: Option<&AppVersion>,
    spec: &mut RunSpec,
) -> Result<(), Vec<Violation>> {
    let mut violations = Vec::new();
    let requested = spec.clone();
    let fallbacks = LazyCell::new(|| fallback_specs(state, app, &requested));
    let unchanged = |key: &str| {
        current.filter(|current| state.kv.index_of_key(key) <= current.keys_index).map(|it| &it.spec)
    };
    for (variable, source) in spec.env_keys.iter_mut().filter(|(_, source)| source.value.is_none()) {
        let earlier = unchanged(&source.key).and_then(|spec| spec.env_keys.get(variable));
        let earlier = earlier.filter(|earlier| earlier.key == source.key).and_then(|it| it.value.clone());
        let last_value = || {
            let same_key =
                |spec: &&RunSpec| spec.env_keys.values().find(|known| known.key == source.key)?.value.clone();
            fallbacks.iter().find_map(same_key)
        };
        let value = earlier.map_or_else(|| value_of(state, &source.key), Ok);
        match value.or_else(|error| last_value().ok_or(error)) {
            Ok(value) => source.value = Some(value),
            Err(message) => violations.push(Violation::new(format!("/env/{variable}/kv"), message)),
        }
    }
    for (at, file) in spec.file_keys_mut().filter(|(_, file)| file.index.is_none()) {
        let earlier = |spec: &RunSpec| spec.file_keys().find(|(_, earlier)| earlier.key == file.key)?.1.index;
        let unchanged = unchanged(&file.key).and_then(earlier);
        let known = current.and_then(|current| earlier(&current.spec));
        let last_index = || fallbacks.iter().find_map(|spec| earlier(spec));
        let index = unchanged.map_or_else(|| file_index(state, &file.key, known), Ok);
        match index.or_else(|error| last_index().ok_or(error)) {
            Ok(index) => file.index = Some(index),
            Err(message) => violations.push(Violation::new(format!("/container/volumes({at})/kv"), message)),
        }
    }
    if violations.is_empty() { Ok(()) } else { Err(violations) }
}

/// Definitions that supply the value of a missing or unusable key. First the latest version that matches `requested`
/// apart from values, as when an old version is restored; then the current version.
fn fallback_specs<'a>(state: &'a ClusterState, app: &'a AppId, requested: &RunSpec) -> Vec<&'a RunSpec> {
    let without_values = |spec: &RunSpec| {
        let mut spec = spec.clone();
        spec.reset_keys();
        spec
    };
    let Some(current) = state.current(app) else { return Vec::new() };
    let requested = without_values(requested);
    let is_same = |spec: &RunSpec| requested.diff(&without_values(spec)) != SpecChange::Replace;
    let same = state.app_versions(app).map(|(_, version)| &version.spec).filter(|spec| is_same(spec)).last();
    same.into_iter().chain([&current.spec]).collect()
}

fn entry_of<'a>(state: &'a ClusterState, key: &str, bytes_max: usize) -> Result<&'a KvEntry, String> {
    match state.kv.entries.get(key) {
        None => Err(format!("key '{key}' does not exist; create it with 'platformd kv put {key} VALUE'")),
        Some(entry) if entry.value.len() > bytes_max => {
            Err(format!("the value of key '{key}' has {} bytes, more than {bytes_max}", entry.value.len()))
        }
        Some(entry) => Ok(entry),
    }
}

/// The value of a key as text, or why it cannot be the value of a variable.
fn value_of(state: &ClusterState, key: &str) -> Result<String, String> {
    let entry = entry_of(state, key, VALUE_BYTES_MAX)?;
    let text = std::str::from_utf8(&entry.value).ok().filter(|text| !text.contains('\0'));
    text.map(str::to_owned).ok_or_else(|| format!("the value of key '{key}' is not text"))
}

/// The log index at which a key was last modified, or why its value cannot be a file. Returns `known` if the value has
/// not changed since that index, because locking a key also changes its index.
fn file_index(state: &ClusterState, key: &str, known: Option<u64>) -> Result<u64, String> {
    let entry = entry_of(state, key, FILE_BYTES_MAX)?;
    let content = |index| state.kv.file(&FileKey { key: key.to_owned(), index: Some(index) });
    let known =
        known.filter(|index| content(*index).is_some_and(|content| content.as_bytes() == entry.value));
    Ok(known.unwrap_or(entry.modified))
}

/// Returns the log index of the change for each key or secret that has changed since the current version.
///
/// An error says why instances keep the earlier value. Deleted keys do not count.
pub fn changed_keys(state: &ClusterState, current: &AppVersion) -> Vec<(u64, Result<(), String>)> {
    let spec = &current.spec;
    let variables = spec.env_keys.values().map(|source| {
        (source.key.as_str(), value_of(state, &source.key).map(|now| Some(now) != source.value))
    });
    let files = spec.file_keys().map(|(_, file)| {
        (file.key.as_str(), file_index(state, &file.key, file.index).map(|now| Some(now) != file.index))
    });
    let later = variables.chain(files).filter_map(|(key, is_changed)| {
        let index = state.kv.entries.get(key)?.modified;
        (index > current.keys_index && is_changed != Ok(false)).then(|| (index, is_changed.map(|_| ())))
    });
    later.chain(changed_secrets(state, current).into_values().map(|(index, _)| (index, Ok(())))).collect()
}

/// Gives a resolved definition the current value of each key and secret that has a usable one. An upgrade must not keep what
/// a rollback has restored: values may belong together, such as a certificate and its key.
pub fn take_current_values(state: &ClusterState, spec: &mut RunSpec) {
    for source in spec.env_keys.values_mut() {
        source.value = value_of(state, &source.key).ok().or(source.value.take());
    }
    for (_, file) in spec.file_keys_mut() {
        file.index = file_index(state, &file.key, file.index).ok().or(file.index);
    }
    let secrets = state.current_secrets(spec);
    spec.secret_revisions.extend(secrets);
}

/// Changed keys wait for the app's deployment and for its migrations, since they start its current definition.
pub fn can_update_keys(state: &ClusterState, app: &AppId) -> bool {
    state.app_deployments(app).next().is_none() && !Gate::new(state, state.now).lacks_run(app)
}

/// The deployment that gives an app the values of its changed keys and secrets. `None` if there is nothing to change.
pub fn update_keys(
    state: &ClusterState,
    app: &AppId,
    id: DeploymentId,
    now: Timestamp,
) -> Option<StartDeployment> {
    let current = state.current(app)?;
    let mut spec = current.spec.clone();
    take_current_values(state, &mut spec);
    // Instances that use files of their agents may run on agents that know no secrets of the cluster.
    let has_same_sources = spec.secret_revisions.len() == current.spec.secret_revisions.len();
    let version = next_version(state, now);
    let mut change = change_app(state, app, spec.clone(), version, SpecSource::Edited)?;
    // Nobody has asked for another image.
    change.images = state.pinned_images(current).cloned();
    change.same_as =
        change.same_as.filter(|it| images::runs_same(state, app, current.last_config_change, *it));
    if spec.upgrade.options.on_key_change() == KeyChangeAction::Signal && has_same_sources {
        // The running instances stay. `dispatcher` tells their agents to signal them.
        change.same_as = Some(current.last_config_change);
    }
    let force_replace = true;
    let targets = [(app.clone(), Some((spec, force_replace)))];
    Some(StartDeployment {
        id,
        version,
        plan: plan_deployment(state, &targets, &GroupChanges::new()).ok()?,
        changes: vec![change],
        groups: GroupChanges::new(),
        assigned_ports: Vec::new(),
        force: false,
        secrets: Vec::new(),
        request: None,
        origin: None,
        is_rollback: false,
        failed: None,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::domain::{Container, ContainerKind, EnvKey, SpecVersion, Volume};
    use crate::state::{Command, KvOperation, KvWrite, Refusal};
    use crate::testkit::{TestCluster, an_app};

    fn put(cluster: &mut TestCluster, key: &str, value: &str) {
        let write = KvWrite { key: key.into(), value: value.into(), flags: 0 };
        cluster.record(vec![Command::ChangeKeys { operations: vec![KvOperation::Set(write)] }]);
    }

    fn env_keys(key: &str) -> BTreeMap<String, EnvKey> {
        [("DB".to_owned(), EnvKey { key: key.to_owned(), value: None })].into()
    }

    fn value(spec: &RunSpec) -> Option<&str> {
        spec.env_keys.get("DB")?.value.as_deref()
    }

    fn web() -> AppId {
        AppId::parse("/web").unwrap()
    }

    /// Makes a definition current without running its deployment.
    fn deploy(cluster: &mut TestCluster, spec: RunSpec, source: SpecSource) {
        let app = AppId::parse("/web").unwrap();
        let version = next_version(&cluster.state, cluster.state.now);
        let change = change_app(&cluster.state, &app, spec, version, source).unwrap();
        let mut start = match an_app("/web").put(&cluster.state, DeploymentId::new(version.to_string())) {
            Command::StartDeployment(start) => start,
            other => panic!("{other:?}"),
        };
        (start.version, start.changes, start.force) = (version, vec![change], true);
        assert_eq!(cluster.record(vec![Command::StartDeployment(start)]).refusals, []);
    }

    fn current(cluster: &TestCluster) -> &AppVersion {
        cluster.state.current(&AppId::parse("/web").unwrap()).unwrap()
    }

    fn changed(cluster: &TestCluster) -> Option<u64> {
        changed_keys(&cluster.state, current(cluster)).into_iter().map(|(index, _)| index).max()
    }

    fn with_file(key: &str) -> RunSpec {
        let kv = Some(FileKey { key: key.to_owned(), index: None });
        let volume = Volume { container_path: "app.conf".to_owned(), kv, ..Volume::default() };
        let container =
            Container { kind: ContainerKind::Mesos, volumes: vec![volume], ..Container::default() };
        RunSpec { container: Some(container), ..an_app("/web").spec() }
    }

    fn content(cluster: &TestCluster, spec: &RunSpec) -> Option<String> {
        let content = cluster.state.kv.file(spec.file_keys().next()?.1)?;
        Some(String::from_utf8_lossy(content.as_bytes()).into_owned())
    }

    #[test]
    fn file_keeps_its_content_after_its_key_was_changed_or_deleted() {
        let mut cluster = TestCluster::with_agents(1);
        put(&mut cluster, "conf", "one");
        let mut spec = with_file("conf");
        resolve_keys(&cluster.state, &web(), None, &mut spec).unwrap();
        deploy(&mut cluster, spec.clone(), SpecSource::Edited);
        assert_eq!(changed(&cluster), None);
        put(&mut cluster, "conf", "two");
        let update = |cluster: &TestCluster| {
            let app = AppId::parse("/web").unwrap();
            update_keys(&cluster.state, &app, DeploymentId::new("d"), cluster.state.now).unwrap()
        };
        assert!(changed(&cluster).is_some());
        let second = update(&cluster).changes[0].content.as_ref().unwrap().spec.clone();
        deploy(&mut cluster, second.clone(), SpecSource::Edited);
        cluster.record(vec![Command::ChangeKeys { operations: vec![KvOperation::Delete("conf".into())] }]);
        assert_eq!(changed(&cluster), None);
        let contents = [&spec, &second].map(|spec| content(&cluster, spec));
        assert_eq!(contents, [Some("one".to_owned()), Some("two".to_owned())]);

        put(&mut cluster, "conf", &"x".repeat(FILE_BYTES_MAX + 1));
        let [(_, Err(message))] = &changed_keys(&cluster.state, current(&cluster))[..] else { panic!() };
        assert!(message.contains("more than 262144") && !message.contains("xx"), "{message}");
    }

    #[test]
    fn deployment_is_refused_if_a_key_changed_after_it_was_planned() {
        let mut cluster = TestCluster::with_agents(1);
        put(&mut cluster, "conf", "one");
        let mut spec = with_file("conf");
        resolve_keys(&cluster.state, &web(), None, &mut spec).unwrap();
        let mut start = match an_app("/web").put(&cluster.state, DeploymentId::new("d")) {
            Command::StartDeployment(start) => start,
            other => panic!("{other:?}"),
        };
        start.changes[0].content.as_mut().unwrap().spec = spec;
        put(&mut cluster, "conf", "two");
        let refusals = cluster.record(vec![Command::StartDeployment(start)]).refusals;
        assert_eq!(refusals, [(0, Refusal::KeyChanged("conf".to_owned()))]);
    }

    #[test]
    fn known_references_keep_their_values_without_usable_keys() {
        let mut cluster = TestCluster::with_agents(1);
        put(&mut cluster, "db", "one");
        put(&mut cluster, "conf", "two");
        let definition = || RunSpec { env_keys: env_keys("db"), ..with_file("conf") };
        let mut first = definition();
        resolve_keys(&cluster.state, &web(), None, &mut first).unwrap();
        deploy(&mut cluster, first.clone(), SpecSource::Edited);
        cluster.record(vec![Command::ChangeKeys { operations: vec![KvOperation::Delete("db".into())] }]);
        put(&mut cluster, "conf", &"x".repeat(FILE_BYTES_MAX + 1));

        let mut scaled = RunSpec { instances: 3, ..definition() };
        resolve_keys(&cluster.state, &web(), Some(current(&cluster)), &mut scaled).unwrap();
        assert_eq!(scaled, RunSpec { instances: 3, ..first.clone() });
        let mut restarted = definition();
        resolve_keys(&cluster.state, &web(), None, &mut restarted).unwrap();
        assert_eq!(restarted, first);

        deploy(&mut cluster, an_app("/web").spec(), SpecSource::Edited);
        let mut restored = definition();
        resolve_keys(&cluster.state, &web(), Some(current(&cluster)), &mut restored).unwrap();
        assert_eq!(restored, first);
        let mut new = RunSpec { env_keys: env_keys("db"), ..an_app("/web").spec() };
        let violations = resolve_keys(&cluster.state, &web(), Some(current(&cluster)), &mut new).unwrap_err();
        assert!(violations[0].message.contains("key 'db' does not exist"), "{violations:?}");
    }

    #[test]
    fn key_that_is_corrected_during_failing_upgrade_is_deployed_after_rollback() {
        let mut cluster = TestCluster::with_agents(1);
        put(&mut cluster, "db", "good");
        let mut spec = RunSpec { env_keys: env_keys("db"), ..an_app("/web").spec() };
        resolve_keys(&cluster.state, &web(), None, &mut spec).unwrap();
        deploy(&mut cluster, spec, SpecSource::Edited);
        cluster.settle();
        put(&mut cluster, "db", "bad");
        let start = update_keys(&cluster.state, &web(), DeploymentId::new("d"), cluster.state.now).unwrap();
        cluster.record(vec![Command::StartDeployment(Box::new(start))]);
        put(&mut cluster, "db", "corrected");
        let index = cluster.state.index;
        cluster.advance_time(2 * crate::domain::PROGRESS_DEADLINE);
        cluster.settle();
        assert_eq!((value(&current(&cluster).spec), changed(&cluster)), (Some("good"), Some(index)));
    }

    #[test]
    fn change_of_another_key_brings_all_current_values() {
        let mut cluster = TestCluster::with_agents(1);
        put(&mut cluster, "db", "good");
        put(&mut cluster, "conf", "one");
        let mut spec = RunSpec { env_keys: env_keys("db"), ..with_file("conf") };
        resolve_keys(&cluster.state, &web(), None, &mut spec).unwrap();
        deploy(&mut cluster, spec.clone(), SpecSource::Edited);
        let first: SpecVersion = cluster.state.app_versions(&web()).next().unwrap().0;
        let updated = |cluster: &TestCluster| {
            let start =
                update_keys(&cluster.state, &web(), DeploymentId::new("d"), cluster.state.now).unwrap();
            start.changes[0].content.as_ref().unwrap().spec.clone()
        };
        put(&mut cluster, "db", "bad");
        let bad = updated(&cluster);
        deploy(&mut cluster, bad, SpecSource::Edited);
        deploy(&mut cluster, spec, SpecSource::Restored(first));

        put(&mut cluster, "conf", "two");
        let next = updated(&cluster);
        assert_eq!(value(&next), Some("bad"));
        assert_eq!(next.file_keys().next().unwrap().1.index, Some(cluster.state.index));
    }

    #[test]
    fn rejects_missing_and_binary_keys() {
        let mut cluster = TestCluster::with_agents(1);
        put(&mut cluster, "binary", "a\0b");
        for (key, expected) in [("db", "key 'db' does not exist"), ("binary", "is not text")] {
            let mut spec = RunSpec { env_keys: env_keys(key), ..an_app("/web").spec() };
            let violations = resolve_keys(&cluster.state, &web(), None, &mut spec).unwrap_err();
            assert!(violations[0].message.contains(expected) && violations[0].path == "/env/DB/kv");
        }
    }

    #[test]
    fn changed_key_gives_new_version_but_rolled_back_value_stays() {
        let mut cluster = TestCluster::with_agents(1);
        put(&mut cluster, "db", "one");
        let mut spec = RunSpec { env_keys: env_keys("db"), ..an_app("/web").spec() };
        resolve_keys(&cluster.state, &web(), None, &mut spec).unwrap();
        deploy(&mut cluster, spec.clone(), SpecSource::Edited);
        assert_eq!((value(&current(&cluster).spec), changed(&cluster)), (Some("one"), None));

        put(&mut cluster, "db", "two");
        let index = cluster.state.index;
        assert_eq!(changed(&cluster), Some(index));
        // Scaling neither applies nor forgets the change.
        let scaled = RunSpec { instances: 3, ..current(&cluster).spec.clone() };
        deploy(&mut cluster, scaled, SpecSource::Edited);
        assert_eq!(changed(&cluster), Some(index));
        let app = AppId::parse("/web").unwrap();
        let update = update_keys(&cluster.state, &app, DeploymentId::new("d"), cluster.state.now).unwrap();
        let app_version = update.changes[0].content.as_ref().unwrap();
        assert_eq!((value(&app_version.spec), app_version.keys_index), (Some("two"), index));

        let first: SpecVersion = cluster.state.app_versions(&app).next().unwrap().0;
        deploy(&mut cluster, app_version.spec.clone(), SpecSource::Edited);
        assert_eq!(changed(&cluster), None);
        deploy(&mut cluster, spec, SpecSource::Restored(first));
        assert_eq!((value(&current(&cluster).spec), changed(&cluster)), (Some("one"), None));
        let mut same = RunSpec { env_keys: env_keys("db"), ..an_app("/web").spec() };
        resolve_keys(&cluster.state, &web(), Some(current(&cluster)), &mut same).unwrap();
        assert_eq!(value(&same), Some("one"));
        put(&mut cluster, "db", "three");
        assert!(changed(&cluster).is_some());
    }
}
