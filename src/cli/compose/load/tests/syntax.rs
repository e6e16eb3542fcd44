//! Scalars, anchors and the short syntax.

use super::*;

#[test]
fn reads_scalars_as_compose_does() {
    for (written, text) in [
        ("1.10", "1.1"),
        ("'1.10'", "1.10"),
        ("!!str 1.10", "1.10"),
        ("1.0", "1"),
        ("010", "8"),
        ("089", "89"),
        ("0x1F", "31"),
        ("1_000", "1000"),
        ("1e3", "1000"),
        ("0.00001", "1e-05"),
        ("1234567.5", "1.2345675e+06"),
        ("True", "true"),
        ("yes", "yes"),
        ("22:22", "22:22"),
        ("-inf", "-inf"),
        ("1.2.3", "1.2.3"),
        ("2001-01-02", "2001-01-02"),
    ] {
        assert_eq!(Fixture::web(&format!("environment:\n  A: {written}")).get("environment")["A"], text);
    }
}

#[test]
fn prefers_own_keys_and_then_the_first_merged_map() {
    let compose = "x-a: &a {image: a, user: a, tty: true}\nx-b: &b {<<: *a, user: b}\nx-c: &c {user: c, init: true}\n\
                   services:\n  web:\n    tty: false\n    <<: [*b, *c]";
    let fixture = Fixture::of(compose);
    assert_eq!(
        json!(["image", "user", "tty", "init"].map(|key| fixture.get(key))),
        json!(["a", "b", false, true])
    );
}

#[test]
fn expands_ports() {
    let ports = Fixture::web("ports: [80, '8000-8001:90-91/UDP', '[::1]:7000-7009:70', '127.0.0.1::60', 80]");
    let port = |target: u16, protocol: &str, mut others: Value| {
        others["mode"] = json!("ingress");
        others["target"] = json!(target);
        others["protocol"] = json!(protocol);
        others
    };
    let expected = [
        port(80, "tcp", json!({})),
        port(90, "udp", json!({"published": "8000"})),
        port(91, "udp", json!({"published": "8001"})),
        port(70, "tcp", json!({"published": "7000-7009", "host_ip": "::1"})),
        port(60, "tcp", json!({"host_ip": "127.0.0.1"})),
    ];
    assert_eq!(ports.get("ports"), json!(expected));
}

#[test]
fn expands_mounts_with_absolute_paths() {
    let compose = format!(
        "{WEB}    volumes: [/cache/, './a/../conf:/conf:ro,z', 'v:/v:nocopy', '~/keys:/keys']\n    secrets: [key]\n    \
         configs: [{{source: app, mode: 0440}}]\nvolumes: {{v: {{external: {{name: old}}}}}}\n\
         secrets: {{key: {{file: key.txt}}}}\nconfigs: {{app: {{content: a$$b}}}}"
    );
    let fixture = Fixture::of(&compose).with_variable("HOME", "/me");
    let mounts = json!([
        {"type": "volume", "target": "/cache", "volume": {}},
        {"type": "bind", "source": "/shop/conf", "target": "/conf", "read_only": true, "bind": {"selinux": "z"}},
        {"type": "volume", "source": "v", "target": "/v", "volume": {"nocopy": true}},
        {"type": "bind", "source": "/me/keys", "target": "/keys", "bind": {}},
    ]);
    assert_eq!(fixture.get("volumes"), mounts);
    assert_eq!(fixture.get("secrets"), json!([{"source": "key", "target": "/run/secrets/key"}]));
    assert_eq!(fixture.get("configs"), json!([{"source": "app", "mode": "0440"}]));
    let root = fixture.root();
    assert_eq!(root["volumes"], json!({"v": {"external": true, "name": "old"}}));
    assert_eq!(root["secrets"], json!({"key": {"file": "/shop/key.txt", "name": "shop_key"}}));
    assert_eq!(root["configs"]["app"]["content"], "a$b");
}

#[test]
fn splits_commands_without_a_shell() {
    for (written, words, warnings) in [
        (r#"a 'b c' "d\"e" f\ g '' '\n'"#, json!(["a", "b c", "d\"e", "f g", "", "\\n"]), 0),
        ("a $$(b c) `d e` #f", json!(["a", "$(b c)", "`d e`", "#f"]), 0),
        (r"`a '\`` b", json!([r"`a '\``", "b"]), 0),
        ("sh -c 'a > b'", json!(["sh", "-c", "a > b"]), 0),
        ("a b 2>log", json!(["a", "b"]), 1),
        ("a && b", json!(["a"]), 1),
    ] {
        let loaded = Fixture::web(&format!("command: |\n  {written}")).load();
        assert_eq!((&loaded.root["services"]["web"]["command"], loaded.warnings.len()), (&words, warnings));
    }
    assert_eq!(Fixture::web("entrypoint: ''").get("entrypoint"), json!([]));
}

#[test]
fn brings_other_keys_into_one_form() {
    for (key, written, expected) in [
        ("healthcheck", "{test: a | b, retries: '2'}", json!({"test": ["CMD-SHELL", "a | b"], "retries": 2})),
        ("labels", "[a=1=2, b]", json!({"a": "1=2", "b": ""})),
        ("extra_hosts", "['b:10.0.0.1', 'a=[::1]']", json!(["a=::1", "b=10.0.0.1"])),
        ("extra_hosts", "{a: [10.0.0.1, '::1']}", json!(["a=10.0.0.1", "a=::1"])),
        (
            "ulimits",
            "{nproc: '5', nofile: {soft: '1', hard: 2}}",
            json!({"nproc": 5, "nofile": {"soft": 1, "hard": 2}}),
        ),
        ("devices", "[/dev/a]", json!([{"source": "/dev/a", "target": "/dev/a", "permissions": "rwm"}])),
        ("tmpfs", "/run", json!(["/run"])),
        ("expose", "[80]", json!(["80"])),
        ("init", "${UNSET:-yes}", json!(true)),
        (
            "deploy",
            "{resources: {limits: {cpus: '0.5', memory: '0'}}}",
            json!({"resources": {"limits": {"cpus": 0.5}}}),
        ),
        (
            "build",
            "git@example.com:a.git",
            json!({"context": "git@example.com:a.git", "dockerfile": "Dockerfile"}),
        ),
    ] {
        assert_eq!(Fixture::web(&format!("{key}: {written}")).get(key), expected);
    }
}

#[test]
fn says_what_a_value_should_be() {
    for (keys, error) in [
        ("ports: ['1-2:1-3']", "the two ranges of ports must have the same length"),
        ("ports: ['localhost:1:1']", "expected an IP address"),
        ("ports: ['1/http']", "the protocol of a port is tcp or udp"),
        ("ports: [80: 80]", "expected a port such as"),
        ("ports: 80", "'ports' must be a list"),
        ("volumes: ['${UNSET-}:/data']", "a part of this mount is empty"),
        (r"volumes: ['C:\data:/data']", "this is a path of Windows"),
        ("volumes: [./a: /a]", "an entry of 'volumes' must be SOURCE:TARGET without a space"),
        ("volumes: ['~/a:/a']", "'~' needs the variable HOME"),
        ("volumes: [~]", "'volumes' must be a list without empty entries"),
        ("environment: [A: b]", "'environment' must be a list of NAME=value"),
        ("command: [sleep, 1.10]", "'command' must be a list of text"),
        ("command: echo \"a", "a quote, '(' or"),
        ("user: !root", "the only tags are !reset and !override"),
        ("<<: defaults", "'<<' takes a map"),
        ("x-loop: &loop [*loop]", "an alias must not be within its own anchor"),
    ] {
        Fixture::web(keys).refuses(&[&format!("compose.yaml:4: {error}")]);
    }
}
