//! Redirects, passwords, allowed addresses and sticky sessions. Routes ask for them, and the port that these lead to gets them.

use std::collections::BTreeSet;

use super::draft::Draft;
use super::field::Field;
use super::ports::Route;

/// In `x-platformd`.
pub(super) const KEYS: [&str; 6] =
    ["redirectFrom", "basicAuth", "allowFrom", "protectedPaths", "sticky", "httpsRedirect"];

#[derive(Clone, Default)]
pub(super) struct FrontDoor<'a> {
    /// Labels of the port that protect nothing, without `PLATFORMD_{n}_`.
    pub(super) labels: Vec<(&'static str, String, Field<'a>)>,
    pub(super) users: Option<(Users, Field<'a>)>,
    pub(super) allow_from: Option<(String, Field<'a>)>,
    /// The route is redirected to this host name.
    pub(super) target: Option<String>,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Users {
    /// The name of a secret of the cluster.
    Secret(String),
    File(Vec<u8>),
}

impl<'a> FrontDoor<'a> {
    /// A key with an empty value, as from an unset variable, becomes an empty label, which is refused.
    pub(super) fn of_extension(extension: Field<'a>) -> Self {
        let entries = extension.entries();
        let list = |key: &str| entries.iter().find(|it| it.key == key).map(|it| (it.texts().join(","), *it));
        let lists = [("REDIRECT_FROM", "redirectFrom"), ("PROTECTED_PATHS", "protectedPaths")];
        let lists = lists
            .into_iter()
            .filter_map(|(name, key)| list(key).map(|(value, origin)| (name, value, origin)));
        let flags = [("STICKY", "sticky"), ("HTTPS_REDIRECT", "httpsRedirect")].into_iter().filter_map(
            |(name, key)| Some((name, extension.get(key).optional_flag()?.to_string(), extension.get(key))),
        );
        Self {
            labels: lists.chain(flags).collect(),
            users: list("basicAuth").map(|(name, origin)| (Users::Secret(name), origin)),
            allow_from: list("allowFrom"),
            target: None,
        }
    }

    fn protection(&self) -> (Option<&Users>, Option<&String>) {
        (self.users.as_ref().map(|(users, _)| users), self.allow_from.as_ref().map(|(list, _)| list))
    }
}

impl Route<'_> {
    fn is_protected(&self) -> bool {
        self.front_door.protection() != (None, None)
    }

    fn path(&self) -> &str {
        self.host.find('/').and_then(|at| self.host.get(at..)).unwrap_or_default()
    }
}

impl<'a> Draft<'a> {
    /// Sets the labels of the port at `at` for its `routes`. Returns the host names that lead to it.
    pub(super) fn add_front_door(&mut self, at: usize, routes: &[&Route<'a>]) -> Vec<String> {
        for (name, value, origin) in routes.iter().flat_map(|route| &route.front_door.labels) {
            self.port_label(at, name, value, *origin);
        }
        let redirects: Vec<&Route> =
            routes.iter().copied().filter(|route| route.front_door.target.is_some()).collect();
        // Another router may have the name for plain HTTP.
        let is_served = |route: &&Route| redirects.iter().all(|redirect| redirect.host != route.host);
        let served: Vec<&Route> = routes.iter().copied().filter(is_served).collect();
        self.add_protection(at, &served);
        let mut hosts =
            Vec::from_iter(served.iter().map(|route| route.host.clone()).collect::<BTreeSet<_>>());
        // Redirects lead to the first name.
        let first = if let Some(Route { front_door, origin, .. }) = redirects.first() {
            let is_simple = redirects.iter().all(|it| it.front_door.target == front_door.target);
            if !is_simple || !hosts.iter().any(|host| Some(host) == front_door.target.as_ref()) {
                origin.error(
                    "the names of a port can be redirected to only one of its own; do this in the service",
                );
            }
            let names: BTreeSet<&str> = redirects.iter().map(|route| route.host.as_str()).collect();
            self.port_label(at, "REDIRECT_FROM", &Vec::from_iter(names).join(","), *origin);
            front_door.target.as_ref()
        } else {
            let has_redirects =
                |route: &&&Route| route.front_door.labels.iter().any(|(name, ..)| *name == "REDIRECT_FROM");
            served.iter().find(has_redirects).map(|route| &route.host)
        };
        hosts.sort_by_key(|host| Some(host) != first);
        hosts
    }

    /// A port has one protection, for all its paths or for some. Routes that need more than that are refused.
    fn add_protection(&mut self, at: usize, routes: &[&Route<'a>]) {
        let (protected, mut open): (Vec<&Route>, Vec<&Route>) =
            routes.iter().copied().partition(|route| route.is_protected());
        let Some(first) = protected.first() else { return };
        if let Some(other) =
            protected.iter().find(|it| it.front_door.protection() != first.front_door.protection())
        {
            other
                .origin
                .error("another router protects the same port differently; give both the same middlewares");
        }
        open.retain(|route| protected.iter().all(|other| other.host != route.host));
        if !open.is_empty() {
            let paths: BTreeSet<&str> = protected.iter().map(|route| route.path()).collect();
            if let Some(route) =
                open.iter().find(|route| paths.iter().any(|path| route.path().starts_with(path)))
            {
                route.origin.error(
                    "reaches paths that another router of the same port protects; give it the same middlewares, or a port of its own",
                );
            } else {
                self.port_label(at, "PROTECTED_PATHS", &Vec::from_iter(paths).join(","), first.origin);
            }
        }
        if let Some((users, origin)) = first.front_door.users.clone() {
            let secret = match users {
                Users::Secret(name) => name,
                Users::File(file) => self.store_secret(&format!("basic-auth.{}", first.port), file, origin),
            };
            self.port_label(at, "BASIC_AUTH", &secret, origin);
        }
        if let Some((list, origin)) = &first.front_door.allow_from {
            self.port_label(at, "ALLOW_FROM", list, *origin);
        }
    }
}
