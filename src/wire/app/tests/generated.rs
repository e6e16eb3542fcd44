//! Property tests with generated specs and arbitrary JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use super::*;
use platformd_core::domain::{
    Affinity, AttributePreference, Backoff, Container, ContainerKind, DockerImage, HealthCheck,
    HealthProtocol, KillSelection, Millionths, PortDefinition, PortMapping, PortProtocol, Preferences,
    ReadinessCheck, Scalar, Spread, Target, UnreachableStrategy, UpgradeStrategy, ValueMatch, Volume,
};

fn texts() -> impl Strategy<Value = BTreeMap<String, String>> {
    proptest::collection::btree_map("[A-Za-z_./]{1,8}", ".{0,8}", 0..4)
}

fn transport() -> impl Strategy<Value = PortProtocol> {
    prop_oneof![Just(PortProtocol::Tcp), Just(PortProtocol::Udp), Just(PortProtocol::UdpTcp)]
}

fn seconds() -> impl Strategy<Value = Duration> {
    (0..100_000u64).prop_map(Duration::from_secs)
}

fn definitions() -> impl Strategy<Value = Vec<PortDefinition>> {
    let definition = (any::<u16>(), transport(), proptest::option::of("[a-z]{1,5}"), texts())
        .prop_map(|(port, transport, name, labels)| PortDefinition { port, transport, name, labels });
    proptest::collection::vec(definition, 0..4)
}

fn mappings() -> impl Strategy<Value = Vec<PortMapping>> {
    let mapping = (any::<(u16, u16, u16)>(), transport(), proptest::option::of("[a-z]{1,5}"), texts());
    let mapping = mapping.prop_map(|((container_port, host_port, service_port), transport, name, labels)| {
        let host_port = Some(host_port);
        PortMapping {
            container_port,
            host_port,
            service_port,
            transport,
            name,
            labels,
            network_names: vec![],
        }
    });
    proptest::collection::vec(mapping, 0..4)
}

fn container() -> impl Strategy<Value = Container> {
    let docker =
        ("[a-z:/]{1,10}", any::<(bool, bool)>(), proptest::collection::vec(("[a-z]{1,5}", ".{0,5}"), 0..3));
    let volume =
        ("/[a-z]{1,5}", "[a-z/]{1,5}", any::<bool>()).prop_map(|(container_path, host_path, read_only)| {
            Volume { container_path, host_path, read_only, ..Volume::default() }
        });
    (docker, proptest::collection::vec(volume, 0..3), any::<bool>()).prop_map(
        |((image, (force_pull, privileged), parameters), volumes, is_mesos)| {
            let docker = DockerImage {
                image,
                force_pull,
                privileged: privileged && !is_mesos,
                parameters: if is_mesos { vec![] } else { parameters },
                pull_secret: None,
            };
            let kind = if is_mesos { ContainerKind::Mesos } else { ContainerKind::Docker };
            Container { kind, docker: Some(docker), volumes, port_mappings: vec![] }
        },
    )
}

fn health_check() -> impl Strategy<Value = HealthCheck> {
    let kind = proptest::sample::select(HealthProtocol::ALL.to_vec());
    let times = (seconds(), seconds(), seconds(), seconds(), 0..50u32);
    let ports = (proptest::option::of(any::<u16>()), 0..5u32);
    (kind, proptest::option::of("/[a-z]{0,5}"), ports, times, any::<(bool, bool)>()).prop_map(
        |(
            protocol,
            path,
            (port, index),
            (grace_period, interval, timeout, delay, failures),
            (ignores, ipv6),
        )| {
            let is_command = protocol == HealthProtocol::Command;
            HealthCheck {
                protocol,
                path,
                port_index: (port.is_none() && !is_command).then_some(index),
                port,
                command: is_command.then(|| "true".to_owned()),
                argv: Vec::new(),
                grace_period,
                interval,
                timeout,
                max_consecutive_failures: failures,
                delay,
                ignore_http_1xx: ignores && matches!(protocol, HealthProtocol::Http | HealthProtocol::Https),
                ipv6,
                headers: std::collections::BTreeMap::new(),
            }
        },
    )
}

fn readiness_check() -> impl Strategy<Value = ReadinessCheck> {
    let texts = ("[a-z]{1,5}", "/[a-z]{0,5}", "[a-z]{1,5}");
    let times = (seconds(), seconds());
    let statuses = proptest::collection::btree_set(100..1000u16, 1..4);
    (texts, times, statuses, any::<(bool, bool)>()).prop_map(
        |((name, path, port_name), (interval, timeout), statuses, (is_https, preserve_last_response))| {
            ReadinessCheck {
                name,
                is_https,
                path,
                port_name,
                interval,
                timeout,
                ready_statuses: statuses.into_iter().collect(),
                preserve_last_response,
            }
        },
    )
}

fn unreachable() -> impl Strategy<Value = UnreachableStrategy> {
    let after = (seconds(), seconds())
        .prop_map(|(inactive, more)| UnreachableStrategy::After { inactive, expunge: inactive + more });
    prop_oneof![Just(UnreachableStrategy::Disabled), after]
}

fn preferences() -> impl Strategy<Value = Preferences> {
    let value_match = prop_oneof![
        "[a-z]{1,5}".prop_map(ValueMatch::Value),
        "[a-z]{1,5}[.][*]".prop_map(ValueMatch::Pattern),
    ];
    let preference = ("[a-z]{1,5}", value_match, -100..=100i32)
        .prop_map(|(attribute, value_match, weight)| AttributePreference { attribute, value_match, weight });
    let target = ("[a-z]{1,5}", 0..=100u32).prop_map(|(value, percent)| Target { value, percent });
    let spread = ("[a-z]{1,5}", -100..=100i32, proptest::collection::vec(target, 0..3))
        .prop_map(|(attribute, weight, targets)| Spread { attribute, weight, targets });
    let affinity = ("/[a-z]{1,5}", "[a-z]{1,5}", -100..=100i32).prop_map(|(app, attribute, weight)| {
        Affinity { app: AppId::parse(&app).unwrap(), attribute, weight }
    });
    let strategy = proptest::option::of(prop_oneof![Just("spread"), Just("binpack")]);
    let lists = (
        proptest::collection::vec(preference, 0..3),
        proptest::collection::vec(spread, 0..3),
        proptest::collection::vec(affinity, 0..3),
    );
    (strategy, lists, any::<bool>()).prop_map(|(strategy, (preferences, spread, affinity), every_agent)| {
        let strategy = strategy.and_then(platformd_core::domain::Strategy::parse);
        Preferences { strategy, preferences, spread, affinity, every_agent }
    })
}

/// Specs as the decoder produces them.
fn spec() -> impl Strategy<Value = RunSpec> {
    let process = (
        any::<bool>(),
        proptest::collection::vec(".{0,6}", 1..4),
        proptest::option::of("[a-z]{1,6}"),
        texts(),
        texts(),
    );
    let amounts = (0..1000u32, 1..64_000u64, 0..10_000_000u64, 0..10_000_000u64, 0..8u64);
    let network =
        (any::<bool>(), definitions(), mappings(), proptest::option::of(container()), any::<bool>());
    let policies =
        (seconds(), 1_000_000..9_000_000u64, seconds(), 0..=1_000_000u64, 0..=1_000_000u64, unreachable());
    let rest = (
        proptest::collection::vec(health_check(), 0..3),
        proptest::option::of(seconds()),
        any::<(bool, bool)>(),
        proptest::option::of(preferences()),
        proptest::collection::vec(readiness_check(), 0..2),
    );
    (process, amounts, network, policies, rest).prop_map(
        |(
            (has_cmd, args, user, env, labels),
            (instances, cpus, mem, disk, gpus),
            (is_host, port_definitions, mappings, container, require_ports),
            (initial, factor, max, minimum, over, unreachable),
            (mut health_checks, kill_grace, (tty, oldest), placement, readiness_checks),
        )| {
            health_checks.dedup();
            let mut container = container;
            if !is_host {
                container
                    .get_or_insert_with(|| Container { kind: ContainerKind::Mesos, ..Container::default() })
                    .port_mappings = mappings;
            }
            let is_docker = container.as_ref().is_some_and(|inner| inner.kind == ContainerKind::Docker);
            RunSpec {
                placement,
                cmd: has_cmd.then(|| "sleep 1".to_owned()),
                args: if has_cmd { vec![] } else { args },
                user: user.filter(|_| !is_docker),
                env,
                instances,
                cpus: Scalar::from_thousandths(cpus),
                mem: Scalar::from_thousandths(mem),
                disk: Scalar::from_thousandths(disk),
                gpus: Scalar::from_thousandths(gpus * 1000),
                container,
                networks: vec![if is_host { Network::Host } else { Network::Bridge }],
                port_definitions: if is_host { port_definitions } else { vec![] },
                require_ports: require_ports && is_host,
                backoff: Backoff { initial, factor: Millionths(factor), max },
                health_checks,
                readiness_checks,
                upgrade: UpgradeStrategy {
                    minimum_health_capacity: Millionths(minimum),
                    maximum_over_capacity: Millionths(over),
                    options: Default::default(),
                },
                labels,
                kill_grace,
                kill_selection: if oldest {
                    KillSelection::OldestFirst
                } else {
                    KillSelection::YoungestFirst
                },
                unreachable,
                tty,
                dependencies: ["/a/b".to_owned()].into(),
                ..RunSpec::default()
            }
        },
    )
}

/// JSON of known and arbitrary names and values.
fn any_json() -> impl Strategy<Value = Value> {
    let word = proptest::sample::select(vec![
        "DOCKER",
        "host",
        "container",
        "HTTP",
        "disabled",
        "BRIDGE",
        "/a",
        "",
        "x",
        "RW",
    ]);
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        word.prop_map(Value::from),
        ".{0,6}".prop_map(Value::from),
    ];
    let name = proptest::sample::select(vec![
        "id",
        "cmd",
        "args",
        "env",
        "container",
        "docker",
        "image",
        "network",
        "networks",
        "mode",
        "name",
        "type",
        "portMappings",
        "portDefinitions",
        "ports",
        "ipAddress",
        "discovery",
        "healthChecks",
        "protocol",
        "command",
        "value",
        "constraints",
        "upgradeStrategy",
        "minimumHealthCapacity",
        "unreachableStrategy",
        "volumes",
        "instances",
        "cpus",
        "labels",
        "dependencies",
        "version",
        "uris",
        "fetch",
        "secret",
        "port",
        "parameters",
        "networkName",
        "groups",
        "apps",
        "acceptedResourceRoles",
        "placement",
        "strategy",
        "preferences",
        "spread",
        "targets",
        "affinity",
        "attribute",
        "weight",
        "app",
        "inactiveAfterSeconds",
        "zzz",
    ]);
    leaf.prop_recursive(4, 64, 8, move |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
            proptest::collection::vec((name.clone(), inner), 0..8).prop_map(|fields| Value::Object(
                fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
            )),
        ]
    })
}

proptest! {
    #[test]
    fn round_trips_spec_through_json(spec in spec()) {
        let response = Value::Object(get_json(&spec));
        let text = serde_json::to_vec(&response).unwrap();
        let decoded = decode_app(&parse_body(&text).unwrap(), "/").unwrap();
        prop_assert_eq!(decoded.id, Some(web()));
        prop_assert_eq!(decoded.spec, spec);
        prop_assert_eq!(decoded.warnings, []);
    }

    #[test]
    fn keeps_spec_on_empty_or_identical_update(spec in spec()) {
        prop_assert_eq!(&decode_update(&json!({})).unwrap().merge(&spec).unwrap(), &spec);
        let mut response = get_json(&spec);
        response.remove("version");
        prop_assert_eq!(decode_update(&Value::Object(response)).unwrap().merge(&spec).unwrap(), spec);
    }

    #[test]
    fn decodes_arbitrary_json_without_panic(body in any_json(), current in spec()) {
        if let Ok(decoded) = decode_app(&body, "/a") {
            let _ = validate::run_spec(&web(), &decoded.spec);
        }
        if let Ok(update) = decode_update(&body) {
            let _ = update.merge(&current);
        }
        let _ = crate::group::decode_group(&body, "/");
    }

    #[test]
    fn round_trips_accepted_arbitrary_json(body in any_json()) {
        if let Ok(decoded) = decode_app(&body, "/a") {
            let again = decode_app(&Value::Object(get_json(&decoded.spec)), "/").unwrap();
            prop_assert_eq!(again.spec, decoded.spec);
        }
    }
}
