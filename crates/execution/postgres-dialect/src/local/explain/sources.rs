//! Describes joins and the sources of their rows.

use breccia_postgres_values::{Error, Result, Value};
use breccia_types::Index;

use super::queries::above;
use super::{Describer, Figures};
use crate::explain::{Actual, Node, Target, conjunction, sort_key};
use crate::local::bounds::{Bound, Test};
use crate::local::counts::Place;
use crate::local::memory::address;
use crate::local::plan::{Access, FullJoin, Loops, Step};
use crate::local::scan::{Scan, Via};
use crate::local::table::TableScan;
use crate::reading::{self, Path};
use crate::translate::mirrored;
use crate::tree::{Body, Column, CteId, Expr, ExprKind, Source, TableFunction};

impl<'q> Describer<'q> {
    pub(super) fn loops(&mut self, loops: &'q Loops<'q>) -> Result<Node> {
        self.stack.check()?;
        let mut joined = None;
        for step in &loops.steps {
            let mut node = self.step(step, joined)?;
            self.index_conditions.clear();
            self.attach(&mut node)?;
            joined = Some(node);
        }
        let mut node = joined.unwrap_or_else(|| Node::new("Result", Vec::new()));
        node.add_text("One-Time Filter", self.condition(&loops.preconditions));
        self.attach(&mut node)?;
        Ok(node)
    }

    /// Describes a step, joined to the earlier ones if there are any.
    fn step(&mut self, step: &'q Step<'q>, outer: Option<Node>) -> Result<Node> {
        let actual = self.actual(step, Place::Step);
        let own = if outer.is_none() { step.conditions.as_slice() } else { &[] };
        let (mut inner, kind, join_type) = match &step.access {
            Access::Scan(scan) if outer.is_none() => {
                let mut node = self.scan(scan, own)?;
                let rows_read = node.actual.and_then(|actual| actual.rows_read);
                node.actual = actual.map(|actual| Actual { rows_read, ..actual });
                return Ok(node);
            }
            Access::Scan(scan) => {
                let is_hashed = scan.is_stored() && !scan.equalities.probe.is_empty();
                (
                    self.scan(scan, own)?,
                    if is_hashed { "Hash Join" } else { "Nested Loop" },
                    "Inner",
                )
            }
            Access::Nullable { loops, .. } => (self.loops(loops)?, "Nested Loop", "Left"),
        };
        self.attach(&mut inner)?;
        // The step runs for each outer row, but the join only as often as its outer side.
        let loops = outer.as_ref().and_then(|outer| outer.actual).map(|outer| outer.loops);
        let mut node = Node::new(kind, outer.into_iter().chain([inner]).collect());
        node.join_type = Some(join_type);
        node.actual = actual.map(|it| Actual { loops: loops.unwrap_or(it.loops), ..it });
        let name = match (kind, join_type) {
            ("Hash Join", _) => "Hash Cond",
            (_, "Inner") => "Join Filter",
            _ => "Filter",
        };
        node.add_text(name, self.condition(&step.conditions));
        Ok(node)
    }

    /// Describes a source with its own filters and some further ones.
    fn scan(&mut self, scan: &'q Scan<'q>, further: &[&'q Expr]) -> Result<Node> {
        let mut node = match &scan.via {
            Via::Loops(loops) => above("Result", self.loops(loops)?, None),
            Via::FullJoin(join) => self.full_join(join)?,
            _ => self.source(scan.source)?,
        };
        node.actual = self.actual(scan, Place::Scan);
        match &scan.via {
            Via::Table(table) => self.table(table, &mut node),
            Via::Lookup(lookup) => node.add_text("Lookup Key", self.text(lookup.value)),
            _ => {}
        }
        node.add_text("Filter", self.condition(&[&scan.filters, further].concat()));
        Ok(node)
    }

    fn full_join(&mut self, plan: &'q FullJoin<'q>) -> Result<Node> {
        let kind = if plan.right.equalities.probe.is_empty() { "Nested Loop" } else { "Hash Join" };
        let mut node = Node::new(kind, vec![self.loops(&plan.left)?, self.scan(&plan.right, &[])?]);
        node.join_type = Some("Full");
        node.add_text("Join Filter", plan.join.condition.as_ref().map(|it| self.text(it)));
        Ok(node)
    }

    fn source(&mut self, source: &'q Source) -> Result<Node> {
        let scan = |target| Node { target: Some(target), ..Node::new("Seq Scan", Vec::new()) };
        Ok(match source {
            Source::Table { table, columns, names, alias, .. } => {
                let target = Target::table(&table.name, alias.as_deref());
                self.name_columns(target.visible_name(), columns, names.iter().map(String::as_str));
                scan(target)
            }
            Source::System { table, columns } => {
                let names = table.columns.iter().map(|column| column.name.as_str());
                self.name_columns(table.name, columns, names);
                scan(Target::table(table.name, None))
            }
            Source::Subquery { query, columns, .. } => {
                let (node, labels) = self.query(query)?;
                self.define(columns, labels);
                above("Subquery Scan", node, None)
            }
            Source::Cte { id, columns } => self.cte(source, *id, columns)?,
            Source::Function { calls, ordinality, .. } => self.functions(calls, *ordinality),
            Source::Join(_) => return Err(Error::internal("a join has no plan")),
        })
    }

    /// The first reader of a query of `with` shows its plan.
    fn cte(&mut self, reader: &'q Source, id: CteId, columns: &[Column]) -> Result<Node> {
        let survey = &self.plans.survey;
        let is_recursive = survey.recursive_references.contains(&address(reader));
        let usage = survey.ctes.get(&id);
        let cte = usage.ok_or_else(|| Error::internal("a query of WITH is not defined"))?.cte;
        let mut node =
            Node::new(if is_recursive { "WorkTable Scan" } else { "CTE Scan" }, Vec::new());
        node.target = Some(Target { field: "CTE Name", name: cte.name.clone(), alias: None });
        self.name_columns(&cte.name, columns, cte.query.outputs.iter().map(|it| it.name.as_str()));
        if self.described_ctes.insert(id) {
            let plan = match &cte.query.body {
                Body::SetOperation(union) if cte.is_recursive => {
                    Node::new("Recursive Union", self.set_operation(union)?.0.children)
                }
                _ => self.query(&cte.query)?.0,
            };
            node.children.push(Node { subplan: Some(format!("CTE {}", cte.name)), ..plan });
        }
        Ok(node)
    }

    fn functions(&mut self, calls: &'q [TableFunction], ordinality: Option<Column>) -> Node {
        let mut node = Node::new("Function Scan", Vec::new());
        let mut texts = Vec::new();
        for TableFunction { routine, arguments, columns, .. } in calls {
            let name = routine.name;
            node.target = Some(Target { field: "Function Name", name: name.into(), alias: None });
            texts.push(format!("{name}({})", self.texts(arguments).join(", ")));
            self.define(columns, (1..=columns.len()).map(|at| format!("{name}.column{at}")));
        }
        self.define(ordinality.as_slice(), ["ordinality".to_owned()]);
        node.add_list("Function Call", texts);
        node
    }

    /// Adds the way in which the shards find the rows of a table, and the figures of those reads.
    fn table(&mut self, scan: &'q TableScan<'q>, node: &mut Node) {
        let (index, positions) = index_of(&scan.access).unzip();
        let positions = positions.unwrap_or_default();
        let indexed = Vec::from_iter(positions.iter().filter_map(|at| scan.columns.get(*at)));
        node.kind = if index.is_some() { "Index Scan" } else { "Seq Scan" };
        node.index = index;
        let mut conditions = Vec::new();
        let mut lookups = 1_usize;
        for test in &scan.tests {
            if let Some(condition) = self.index_condition(test, &indexed) {
                conditions.push(condition);
                lookups = lookups.saturating_mul(alternatives(test));
            }
        }
        self.index_conditions.extend(conditions.iter().cloned());
        node.add_text("Index Cond", conjunction(conditions));
        let mut work = Vec::from_iter((!scan.tests.is_empty()).then(|| "filter".to_owned()));
        if let Some(top) = &scan.top {
            let keys = Vec::from_iter(top.order.iter().filter_map(|key| {
                Some(sort_key(self.labels.get(&key.column.id)?, key.is_descending, key.nulls_first))
            }));
            work.extend((!keys.is_empty()).then(|| format!("sort by {}", keys.join(", "))));
            work.push("limit".to_owned());
        }
        node.add_list("On Shards", work);
        match self.figures {
            Figures::Expected(shards) => {
                node.estimated_rows = scan.supply.has_one_row_at_most.then_some(1);
                let shards = shards.get(&address(&*scan.access));
                node.shards = shards.map(|it| it.each.saturating_mul(lookups).min(it.all));
            }
            Figures::Measured(counts) => {
                let (rows_read, shards) = counts.reads(&scan.access);
                node.actual.get_or_insert_default().rows_read = Some(rows_read as u64);
                node.shards = Some(shards);
            }
        }
    }

    /// Writes a test if it restricts only the columns of the index.
    fn index_condition(&mut self, test: &Test<'q>, indexed: &[&Column]) -> Option<String> {
        let (parts, separator) = match test {
            Test::Holds(_) => return None,
            Test::All(parts) => (parts, " AND "),
            Test::Any(parts) => (parts, " OR "),
            Test::Column(column, bound) => {
                let is_indexed = indexed.iter().any(|it| it.id == column.id);
                let name = self.labels.get(&column.id).filter(|_| is_indexed)?.clone();
                return Some(self.bound(&name, *bound));
            }
        };
        let texts = parts.iter().map(|part| self.index_condition(part, indexed));
        Some(format!("({})", texts.collect::<Option<Vec<_>>>()?.join(separator)))
    }

    fn bound(&mut self, column: &str, bound: Bound<'q>) -> String {
        match bound {
            Bound::Compare(operator, value) => {
                let value = self.text(value);
                let mirror =
                    mirrored(operator).map(|mirror| format!("({value} {mirror} {column})"));
                self.index_conditions.extend(mirror);
                format!("({column} {operator} {value})")
            }
            Bound::In(array) => format!("({column} = ANY ({}))", self.text(array)),
            Bound::InRows(rows, _) => {
                let number = self.number(rows);
                self.index_conditions.extend(self.reference(rows));
                format!("({column} = ANY (SubPlan {number}))")
            }
            Bound::Like(pattern) => format!("({column} ~~ {})", self.text(pattern)),
            Bound::StartsWith(prefix) => format!("starts_with({column}, {})", self.text(prefix)),
            Bound::Is(truth) => format!("({column} = {truth})"),
            Bound::Null => format!("({column} IS NULL)"),
            Bound::NotNull => format!("({column} IS NOT NULL)"),
        }
    }
}

/// Returns an upper bound on the number of values or ranges that a test looks up.
fn alternatives(test: &Test<'_>) -> usize {
    match test {
        Test::All(parts) => parts.iter().map(alternatives).fold(1, usize::saturating_mul),
        Test::Any(parts) => parts.iter().map(alternatives).fold(0, usize::saturating_add),
        Test::Column(_, Bound::In(array)) => match &array.kind {
            ExprKind::Constant(Value::Array(values)) => values.len(),
            ExprKind::Array(items) => items.len(),
            _ => usize::MAX,
        },
        Test::Column(_, Bound::InRows(..)) => usize::MAX,
        Test::Column(..) | Test::Holds(_) => 1,
    }
}

/// Returns the name of the key or index of a read, and the positions of its columns.
fn index_of(reading::Access { table, path, .. }: &reading::Access) -> Option<(String, Vec<usize>)> {
    Some(match *path {
        Path::Whole => return None,
        Path::Key | Path::KeyRange => {
            let mut positions = table.primary_key();
            positions.extend(table.position(crate::UserTable::KEY));
            (table.primary_key_name(), positions)
        }
        Path::Unique(position) => {
            let unique = table.uniques().get(position)?;
            (unique.name.clone(), table.unique_positions(unique))
        }
        Path::Index(position) => {
            let index = table.indexes.get(position)?;
            let positions = index.columns.iter().filter_map(|name| table.position(name));
            (index.name.replace(Index::IMPLIED_PREFIX, ""), positions.collect())
        }
    })
}
