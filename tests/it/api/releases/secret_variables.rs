//! A value is secret because of the variable that it comes from.

use super::*;

/// Each is the rest of a service, with `@@` in place of a secret variable.
const READABLE: [&str; 17] = [
    "command: 'redis-server --requirepass @@'",
    "command: [redis-server, '@@']",
    "entrypoint: [start, '@@'], command: [now]",
    "healthcheck: {test: 'ping -p@@'}",
    "healthcheck: {test: [CMD, ping, '@@']}",
    "labels: {note: '@@'}",
    "labels: ['@@=1']",
    "deploy: {labels: ['note=@@']}",
    "hostname: '@@'",
    "domainname: '@@'",
    "user: '@@'",
    "container_name: '@@'",
    "dns_search: ['@@']",
    "extra_hosts: ['@@=192.0.2.1']",
    "logging: {driver: splunk, options: {splunk-token: '@@'}}",
    "deploy: {placement: {constraints: ['node.labels.key != @@']}}",
    "x-platformd: {env: {A: '@@'}}",
];

const HIDDEN: &str = r#"name: shop
x-platformd: {secretVariables: [LICENCE]}
services:
  web:
    image: valkey:${VALKEY_VERSION}
    command: serve ${VALKEY_VERSION} ${PWD}
    env_file: web.env
    environment: ["CONN=Server=db;Pw=${DB_PASSWORD}", "COPY=${DSN}", DSN, "L=${LICENCE}", "PLAIN=${VALKEY_VERSION}"]
"#;

impl Shop {
    fn set_password(&self, password: &str) {
        let derived = "DSN=user/${DB_PASSWORD}\nVALKEY_VERSION=8\nPWD=/srv";
        self.write(".env", &format!("DB_PASSWORD={password}\nLICENCE={password}x\n{derived}\n"));
        let lines = [
            "MYSQL_PWD=@@1",
            "SLACK_WEBHOOK_URL=https://chat.example/@@",
            "GO=app:@@@tcp(db)/app",
            "E=-${DB_PASSWORD}",
        ];
        self.write("web.env", &lines.join("\n").replace("@@", password));
    }

    async fn hides(&mut self, line: &str, parts: &[&str]) -> String {
        let output = self.expect(line, &[parts, &["exit 0"]].concat()).await;
        assert!(!output.contains("hunter"), "{line}: {output}");
        self.settle(None);
        output
    }
}

#[tokio::test]
async fn stores_each_variable_that_contains_a_secret_as_one() {
    let mut shop = Shop::new();
    shop.write("compose.yaml", HIDDEN);
    shop.set_password("hunter1");
    assert!(!shop.hides("deploy . -d", &[]).await.contains("Warning"));
    assert_eq!(Vec::from_iter(shop.spec("web").env.into_keys()), ["PLAIN"]);
    assert_eq!(shop.variable("web", "COPY"), "user/hunter1");
    shop.set_password("hunter2");
    shop.hides("deploy . --dry-run", &["env.CONN: another value"]).await;
}

#[tokio::test]
async fn warns_about_a_readable_secret_and_prints_it_in_no_difference() {
    let mut shop = Shop::new();
    let service = |(at, keys): (usize, &&str)| {
        format!(
            "  s{at}: {{image: 'a:1', restart: always, {}}}\n",
            keys.replace("@@", &format!("${{DB_PASSWORD}}{at}"))
        )
    };
    shop.write(
        "compose.yaml",
        &format!("name: shop\nservices:\n{}", READABLE.iter().enumerate().map(service).collect::<String>()),
    );
    shop.set_password("hunter1");
    let output = shop.hides("deploy . -d", &["can read DB_PASSWORD"]).await;
    for (at, keys) in READABLE.iter().enumerate() {
        let is_readable = shop.api().get(&format!("/v2/apps/shop/s{at}")).await.text.contains("hunter");
        let is_warning =
            |line: &str| line.contains(&format!("compose.yaml:{}: ", at + 3)) && line.contains("can read");
        assert_eq!(output.lines().any(is_warning), is_readable, "{keys}: {output}");
    }
    shop.set_password("hunter2");
    shop.hides("deploy . --dry-run", &["(hidden)"]).await;
    shop.hides("deploy . -d", &[]).await;
    shop.hides("rollback shop --dry-run", &["(hidden)"]).await;
    shop.write("compose.yaml", "name: shop\nservices: {s0: {image: 'a:1'}}");
    shop.hides("deploy . --dry-run", &["(hidden)"]).await;
}

#[tokio::test]
async fn restarts_nothing_to_hide_what_an_earlier_deployment_has_stored() {
    let mut shop = Shop::new();
    let keys = "command: ['${DB_PASSWORD}'], environment: {CONN: 'u/${DB_PASSWORD}'}";
    let text = format!("name: shop\nservices: {{db: {{image: 'a:1', {keys}}}}}");
    shop.write("compose.yaml", &text.replace("${DB_PASSWORD}", "hunter1"));
    shop.hides("deploy . -d", &[]).await;
    let db = shop.started("db");
    shop.write("compose.yaml", &text);
    shop.set_password("hunter2");
    shop.hides("deploy . --dry-run", &["/env/CONN: \"(hidden)\""]).await;
    shop.set_password("hunter1");
    shop.hides("deploy . --dry-run", &[]).await;
    shop.hides("deploy . -d", &["change its value to hide it"]).await;
    assert_eq!(shop.started("db"), db);
}

#[tokio::test]
async fn converts_a_stored_command_at_its_next_real_change_and_hides_it_from_viewers_until_then() {
    for variables in ["DB_PASSWORD=hunter1\nTAG=2\nKEY=a", "DB_PASSWORD=hunter1\nTAG=1\nKEY=b"] {
        let mut shop = Shop::new();
        let keys = "command: 'serve ${DB_PASSWORD}', healthcheck: {test: 'ping ${DB_PASSWORD}'}";
        let text =
            format!("name: shop\nservices: {{db: {{image: 'a:${{TAG}}', environment: [KEY], {keys}}}}}");
        shop.write("compose.yaml", &text.replace("${DB_PASSWORD}", "hunter1"));
        shop.write(".env", "DB_PASSWORD=hunter1\nTAG=1\nKEY=a");
        shop.hides("deploy . -d", &[]).await;
        let db = shop.started("db");
        shop.write("compose.yaml", &text);
        shop.hides("deploy . -d", &[]).await;
        assert_eq!((shop.started("db"), &shop.spec("db").args[1]), (db, &"hunter1".to_owned()));
        let for_viewers = shop.cluster.state.current(&id("db")).unwrap().without_values();
        assert!(!format!("{for_viewers:?}").contains("hunter"), "{for_viewers:?}");

        shop.write(".env", variables);
        shop.hides("deploy . --dry-run", &[]).await;
        shop.hides("deploy . -d", &[]).await;
        assert_eq!(shop.spec("db").args, ["serve", "{{secret:command.DB_PASSWORD}}"]);
        assert!(!format!("{:?}", shop.spec("db")).contains("hunter"));
    }
}

#[tokio::test]
async fn rollback_of_a_release_restores_the_secret_of_its_command() {
    let mut shop = Shop::new();
    shop.write(
        "compose.yaml",
        "name: shop\nservices: {web: {image: 'a:1', restart: always, command: 'serve $API_KEY'}}",
    );
    let mut revisions = Vec::new();
    for key in ["hunter1", "hunter2"] {
        shop.write(".env", &format!("API_KEY={key}"));
        shop.hides("deploy . -d", &[]).await;
        revisions.push(shop.spec("web").secret_revisions);
    }
    shop.hides("rollback shop -d", &[]).await;
    assert!(shop.spec("web").secret_revisions == revisions[0] && revisions[0] != revisions[1]);
}
