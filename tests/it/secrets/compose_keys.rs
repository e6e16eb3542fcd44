//! A secret variable in each key of a Compose file that takes text. Images, ports and paths are exempt.

use super::*;

const TEXTS: &str = "cgroup cgroup_parent command container_name cpuset domainname entrypoint gpus hostname ipc isolation \
    mac_address mem_limit mem_reservation memswap_limit network_mode pid platform pull_policy pull_refresh_after restart \
    runtime shm_size stop_grace_period stop_signal user userns_mode uts cpus cpu_shares cpu_quota scale init \
    credential_spec.config provider.type blkio_config.weight healthcheck.test healthcheck.interval logging.driver \
    deploy.mode deploy.endpoint_mode deploy.restart_policy.condition deploy.restart_policy.delay \
    deploy.update_config.order deploy.update_config.failure_action deploy.rollback_config.order \
    deploy.resources.limits.memory deploy.resources.reservations.cpus depends_on.base.condition ulimits.nofile \
    networks.default.ipv4_address networks.default.mac_address networks.default.interface_name x-note \
    x-platformd.role x-platformd.cmd x-platformd.backup.before";

const LISTS: &str = "cap_add cap_drop command configs depends_on device_cgroup_rules dns dns_opt dns_search entrypoint \
    external_links group_add links models networks profiles secrets security_opt volumes_from networks.default.aliases \
    deploy.placement.constraints x-platformd.args";

const MAPS: &str = "annotations environment extra_hosts labels storage_opt sysctls deploy.labels logging.options \
    networks.default.driver_opts x-platformd.env x-platformd.labels";

const OTHERS: [&str; 12] = [
    "healthcheck: {test: [CMD, ping, '@@']}",
    "labels: ['@@=1']",
    "links: ['base:@@']",
    "extra_hosts: ['@@=192.0.2.1']",
    "post_start: [{command: '@@'}]",
    "pre_stop: [{command: '@@'}]",
    "develop: {watch: [{path: ., action: sync+exec, exec: {command: '@@'}}]}",
    "logging: {driver: splunk, options: {splunk-token: '@@'}}",
    "deploy: {placement: {constraints: ['node.labels.key != @@']}}",
    "deploy: {placement: {preferences: [{spread: 'node.labels.@@'}]}}",
    "expose: [80], x-platformd: {host: '@@.example.com'}",
    "expose: [80], labels: ['traefik.http.routers.a.rule=Host(`a.example.com`) && Header(`Key`, `@@`)']",
];

/// Lines 1 to 5. The cases follow, one per line.
const HEAD: &str = "name: shop
configs: {inline: {content: '@@'}}
volumes: {data: {labels: {note: '@@'}}}
services:
  base: {image: 'cluster.test/a:1', configs: [inline], volumes: ['data:/data']}
";

fn cases() -> Vec<String> {
    let mut cases = OTHERS.map(str::to_owned).to_vec();
    for (keys, value) in [(TEXTS, "'@@'"), (LISTS, "['@@']"), (MAPS, "{a: '@@'}")] {
        let nest = |key: &str| {
            format!("{}: {value}{}", key.replace('.', ": {"), "}".repeat(key.matches('.').count()))
        };
        cases.extend(keys.split(' ').map(nest));
    }
    cases
}

fn read_all(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| read_all(&entry.unwrap().path())).collect(),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned(),
    }
}

#[test]
fn prints_no_secret_variable_and_stores_one_readably_only_after_a_warning() {
    let mut cluster = Cluster::new();
    cluster.write_secrets(&[&cluster.new_secret()]);
    cluster.start_master();
    cluster.wait_for("/v1/index", &format!("\"level\":{}", json!(platformd::domain::Level::LATEST)));
    let (mut cases, first_line) = (cases(), HEAD.lines().count() + 1);
    let deploy = |cases: &[String], password: &str, flag: &str| {
        let mut file = HEAD.replace("@@", "${DB_PASSWORD}x0x");
        for (line, case) in (first_line..).zip(cases) {
            let keys = case.replace("@@", &format!("${{DB_PASSWORD}}x{line}x"));
            file += &if keys.is_empty() {
                "\n".to_owned()
            } else {
                format!("  s{line}: {{image: 'cluster.test/a:1', {keys}}}\n")
            };
        }
        cluster.write_private("compose.yaml", &file);
        cluster.write_private(".env", &format!("DB_PASSWORD={password}"));
        let (code, out, err) = cluster.run(&["deploy", "compose.yaml", flag], b"");
        let output = out + &err;
        assert!(!output.to_lowercase().contains("hunter"), "{output}");
        (code, output)
    };
    // The value is invalid for many keys. Their errors must not quote it.
    let output = loop {
        let (code, output) = deploy(&cases, "hunter1", "--detach");
        if code == 0 {
            break output;
        }
        let before = cases.clone();
        for (line, case) in (first_line..).zip(&mut cases) {
            if output.contains(&format!("error: compose.yaml:{line}: ")) {
                case.clear();
            }
        }
        assert!(cases != before, "{output}");
    };
    let responses = ["/v2/apps", "/v2/groups", "/v2/deployments", "/v1/secrets", "/v1/projects/shop"];
    let responses = responses.map(|path| get(&cluster.api, path).unwrap().body).concat();
    let readable = (responses + &read_all(&cluster.dir.path().join("master"))).to_lowercase();
    assert!(!readable.contains("hunter1x0x"));
    for (line, case) in (first_line..).zip(&cases) {
        let is_warned = output
            .lines()
            .any(|it| it.contains(&format!(":{line}: ")) && it.contains("can read DB_PASSWORD"));
        assert_eq!(readable.contains(&format!("hunter1x{line}x")), is_warned, "{case}: {output}");
    }
    let accepted = cases.iter().filter(|case| !case.is_empty()).count();
    assert!(deploy(&cases, "hunter2", "--dry-run").1.contains("(hidden)"));
    println!(
        "{} cases, {accepted} accepted, {} with a warning",
        cases.len(),
        output.matches("can read").count()
    );
}
