//! A segment tree with the maximum free resources of agents. Searches skip subtrees without enough of them.

use crate::domain::Resources;
use crate::scheduler::ports;
use crate::scheduler::requirements::Requirements;

/// Position of the root. Node `i` has the children `2i` and `2i + 1`.
pub(super) const ROOT: usize = 1;

/// The largest amounts at or below a node, in this order:
///
/// * CPUs, memory, disk, GPUs and ports.
/// * The number of bundles of one CPU and 4 GiB that fit, in thousandths. Without it, an agent with many CPUs and
///   another with much memory would look like one agent that has both.
/// * The spread score.
/// * The bin-packing score plus 1. The value 0 marks a subtree without agents.
///
/// Free amounts are rounded up and requested ones down, so that no agent with enough room is skipped.
/// Memory and disk are in MiB, because 4 TiB in thousandths do not fit into 32 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Node([u32; 8]);

impl Node {
    pub(super) fn of_agent(available: &Resources, score: u32, packed_score: u32) -> Self {
        let (cpus, mem) = (available.cpus.thousandths(), available.mem.thousandths());
        Self([
            narrow(cpus),
            narrow(mem.div_ceil(1_000)),
            narrow(available.disk.thousandths().div_ceil(1_000)),
            narrow(available.gpus.thousandths()),
            available.ports.count(),
            narrow(cpus.min(mem.div_ceil(4_096))),
            score,
            packed_score.saturating_add(1),
        ])
    }

    pub(super) fn of_requirements(requirements: &Requirements) -> Self {
        let (cpus, mem) = (requirements.cpus.thousandths(), requirements.mem.thousandths());
        Self([
            narrow(cpus),
            narrow(mem / 1_000),
            narrow(requirements.disk.thousandths() / 1_000),
            narrow(requirements.gpus.thousandths()),
            narrow(ports::needed(&requirements.ports) as u64),
            narrow(cpus.min(mem / 4_096)),
            0,
            1,
        ])
    }

    /// Whether an agent at or below this node may have room.
    pub(super) fn covers(&self, requirements: &Self) -> bool {
        self.0.iter().zip(&requirements.0).fold(true, |covers, (has, needs)| covers & (has >= needs))
    }

    /// The best score at or below this node.
    pub(super) fn score(&self, is_packed: bool) -> i64 {
        let [.., score, packed_score] = self.0;
        if is_packed { i64::from(packed_score) - 1 } else { i64::from(score) }
    }

    fn max(&self, other: &Self) -> Self {
        let mut max = *self;
        max.0.iter_mut().zip(&other.0).for_each(|(max, other)| *max = (*max).max(*other));
        max
    }
}

/// Saturates. `u32::MAX` then means "at least this much", for free and for requested amounts.
fn narrow(amount: u64) -> u32 {
    u32::try_from(amount).unwrap_or(u32::MAX)
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tree {
    /// Inner nodes, then the same number of leaves, which is a power of two.
    nodes: Vec<Node>,
}

impl Tree {
    /// Number of leaves.
    pub(super) fn capacity(&self) -> usize {
        self.nodes.len() / 2
    }

    /// Doubles the number of leaves. Changes the positions of nodes.
    pub(super) fn grow(&mut self) {
        let leaves = self.nodes.split_off(self.capacity());
        let capacity = (leaves.len() * 2).max(2);
        self.nodes = vec![Node::default(); capacity];
        self.nodes.extend(leaves);
        self.nodes.resize(capacity * 2, Node::default());
        for at in (ROOT..capacity).rev() {
            self.nodes[at] = self.nodes[2 * at].max(&self.nodes[2 * at + 1]);
        }
    }

    /// Writes a leaf and updates its ancestors.
    pub(super) fn set(&mut self, leaf: usize, node: Node) {
        let mut at = self.capacity() + leaf;
        if std::mem::replace(&mut self.nodes[at], node) == node {
            return;
        }
        while at > ROOT {
            at /= 2;
            let max = self.nodes[2 * at].max(&self.nodes[2 * at + 1]);
            if std::mem::replace(&mut self.nodes[at], max) == max {
                return;
            }
        }
    }

    pub(super) fn node(&self, at: usize) -> &Node {
        &self.nodes[at]
    }

    /// The number of the leaf at a position, or `None` for an inner node.
    pub(super) fn leaf_at(&self, at: usize) -> Option<usize> {
        at.checked_sub(self.capacity())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::domain::Scalar;

    fn node(cpus: u64, mem: u64) -> Node {
        let amount = Scalar::from_thousandths;
        Node::of_agent(&Resources { cpus: amount(cpus), mem: amount(mem), ..Resources::default() }, 5, 0)
    }

    #[test]
    fn never_excludes_agents_with_enough_capacity() {
        let tib = 1_048_576_000_u64;
        for (cpus, mem) in [(0, 0), (1, 1), (999, 4_095), (1_000, 999), (96_000, 9 * tib)] {
            let requirements =
                Node([narrow(cpus), narrow(mem / 1_000), 0, 0, 0, narrow(cpus.min(mem / 4_096)), 0, 1]);
            assert!(node(cpus, mem).covers(&requirements), "{cpus} {mem}");
            assert!(!Node::default().covers(&requirements), "no agent");
        }
        assert!(!node(1_000, 4 * tib).covers(&Node([0, narrow(8 * tib / 1_000), 0, 0, 0, 0, 0, 1])));
    }

    proptest! {
        #[test]
        fn root_is_maximum_of_leaves(steps in proptest::collection::vec((0usize..40, 0u64..50, 0u64..50), 1..200)) {
            let (mut tree, mut leaves) = (Tree::default(), vec![Node::default(); 40]);
            for (leaf, cpus, mem) in steps {
                while tree.capacity() <= leaf {
                    tree.grow();
                }
                leaves[leaf] = if cpus == 0 { Node::default() } else { node(cpus, mem * 1_000) };
                tree.set(leaf, leaves[leaf]);
                let max = leaves.iter().fold(Node::default(), |max, leaf| max.max(leaf));
                prop_assert_eq!(*tree.node(ROOT), max);
                prop_assert_eq!(*tree.node(tree.capacity() + leaf), leaves[leaf]);
            }
        }
    }
}
