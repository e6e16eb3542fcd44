//! What a service runs: its image, command, variables, check, and options of `docker run`.

use serde_json::json;

use super::draft::Draft;
use super::field::Field;
use platformd_core::domain::image::PULLED_LABEL;
use platformd_core::domain::like::ENTRYPOINT_ARGS_LABEL;
use platformd_core::domain::{Architecture, Digest, ImageName, StoredImageName, secret_name};

/// Docker's defaults.
const STOP_SECONDS: u32 = 10;
pub(super) const CHECK_SECONDS: u32 = 30;
pub(super) const CHECK_RETRIES: u32 = 3;

/// Compose replaces no container whose check fails, so files rarely have a `start_period` that suffices.
pub(super) const GRACE_SECONDS_MIN: u32 = 300;

/// Keys whose values, or items, are those of a parameter.
const PARAMETERS: [(&str, &str); 22] = [
    ("cap_add", "cap-add"),
    ("cap_drop", "cap-drop"),
    ("cgroup_parent", "cgroup-parent"),
    ("cpu_period", "cpu-period"),
    ("cpu_quota", "cpu-quota"),
    ("cpu_shares", "cpu-shares"),
    ("cpuset", "cpuset-cpus"),
    ("dns_opt", "dns-option"),
    ("dns_search", "dns-search"),
    ("domainname", "domainname"),
    ("group_add", "group-add"),
    ("ipc", "ipc"),
    ("mem_swappiness", "memory-swappiness"),
    ("oom_score_adj", "oom-score-adj"),
    ("pid", "pid"),
    ("runtime", "runtime"),
    ("security_opt", "security-opt"),
    ("stop_signal", "stop-signal"),
    ("user", "user"),
    ("userns_mode", "userns"),
    ("uts", "uts"),
    ("working_dir", "workdir"),
];

const FLAGS: [(&str, &str); 3] =
    [("oom_kill_disable", "oom-kill-disable"), ("read_only", "read-only"), ("stdin_open", "interactive")];

impl<'a> Draft<'a> {
    pub(super) fn add_image(&mut self, is_complete: bool, is_built: bool) {
        let (image, build) = (self.service.get("image"), self.service.get("build"));
        let name = image.text();
        match &name {
            None if is_built => {}
            None if build.node.is_some() => {
                build.error("--no-build needs an 'image'; name one, or omit the flag");
            }
            None if !is_complete => {}
            None => self.service.error("has no image; name one in 'image', or add 'build'"),
            Some(name) if ImageName::parse(name).is_none_or(|it| it.tag == Some("")) => {
                image.error("expected [REGISTRY/]NAME[:TAG][@DIGEST]; check the variables in it");
            }
            Some(_) => {}
        }
        if is_built {
            let placeholder = StoredImageName::new(&self.id, Architecture::Amd64, Digest([0; 32]));
            let placeholder =
                placeholder.map_err(|error| self.service.error(error)).map(|name| name.to_string());
            let name = self.inputs.built.and_then(|built| built.get(&self.id)).cloned().or(placeholder.ok());
            return self.set("/container/docker/image", name.unwrap_or_default(), build.or(image));
        }
        // The placeholder lets the rest of the definition be checked.
        let name = name.unwrap_or_else(|| "missing".to_owned());
        self.set("/container/docker/image", &name, image);
        let policy = self.service.get("pull_policy");
        match policy.text().as_deref() {
            Some("always") => self.set("/container/docker/forcePullImage", true, policy),
            None | Some("missing" | "if_not_present" | "build") => {}
            Some("never") => policy.warn("has no effect; an image that the agent lacks is pulled"),
            Some(_) => {
                policy.warn("has no effect; each new version pulls its tag, and so does 'deploy --pull'");
            }
        }
        let same_image = self.current.filter(|it| it.image() == Some(name.as_str()));
        let digest = self.inputs.moved_tags.get(&self.id).or_else(|| same_image?.labels.get(PULLED_LABEL));
        digest.into_iter().for_each(|digest| self.insert("/labels", PULLED_LABEL, digest, image));
        if let Some(name) = ImageName::parse(&name) {
            self.add_login(name.registry(), image);
        }
    }

    /// Without a new login, the app keeps the one that it has for this registry.
    fn add_login(&mut self, registry: &str, image: Field<'a>) {
        let name = match self.inputs.logins.get(registry) {
            Some(login) => self.add_secret("registry", registry, login.clone(), image),
            None => {
                let name = format!("registry.{}", super::draft::plain_name(registry));
                let Some(source) = self.current.and_then(|it| it.secrets.get(&name)) else { return };
                self.insert("/secrets", &name, json!({ "source": secret_name(source) }), image);
                name
            }
        };
        self.set("/container/docker/pullConfig/secret", name, image);
    }

    pub(super) fn add_command(&mut self) {
        let (entrypoint, command) = (self.service.get("entrypoint"), self.service.get("command"));
        let mut words = entrypoint.texts();
        if words == [""] {
            words.clear();
        }
        if words.len() > 1 {
            self.insert("/labels", ENTRYPOINT_ARGS_LABEL, (words.len() - 1).to_string(), entrypoint);
        }
        words.extend(command.texts());
        match entrypoint.node {
            Some(_) if words.is_empty() => entrypoint.error("is empty, and there is no 'command'; add one"),
            Some(_) => self.parameter("entrypoint", words.remove(0), entrypoint),
            None => {}
        }
        if !words.is_empty() {
            self.set("/args", words, command.or(entrypoint));
        }
        let (init, grace) = (self.service.get("init"), self.service.get("stop_grace_period"));
        self.parameter("init", init.flag(), init);
        let seconds = if grace.is_set() { grace.seconds().unwrap_or(0) } else { STOP_SECONDS };
        self.set("/taskKillGracePeriodSeconds", seconds, grace);
    }

    /// `awaited` is the condition of another service that waits until this one is healthy.
    pub(super) fn add_check(&mut self, awaited: Option<Field<'a>>) {
        let known = "disable interval retries start_interval start_period test timeout";
        let check = self.service.get("healthcheck").check_keys(known);
        let test = check.get("test");
        let words = test.texts();
        let command = match words.split_first().map(|(kind, rest)| (kind.as_str(), rest)) {
            kind if check.get("disable").flag() || matches!(kind, Some(("NONE", _))) => {
                self.set("/upgradeStrategy/ignoreImageCheck", true, check);
                let text = format!("{} has turned its check off; use service_started", self.service.key);
                return awaited.into_iter().for_each(|condition| condition.error(&text));
            }
            None if !check.is_set() && awaited.is_none() => return,
            None => None,
            Some(("CMD", argv @ [_, ..])) => Some(json!({ "argv": argv })),
            Some(("CMD-SHELL", [line, ..])) => Some(json!({ "value": line })),
            Some(_) => return test.error("expected a text, or a list that starts with CMD or CMD-SHELL"),
        };
        let grace = check.get("start_period").seconds().unwrap_or(0).max(GRACE_SECONDS_MIN);
        let retries = check.get("retries").integer().filter(|count| *count > 0).unwrap_or(CHECK_RETRIES);
        let definition = json!({
            "protocol": "COMMAND", "command": command, "delaySeconds": 0, "gracePeriodSeconds": grace,
            "intervalSeconds": check.get("interval").seconds().unwrap_or(CHECK_SECONDS),
            "timeoutSeconds": check.get("timeout").seconds().unwrap_or(CHECK_SECONDS),
            "maxConsecutiveFailures": retries,
        });
        self.push("/healthChecks", definition, check);
        if grace > GRACE_SECONDS_MIN {
            self.set("/upgradeStrategy/deadlineSeconds", grace.saturating_add(GRACE_SECONDS_MIN), check);
        }
    }

    pub(super) fn add_options(&mut self) {
        let service = self.service;
        for (key, parameter) in PARAMETERS {
            for item in service.get(key).items() {
                let Some(value) = item.text() else { continue };
                let profile = value.strip_prefix("seccomp").and_then(|rest| rest.get(1..));
                if ["ipc", "pid"].contains(&key) && value.contains(':') {
                    item.error(
                        "services cannot share a namespace, since they may run on different hosts; use a pod",
                    );
                } else if key == "security_opt" && profile.is_some_and(|it| it != "unconfined") {
                    item.error("seccomp profiles are not supported; set the profile in the agents' Docker");
                } else if key != "ipc" || !["private", "shareable"].contains(&value.as_str()) {
                    self.parameter(parameter, value, item);
                }
            }
        }
        for (key, parameter) in FLAGS.into_iter().filter(|(key, _)| service.get(key).flag()) {
            self.parameter(parameter, true, service.get(key));
        }
        for (key, path) in [("privileged", "/container/docker/privileged"), ("tty", "/tty")] {
            if service.get(key).flag() {
                self.set(path, true, service.get(key));
            }
        }
        for (key, parameter) in [("shm_size", "shm-size"), ("memswap_limit", "memory-swap")] {
            let size = service.get(key).bytes().filter(|bytes| *bytes != 0);
            size.into_iter().for_each(|bytes| self.parameter(parameter, bytes, service.get(key)));
        }
        let block_io = service.get("blkio_config");
        for entry in block_io.entries().into_iter().filter(|it| it.is_set()) {
            match entry.key {
                "weight" => self.parameter("blkio-weight", entry.text().unwrap_or_default(), entry),
                _ => entry.error("limits of single devices are not supported; remove it"),
            }
        }
        if service.get("cgroup").text().is_some_and(|it| it != "private") {
            service.get("cgroup").error("only 'private' is supported; remove it");
        }
        self.add_pairs("sysctl", service.get("sysctls"));
        self.add_ulimits();
        self.add_devices();
        let logging = service.get("logging").check_keys("driver options");
        if let Some(driver) = logging.get("driver").text().filter(|it| it != "json-file" && it != "local") {
            self.parameter("log-driver", driver, logging.get("driver"));
            self.add_pairs("log-opt", logging.get("options"));
        }
    }

    fn add_pairs(&mut self, parameter: &str, map: Field<'a>) {
        for entry in map.entries() {
            self.parameter(parameter, format!("{}={}", entry.key, entry.text().unwrap_or_default()), entry);
        }
    }

    fn add_ulimits(&mut self) {
        for limit in self.service.get("ulimits").entries() {
            let is_map = limit.node.is_some_and(|node| node.as_map().is_some());
            let parts = ["soft", "hard"]
                .map(|key| if is_map { limit.check_keys("soft hard").get(key) } else { limit });
            match parts.map(Field::integer::<i64>) {
                [Some(soft), Some(hard)] => {
                    self.parameter("ulimit", format!("{}={soft}:{hard}", limit.key), limit);
                }
                _ => limit.error("expected a number, or 'soft' and 'hard'"),
            }
        }
    }

    fn add_devices(&mut self) {
        for device in self.service.get("devices").items() {
            device.check_keys("source target permissions");
            let source = device.get("source").text().unwrap_or_default();
            let target = device.get("target").text().unwrap_or_else(|| source.clone());
            let permissions = device.get("permissions").text().unwrap_or_else(|| "rwm".to_owned());
            self.parameter("device", format!("{source}:{target}:{permissions}"), device);
        }
        let reserved = self.service.get("deploy").get("resources").get("reservations").get("devices");
        for request in self.service.get("gpus").items().into_iter().chain(reserved.items()) {
            let capabilities = request.get("capabilities").texts();
            if request.key == "devices" && !capabilities.iter().any(|it| it == "gpu") {
                request.error(
                    "only devices with the capability 'gpu' can be reserved; use the service's 'devices'",
                );
            }
            let (ids, count) = (request.get("device_ids").texts(), request.get("count").text());
            let count = count.filter(|it| it != "-1").unwrap_or_else(|| "all".to_owned());
            self.parameter(
                "gpus",
                if ids.is_empty() { count } else { format!("device={}", ids.join(",")) },
                request,
            );
        }
    }
}
