//! Published ports, host names and networks.

use super::*;

/// Such as `8080>80/tcp`.
fn mappings(deployed: &Deployed, name: &str) -> Vec<String> {
    let describe = |it: &Value| {
        format!("{}>{}/{}", it["servicePort"], it["containerPort"], it["protocol"].as_str().unwrap_or("tcp"))
    };
    deployed.get(name, "/container/portMappings").as_array().unwrap().iter().map(describe).collect()
}

#[test]
fn publishes_ports_and_keeps_local_ones_private() {
    let deployed = Shop::new().deploy(
        "services:
  web:
    image: web
    ports: ['8080:80', '[::]:8080:80', '53:53', '53:53/udp', '514:514/udp', '127.0.0.1:5432:5432', '9000']
  admin: {image: admin, ports: ['127.0.0.1:80:80', '10.0.0.1:81:81']}
  mail: {image: mail, ports: [{target: 25, published: 2525, mode: host}]}
",
    );
    assert_eq!(
        mappings(&deployed, "web"),
        ["8080>80/tcp", "53>53/udp,tcp", "514>514/udp", "5432>5432/tcp", "0>9000/tcp"]
    );
    let labels = json!({"PLATFORMD_2_MODE": "udp", "PLATFORMD_3_PRIVATE": "true", "compose.service": "web"});
    assert_eq!(deployed.get("web", "/labels"), labels);
    assert_eq!(mappings(&deployed, "admin"), ["0>80/tcp", "81>81/tcp"]);
    assert!((0..2).all(|at| deployed.service("admin").spec.as_ref().unwrap().is_private_port(at)));
    assert_eq!(deployed.get("mail", "/container/portMappings/0/hostPort"), 2525);
    assert_eq!(deployed.get("mail", "/upgradeStrategy/maximumOverCapacity"), 0);
    expect_lines(
        &deployed.warnings,
        &[(5, "belongs to the ingress"), (5, "limited to 10.0.0.1"), (6, "--resources")],
    );
}

#[test]
fn refuses_a_port_that_is_taken() {
    let mut shop = Shop::new();
    shop.deploy("services: {old: {image: a, ports: ['81:80']}, web: {image: a, ports: ['82:80']}}");
    shop.cluster.ports =
        [(81, "/shop/old"), (82, "/shop/web"), (83, "/blog/web")].map(|(port, app)| (port, id(app))).into();
    let text = "services:\n  api:\n    image: a\n    ports:\n      - 81:1\n      - 82:2\n      - 83:3\n  web: {image: a, ports: ['82:80']}\n";
    let expected = [(7, "taken by /blog/web"), (8, "api publishes port 82"), (5, "--prune")];
    shop.refuses(text, &expected);
    shop.prune = true;
    shop.refuses(text, &expected[..2]);
}

#[test]
fn deployer_keeps_its_assigned_ports_when_others_are_added() {
    let mut shop = Shop::of_deployer();
    let first = shop.deploy("services: {web: {image: web, ports: ['80:80', '10080:81']}}");
    assert_eq!(mappings(&first, "web"), ["0>80/tcp", "10080>81/tcp"]);
    expect_lines(&first.warnings, &[(1, "only an admin can publish port 80")]);
    *shop.cluster.apps.values_mut().next().unwrap().service_ports_mut().remove(0) = 10_007;
    let second = shop.deploy("services: {web: {image: web, ports: ['9090:90', '80:80']}}");
    assert_eq!(mappings(&second, "web"), ["0>90/tcp", "10007>80/tcp"]);
    let text = "services:\n  web:\n    image: web\n    ports:\n      - 10080:80\n      - {target: 1, published: 1, mode: host}\n";
    shop.refuses(text, &[(6, "only an admin")]);
}

const TRAEFIK: &str = "services:
  proxy:
    image: traefik:v3
    command: [--providers.docker.exposedByDefault=false]
    ports: ['80:80']
    volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']
    labels: [traefik.http.middlewares.tls.redirectscheme.scheme=https, traefik.http.middlewares.auth.basicauth.users=x]
  web:
    image: web
    depends_on: [proxy]
    labels:
      traefik.enable: 'true'
      traefik.http.routers.web.rule: Host(`a.example`) || Host(`b.example`) && PathPrefix(`/api`)
      traefik.http.routers.web.middlewares: tls@docker
      traefik.http.services.web.loadbalancer.server.port: 8000
      team: shop
  hidden: {image: web, expose: [80], labels: ['traefik.http.routers.hidden.rule=Host(`c.example`)']}
  own: {image: web, ports: ['3000:3000'], x-platformd: {host: d.example}}
";

#[test]
fn takes_host_names_from_traefik_and_from_the_extension() {
    let deployed = Shop::new().deploy(TRAEFIK);
    expect_lines(&deployed.warnings, &[(2, "is left out")]);
    assert_eq!(deployed.converted.services.len(), 3);
    let labels = json!({"PLATFORMD_0_HOST": "a.example,b.example/api", "PLATFORMD_0_PRIVATE": "true", "team": "shop",
        "compose.service": "web"});
    assert_eq!(
        (deployed.get("web", "/labels"), mappings(&deployed, "web")),
        (labels, vec!["0>8000/tcp".to_owned()])
    );
    assert_eq!(deployed.get("hidden", "/container/portMappings"), Value::Null);
    assert_eq!(mappings(&deployed, "own"), ["0>3000/tcp", "3000>3000/tcp"]);
    assert_eq!(deployed.get("own", "/labels/PLATFORMD_0_HOST"), "d.example");
}

#[test]
fn refuses_to_drop_what_may_protect_a_service() {
    let shop = Shop::new();
    shop.refuses(
        &TRAEFIK.replace("tls@docker", "tls, auth, other@file"),
        &[(7, "bcrypt"), (14, "'other@file'")],
    );
    shop.refuses(&TRAEFIK.replace("PathPrefix(`/api`)", "ClientIP(`10.0.0.1`)"), &[(13, "change the rule")]);
    shop.refuses(
        &TRAEFIK.replace("=false]", "=false, --entrypoints.web.http.middlewares=auth]"),
        &[(4, "entry point")],
    );
}

#[test]
fn refuses_a_closed_entry_point_and_a_protection_that_own_host_names_would_drop() {
    let (mut shop, router) = (Shop::new(), "traefik.http.routers.web");
    let with_points = |names: &str| TRAEFIK.replace("team: shop", &format!("{router}.entrypoints: {names}"));
    shop.refuses(&with_points("vpn"), &[(16, "may restrict access")]);
    let address =
        |text: &str, setting: &str| text.replace("=false]", &format!("=false, '--entryPoints.{setting}']"));
    shop.refuses(&address(&with_points("web"), "web.address=10.8.0.1:80"), &[(16, "may restrict access")]);
    shop.deploy(&with_points("vpn, websecure"));
    shop.deploy(&address(&with_points("outside"), "outside.address=:443"));

    let own = |text: &str, more: &str| {
        text.replace("depends_on: [proxy]", &format!("x-platformd: {{host: a.example, port: 80{more}}}"))
    };
    shop.deploy(&own(TRAEFIK, ""));
    for (text, line) in [
        (with_points("vpn"), 16),
        (TRAEFIK.replace("tls@docker", "tls, auth"), 14),
        (TRAEFIK.replace("PathPrefix(`/api`)", "ClientIP(`10.0.0.1`)"), 13),
    ] {
        shop.refuses(&own(&text, ""), &[(line, "add 'allowFrom' or 'basicAuth'")]);
        shop.deploy(&own(&text, ", allowFrom: 10.0.0.0/8"));
    }
}

#[test]
fn records_networks_without_a_restart() {
    let text = "services:
  web: {image: web, networks: [front, same]}
  db: {image: db, ports: ['5432:5432'], networks: {back: {aliases: [pg, web]}}}
networks:
  front: {external: true}
  back: {internal: true, name: one}
  same: {internal: true, name: one}
";
    let mut shop = Shop::new();
    let merged = shop.deploy(&text.replace("front, ", "").replace("internal: true, ", ""));
    assert_eq!(merged.get("web", "/networks/0/segments"), Value::Null);
    shop.cluster.is_below_level_8 = true;
    shop.refuses(text, &[(2, "0.5.0 on all masters"), (3, "0.5.0 on all masters")]);
    shop.cluster.is_below_level_8 = false;
    let deployed = shop.deploy(text);
    expect_lines(
        &deployed.warnings,
        &[(3, "'web' leads only to web"), (3, "are private"), (5, "not joined")],
    );
    let network = |name| deployed.get(name, "/networks/0");
    assert_eq!(
        network("db"),
        json!({"mode": "project", "aliases": ["pg"], "segments": ["back"], "internal": true})
    );
    assert_eq!(
        [&network("web")["segments"], &network("web")["internal"]],
        [&json!(["back", "front"]), &json!(false)]
    );
    let [before, after] = [&merged, &deployed].map(|it| it.service("db").spec.as_ref().unwrap());
    assert_eq!((after.diff(before), after.is_private_port(0)), (SpecChange::Scale, true));
}
