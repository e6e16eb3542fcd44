//! The middlewares of Traefik that have a counterpart: for passwords, allowed addresses and redirects.

use regex::RegexBuilder;

use super::Traefik;
use crate::compose::convert::field::Field;
use crate::compose::convert::front_door::Users;
use crate::compose::convert::ports::Route;
use platformd_core::domain::{HostRoute, parse_password_file};

/// Of chains within chains.
const DEPTH_MAX: usize = 3;
const CHAIN_LENGTH_MAX: usize = 16;
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// A redirect is translated if it treats all of these alike.
const SAMPLE_PATHS: [&str; 2] = ["/", "/a/b.html?c=d"];

impl<'a> Traefik<'a> {
    /// Gives the `routes` of a router the middlewares that `label` lists.
    pub(super) fn apply_middlewares(&self, label: Field<'a>, routes: &mut [Route<'a>], depth: usize) {
        let list = label.text().unwrap_or_default().to_ascii_lowercase();
        for (position, middleware) in list.split(',').map(str::trim).filter(|it| !it.is_empty()).enumerate() {
            if position == CHAIN_LENGTH_MAX {
                return label.error(format!("has more than {CHAIN_LENGTH_MAX} middlewares; remove some"));
            }
            if self.apply_middleware(middleware, routes, depth).is_none() {
                label.error(format!(
                    "the middleware '{middleware}' is not supported, and may protect the service; do its work in the service, and remove it"
                ));
            }
        }
    }

    /// `None` if it has no counterpart.
    fn apply_middleware(&self, middleware: &str, routes: &mut [Route<'a>], depth: usize) -> Option<()> {
        let prefix = format!(
            "http.middlewares.{}.",
            middleware.trim_end_matches("@docker").trim_end_matches("@swarm")
        );
        let options = self
            .labels
            .iter()
            .filter_map(|(name, label)| Some((name.strip_prefix(&prefix)?.split_once('.')?, *label)));
        let options: Vec<((&str, &str), Field<'a>)> = options.collect();
        let ((kind, _), _) = *options.first()?;
        let find =
            |wanted: &str| options.iter().find(|((_, name), _)| *name == wanted).map(|(_, label)| *label);
        // Several services may define it, but only alike.
        let has_only = |known: &[&str]| {
            options.iter().all(|((other, name), label)| {
                *other == kind
                    && known.contains(name)
                    && find(name).is_some_and(|first| first.text() == label.text())
            })
        };
        match kind {
            // The ingress redirects to HTTPS by itself, once a name has a certificate that browsers trust.
            "redirectscheme" if has_only(&["scheme", "port", "permanent"]) => {}
            "chain" if has_only(&["middlewares"]) && depth < DEPTH_MAX => {
                self.apply_middlewares(find("middlewares")?, routes, depth + 1);
            }
            "basicauth" if has_only(&["users", "realm", "removeheader"]) => {
                let label = find("users")?;
                let file = label.text().unwrap_or_default().replace(',', "\n").into_bytes();
                if let Err(error) = parse_password_file(&file) {
                    label.error(format!("{error}, and write each $ as $$"));
                }
                for route in routes {
                    route
                        .front_door
                        .users
                        .replace((Users::File(file.clone()), label))
                        .is_none()
                        .then_some(())?;
                }
            }
            "ipallowlist" | "ipwhitelist" if has_only(&["sourcerange"]) => {
                let label = find("sourcerange")?;
                let list = label.text().unwrap_or_default().replace(' ', "");
                for route in routes {
                    route.front_door.allow_from.replace((list.clone(), label)).is_none().then_some(())?;
                }
            }
            "redirectregex" if has_only(&["regex", "replacement", "permanent"]) => {
                redirect(&find("regex")?.text()?, &find("replacement")?.text()?, routes)?;
            }
            _ => return None,
        }
        Some(())
    }
}

/// Finds the routes whose URLs get another host name. `None` if the pattern does anything else, or nothing.
fn redirect(pattern: &str, replacement: &str, routes: &mut [Route<'_>]) -> Option<()> {
    let pattern = RegexBuilder::new(pattern).size_limit(PATTERN_BYTES_MAX).build().ok()?;
    let target_of = |host: &str, path: &str| {
        let url = ["https", "http"]
            .map(|scheme| format!("{scheme}://{host}{path}"))
            .into_iter()
            .find(|url| pattern.is_match(url));
        let Some(url) = url else { return Some(None) };
        let replaced = pattern.replace_all(&url, replacement);
        let target = HostRoute::parse(replaced.split_once("://")?.1.strip_suffix(path)?).ok()?;
        target.path.is_empty().then_some(Some(target.host))
    };
    let mut has_match = false;
    for route in routes {
        let [first, second] = SAMPLE_PATHS.map(|path| target_of(&route.host, path));
        let target = first.clone().filter(|_| first == second)?;
        has_match |= target.is_some();
        if target.as_ref().is_some_and(|target| *target != route.host) {
            route.front_door.target = target;
        }
    }
    has_match.then_some(())
}
