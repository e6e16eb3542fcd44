//! Warns about the keys and options of a service that are accepted, but lack the effect that the specification gives them.

use super::draft::Draft;
use super::field::Field;
use platformd_core::domain::Architecture;

/// The path of each key, the values that mean what happens anyway, and what happens.
const IGNORED: [(&str, &[&str], &str); 13] = [
    ("annotations", &[], "the runtime gets no annotations"),
    ("develop", &[], "deploy again to send changed files"),
    ("isolation", &["default"], "agents run containers of Linux"),
    ("pull_refresh_after", &[], "'deploy --pull' follows a moved tag"),
    ("deploy.endpoint_mode", &["vip"], "the name of a service has one address"),
    ("deploy.restart_policy.delay", &[], "set backoffSeconds in x-platformd"),
    ("deploy.restart_policy.window", &[], "every failure counts"),
    ("deploy.rollback_config", &[], "a rollback runs like an upgrade"),
    ("deploy.update_config.delay", &["0s"], "an upgrade goes on as soon as new instances are ready"),
    (
        "deploy.update_config.max_failure_ratio",
        &["0"],
        "an upgrade fails after three failures, or one for each replica",
    ),
    ("deploy.update_config.monitor", &["0s"], "set upgradeStrategy.bakeSeconds in x-platformd"),
    ("deploy.update_config.parallelism", &["0"], "set the capacities of upgradeStrategy in x-platformd"),
    (
        "healthcheck.start_interval",
        &["1s", "2s", "3s", "4s", "5s"],
        "a starting service is checked every 2 s, for one interval",
    ),
];

impl Draft<'_> {
    pub(super) fn warn_about_ignored_keys(&self, is_built: bool) {
        let service = self.service;
        for (path, harmless, instead) in IGNORED {
            let field = path.split('.').fold(service, Field::get);
            if !harmless.iter().any(|value| field.is(value)) {
                field.warn_if_set(&format!("has no effect; {instead}"));
            }
        }
        let (platform, agents) = (service.get("platform"), &self.inputs.cluster.architectures);
        let named = platform.node.and_then(|node| Architecture::of_platform(&node.to_text()?));
        if !is_built && agents.iter().any(|own| Some(*own) != named) {
            platform.warn_if_set(
                "has no effect without 'build'; each agent pulls the image for its own architecture",
            );
        }
        let logging = service.get("logging");
        if logging.get("driver").text().is_none_or(|driver| driver == "json-file" || driver == "local") {
            logging
                .get("options")
                .warn_if_set("has no effect; agents keep two files of 10 MB for each container");
        }
        let links = service.get("links").items();
        for dependency in service.get("depends_on").entries() {
            let restart = dependency.get("restart");
            // The loader adds it for each link.
            if restart.is("true") && links.iter().all(|link| link.place != restart.place) {
                restart.warn(format!(
                    "has no effect; {} keeps running when {} is replaced",
                    service.key, dependency.key
                ));
            }
            if dependency.get("required").is("false") && !dependency.get("condition").is("service_started") {
                dependency.get("required").warn(format!(
                    "only permits that {} is not enabled; {} does not start if it fails",
                    dependency.key, service.key
                ));
            }
        }
        for port in service.get("ports").items() {
            if port.get("published").text().is_some_and(|text| text.contains('-')) {
                port.warn("only the first port of the range is published, and it leads to all replicas");
            }
        }
        let reserved = service.get("deploy").get("resources").get("reservations").get("devices");
        for request in service.get("gpus").items().into_iter().chain(reserved.items()) {
            let is_usual =
                |name: &Field| ["gpu", "compute", "utility", "nvidia"].iter().any(|it| name.is(it));
            let names = [request.get("driver").items(), request.get("capabilities").items()].concat();
            for option in names.into_iter().filter(|name| !is_usual(name)).chain([request.get("options")]) {
                option.warn_if_set("has no effect; the service gets GPUs as with 'docker run --gpus'");
            }
        }
    }
}
