//! Completes the request for a container with the settings that depend on the engine and on the image.

use std::path::PathBuf;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, HostConfig, ImageConfig, ResourcesUlimits, SystemInfo};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::DockerDriver;
use super::engine::{CallError, QUERY_TIMEOUT, within};

/// The engine is slow to describe itself, and its settings change only when it restarts.
const INFO_AGE_MAX: Duration = Duration::from_secs(30);
/// Podman has lower version numbers.
const DOCKER_VERSION_MIN: u32 = 17;
/// Log drivers whose files would grow without a limit. Podman does not name its driver, and ignores options that
/// the driver does not have.
const FILE_LOG_DRIVERS: [&str; 2] = ["json-file", ""];
const LOG_ROTATION: [(&str, &str); 2] = [("max-size", "10m"), ("max-file", "2")];
/// Entrypoints that work only as process 1: s6-overlay and systemd.
const INIT_PROGRAMS: [&str; 5] =
    ["/init", "/sbin/init", "/usr/sbin/init", "/lib/systemd/systemd", "/usr/lib/systemd/systemd"];

/// From this version on, Docker gives containers only 1,024 open files. They get the soft limit of processes instead, and the
/// hard limit of systemd.
const FEW_FILES_VERSION: u32 = 29;
const OPEN_FILES: (i64, i64) = (65_536, 524_288);
/// The engine's API does not tell its default limits.
const ENGINE_SETTINGS: &str = "/etc/docker/daemon.json";

#[derive(Clone, Debug, Default)]
pub(super) struct EngineInfo {
    major_version: u32,
    log_driver: String,
    cpus: Option<i64>,
    /// Whether the engine's `default-ulimits` give more open files than [`OPEN_FILES`].
    has_many_files: bool,
    /// Whether the engine runs without root. Its networks are then hidden from the host.
    pub(super) is_rootless: bool,
    /// Whether users in containers have other ids on the host.
    pub(super) maps_users: bool,
    /// Where the engine stores its containers.
    pub(super) root_dir: Option<PathBuf>,
}

#[derive(Debug, Default)]
pub(super) struct CachedInfo(Mutex<Option<(Instant, EngineInfo)>>);

impl From<SystemInfo> for EngineInfo {
    fn from(info: SystemInfo) -> Self {
        let options = info.security_options.unwrap_or_default();
        let has = |name: &str| options.iter().any(|option| option.split(',').any(|part| part == name));
        Self {
            major_version: info.server_version.and_then(|it| it.split('.').next()?.parse().ok()).unwrap_or(0),
            log_driver: info.logging_driver.unwrap_or_default(),
            cpus: info.ncpu.filter(|cpus| *cpus > 0),
            has_many_files: false,
            is_rootless: has("name=rootless"),
            maps_users: has("name=rootless") || has("name=userns"),
            root_dir: info.docker_root_dir.map(PathBuf::from),
        }
    }
}

impl DockerDriver {
    pub(super) async fn engine_info(&self) -> Result<EngineInfo, CallError> {
        // The engine runs several programs for this call, so the starts of a deployment wait for one answer.
        let ask_once = async {
            let mut cached = self.info.0.lock().await;
            if let Some((at, info)) = &*cached
                && at.elapsed() < INFO_AGE_MAX
            {
                return Ok(info.clone());
            }
            let info = EngineInfo::from(self.engine.docker()?.info().await?);
            let settings = platformd_base::env::blocking(|| std::fs::read(ENGINE_SETTINGS)).await;
            let info = EngineInfo { has_many_files: gives_many_files(&settings.unwrap_or_default()), ..info };
            *cached = Some((Instant::now(), info.clone()));
            Ok::<_, CallError>(info)
        };
        within(QUERY_TIMEOUT, ask_once).await
    }

    pub(super) async fn is_podman(&self) -> Result<bool, CallError> {
        Ok(self.engine_info().await?.major_version < DOCKER_VERSION_MIN)
    }

    /// Asks the engine for the settings of the image, unless they are given. Returns the user of the container and the
    /// `VOLUME` paths, or [`CallError::NotFound`] if the engine does not have the image.
    pub(super) async fn adapt(
        &self,
        body: &mut ContainerCreateBody,
        mut image: Option<ImageConfig>,
    ) -> Result<(String, Vec<String>), CallError> {
        let name = body.image.as_deref().unwrap_or_default();
        // The name becomes a part of a URL. The engine rejects invalid names when the container is created.
        let is_plain = !name.contains("..")
            && !name.contains("//")
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:/@".contains(&byte));
        if is_plain && image.is_none() {
            let found = self.images.puller.find_permitted(name).await?;
            image = found.ok_or_else(|| CallError::NotFound(format!("no such image: {name}")))?.config;
        }
        let image = image.unwrap_or_default();
        adapt(body, &self.engine_info().await?, &image);
        let user = body.user.clone().filter(|user| !user.is_empty()).or(image.user);
        Ok((user.unwrap_or_default(), image.volumes.unwrap_or_default()))
    }
}

fn adapt(body: &mut ContainerCreateBody, engine: &EngineInfo, image: &ImageConfig) {
    let has_own_init = program(body, image).is_some_and(|program| INIT_PROGRAMS.contains(&program));
    let host = body.host_config.get_or_insert_default();
    // The engine's init reaps zombies and forwards TERM. Many programs do neither when they run as process 1.
    host.init.get_or_insert(!has_own_init);
    // The engine refuses a limit above its number of CPUs.
    if let Some((nanos, cpus)) = host.nano_cpus.as_mut().zip(engine.cpus) {
        *nanos = cpus.saturating_mul(1_000_000_000).min(*nanos);
    }
    rotate_logs(host, engine);
    raise_open_files(host, engine);
}

fn gives_many_files(settings: &[u8]) -> bool {
    let settings: serde_json::Value = serde_json::from_slice(settings).unwrap_or_default();
    let limit = settings.pointer("/default-ulimits/nofile").and_then(|it| it.get("Soft").or(it.get("soft")));
    limit.and_then(serde_json::Value::as_i64).is_some_and(|soft| soft >= OPEN_FILES.0)
}

/// An engine without root may not raise a hard limit.
fn raise_open_files(host: &mut HostConfig, engine: &EngineInfo) {
    let is_chosen = host.ulimits.iter().flatten().any(|limit| limit.name.as_deref() == Some("nofile"));
    if engine.major_version >= FEW_FILES_VERSION
        && !engine.is_rootless
        && !engine.has_many_files
        && !is_chosen
    {
        let (name, (soft, hard)) = (Some("nofile".to_owned()), OPEN_FILES);
        host.ulimits.get_or_insert_default().push(ResourcesUlimits {
            name,
            soft: Some(soft),
            hard: Some(hard),
        });
    }
}

/// The program that the container runs first.
fn program<'a>(body: &'a ContainerCreateBody, image: &'a ImageConfig) -> Option<&'a str> {
    let candidates = [&body.entrypoint, &image.entrypoint, &body.cmd, &image.cmd];
    candidates.into_iter().find_map(|words| words.as_ref()?.first()).map(String::as_str)
}

/// Other log drivers keep the engine's settings.
fn rotate_logs(host: &mut HostConfig, engine: &EngineInfo) {
    let chosen = host.log_config.as_ref().and_then(|log| log.typ.as_ref());
    if FILE_LOG_DRIVERS.contains(&chosen.unwrap_or(&engine.log_driver).as_str()) {
        let log = host.log_config.get_or_insert_default();
        for (name, value) in LOG_ROTATION {
            log.config.get_or_insert_default().entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::parameters;
    use super::*;

    #[test]
    fn leaves_a_higher_limit_of_open_files_to_the_engine() {
        let settings = |soft: u32| format!(r#"{{"default-ulimits": {{"nofile": {{"Soft": {soft}}}}}}}"#);
        for (settings, is_raised) in
            [(settings(1_048_576), false), (settings(2_048), true), (String::new(), true)]
        {
            let has_many_files = gives_many_files(settings.as_bytes());
            let mut host = HostConfig::default();
            raise_open_files(
                &mut host,
                &EngineInfo { major_version: 29, has_many_files, ..EngineInfo::default() },
            );
            assert_eq!(host.ulimits.is_some(), is_raised, "{settings}");
        }
    }

    fn adapted(log_driver: &str, given: &[(&str, &str)], entrypoint: &str) -> HostConfig {
        let (mut body, mut host) = (ContainerCreateBody::default(), HostConfig::default());
        let given: Vec<_> =
            given.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        parameters::apply(&given, &mut body, &mut host).unwrap();
        body.host_config = Some(host);
        let engine = EngineInfo { log_driver: log_driver.to_owned(), ..EngineInfo::default() };
        let image = ImageConfig { entrypoint: Some(vec![entrypoint.to_owned()]), ..ImageConfig::default() };
        adapt(&mut body, &engine, &image);
        body.host_config.unwrap()
    }

    #[test]
    fn sets_log_options_only_for_files_without_rotation() {
        let log = |engine, given| adapted(engine, given, "/app").log_config;
        assert_eq!(log("journald", &[]), None);
        assert_eq!(log("json-file", &[("log-driver", "syslog")]).unwrap().config, None);
        assert_eq!(log("fluentd", &[("log-opt", "tag=web")]).unwrap().typ, None);
        let options = log("journald", &[("log-opt", "max-size=1m"), ("log-driver", "json-file")]);
        let options = options.unwrap().config.unwrap();
        assert_eq!((options["max-size"].as_str(), options["max-file"].as_str()), ("1m", "2"));
    }

    #[test]
    fn adds_init_unless_image_has_one_or_app_decides() {
        assert_eq!(adapted("", &[], "/app").init, Some(true));
        assert_eq!(adapted("", &[], "/init").init, Some(false));
        assert_eq!(adapted("", &[("entrypoint", "/app")], "/init").init, Some(true));
        assert_eq!(adapted("", &[("init", "true")], "/init").init, Some(true));
        assert_eq!(adapted("", &[("init", "false")], "/app").init, Some(false));
    }

    #[test]
    fn raises_open_files_from_docker_29_on() {
        let soft_limits = |version: &str| {
            let info = SystemInfo { server_version: Some(version.to_owned()), ..SystemInfo::default() };
            let mut body = ContainerCreateBody::default();
            adapt(&mut body, &info.into(), &ImageConfig::default());
            body.host_config.unwrap().ulimits.into_iter().flatten().map(|it| it.soft).collect::<Vec<_>>()
        };
        assert_eq!((soft_limits("28.5.2+dfsg4"), soft_limits("29.0.1")), (vec![], vec![Some(65_536)]));
    }
}
