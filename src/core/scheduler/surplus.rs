//! Selects instances to stop by the rules that place them, so that the rest is spread as well as a new placement.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use super::constraints::ConstraintSet;
use super::scorer::Scorer;
use crate::domain::{AgentId, AgentInfo, KillSelection, RunSpec, Strategy};
use crate::state::{AgentRow, ClusterState, InstanceRow};

/// Where the instances of an app are.
pub(crate) struct Surplus<'a> {
    state: &'a ClusterState,
    constraints: ConstraintSet,
    scorer: Option<Scorer>,
    /// Empty if the age of instances outranks the default spread.
    on_agent: BTreeMap<&'a AgentId, u32>,
}

impl<'a> Surplus<'a> {
    pub(crate) fn of(state: &'a ClusterState, spec: &RunSpec, rows: &[&InstanceRow]) -> Self {
        let mut constraints = ConstraintSet::without_instances(&spec.constraints, spec.instances);
        let (mut scorer, mut on_agent) = (Scorer::of(spec, Strategy::Spread), BTreeMap::new());
        for agent in rows.iter().filter_map(|row| agent_of(state, row)) {
            constraints.add_instance(agent);
            scorer.iter_mut().for_each(|scorer| scorer.record_own_instances(agent, 1));
            if spec.kill_selection != KillSelection::OldestFirst {
                *on_agent.entry(&agent.id).or_default() += 1;
            }
        }
        if let Some(scorer) = &mut scorer {
            for other in scorer.affinity_apps().cloned().collect::<Vec<_>>() {
                let agents = state.app_instances(&other).filter_map(|row| agent_of(state, row));
                agents.for_each(|agent| scorer.record_other_app(&other, agent));
            }
        }
        Self { state, constraints, scorer, on_agent }
    }

    /// Takes `count` of `rows`, each from the agent on which it would be placed last. Ties go by the given order.
    pub(crate) fn take<'r>(&mut self, rows: &[&'r InstanceRow], count: usize) -> Vec<&'r InstanceRow> {
        let mut members: BTreeMap<Option<&AgentId>, VecDeque<(usize, &InstanceRow)>> = BTreeMap::new();
        for (at, row) in rows.iter().enumerate() {
            members.entry(agent_of(self.state, row).map(|agent| &agent.id)).or_default().push_back((at, row));
        }
        let mut members: Vec<_> = members.into_values().collect();
        let mut worst: BinaryHeap<_> =
            members.iter().enumerate().filter_map(|(group, left)| Some((self.rank(left)?, group))).collect();
        let mut taken = Vec::new();
        while taken.len() < count
            && let Some((rank, group)) = worst.pop()
            && let Some(left) = members.get_mut(group)
        {
            // A removal also relieves other agents, but burdens none. So an outdated entry is only pushed again.
            if self.rank(left) == Some(rank)
                && let Some((_, row)) = left.pop_front()
            {
                self.remove(row);
                taken.push(row);
            }
            worst.extend(self.rank(left).map(|rank| (rank, group)));
        }
        taken
    }

    pub(crate) fn remove(&mut self, row: &InstanceRow) {
        let Some(agent) = agent_of(self.state, row) else { return };
        self.constraints.remove_instance(agent);
        self.scorer.iter_mut().for_each(|scorer| scorer.remove_own_instance(agent));
        self.on_agent.entry(&agent.id).and_modify(|count| *count -= 1);
    }

    /// The greatest is stopped first: constraints count before preferences or the default spread, and these before age.
    fn rank(&mut self, left: &VecDeque<(usize, &InstanceRow)>) -> Option<(u64, i64, Reverse<usize>)> {
        let (at, row) = left.front()?;
        let Some(machine) = row_of(self.state, row) else { return Some((0, 0, Reverse(*at))) };
        let agent = &machine.info;
        let instances = self.on_agent.get(&agent.id).copied().unwrap_or(0);
        let crowding = self.scorer.as_mut().map_or(i64::from(instances), |scorer| {
            let key = scorer.score_key_of(machine);
            -scorer.agent_points(&key, 0, instances) - scorer.spread_points(&key)
        });
        Some((self.constraints.crowding(agent), crowding, Reverse(*at)))
    }
}

fn agent_of<'a>(state: &'a ClusterState, row: &InstanceRow) -> Option<&'a AgentInfo> {
    Some(&row_of(state, row)?.info)
}

fn row_of<'a>(state: &'a ClusterState, row: &InstanceRow) -> Option<&'a AgentRow> {
    Some(state.agents.get(&row.task.as_ref().filter(|task| task.is_live())?.agent)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::InstanceId;
    use crate::planner::victims;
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
        check(&by(&["rack"]), racks, 2, &[1, 1, 0]);
    }

    #[test]
    fn leaves_instances_as_spread_as_a_new_placement() {
        let plain: &[(&[(&str, &str)], usize)] = &[(&[], 2), (&[], 2), (&[], 2)];
        check(&an_app("/web"), plain, 3, &[1, 1, 1]);
        check(&an_app("/web"), plain, 4, &[1, 1, 2]);
        check(&an_app("/web").kill(KillSelection::OldestFirst), plain, 3, &[2, 1, 0]);
        let racks: &[(&[(&str, &str)], usize)] =
            &[(&[("rack", "r1")], 2), (&[("rack", "r1")], 2), (&[("rack", "r2")], 2)];
        check(&an_app("/web").instances(4).spread("rack", 100, &[]), racks, 2, &[1, 1, 0]);
        check(&an_app("/web").instances(4).prefer("rack", "r1", 100), racks, 2, &[0, 0, 2]);
        check(&an_app("/web").constraint("rack", "MAX_PER", Some("2")), racks, 2, &[1, 1, 0]);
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
