use super::*;
use crate::domain::Strategy;

fn master(edit: impl FnOnce(&mut MasterFlags)) -> Result<MasterSettings, String> {
    let mut flags = MasterFlags::default();
    edit(&mut flags);
    MasterSettings::from_flags(flags).map_err(|error| error.to_string())
}

fn agent(edit: impl FnOnce(&mut AgentFlags)) -> Result<AgentSettings, String> {
    let mut flags = AgentFlags::default();
    edit(&mut flags);
    AgentSettings::from_flags(flags).map_err(|error| error.to_string())
}

#[track_caller]
fn check_error<T: std::fmt::Debug>(given: Result<T, String>, parts: &[&str]) {
    let text = given.unwrap_err();
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in {text:?}");
    }
}

#[test]
fn defaults_stay_on_loopback() {
    let settings = master(|_| {}).unwrap();
    assert_eq!(settings.http.as_ref().unwrap().listen.as_str(), "127.0.0.1:8080");
    assert_eq!(settings.advertise_cluster.as_str(), "127.0.0.1:5050");
    assert!(settings.masters.is_empty());
    assert_eq!(agent(|_| {}).unwrap().masters[0].as_str(), "127.0.0.1:5050");
}

#[test]
fn makes_data_directory_of_agents_absolute() {
    let expected = std::env::current_dir().unwrap().join("ag4");
    assert_eq!(agent(|flags| flags.data_dir = Some("ag4".into())).unwrap().data_dir, expected);
    let dev = DevSettings::from_flags(DevFlags::default()).unwrap();
    assert_eq!(dev.data_dir, expected.with_file_name(".platformd"));
}

#[test]
fn defaults_to_spread_placement_strategy() {
    let strategy = |raw: Option<&str>| {
        master(|flags| flags.placement_strategy = raw.map(str::to_owned))
            .map(|settings| settings.placement_strategy)
    };
    assert_eq!(strategy(None), Ok(Strategy::Spread));
    assert_eq!(strategy(Some("binpack")), Ok(Strategy::Binpack));
    check_error(strategy(Some("tight")), &["--placement-strategy", "\"tight\"", "spread or binpack"]);
}

#[test]
fn requires_one_three_or_five_distinct_masters() {
    let three = "127.0.0.1:5050,127.0.0.1:5052,127.0.0.1:5053";
    assert_eq!(master(|flags| flags.masters = Some(three.into())).unwrap().masters.len(), 3);
    for (given, part) in [
        ("127.0.0.1:5050,127.0.0.1:5052", "got 2"),
        ("127.0.0.1:5050,127.0.0.1:5050,127.0.0.1:5052", "listed twice"),
        ("127.0.0.1:5050,b,c", "\"b\" is not host:port"),
        ("127.0.0.1:0", "others cannot connect to 127.0.0.1:0"),
        ("127.0.0.1:5052,127.0.0.1:5053,127.0.0.1:5054", "does not contain this master, 127.0.0.1:5050"),
    ] {
        check_error(master(|flags| flags.masters = Some(given.into())), &["--masters", part]);
    }
}

#[test]
fn requires_security_or_insecure_flag_beyond_loopback() {
    let public = |flags: &mut MasterFlags| {
        flags.http = Some("10.0.0.1:8080".into());
        flags.cluster = Some("10.0.0.1:5050".into());
    };
    check_error(master(public), &["--http", "10.0.0.1:8080", "--insecure"]);
    let with_insecure_flag = master(|flags| {
        public(flags);
        flags.insecure = Some(true);
    });
    assert!(with_insecure_flag.is_ok());
    let secured = |passwords: bool| {
        master(|flags| {
            public(flags);
            flags.cluster_secret_file = Some("secret".into());
            flags.http_credentials = passwords.then(|| "credentials".into());
        })
    };
    check_error(secured(false), &["--http", "--http-credentials"]);
    assert!(secured(true).is_ok());
    check_error(
        master(|flags| {
            public(flags);
            flags.http_credentials = Some("credentials".into());
        }),
        &["--cluster", "--cluster-secret-file"],
    );
    check_error(agent(|flags| flags.masters = Some("10.0.0.1:5050".into())), &["--masters", "--insecure"]);
}

#[test]
fn agent_without_passwords_answers_only_masters_beyond_loopback() {
    let with = |http: &str, has_secret: bool| {
        agent(|flags| {
            flags.http = Some(http.into());
            flags.cluster_secret_file = has_secret.then(|| "secret".into());
        })
    };
    assert!(with("10.0.0.1:5051", true).unwrap().is_for_masters_only);
    assert!(!with("127.0.0.1:5051", true).unwrap().is_for_masters_only);
    check_error(with("10.0.0.1:5051", false), &["--http", "--http-credentials"]);
}

#[test]
fn serves_service_ports_on_loopback_for_local_clusters() {
    let proxy = |proxy: Option<&str>, masters: &str| {
        let settings = agent(|flags| {
            flags.proxy = proxy.map(str::to_owned);
            flags.masters = Some(masters.into());
            flags.insecure = Some(true);
        });
        settings.map(|settings| settings.proxy.map(|address| address.to_string()))
    };
    assert_eq!(proxy(None, "127.0.0.1:5050"), Ok(Some("127.0.0.1".to_owned())));
    assert_eq!(proxy(None, "10.0.0.1:5050"), Ok(Some("0.0.0.0".to_owned())));
    assert_eq!(proxy(Some("::1"), "10.0.0.1:5050"), Ok(Some("::1".to_owned())));
    assert_eq!(proxy(Some("off"), "127.0.0.1:5050"), Ok(None));
    check_error(proxy(Some("0.0.0.0:80"), "127.0.0.1:5050"), &["--proxy", "without a port"]);
}

#[test]
fn serves_dns_on_loopback_by_default() {
    let dns = |dns: Option<&str>, ttl: Option<&str>| {
        let settings =
            master(|flags| (flags.dns, flags.dns_ttl) = (dns.map(Into::into), ttl.map(Into::into)));
        settings.map(|settings| {
            settings.dns.map(|dns| (dns.address.to_string(), dns.is_default, dns.ttl.as_secs()))
        })
    };
    assert_eq!(dns(None, None), Ok(Some(("127.0.0.1:8600".to_owned(), true, 0))));
    assert_eq!(dns(Some("10.0.0.7"), None), Ok(Some(("10.0.0.7:8600".to_owned(), false, 0))));
    assert_eq!(dns(Some("[::1]:53"), Some("5s")), Ok(Some(("[::1]:53".to_owned(), false, 5))));
    assert_eq!(dns(Some("off"), None), Ok(None));
    check_error(dns(Some("localhost"), None), &["--dns", "IP address"]);
}

#[test]
fn limits_connections_to_what_open_files_allow() {
    let check = |given| {
        master(|flags| flags.max_connections = given)
            .unwrap()
            .checked_max_connections(1_000)
            .map_err(|bad| bad.to_string())
    };
    assert_eq!((check(None), check(Some(1_000))), (Ok(None), Ok(Some(1_000))));
    check_error(check(Some(1_001)), &["--max-connections", "16 to 1000", "ulimit -Hn"]);
    check_error(check(Some(0)), &["16 to 1000"]);
}

#[test]
fn limits_dns_ttl_to_five_seconds() {
    let ttl = |given: Option<&str>| {
        let settings = master(|flags| flags.dns_ttl = given.map(Into::into));
        settings.map(|settings| settings.dns.unwrap().ttl.as_secs())
    };
    assert_eq!([ttl(None), ttl(Some("5s"))], [Ok(0), Ok(5)]);
    check_error(ttl(Some("6s")), &["--dns-ttl", "5 s"]);
}

#[test]
fn containers_need_dns_on_port_53_of_a_reachable_address() {
    let name_server = |dns: &str| {
        let settings = agent(|flags| (flags.dns, flags.dns_for_tasks) = (Some(dns.into()), Some(true)));
        settings.map(|settings| settings.name_server.map(|address| address.to_string()))
    };
    assert_eq!(name_server("172.17.0.1:53"), Ok(Some("172.17.0.1".to_owned())));
    for invalid in ["172.17.0.1", "127.0.0.1:53", "0.0.0.0:53", "off"] {
        check_error(name_server(invalid), &["--dns", invalid, "--dns-for-tasks", "172.17.0.1:53"]);
    }
    assert_eq!(agent(|_| {}).unwrap().name_server, None);
}

#[test]
fn requires_advertised_address_for_wildcard_bind() {
    let wildcard = |flags: &mut MasterFlags| {
        flags.http = Some("0.0.0.0:8080".into());
        flags.insecure = Some(true);
    };
    check_error(master(wildcard), &["--http", "--advertise-http"]);
    let settings = master(|flags| {
        wildcard(flags);
        flags.advertise_http = Some("m1.example:8080".into());
    });
    assert_eq!(settings.unwrap().http.unwrap().advertise.as_str(), "m1.example:8080");
}

#[test]
fn validates_duration_units_and_bounds() {
    let settings = master(|flags| flags.agent_timeout = Some("1m".into())).unwrap();
    assert_eq!(settings.agent_timeout.as_secs(), 60);
    check_error(master(|flags| flags.agent_timeout = Some("10".into())), &["--agent-timeout", "10s"]);
    check_error(master(|flags| flags.agent_timeout = Some("5ms".into())), &["between 3 s"]);
    check_error(master(|flags| flags.agent_timeout = Some("99999999999999999999h".into())), &["expected"]);
}

#[test]
fn parses_mesos_resource_and_attribute_syntax() {
    let settings = agent(|flags| {
        flags.resources = Some("cpus:4; mem:8192;ports:[31000-31009,32000-32000]".into());
        flags.attributes = Some("rack:r1;zone:a;jdk:[6-7]".into());
        flags.allow = Some("privileged,host-volumes=/srv".into());
    })
    .unwrap();
    assert_eq!(settings.resources.cpus.unwrap().to_f64(), 4.0);
    assert_eq!(settings.resources.disk, None);
    assert_eq!(settings.resources.ports.unwrap().count(), 11);
    assert_eq!(settings.attributes.get("jdk").unwrap().to_string(), "[6-7]");
    assert_eq!(settings.allow.host_volumes, [std::path::PathBuf::from("/srv")]);
    assert!(settings.allow.privileged && !settings.allow.parameters && !settings.allow.exec);
}

#[test]
fn parses_mesos_role_reservation_syntax() {
    let read =
        |given: &str| agent(|flags| flags.resources = Some(given.into())).map(|settings| settings.resources);
    let resources =
        read("cpus:8;cpus(db):2;mem(*):16384;mem(db):4096;ports(db):[5000-5100];ports:[31000-32000]")
            .unwrap();
    assert_eq!(
        (resources.cpus.unwrap().to_f64(), resources.mem.unwrap().to_f64(), resources.disk),
        (8.0, 16_384.0, None)
    );
    let db = &resources.reserved["db"];
    assert_eq!((db.cpus.to_f64(), db.mem.to_f64(), db.ports.count()), (2.0, 4_096.0, 101));
    let resources = read("cpus(db):2;cpus( ml ):1;ports(db):[1-2]").unwrap();
    assert_eq!((resources.cpus.unwrap().to_f64(), resources.mem), (0.0, None), "no unreserved CPUs");
    assert_eq!((resources.reserved.len(), resources.ports.unwrap().count()), (2, 0));
    for (given, part) in [
        ("cpus(db):1;cpus(db):2", "cpus(db) is given twice"),
        ("cpus(*):1;cpus:2", "cpus is given twice"),
        ("cpus(db:1", "invalid resource"),
        ("cpus():1", "must not be empty"),
        ("cpus(-a):1", "begin with -"),
        ("cpus(a b):1", "spaces"),
        ("cpus(db):NaN", "invalid amount"),
        ("cpus(db):inf", "is too large"),
        ("mem(db):1e300", "is too large"),
        ("ports:[1-10];ports(db):[10-20]", "ports [10-10] of role db are given twice"),
        ("ports(db):[1-10];ports(ml):[5-6]", "ports [5-6] of role ml are given twice"),
        ("ports:[1-10,5-6]", "5-6 overlaps 1-10"),
    ] {
        check_error(read(given), &["--resources", part]);
    }
}

#[test]
fn rejects_oversized_agent_settings() {
    let many: Vec<String> = (0..5_000).map(|at| format!("a{at}:x")).collect();
    check_error(agent(|flags| flags.attributes = Some(many.join(";"))), &["--attributes", "5000 attributes"]);
    let long = agent(|flags| flags.resources = Some("x".repeat(100_000)));
    assert!(long.unwrap_err().len() < 400, "the error quotes only a part of the value");
}

#[test]
fn names_invalid_agent_flag_in_error() {
    for given in ["cpus", "cpus:-1", "cpus:NaN", "cpus:1;cpus:2", "gas:1", "ports:31000", "ports:[0-9]"] {
        check_error(agent(|flags| flags.resources = Some(given.into())), &["--resources", given]);
    }
    check_error(agent(|flags| flags.attributes = Some("rack".into())), &["--attributes", "rack:r1"]);
    check_error(agent(|flags| flags.allow = Some("host-volumes=srv".into())), &["--allow", "/DIRECTORY"]);
    check_error(agent(|flags| flags.runtime = Some("podman".into())), &["--runtime", "docker"]);
    check_error(agent(|flags| flags.hostname = Some("a:80:b".into())), &["--hostname"]);
    check_error(agent(|flags| flags.log_format = Some("xml".into())), &["--log-format", "json"]);
    check_error(agent(|flags| flags.log = Some("info,=[".into())), &["--log", "expected"]);
}

#[test]
fn names_agent_localhost_if_masters_are_on_loopback() {
    assert_eq!(agent(|_| {}).unwrap().hostname.as_deref(), Some("localhost"));
    assert_eq!(agent(|flags| flags.hostname = Some("a".into())).unwrap().hostname.as_deref(), Some("a"));
}

#[test]
fn flags_override_settings_file() {
    let file = SettingsFile::parse("[master]\nhttp = '127.0.0.1:1'\ncluster = '127.0.0.1:2'\n").unwrap();
    let flags = MasterFlags { http: Some("127.0.0.1:3".into()), ..MasterFlags::default() };
    let settings = MasterSettings::from_flags(flags.or(file.master)).unwrap();
    assert_eq!(settings.http.as_ref().unwrap().listen.port(), 3);
    assert_eq!(settings.cluster.port(), 2);
}

#[test]
fn rejects_unknown_keys_in_settings_file() {
    let error = SettingsFile::parse("[agent]\nmaster = 'a:1'\n").unwrap_err().to_string();
    assert!(error.contains("master") && error.contains("masters"), "{error}");
}

#[test]
fn dev_requires_loopback_and_one_or_three_masters() {
    let dev = |edit: fn(&mut DevFlags)| {
        let mut flags = DevFlags::default();
        edit(&mut flags);
        DevSettings::from_flags(flags).map_err(|error| error.to_string())
    };
    assert_eq!(dev(|_| {}).unwrap().agents, None);
    check_error(dev(|flags| flags.masters = Some(2)), &["--masters", "1 or 3"]);
    check_error(dev(|flags| flags.agents = Some(0)), &["--agents"]);
    let reserved = |flags: &mut DevFlags| flags.resources = Some("ports:[3-9];ports(db):[1-2]".into());
    assert!(dev(reserved).unwrap().check_agent_count(1).is_ok());
    check_error(
        dev(reserved).unwrap().check_agent_count(2).map_err(|error| error.to_string()),
        &["ports(ROLE)"],
    );
    check_error(dev(|flags| flags.http = Some("0.0.0.0:80".into())), &["--http", "loopback"]);
}

#[test]
fn rejects_unrealistic_resource_amounts() {
    let parse = |raw: String| agent(|flags| flags.resources = Some(raw)).map(|settings| settings.resources);
    for raw in ["cpus:1e15", "cpus:2000000000;mem:1", "cpus(db):2000000000"] {
        check_error(parse(raw.into()), &["--resources", "is too large; expected at most 1000000000"]);
    }
    check_error(parse("mem:-1".into()), &["invalid amount \"-1\""]);
    assert_eq!(
        parse("cpus:1000000000".into()).unwrap().cpus,
        Some(crate::domain::resources::RESOURCE_AMOUNT_MAX)
    );
    let roles = |count: usize| (0..count).map(|n| format!("cpus(r{n}):1;")).collect::<String>();
    check_error(parse(roles(65)), &["65 roles; expected at most 64"]);
    assert_eq!(parse(roles(64)).unwrap().reserved.len(), 64);
    let ports = |count: u16| (0..count).map(|n| format!("{0}-{0},", 2 * n + 1)).collect::<String>();
    check_error(parse(format!("ports:[{}]", ports(1_025))), &["port ranges: 1025", "expected at most 1024"]);
    assert!(parse(format!("ports:[{}]", ports(1_024))).is_ok());
}

#[test]
fn warns_about_attributes_hidden_from_constraints() {
    let warnings = |raw: &str| {
        shadowed_attributes(&agent(|flags| flags.attributes = Some(raw.to_owned())).unwrap().attributes)
    };
    assert_eq!(warnings("rack:r1;zone:a;region:e"), [""; 0]);
    let found = warnings("@zone:x;hostname:y;@hostname:z;rack:r1");
    assert_eq!(found.len(), 3, "{found:?}");
    for part in ["\"hostname\"", "--hostname", "\"@zone\"", "name it \"zone\""] {
        assert!(found.iter().any(|line| line.contains(part)), "{part} is missing in {found:?}");
    }
}

#[test]
fn reports_settings_file_errors_with_line_number() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("p.toml");
    let load_error = |text: &str| {
        std::fs::write(&path, text).unwrap();
        SettingsFile::load(Some(&path)).unwrap_err().to_string()
    };
    for (text, part) in [
        ("[master]\nnonsense = 1\n", "line 2, column 1: unknown field `nonsense`"),
        ("[agent]\n\nhttp = \n", "line 3, column "),
        ("[dev]\nagents = -1\n", "line 2, column 10: "),
    ] {
        let error = load_error(text);
        assert!(error.contains(part) && !error.contains('\n'), "{part:?} is missing in {error:?}");
    }
}

#[test]
fn takes_every_flag_from_the_file() {
    fn check<F: clap::Args + Default + std::fmt::Debug>(
        table: &str,
        of: fn(SettingsFile) -> F,
        or: fn(F, F) -> F,
    ) {
        for flag in F::augment_args(clap::Command::new("platformd")).get_arguments() {
            let key = flag.get_long().unwrap_or(flag.get_id().as_str());
            let parse = |value| SettingsFile::parse(&format!("[{table}]\n{key} = {value}")).ok();
            let file = ["'x'", "1", "true"].into_iter().find_map(parse).map(of);
            let file = file.unwrap_or_else(|| panic!("[{table}] has no key {key}"));
            assert_ne!(
                format!("{:?}", or(F::default(), file)),
                format!("{:?}", F::default()),
                "[{table}] {key}"
            );
        }
    }
    check("master", |file| file.master, MasterFlags::or);
    check("agent", |file| file.agent, AgentFlags::or);
    check("dev", |file| file.dev, DevFlags::or);
}
