use super::*;

const SECRET: &str = "{{secret:command.PASSWORD}}";

fn redis(keys: &str) -> String {
    format!("services:\n  redis: {{image: redis, {keys}}}")
}

#[test]
fn replaces_only_the_places_of_a_secret_variable_and_keeps_its_stored_value() {
    for command in [
        r#"[redis-server, --save, "", --requirepass, "${PASSWORD}", --user, "${NAME}"]"#,
        r#"'redis-server --save "" --requirepass ${PASSWORD} --user "${NAME}"'"#,
    ] {
        let mut shop = Shop::new();
        let text =
            redis(&format!("command: {command}, healthcheck: {{test: 'redis-cli -a $PASSWORD ping'}}"));
        shop.refuses(&text, &[(2, "PASSWORD is not set; set it in .env, or write ${PASSWORD:-}")]);
        shop.write(".env", "PASSWORD=redis\nNAME=ann");
        let first = shop.deploy(&text);
        assert_eq!(first.warnings, [""; 0]);
        assert_eq!(
            first.get("redis", "/args"),
            json!(["redis-server", "--save", "", "--requirepass", SECRET, "--user", "ann"])
        );
        assert_eq!(
            first.get("redis", "/healthChecks/0/command/value"),
            format!("redis-cli -a {SECRET} ping")
        );
        assert_eq!(first.converted.secrets["/shop/compose/redis/command.PASSWORD"], b"redis");
        shop.write(".env", "NAME=ann");
        let second = shop.deploy(&text);
        assert_eq!(second.converted.services[0].spec, first.converted.services[0].spec);
        assert_eq!(second.converted.secrets.len(), 0);
    }
}

#[test]
fn follows_overrides_of_the_entrypoint_defaults_and_empty_values() {
    let mut shop = Shop::new();
    shop.write(".env", "PASSWORD='a b'\nEMPTY_KEY=");
    let keys = "entrypoint: [sh, -c, 'a $PASSWORD'], command: ['${NO_KEY:-}', '${OTHER_KEY:-x}', $EMPTY_KEY], \
        healthcheck: {test: [CMD, ping, '-p$PASSWORD']}";
    let deployed = shop.deploy(&redis(keys));
    assert_eq!(deployed.get("redis", "/args"), json!(["-c", format!("a {SECRET}"), "", "x", ""]));
    assert_eq!(deployed.get("redis", "/healthChecks/0/command/argv"), json!(["ping", format!("-p{SECRET}")]));
    shop.deploy(&redis(r#"command: 'serve "$PASSWORD"'"#));
    shop.refuses(&redis("command: serve $PASSWORD"), &[(2, "write it as a list")]);
    shop.refuses(&redis("entrypoint: [$PASSWORD]"), &[(2, "cannot be a secret")]);
}
