//! Checks what a task gets from its agent besides the image: artifacts, secrets and limits.

use super::{Violations, are_distinct};
use crate::domain::command_secret;
use crate::domain::hidden::{ENV_PARAMETER, HIDDEN};
use crate::domain::{ARTIFACT_SCHEMES, Limit, Millionths, RunSpec, Scalar, UnreachableStrategy, Volume};

/// Maximum number of artifacts per app. Each instance downloads them one after another.
pub const ARTIFACTS_MAX: usize = 128;
pub const SECRETS_MAX: usize = 256;
/// Maximum number of environment variables with values from the key/value store.
const ENV_KEYS_MAX: usize = 256;
/// Maximum number of files with values from the key/value store.
const FILE_KEYS_MAX: usize = 32;
/// Longest path of such a file.
const PATH_BYTES_MAX: usize = 100;
/// Source: Marathon's schema.
const URI_BYTES_MAX: usize = 1024;

pub(super) fn check_artifacts(spec: &RunSpec, violations: &mut Violations) {
    violations.check_count(spec.fetch.len(), ARTIFACTS_MAX, "/fetch");
    for (at, artifact) in spec.fetch.iter().enumerate() {
        let uri = artifact.uri.as_str();
        let path = format!("/fetch({at})/uri");
        violations.require((1..=URI_BYTES_MAX).contains(&uri.len()), &path, "must have 1 to 1024 bytes");
        let is_visible = uri.bytes().all(|byte| byte.is_ascii_graphic());
        violations.require(is_visible, &path, "URI has invalid syntax.");
        let is_known = uri.starts_with('/') || ARTIFACT_SCHEMES.iter().any(|scheme| uri.starts_with(scheme));
        violations.require(is_known, &path, "must begin with http://, https://, file:// or /");
        let message =
            "must be a path in the sandbox, without '..'; it is required if the URI has no file name";
        violations.require(artifact.file_path().is_some(), &format!("/fetch({at})/destPath"), message);
    }
    let paths = spec.fetch.iter().filter_map(|artifact| artifact.file_path());
    violations.require(are_distinct(paths), "/fetch", "several artifacts have the same name; set 'destPath'");
}

pub(super) fn check_secrets(spec: &RunSpec, violations: &mut Violations) {
    violations.check_count(spec.secrets.len(), SECRETS_MAX, "/secrets");
    for (name, source) in &spec.secrets {
        let relative = source.strip_prefix('/').unwrap_or(source);
        let is_plain =
            relative.split('/').all(|part| !["", ".", ".."].contains(&part)) && !source.contains('\0');
        let message = "must be the path of a secret, or of a file in the agents' --secrets-dir, without '..'";
        violations.require(is_plain, &format!("/secrets/{name}/source"), message);
    }
    for (variable, secret) in &spec.env_secrets {
        let path = format!("/env/{variable}");
        violations.require(is_valid_variable_name(variable), &path, INVALID_VARIABLE);
        violations.require(spec.secrets.contains_key(secret), &path, "references an undefined secret");
    }
    let container = spec.container.as_ref();
    let pull_secret = container.and_then(|container| container.docker.as_ref()?.pull_secret.as_ref());
    let pull_secret = pull_secret.map(|secret| (secret, "/container/docker/pullConfig/secret".to_owned()));
    let volumes = container.iter().flat_map(|container| &container.volumes).enumerate();
    let volumes = volumes.filter_map(|(at, volume)| {
        Some((volume.secret.as_ref()?, format!("/container/volumes({at})/secret")))
    });
    for (secret, path) in pull_secret.into_iter().chain(volumes) {
        violations.require(spec.secrets.contains_key(secret), &path, "references an undefined secret");
    }
}

/// Checks persistent volumes, and settings that conflict with them.
pub(super) fn check_residency(spec: &RunSpec, violations: &mut Violations) {
    let volumes = spec.container.iter().flat_map(|container| &container.volumes).enumerate();
    let persistent = volumes.filter_map(|(at, volume)| Some((at, volume, volume.persistent?)));
    for (at, volume, size) in persistent {
        let path = format!("/container/volumes({at})");
        let name = volume.container_path.as_str();
        let is_name = !name.contains('/') && !["", ".", ".."].contains(&name);
        let message = "must be a name without '/': persistent volumes are directories in the sandbox";
        violations.require(is_name, &format!("{path}/containerPath"), message);
        violations.require(size > Scalar::ZERO, &format!("{path}/persistent/size"), "must be greater than 0");
    }
    if !spec.is_resident() {
        return;
    }
    let (has_surge, path) =
        (spec.upgrade.maximum_over_capacity > Millionths(0), "/upgradeStrategy/maximumOverCapacity");
    violations.require(!has_surge, path, "must be 0 if the app has persistent volumes");
    let message = "must not be set if the app has persistent volumes, because its instances restart in place";
    violations.require(spec.upgrade.options.canary.is_none(), "/upgradeStrategy/canary", message);
    let is_disabled = spec.unreachable == UnreachableStrategy::Disabled;
    let message = "must be \"disabled\" if the app has persistent volumes; use 'residency' instead";
    violations.require(is_disabled, "/unreachableStrategy", message);
}

const INVALID_VARIABLE: &str = "a variable's name must not be empty nor contain '=' or NUL";

fn is_valid_variable_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(['=', '\0'])
}

pub(super) fn check_env_keys(spec: &RunSpec, violations: &mut Violations) {
    violations.check_count(spec.env_keys.len(), ENV_KEYS_MAX, "/env");
    for (variable, source) in &spec.env_keys {
        let path = format!("/env/{variable}");
        violations.require(is_valid_variable_name(variable), &path, INVALID_VARIABLE);
        violations.require(
            !source.key.is_empty(),
            &format!("{path}/kv"),
            "must be a key, such as shop/db-url",
        );
    }
}

pub(super) fn check_hidden_values(spec: &RunSpec, violations: &mut Violations) {
    let message = "is what a viewer gets in place of the value; read the definition with a deployer's token";
    for (name, _) in spec.env.iter().filter(|(_, value)| *value == HIDDEN) {
        violations.add(format!("/env/{name}"), message);
    }
    let parameters = spec.container.iter().flat_map(|it| &it.docker).flat_map(|it| &it.parameters);
    for (at, (key, value)) in parameters.enumerate() {
        if key == ENV_PARAMETER && value.split_once('=').is_some_and(|(_, value)| value == HIDDEN) {
            violations.add(format!("/container/docker/parameters({at})"), message);
        }
    }
    for (path, text) in spec.commands() {
        violations.require(text != HIDDEN, path, message);
        for name in command_secret::names(text).filter(|name| !spec.secrets.contains_key(*name)) {
            violations
                .add(path, format!("uses the secret '{name:.100}', which is not in 'secrets'; add it there"));
        }
    }
}

pub(super) fn check_file_keys(spec: &RunSpec, violations: &mut Violations) {
    violations.check_count(spec.file_keys().count(), FILE_KEYS_MAX, "/container/volumes");
    let volumes = spec.container.iter().flat_map(|container| &container.volumes).enumerate();
    for (at, volume) in volumes.filter(|(_, volume)| volume.kv.is_some()) {
        let path = volume.container_path.as_str();
        let is_absolute = path.starts_with('/');
        let is_valid = is_plain(path.strip_prefix('/').unwrap_or(path))
            && path.len() <= PATH_BYTES_MAX
            && !path.contains('\0')
            && (!is_absolute || spec.image().is_some());
        let message = if spec.image().is_some() {
            "must be the path of a file, without '..' and with at most 100 bytes"
        } else {
            "must be relative, without '..' and with at most 100 bytes, if the app has no image"
        };
        violations.require(is_valid, &format!("/container/volumes({at})/containerPath"), message);
    }
}

/// Whether a relative path stays below its directory.
fn is_plain(path: &str) -> bool {
    path.split('/').all(|part| !["", ".", ".."].contains(&part))
}

/// A process has no file system of its own, so its volumes can only be links in the sandbox.
pub(super) fn check_process_volumes(volumes: &[Volume], violations: &mut Violations) {
    for (at, volume) in volumes.iter().enumerate().filter(|(_, volume)| volume.secret.is_some()) {
        let path = format!("/container/volumes({at})/containerPath");
        let message = "must be relative, without '..', if the app has no image";
        violations.require(is_plain(&volume.container_path), &path, message);
    }
    for (at, volume) in volumes.iter().enumerate().filter(|(_, volume)| volume.is_host()) {
        let (inside, outside) = (volume.container_path.as_str(), volume.host_path.as_str());
        let is_absolute = outside.strip_prefix('/').is_some_and(is_plain);
        let path = format!("/container/volumes({at})");
        let message = "must be an absolute path without '..' if the app has no image";
        violations.require(is_absolute, &format!("{path}/hostPath"), message);
        let message = "must be relative or equal to 'hostPath' if the app has no image";
        violations.require(inside == outside || is_plain(inside), &format!("{path}/containerPath"), message);
    }
}

pub(super) fn check_limits(spec: &RunSpec, violations: &mut Violations) {
    let mut check = |limit: Option<Limit>, request: Scalar, name: &str| {
        let is_enough = !matches!(limit, Some(Limit::Amount(limit)) if limit < request);
        let message = format!("must be at least the value of '{name}'");
        violations.require(is_enough, &format!("/resourceLimits/{name}"), &message);
    };
    check(spec.limits.cpus, spec.cpus, "cpus");
    check(spec.limits.mem, spec.mem, "mem");
}

#[cfg(test)]
mod tests {
    use crate::domain::{
        AppId, Artifact, Container, ContainerKind, DockerImage, FileKey, Limit, ResourceLimits, RunSpec,
        Scalar, Volume, validate,
    };

    #[track_caller]
    fn check(change: impl FnOnce(&mut RunSpec), expected: &[&str]) {
        let mut spec = RunSpec { cmd: Some("x".into()), ..RunSpec::default() };
        change(&mut spec);
        let found = validate::run_spec(&AppId::parse("/a").unwrap(), &spec);
        assert_eq!(found.iter().map(|violation| violation.path.as_str()).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn checks_uris_and_names_of_artifacts() {
        let fetch = |uris: &[&str]| {
            let fetch = uris.iter().map(|uri| Artifact::of_uri((*uri).to_owned())).collect();
            move |spec: &mut RunSpec| spec.fetch = fetch
        };
        check(fetch(&["http://a/b", "https://a/c", "file:///d", "/e"]), &[]);
        check(fetch(&["ftp://a/b"]), &["/fetch(0)/uri"]);
        check(fetch(&["http://a/b c"]), &["/fetch(0)/uri"]);
        check(fetch(&["http://a/"]), &["/fetch(0)/destPath"]);
        check(fetch(&["http://a/x", "http://b/x"]), &["/fetch"]);
    }

    #[test]
    fn checks_secrets_and_references_to_them() {
        let map = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
        check(|spec| (spec.secrets, spec.env_secrets) = (map("db", "shop/db"), map("PASSWORD", "db")), &[]);
        check(|spec| spec.env_secrets = map("PASSWORD", "db"), &["/env/PASSWORD"]);
        check(|spec| spec.secrets = map("db", "/shop/db"), &[]);
        for source in ["", "//etc/shadow", "../x"] {
            check(|spec| spec.secrets = map("db", source), &["/secrets/db/source"]);
        }
    }

    #[test]
    fn limits_volumes_of_processes_to_links() {
        let volume = |inside: &str, outside: &str| {
            let volumes = vec![Volume {
                container_path: inside.to_owned(),
                host_path: outside.to_owned(),
                ..Volume::default()
            }];
            let container = Container { kind: ContainerKind::Mesos, volumes, ..Container::default() };
            move |spec: &mut RunSpec| spec.container = Some(container)
        };
        check(volume("data/db", "/srv/db"), &[]);
        check(volume("/srv/db", "/srv/db"), &[]);
        check(volume("/data", "/srv/db"), &["/container/volumes(0)/containerPath"]);
        check(volume("../data", "/srv/db"), &["/container/volumes(0)/containerPath"]);
        check(volume("data", "srv"), &["/container/volumes(0)/hostPath"]);
    }

    #[test]
    fn validates_paths_of_key_files() {
        let file = |path: &str, image: Option<&str>| {
            let kv = Some(FileKey { key: "shop/app.conf".to_owned(), index: Some(1) });
            let volumes = vec![Volume { container_path: path.to_owned(), kv, ..Volume::default() }];
            let docker = image.map(|image| DockerImage { image: image.to_owned(), ..DockerImage::default() });
            let container =
                Container { kind: ContainerKind::Mesos, docker, volumes, port_mappings: Vec::new() };
            move |spec: &mut RunSpec| spec.container = Some(container)
        };
        let invalid = ["/container/volumes(0)/containerPath"];
        check(file("conf/app.conf", None), &[]);
        check(file("/etc/app.conf", Some("web")), &[]);
        check(file("/etc/app.conf", None), &invalid);
        for path in ["../app.conf", "/etc/../x", "/", "a//b"] {
            check(file(path, Some("web")), &invalid);
        }
        check(file(&"x".repeat(101), Some("web")), &invalid);
    }

    #[test]
    fn rejects_limit_below_request() {
        let limit = |cpus| Some(Limit::Amount(Scalar::from_thousandths(cpus)));
        let limits = |cpus| ResourceLimits { cpus: limit(cpus), mem: Some(Limit::Unlimited) };
        check(|spec| spec.limits = limits(1000), &[]);
        check(|spec| spec.limits = limits(999), &["/resourceLimits/cpus"]);
    }
}
