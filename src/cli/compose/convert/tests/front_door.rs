//! Redirects, protection and sticky sessions.

use super::*;

const TRAEFIK: &str = r"services:
  web:
    image: web
    labels:
      traefik.http.routers.web.rule: Host(`www.a.example`) || Host(`z.example`)
      traefik.http.routers.web.middlewares: www
      traefik.http.routers.admin.rule: Host(`z.example`) && PathPrefix(`/admin`)
      traefik.http.routers.admin.middlewares: staff
      traefik.http.middlewares.www.redirectregex.regex: ^https?://www\.a\.example/(.*)
      traefik.http.middlewares.www.redirectregex.replacement: https://z.example/$${1}
      traefik.http.middlewares.staff.chain.middlewares: auth,office
      traefik.http.middlewares.auth.basicauth.users: ann:$$2y$$05$$HASH
      traefik.http.middlewares.office.ipallowlist.sourcerange: 10.0.0.0/8, 192.0.2.7
      traefik.http.services.web.loadbalancer.server.port: 80
      traefik.http.services.web.loadbalancer.sticky.cookie: 'true'
";

fn traefik() -> String {
    TRAEFIK.replace("HASH", "9YvzZ3vDOMEGdJN0BpbMzeWcXqmzuAgzNnPkiL3vSdFNbMpaNvkHa")
}

fn label(deployed: &Deployed, name: &str) -> Value {
    deployed.get("web", &format!("/labels/PLATFORMD_0_{name}"))
}

#[test]
fn translates_middlewares_of_traefik() {
    let deployed = Shop::new().deploy(&traefik());
    for (name, expected) in [
        ("HOST", "z.example,z.example/admin"),
        ("REDIRECT_FROM", "www.a.example"),
        ("PROTECTED_PATHS", "/admin"),
        ("ALLOW_FROM", "10.0.0.0/8,192.0.2.7"),
        ("STICKY", "true"),
    ] {
        assert_eq!(label(&deployed, name), expected);
    }
    assert!(label(&deployed, "BASIC_AUTH").as_str().unwrap().starts_with("/shop/"));
    assert!(!deployed.service("web").definition.to_string().contains("$2y$"));
}

#[test]
fn refuses_middlewares_that_it_would_weaken() {
    let shop = Shop::new();
    shop.refuses(&traefik().replace("$$2y$$05", "$$apr1"), &[(12, "bcrypt")]);
    shop.refuses(&traefik().replace("basicauth.users", "forwardauth.address"), &[(11, "'auth'")]);
    shop.refuses(&traefik().replace("z.example/$${1}", "z.example/shop/$${1}"), &[(6, "'www'")]);
    shop.refuses(
        &traefik().replace("Host(`z.example`) && PathPrefix(`/admin`)", "Host(`y.example`)"),
        &[(5, "another router")],
    );
}

#[test]
fn takes_protection_from_the_extension_and_leaves_no_published_port_open() {
    let text = "services:
  web:
    image: web
    expose: [80]
    x-platformd:
      {host: a.example, basicAuth: shop/users, allowFrom: [10.0.0.0/8], redirectFrom: b.example, sticky: true, httpsRedirect: false}
";
    let deployed = Shop::new().deploy(text);
    let labels = ["BASIC_AUTH", "ALLOW_FROM", "REDIRECT_FROM", "STICKY", "HTTPS_REDIRECT"];
    let expected = json!(["shop/users", "10.0.0.0/8", "b.example", "true", "false"]);
    assert_eq!(json!(labels.map(|name| label(&deployed, name))), expected);
    let errors = |text: &str| format!("{:?}", Shop::new().convert(text).1.errors);
    assert!(errors(&text.replace("shop/users", "''")).contains("is empty"));
    assert!(errors(&text.replace("expose: [80]", "ports: ['8080:80']")).contains("without its protection"));
}
