//! Selects instances to stop from the largest groups, so that the rest satisfies GROUP_BY constraints.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use crate::domain::{Constraint, Operator, RunSpec};
use crate::state::{ClusterState, InstanceRow};

/// Number of instances per attribute value, for each GROUP_BY constraint.
pub(super) struct SpreadGroups<'a> {
    constraints: Vec<(&'a Constraint, BTreeMap<String, usize>)>,
}

/// Attribute values of the agent of an instance, one for each GROUP_BY constraint.
type GroupKey = Vec<Option<String>>;

impl<'a> SpreadGroups<'a> {
    /// `None` if the app has no GROUP_BY constraint.
    pub(super) fn of(state: &ClusterState, spec: &'a RunSpec, rows: &[&InstanceRow]) -> Option<Self> {
        let group_by = spec.constraints.iter().filter(|constraint| constraint.operator == Operator::GroupBy);
        let constraints: Vec<_> = group_by.map(|constraint| (constraint, BTreeMap::new())).collect();
        if constraints.is_empty() {
            return None;
        }
        let mut groups = Self { constraints };
        for row in rows {
            let group_key = groups.group_key_of(state, row);
            for ((_, counts), value) in groups.constraints.iter_mut().zip(group_key) {
                if let Some(value) = value {
                    *counts.entry(value).or_default() += 1;
                }
            }
        }
        Some(groups)
    }

    /// Takes `count` of `rows` from the largest groups, and from each group in the given order.
    pub(super) fn take<'r>(
        &mut self,
        state: &ClusterState,
        rows: &[&'r InstanceRow],
        count: usize,
    ) -> Vec<&'r InstanceRow> {
        let mut members: BTreeMap<GroupKey, VecDeque<usize>> = BTreeMap::new();
        for (at, row) in rows.iter().enumerate() {
            members.entry(self.group_key_of(state, row)).or_default().push_back(at);
        }
        let entry = |groups: &Self, group_key: GroupKey, members: &VecDeque<usize>| {
            Some((groups.size(&group_key), Reverse(*members.front()?), group_key))
        };
        let mut largest: BinaryHeap<_> = members
            .iter()
            .filter_map(|(group_key, members)| entry(self, group_key.clone(), members))
            .collect();
        let mut taken = Vec::new();
        while taken.len() < count {
            let Some((size, _, group_key)) = largest.pop() else { break };
            let Some(left) = members.get_mut(&group_key) else { continue };
            // A group also shrinks when an instance is taken from another group that shares an attribute value. Sizes
            // never grow, so an outdated heap entry is simply pushed again with the current size.
            if self.size(&group_key) == size
                && let Some(row) = left.pop_front().and_then(|at| rows.get(at))
            {
                self.decrement(&group_key);
                taken.push(*row);
            }
            largest.extend(entry(self, group_key, left));
        }
        taken
    }

    pub(super) fn remove(&mut self, state: &ClusterState, row: &InstanceRow) {
        let group_key = self.group_key_of(state, row);
        self.decrement(&group_key);
    }

    fn decrement(&mut self, group_key: &GroupKey) {
        for ((_, counts), value) in self.constraints.iter_mut().zip(group_key) {
            if let Some(count) = value.as_ref().and_then(|value| counts.get_mut(value)) {
                *count = count.saturating_sub(1);
            }
        }
    }

    /// Sum over the constraints: the number of instances with the same attribute value as this group.
    fn size(&self, group_key: &GroupKey) -> usize {
        let counts = self.constraints.iter().zip(group_key);
        counts.filter_map(|((_, counts), value)| counts.get(value.as_ref()?)).sum()
    }

    fn group_key_of(&self, state: &ClusterState, row: &InstanceRow) -> GroupKey {
        let task = row.task.as_ref().filter(|task| task.is_live());
        let agent = task.and_then(|task| state.agents.get(&task.agent));
        let value_of =
            |constraint: &Constraint| Some(constraint.attribute_value_of(&agent?.info)?.into_owned());
        self.constraints.iter().map(|(constraint, _)| value_of(constraint)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::kill_selection::victims;
    use super::*;
    use crate::domain::InstanceId;
    use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app};

    /// Runs instances of `app` on agents with these attributes; `agents` holds each agent's attributes and instance
    /// count.
    fn test_cluster(app: &AppBuilder, agents: &[(&[(&str, &str)], usize)]) -> TestCluster {
        let mut test_cluster = TestCluster::default();
        test_cluster.put(app);
        for (at, (attributes, count)) in agents.iter().enumerate() {
            let id = format!("a{at}");
            let mut agent = an_agent(&id).cpus(1000.0).mem(1_000_000.0);
            for (name, value) in *attributes {
                agent = agent.attribute(name, value);
            }
            test_cluster.record(vec![agent.register()]);
            let ids = test_cluster.create(app.id().as_str(), *count);
            test_cluster.place_on(&id, &ids);
        }
        test_cluster
    }

    #[track_caller]
    fn check(app: &AppBuilder, agents: &[(&[(&str, &str)], usize)], kill: usize, expected: &[usize]) {
        let test_cluster = test_cluster(app, agents);
        let rows: Vec<&InstanceRow> = test_cluster.state.instances.values().map(|row| &**row).collect();
        let spec = app.clone().spec();
        let chosen: Vec<InstanceId> = victims(&test_cluster.state, &rows, kill, &[], &spec);
        assert_eq!(chosen.len(), kill);
        let lost = |at: usize| {
            let id = format!("a{at}");
            chosen
                .iter()
                .filter(|chosen| test_cluster.row(chosen).task.as_ref().unwrap().agent.as_str() == id)
                .count()
        };
        assert_eq!((0..agents.len()).map(lost).collect::<Vec<_>>(), expected);
    }

    fn by(fields: &[&str]) -> AppBuilder {
        fields.iter().fold(an_app("/web"), |app, field| app.constraint(field, "GROUP_BY", None))
    }

    #[test]
    fn stops_instances_from_fullest_groups_first() {
        check(&by(&["@hostname"]), &[(&[], 10), (&[], 10)], 10, &[5, 5]);
        check(&by(&["@hostname"]), &[(&[], 20), (&[], 10)], 10, &[10, 0]);
        check(&by(&["@hostname"]), &[(&[], 3), (&[], 7)], 10, &[3, 7]);
        let racks: &[(&[(&str, &str)], usize)] =
            &[(&[("rack", "r1")], 2), (&[("rack", "r1")], 2), (&[("rack", "r2")], 2)];
        check(&by(&["rack"]), racks, 2, &[0, 2, 0]);
    }

    #[test]
    fn balances_across_two_group_by_constraints() {
        let agents: Vec<Vec<(&str, &str)>> = ["r1", "r2"]
            .into_iter()
            .flat_map(|rack| ["red", "blue"].map(|color| vec![("rack", rack), ("color", color)]))
            .collect();
        let agents: Vec<(&[(&str, &str)], usize)> =
            agents.iter().map(|attributes| (&attributes[..], 10)).collect();
        let test_cluster = test_cluster(&by(&["rack", "color"]), &agents);
        let rows: Vec<&InstanceRow> = test_cluster.state.instances.values().map(|row| &**row).collect();
        let spec = by(&["rack", "color"]).spec();
        let chosen = victims(&test_cluster.state, &rows, 20, &[], &spec);
        for (name, value) in [("rack", "r1"), ("rack", "r2"), ("color", "red"), ("color", "blue")] {
            let left = test_cluster.state.instances.values().filter(|row| !chosen.contains(&row.id));
            let there = left.filter(|row| {
                let agent = test_cluster.state.agents.get(&row.task.as_ref().unwrap().agent).unwrap();
                agent.info.attributes[name].to_string() == value
            });
            assert_eq!(there.count(), 10, "{name} {value}");
        }
    }

    #[test]
    fn stops_pending_instances_before_balancing() {
        let app = by(&["@hostname"]);
        let mut test_cluster = test_cluster(&app, &[(&[], 4), (&[], 1)]);
        let waiting = test_cluster.create("/web", 1);
        let rows: Vec<&InstanceRow> = test_cluster.state.instances.values().map(|row| &**row).collect();
        let spec = app.spec();
        assert_eq!(victims(&test_cluster.state, &rows, 1, &[], &spec), waiting);
        let two = victims(&test_cluster.state, &rows, 2, &[], &spec);
        assert_eq!(test_cluster.row(&two[1]).task.as_ref().unwrap().agent.as_str(), "a0");
    }

    #[test]
    fn selects_from_thousands_of_instances_quickly() {
        let app = by(&["@hostname"]);
        let many: Vec<(&[(&str, &str)], usize)> = (0..50).map(|_| (&[][..], 40)).collect();
        check(&app, &many, 1_000, &[20; 50]);
    }
}
