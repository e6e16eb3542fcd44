//! What the tags of a service claim in the proxies that read them from the catalog: Traefik and fabio.

use super::HostRoute;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TagClaim {
    Host(String),
    /// A router, service or middleware of Traefik, such as `http.routers.web`.
    Object(String),
    /// A rule that is not limited to hosts which it names.
    AnyHost,
}

pub fn claims(tag: &str) -> Vec<TagClaim> {
    // Both proxies ignore the case of host names, and Traefik also that of keys.
    let tag = tag.trim().to_ascii_lowercase();
    if let Some(route) = tag.strip_prefix("urlprefix-") {
        return Vec::from_iter(route.split(['/', ' ', ':']).next().and_then(host).map(TagClaim::Host));
    }
    let Some((key, value)) = tag.strip_prefix("traefik.").and_then(|rest| rest.split_once('=')) else {
        return Vec::new();
    };
    let parts: Vec<&str> = key.trim().split('.').collect();
    let mut claims = match parts[..] {
        [protocol, kind @ ("routers" | "services" | "middlewares"), name, ..] => {
            vec![TagClaim::Object(format!("{protocol}.{kind}.{name}"))]
        }
        _ => Vec::new(),
    };
    if matches!(parts[..], [_, "routers", _, "rule"]) {
        let hosts: Option<Vec<Vec<String>>> = value.split("||").map(leading_hosts).collect();
        claims.extend(
            hosts.map_or(vec![TagClaim::AnyHost], |it| it.concat().into_iter().map(TagClaim::Host).collect()),
        );
    }
    claims
}

/// The hosts with which an alternative of a rule starts. What follows can only narrow it.
fn leading_hosts(alternative: &str) -> Option<Vec<String>> {
    let start = alternative.trim_start_matches(['(', ' ']);
    let (names, _) =
        start.strip_prefix("host(").or_else(|| start.strip_prefix("hostsni("))?.split_once(')')?;
    let unquoted = |name: &str| {
        let name = name.trim();
        host(['`', '"'].into_iter().find_map(|quote| name.strip_prefix(quote)?.strip_suffix(quote))?)
    };
    names.split(',').map(unquoted).collect()
}

fn host(text: &str) -> Option<String> {
    let route = HostRoute::parse(text).ok()?;
    (route.path.is_empty() && !route.host.contains('*')).then_some(route.host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_claims_its_hosts_or_all() {
        let of = |rule: &str| claims(&format!("traefik.http.routers.web.rule={rule}")).split_off(1);
        let hosts =
            |names: &[&str]| names.iter().map(|it| TagClaim::Host((*it).to_owned())).collect::<Vec<_>>();
        assert_eq!(of("Host(`A.example`) && PathPrefix(`/x`)"), hosts(&["a.example"]));
        assert_eq!(
            of("(Host(`a.example`, \"b.example\") || Host(`c.example`))"),
            hosts(&["a.example", "b.example", "c.example"])
        );
        for rule in [
            "PathPrefix(`/`)",
            "Host(`a.example`) || PathPrefix(`/`)",
            "!Host(`a.example`)",
            "HostRegexp(`.+`)",
            "HostSNI(`*`)",
            "Host(`a.example`/*)*/, `b.example`)",
        ] {
            assert_eq!(of(rule), [TagClaim::AnyHost], "{rule}");
        }
        assert_eq!(claims("urlprefix-a.example/api strip=/api"), hosts(&["a.example"]));
        assert_eq!(claims("traefik.enable=true"), []);
    }
}
