//! Orders apps by their dependencies. A dependency on a group means all apps in it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::domain::AppId;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cyclic dependencies between apps: {}", names(.0))]
pub struct CyclicDependencies(
    /// Apps in the cycle and apps that depend on them, sorted.
    pub Vec<AppId>,
);

fn names(apps: &[AppId]) -> String {
    apps.iter().map(AppId::as_str).collect::<Vec<&str>>().join(", ")
}

/// Groups apps into layers that depend only on earlier layers; within a layer they are sorted by id.
/// Ignores dependencies on unknown apps and groups.
pub(super) fn layers(apps: &BTreeMap<&AppId, BTreeSet<&str>>) -> Result<Vec<Vec<AppId>>, CyclicDependencies> {
    let mut graph = Graph::of(apps);
    let mut ready: Vec<usize> = graph.positions(|node| node.unfinished_dependencies == 0);
    while let Some(at) = ready.pop() {
        ready.extend(graph.finish(at));
    }
    let in_cycle = graph.positions(|node| node.unfinished_dependencies > 0);
    if !in_cycle.is_empty() {
        let apps = in_cycle.into_iter().filter_map(|at| graph.ids.get(at).copied().cloned());
        return Err(CyclicDependencies(apps.collect()));
    }
    let mut layers: Vec<Vec<AppId>> = Vec::new();
    for (id, node) in graph.ids.iter().zip(&graph.nodes) {
        if layers.len() <= node.layer {
            layers.resize_with(node.layer + 1, Vec::new);
        }
        layers.get_mut(node.layer).into_iter().for_each(|layer| layer.push((*id).clone()));
    }
    Ok(layers)
}

/// One node per app, followed by one per group on which apps depend. A group depends on its apps, so that the number
/// of edges grows with the number of apps and not with its square.
struct Graph<'a> {
    /// Apps, sorted.
    ids: Vec<&'a AppId>,
    nodes: Vec<Node>,
    groups: BTreeMap<&'a str, GroupNode>,
}

#[derive(Default)]
struct Node {
    /// Number of dependencies that have no layer yet.
    unfinished_dependencies: usize,
    /// First layer after those of all finished dependencies.
    layer: usize,
    dependents: Vec<usize>,
}

struct GroupNode {
    position: usize,
    /// Whether an app in the group depends on the group.
    has_dependent_member: bool,
}

impl<'a> Graph<'a> {
    fn of(apps: &BTreeMap<&'a AppId, BTreeSet<&'a str>>) -> Self {
        let ids: Vec<&AppId> = apps.keys().copied().collect();
        let nodes = ids.iter().map(|_| Node::default()).collect();
        let mut graph = Self { ids, nodes, groups: BTreeMap::new() };
        for (app, names) in apps.values().enumerate() {
            for name in names {
                if let Ok(other) = graph.ids.binary_search_by(|id| id.as_str().cmp(name)) {
                    graph.add_edge(app, other);
                }
                graph.add_group_edges(app, name);
            }
        }
        graph
    }

    fn add_edge(&mut self, dependent: usize, on: usize) {
        if let Some(node) = self.nodes.get_mut(on) {
            node.dependents.push(dependent);
        }
        if let Some(node) = self.nodes.get_mut(dependent) {
            node.unfinished_dependencies += 1;
        }
    }

    /// Makes `app` depend on the group `name`. An app that depends on its own group depends on all other apps in it, so
    /// two such apps form a cycle.
    fn add_group_edges(&mut self, app: usize, name: &'a str) {
        let members = self.members(name);
        if members.is_empty() {
            return;
        }
        if !self.groups.contains_key(name) {
            let position = self.nodes.len();
            self.nodes.push(Node::default());
            members.clone().for_each(|member| self.add_edge(position, member));
            self.groups.insert(name, GroupNode { position, has_dependent_member: false });
        }
        let Some(group) = self.groups.get_mut(name) else { return };
        let is_first_dependent_member =
            members.contains(&app) && !std::mem::replace(&mut group.has_dependent_member, true);
        if is_first_dependent_member {
            members.filter(|member| *member != app).for_each(|member| self.add_edge(app, member));
        } else {
            let position = group.position;
            self.add_edge(app, position);
        }
    }

    /// Positions of the apps in a group and its subgroups.
    fn members(&self, group: &str) -> Range<usize> {
        let start = format!("{}/", group.trim_end_matches('/'));
        let first = self.ids.partition_point(|id| id.as_str() < start.as_str());
        let below = self.ids.iter().skip(first).take_while(|id| id.as_str().starts_with(&start));
        first..first + below.count()
    }

    fn positions(&self, is_selected: impl Fn(&Node) -> bool) -> Vec<usize> {
        self.nodes.iter().enumerate().filter(|(_, node)| is_selected(node)).map(|(at, _)| at).collect()
    }

    /// Marks a node as finished. Returns the dependents that have no other unfinished dependency.
    fn finish(&mut self, at: usize) -> Vec<usize> {
        let is_app = at < self.ids.len();
        let Some(node) = self.nodes.get_mut(at) else { return Vec::new() };
        let next_layer = node.layer + usize::from(is_app);
        let mut dependents = std::mem::take(&mut node.dependents);
        dependents.retain(|dependent| {
            let Some(node) = self.nodes.get_mut(*dependent) else { return false };
            node.layer = node.layer.max(next_layer);
            node.unfinished_dependencies = node.unfinished_dependencies.saturating_sub(1);
            node.unfinished_dependencies == 0
        });
        dependents
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a:b c` is the app `a` that depends on `b` and `c`.
    #[track_caller]
    fn check(apps: &[&str], expected: Result<&[&str], &[&str]>) {
        let parsed: Vec<(AppId, BTreeSet<String>)> = apps
            .iter()
            .map(|text| {
                let (id, names) = text.split_once(':').unwrap_or((text, ""));
                (AppId::parse(id).unwrap(), names.split_whitespace().map(str::to_owned).collect())
            })
            .collect();
        let got = layers(
            &parsed.iter().map(|(id, names)| (id, names.iter().map(String::as_str).collect())).collect(),
        );
        let line = |ids: &Vec<AppId>| ids.iter().map(AppId::as_str).collect::<Vec<_>>().join(" ");
        match (got, expected) {
            (Ok(got), Ok(expected)) => assert_eq!(got.iter().map(line).collect::<Vec<_>>(), expected),
            (Err(got), Err(expected)) => assert_eq!(line(&got.0), expected.join(" ")),
            (got, expected) => panic!("{got:?} is not {expected:?}"),
        }
    }

    #[test]
    fn orders_apps_after_their_longest_dependency_chain() {
        check(&["/c:/a /b", "/b:/a", "/a", "/z"], Ok(&["/a /z", "/b", "/c"]));
    }

    #[test]
    fn expands_group_dependency_to_all_its_apps() {
        check(
            &["/web:/db", "/db/one", "/db/sub/two", "/dbx:/web"],
            Ok(&["/db/one /db/sub/two", "/web", "/dbx"]),
        );
        check(&["/db/one:/db", "/db/two"], Ok(&["/db/two", "/db/one"]));
    }

    #[test]
    fn ignores_dependencies_on_missing_apps() {
        check(&["/a:/nowhere"], Ok(&["/a"]));
    }

    #[test]
    fn reports_apps_in_dependency_cycle() {
        check(&["/a:/b", "/b:/a", "/c"], Err(&["/a", "/b"]));
        check(&["/a:/a"], Err(&["/a"]));
    }
}
