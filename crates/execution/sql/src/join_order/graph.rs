//! The relations of a region, the conditions that connect them, and the rows of their joins.
//!
//! Equalities are transitive, so they form *classes* of equal terms. Of two terms, the one with
//! fewer values is assumed to have only values of the other.

use datafusion::common::{Column, JoinType};
use datafusion::logical_expr::utils::can_hash;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator};

use super::region::Member;
use super::rows::{Estimator, position};
use crate::estimate::FILTER_SELECTIVITY;
use crate::statistics::Statistics;

/// Keeps the products of estimates finite.
const ROWS_MAX: f64 = 1e100;

/// Relations, with one bit for each position in [`Graph::relations`].
pub(super) type Set = u64;

pub(super) struct Graph {
    /// In an order that does not depend on the text of the query, with the smallest first.
    pub(super) relations: Vec<Relation>,
    /// The terms of each class are in the order of their relations.
    classes: Vec<Vec<Term>>,
    /// The conditions that are not part of a class.
    pub(super) conditions: Vec<Condition>,
}

pub(super) struct Relation {
    pub(super) member: Member,
    pub(super) set: Set,
    pub(super) statistics: Statistics,
    /// The relations that share a class with it.
    pub(super) neighbors: Set,
    /// The relations whose columns its attachment reads.
    pub(super) needs: Set,
    /// The rows that its attachment finds for each row of the left side.
    pub(super) matches: f64,
    /// The earlier relations with which it shares several classes, each with the factor by which
    /// independent columns would have more combinations than these have.
    correlations: Vec<(Set, f64)>,
}

/// An expression over one relation.
struct Term {
    expr: Expr,
    relation: Set,
    distinct: f64,
}

pub(super) struct Condition {
    pub(super) expr: Expr,
    pub(super) relations: Set,
    /// The relations of each operand, if the condition can be the key of a hash join.
    pub(super) sides: Option<[Set; 2]>,
    selectivity: f64,
}

impl Graph {
    pub(super) fn new(members: Vec<Member>, conditions: Vec<Expr>, rows: &Estimator<'_>) -> Self {
        let mut members =
            Vec::from_iter(members.into_iter().map(|it| (rows.estimate(&it.leaf.input), it)));
        members.sort_by(|(own, one), (others, other)| {
            let by_name = || first_table(&one.leaf.input).cmp(&first_table(&other.leaf.input));
            own.rows.total_cmp(&others.rows).then_with(by_name)
        });
        let relations =
            members.into_iter().enumerate().map(|(at, (statistics, member))| Relation {
                member,
                set: 1 << at,
                statistics,
                neighbors: 0,
                needs: 0,
                matches: 1.0,
                correlations: Vec::new(),
            });
        let mut graph =
            Self { relations: relations.collect(), classes: Vec::new(), conditions: Vec::new() };
        conditions.into_iter().for_each(|condition| graph.add(condition));
        for at in 0..graph.relations.len() {
            graph.connect(at);
        }
        graph
    }

    fn add(&mut self, expr: Expr) {
        let relations = self.relations_of(&expr);
        let Expr::BinaryExpr(BinaryExpr {
            left,
            op: op @ (Operator::Eq | Operator::IsNotDistinctFrom),
            right,
        }) = &expr
        else {
            let selectivity = FILTER_SELECTIVITY;
            return self.conditions.push(Condition { expr, relations, sides: None, selectivity });
        };
        let terms = [left, right].map(|operand| Term {
            expr: operand.as_ref().clone(),
            relation: self.relations_of(operand),
            distinct: self.distinct(operand),
        });
        let [own, other] = &terms;
        let [own_type, other_type] = [own, other].map(|term| {
            let member = &self.single(term.relation)?.member;
            let data_type = term.expr.get_type(member.leaf.schema.as_ref()).ok();
            data_type.filter(|it| can_hash(it) && member.attachment.is_none())
        });
        let is_transitive = *op == Operator::Eq && own_type.is_some() && own_type == other_type;
        if is_transitive && own.relation != other.relation {
            return self.equate(terms);
        }
        let sides = Some([own.relation, other.relation]).filter(|it| !it.contains(&0));
        let selectivity = 1.0 / own.distinct.max(other.distinct);
        self.conditions.push(Condition { expr, relations, sides, selectivity });
    }

    fn equate(&mut self, terms: [Term; 2]) {
        let has = |class: &[Term], term: &Term| class.iter().any(|it| it.expr == term.expr);
        let joined = self.classes.extract_if(.., |it| terms.iter().any(|term| has(it, term)));
        let mut class = Vec::from_iter(joined.flatten());
        for term in terms {
            if !has(&class, &term) {
                class.push(term);
            }
        }
        class.sort_by_key(|term| term.relation);
        self.classes.push(class);
    }

    /// Completes the relation at a position, once all conditions have been added.
    fn connect(&mut self, at: usize) -> Option<()> {
        let relation = self.relations.get(at)?;
        let shared = self.classes.iter().filter(|class| term_in(class, relation.set).is_some());
        let neighbors = shared.flatten().fold(0, |set, term| set | term.relation);
        let earlier = self.relations.iter().take(at).filter(|it| it.set & neighbors != 0);
        let correlations = earlier.map(|it| (it.set, self.correlation(relation, it))).collect();
        let mut needs = 0;
        let mut matches = relation.statistics.rows;
        if let Some(join) = &relation.member.attachment {
            let keys = || join.on.iter().flat_map(|(left, right)| [left, right]);
            needs = keys().chain(&join.filter).fold(0, |set, it| set | self.relations_of(it));
            matches /= keys().map(|key| self.distinct(key)).fold(1.0, f64::max);
        }
        let relation = self.relations.get_mut(at)?;
        relation.neighbors = neighbors;
        relation.correlations = correlations;
        relation.needs = needs & !relation.set;
        relation.matches = matches;
        Some(())
    }

    /// Several columns usually refer to a key of the smaller table, unless they are known to be a
    /// key of the larger one.
    fn correlation(&self, one: &Relation, other: &Relation) -> f64 {
        let pair = |class| Some([term_in(class, one.set)?, term_in(class, other.set)?]);
        let pairs = Vec::from_iter(self.classes.iter().map(Vec::as_slice).filter_map(pair));
        let values = pairs.iter().map(|[own, others]| own.distinct.max(others.distinct));
        let mut combinations = one.statistics.table_rows.min(other.statistics.table_rows);
        for Relation { member, statistics, .. } in [one, other] {
            let is_joined = |column: &usize| {
                let mut terms = pairs.iter().flatten();
                terms.any(|term| position(&term.expr, &member.leaf.schema) == Some(*column))
            };
            if statistics.keys.iter().any(|key| key.iter().all(is_joined)) {
                combinations = combinations.max(statistics.table_rows);
            }
        }
        values.clone().product::<f64>().min(ROWS_MAX) / values.fold(combinations, f64::max)
    }

    pub(super) fn all(&self) -> Set {
        self.relations.iter().fold(0, |set, relation| set | relation.set)
    }

    /// The relation of a set that has only one.
    pub(super) fn single(&self, set: Set) -> Option<&Relation> {
        self.relations.get(set.trailing_zeros() as usize).filter(|it| it.set == set)
    }

    /// The rows of the join of some relations, in whichever order.
    pub(super) fn rows(&self, set: Set) -> f64 {
        let mut logarithm = 0.0;
        for relation in self.relations.iter().filter(|it| it.set & set != 0) {
            let factor = match relation.member.attachment.as_ref().map(|join| join.join_type) {
                None => relation.matches,
                Some(JoinType::Left) => relation.matches.max(1.0),
                Some(JoinType::LeftSemi) => relation.matches.min(1.0),
                Some(_) => 1.0,
            };
            let correlations = relation.correlations.iter().filter(|it| it.0 & set != 0);
            logarithm += (factor * correlations.map(|it| it.1).fold(1.0, f64::max)).ln();
        }
        for class in &self.classes {
            let terms = class.iter().filter(|it| it.relation & set != 0).map(|it| it.distinct.ln());
            logarithm -= terms.clone().sum::<f64>() - terms.reduce(f64::min).unwrap_or(0.0);
        }
        for condition in self.conditions.iter().filter(|it| it.relations & !set == 0) {
            logarithm += condition.selectivity.ln();
        }
        logarithm.exp().clamp(1.0, ROWS_MAX)
    }

    /// The equalities that a join of two sets must test, so that all their terms of each class are
    /// equal. The first term of a side is also a key of the joins within that side, so a sieve on
    /// it reaches all the others.
    pub(super) fn equalities(&self, left: Set, right: Set) -> Vec<Expr> {
        let mut equalities = Vec::new();
        for class in &self.classes {
            let [own, others] = [left, right].map(|set| {
                let mut terms = Vec::from_iter(class.iter().filter(|it| it.relation & set != 0));
                // A join within the side has already equated them.
                if terms.first().map(|it| it.relation) != terms.last().map(|it| it.relation) {
                    terms.truncate(1);
                }
                terms
            });
            let (Some(first), Some(partner)) = (own.first(), others.first()) else { continue };
            let pairs = own.iter().map(|term| (term, partner));
            let pairs = pairs.chain(others.iter().skip(1).map(|term| (first, term)));
            equalities.extend(pairs.map(|(own, other)| own.expr.clone().eq(other.expr.clone())));
        }
        equalities
    }

    /// The distinct values of an expression, before any filter or join.
    pub(super) fn distinct(&self, expr: &Expr) -> f64 {
        let of_column = |column| {
            let Relation { member, statistics, .. } = self.relation_of(column)?;
            Some(statistics.distinct_in(member.leaf.schema.maybe_index_of_column(column)?))
        };
        expr.column_refs().into_iter().filter_map(of_column).fold(1.0, f64::max)
    }

    fn relations_of(&self, expr: &Expr) -> Set {
        let relations = expr.column_refs().into_iter().filter_map(|it| self.relation_of(it));
        relations.fold(0, |set, relation| set | relation.set)
    }

    fn relation_of(&self, column: &Column) -> Option<&Relation> {
        self.relations.iter().find(|it| column.relation.as_ref() == Some(&it.member.leaf.alias))
    }
}

fn term_in(class: &[Term], set: Set) -> Option<&Term> {
    class.iter().find(|term| term.relation & set != 0)
}

fn first_table(plan: &LogicalPlan) -> Option<&str> {
    match plan {
        LogicalPlan::TableScan(scan) => Some(scan.table_name.table()),
        _ => plan.inputs().into_iter().find_map(first_table),
    }
}
