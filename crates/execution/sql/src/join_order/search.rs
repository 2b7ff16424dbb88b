//! Finds the cheapest tree of joins, among those with the fewest cross products.
//!
//! Costs are in rows that a join probes or returns. They follow the way in which joins run: the
//! smaller input is held in memory, and its keys keep the shards from sending other rows.

use std::rc::Rc;

use super::graph::{Graph, Set};
use crate::limits::EXHAUSTIVE_RELATIONS_MAX;

/// The cost of a row that a shard sends.
const GATHER_COST: f64 = 3.0;
/// The cost of a row in a hash table.
const BUILD_COST: f64 = 2.0;
/// Costs within this factor are equal, so that rounding does not choose among them.
const TOLERANCE: f64 = 1.0 + 1e-9;

/// A relation, or a join of two trees.
pub(super) struct Tree {
    pub(super) set: Set,
    /// An attached relation is on the right, and otherwise the larger input.
    pub(super) inputs: Option<[Rc<Tree>; 2]>,
    neighbors: Set,
    rows: f64,
    cross_products: usize,
    /// The cost of the joins, with that of reading their relations.
    cost: f64,
}

/// The way in which a join finds its pairs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    Keys,
    Condition,
    CrossProduct,
}

/// A join that may be made.
struct Pair<'a> {
    left: &'a Rc<Tree>,
    right: &'a Rc<Tree>,
    link: Link,
}

pub(super) fn cheapest(graph: &Graph) -> Option<Rc<Tree>> {
    let leaves = graph.relations.iter().map(|relation| Tree {
        set: relation.set,
        inputs: None,
        neighbors: relation.neighbors,
        rows: relation.statistics.rows,
        cross_products: 0,
        cost: 0.0,
    });
    let leaves = Vec::from_iter(leaves.map(Rc::new));
    if leaves.len() <= EXHAUSTIVE_RELATIONS_MAX {
        exhaustive(graph, &leaves)
    } else {
        greedy(graph, leaves)
    }
}

/// Finds the best tree for every set from the best trees of its parts.
fn exhaustive(graph: &Graph, leaves: &[Rc<Tree>]) -> Option<Rc<Tree>> {
    let mut best: Vec<Option<Rc<Tree>>> = vec![None];
    for set in 1..=graph.all() {
        let of = |part: Set| best.get(usize::try_from(part).ok()?)?.as_ref();
        let rows = graph.rows(set);
        let parts = std::iter::successors(Some(set), |part| Some(part.checked_sub(1)? & set));
        let pairs = parts.filter(|part| *part < set ^ part);
        let pairs = pairs.filter_map(|part| Pair::new(graph, of(part)?, of(set ^ part)?));
        let joined = least(pairs.map(|pair| pair.join(graph, rows)), |tree| tree.cost);
        let leaf = leaves.iter().find(|leaf| leaf.set == set).cloned();
        best.push(leaf.or(joined.map(Rc::new)));
    }
    best.pop()?
}

/// Makes the cheapest join until one tree is left.
fn greedy(graph: &Graph, mut trees: Vec<Rc<Tree>>) -> Option<Rc<Tree>> {
    while trees.len() > 1 {
        let mut pairs = Vec::new();
        for (at, one) in trees.iter().enumerate() {
            pairs.extend(trees.iter().take(at).filter_map(|other| Pair::new(graph, other, one)));
        }
        if pairs.iter().any(|pair| pair.link != Link::CrossProduct) {
            pairs.retain(|pair| pair.link != Link::CrossProduct);
        }
        let joins = pairs.iter().map(|it| it.join(graph, graph.rows(it.left.set | it.right.set)));
        let added = |tree: &Tree| tree.inputs.iter().flatten().fold(tree.cost, |a, b| a - b.cost);
        let joined = least(joins, added)?;
        trees.retain(|tree| tree.set & joined.set == 0);
        trees.push(Rc::new(joined));
    }
    trees.pop()
}

fn least(trees: impl Iterator<Item = Tree>, cost: impl Fn(&Tree) -> f64) -> Option<Tree> {
    trees.reduce(|best, tree| {
        let is_better =
            (tree.cross_products, cost(&tree) * TOLERANCE) < (best.cross_products, cost(&best));
        if is_better { tree } else { best }
    })
}

impl<'a> Pair<'a> {
    /// Returns `None` if an attached relation cannot be joined yet.
    fn new(graph: &Graph, mut left: &'a Rc<Tree>, mut right: &'a Rc<Tree>) -> Option<Self> {
        let attached = |tree: &Tree| {
            let relation = graph.single(tree.set)?;
            Some((relation.member.attachment.as_ref()?, relation.needs))
        };
        let is_larger = left.rows > right.rows * TOLERANCE;
        if attached(right).is_none() && (is_larger || attached(left).is_some()) {
            std::mem::swap(&mut left, &mut right);
        }
        let link = match attached(right) {
            Some((_, needs)) if needs & !left.set != 0 || attached(left).is_some() => return None,
            Some((join, _)) if join.on.is_empty() => Link::Condition,
            Some(_) => Link::Keys,
            None if left.neighbors & right.set != 0 => Link::Keys,
            None => link_by_conditions(graph, left.set, right.set),
        };
        Some(Self { left, right, link })
    }

    fn join(&self, graph: &Graph, rows: f64) -> Tree {
        let Self { left, right, link } = *self;
        let read = |tree: &Tree, rows: f64| match tree.inputs {
            Some(_) => tree.cost,
            None => GATHER_COST * rows,
        };
        let hashed = |build: &Tree, probe: &Tree, matching: f64| {
            let probed = if probe.inputs.is_some() { probe.rows } else { probe.rows.min(matching) };
            read(build, build.rows) + BUILD_COST * build.rows + read(probe, probed) + probed
        };
        let attached = graph.single(right.set).filter(|it| it.member.attachment.is_some());
        let cost = match link {
            Link::Keys if right.rows < left.rows => hashed(right, left, rows),
            Link::Keys => hashed(left, right, attached.map_or(rows, |it| left.rows * it.matches)),
            _ => read(left, left.rows) + read(right, right.rows) + left.rows * right.rows,
        };
        let own_products = usize::from(link == Link::CrossProduct);
        Tree {
            set: left.set | right.set,
            inputs: Some([Rc::clone(left), Rc::clone(right)]),
            neighbors: left.neighbors | right.neighbors,
            rows,
            cross_products: left.cross_products + right.cross_products + own_products,
            cost: cost + rows,
        }
    }
}

fn link_by_conditions(graph: &Graph, left: Set, right: Set) -> Link {
    let mut link = Link::CrossProduct;
    let testable = graph.conditions.iter().filter(|it| it.relations & !(left | right) == 0);
    for condition in testable.filter(|it| it.relations & left != 0 && it.relations & right != 0) {
        let is_one_sided = |side: &Set| side & left == 0 || side & right == 0;
        if condition.sides.is_some_and(|sides| sides.iter().all(is_one_sided)) {
            return Link::Keys;
        }
        link = Link::Condition;
    }
    link
}
