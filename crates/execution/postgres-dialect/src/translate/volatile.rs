//! Makes a volatile call depend on the rows for which PostgreSQL would repeat it.
//!
//! The engine runs a correlated subquery once for each distinct value of the outer columns that it
//! reads, and tests a condition where its columns first meet. Each volatile call in such a place
//! therefore also reads the *identity* of the row: columns whose values no other row has.

use breccia_postgres_values::{Modifier, Result, Type, meter};

use super::expression::routine;
use super::fold::detach;
use crate::UserTable;
use crate::tree::{
    Body, Column, ColumnId, Cte, Expr, ExprKind, Frame, FrameBound, FrameUnit, Grouping,
    GroupingCall, Join, JoinKind, Part, Query, Select, Source, TableView, Varying, WindowCall,
};

/// The column to which a call binds the identity. New columns have the IDs above it.
const UNREAD: ColumnId = ColumnId(1 << 31);

/// Holds the last ID that was assigned.
struct Rewriter(ColumnId);

/// Ties the calls in a subquery or a lateral source to an outer row.
struct Rerun {
    varying: Varying,
    identity: Vec<Column>,
}

pub(super) fn tie_calls_to_rows(query: &mut Query) -> Result<()> {
    if !query.is_volatile() {
        return Ok(());
    }
    let mut rewriter = Rewriter(UNREAD);
    query.visit(&mut |part| {
        match part {
            Part::Select(select) => rewriter.select(select)?,
            Part::Source(Source::Join(join)) => rewriter.join(join)?,
            _ => {}
        }
        Ok(true)
    })
}

impl Rewriter {
    fn select(&mut self, select: &mut Select) -> Result<()> {
        let Some(mut from) = select.from.take() else { return Ok(()) };
        let inputs = Varying::new(&from.columns());
        let mut own = conjuncts(select.filter.as_mut());
        own.retain(|it| {
            is_correlated(it, &inputs) || (matches!(from, Source::Join(_)) && may_be_hashed(it))
        });
        // The engine rejects an aggregate that reads only outer columns.
        for call in select.grouping.iter_mut().flat_map(|grouping| &mut grouping.aggregates) {
            let keys = call.order_by.iter_mut().map(|key| &mut key.expr);
            let operands = call.arguments.iter_mut().chain(&mut call.filter).chain(keys);
            own.extend(operands.filter(|it| is_correlated(it, &inputs)));
        }
        tie_own_calls(own, &mut || self.identity(&mut from))?;
        let groups = Varying::new(&select.columns());
        let group = select.grouping.as_mut().map(|grouping| self.group_identity(grouping));
        let mut roots = Vec::new();
        select.roots_mut(&mut roots);
        for root in roots {
            tie_subqueries(root, &inputs, &mut || self.identity(&mut from))?;
            if let Some(group) = &group {
                tie_subqueries(root, &groups, &mut || Ok(group.clone()))?;
            }
        }
        select.from = Some(from);
        Ok(())
    }

    fn join(&mut self, Join { kind, left, right, condition }: &mut Join) -> Result<()> {
        let mut varying = Varying::new(&left.columns());
        let is_lateral =
            right.contains(&Expr::is_volatile_call) && right.contains(&|it| varying.includes(it));
        varying.add(&right.columns());
        if is_lateral {
            let mut rerun = Rerun { varying: varying.clone(), identity: self.identity(left)? };
            right.visit(&mut |part| rerun.visit(part))?;
        }
        let mut own = conjuncts(condition.as_mut());
        own.retain(|it| {
            let decides_padding = *kind != JoinKind::Inner && !it.reads_columns();
            decides_padding || is_correlated(it, &varying) || may_be_hashed(it)
        });
        tie_own_calls(own, &mut || Ok([self.identity(left)?, self.identity(right)?].concat()))?;
        let Some(condition) = condition else { return Ok(()) };
        for side in [left, right] {
            let columns = Varying::new(&side.columns());
            tie_subqueries(condition, &columns, &mut || self.identity(side))?;
        }
        Ok(())
    }

    /// Returns the identity of a source's rows, and adds one if there is none yet.
    fn identity(&mut self, source: &mut Source) -> Result<Vec<Column>> {
        let known = match source {
            Source::Join(join) => {
                let left = self.identity(&mut join.left)?;
                return Ok([left, self.identity(&mut join.right)?].concat());
            }
            Source::Table { table, view: TableView::Current, columns, .. } => {
                table.position(UserTable::KEY).and_then(|at| columns.get(at)).copied()
            }
            Source::Function { ordinality, .. } => {
                Some(*ordinality.get_or_insert_with(|| self.column(Type::INT8)))
            }
            Source::Subquery { columns, .. } => columns.last().copied().filter(|it| it.id > UNREAD),
            _ => None,
        };
        Ok(vec![known.map_or_else(|| self.number_rows(source), Ok)?])
    }

    /// Encloses a source in a subquery with one more column, which is returned.
    fn number_rows(&mut self, source: &mut Source) -> Result<Column> {
        let mut columns = source.columns();
        let mut targets = Vec::new();
        if let Source::Table { columns, .. }
        | Source::System { columns, .. }
        | Source::Subquery { columns, .. }
        | Source::Cte { columns, .. } = source
        {
            for column in columns {
                column.id = self.column(column.ty).id;
                targets.push(Expr::from(*column));
            }
        }
        let is_lateral = match source {
            Source::Subquery { is_lateral, .. } => std::mem::take(is_lateral),
            _ => false,
        };
        let call = WindowCall {
            column: self.column(Type::INT8),
            routine: routine("row_number", |_| true)?,
            arguments: Vec::new(),
            filter: None,
            partition_by: Vec::new(),
            order_by: Vec::new(),
            frame: Frame {
                unit: FrameUnit::Range,
                start: FrameBound::UnboundedPreceding,
                end: FrameBound::CurrentRow,
            },
        };
        targets.push(call.column.into());
        let from = Some(source.clone());
        let select = Select { from, windows: vec![call], targets, ..Select::default() };
        let query = Box::new(Query::unnamed(Vec::new(), Body::Select(Box::new(select))));
        let number = self.column(Type::INT8);
        columns.push(number);
        *source = Source::Subquery { query, columns, is_lateral };
        Ok(number)
    }

    /// The translation omits the call of `grouping` that this may add, unless it is read.
    fn group_identity(&mut self, grouping: &mut Grouping) -> Vec<Column> {
        let mut identity = Vec::from_iter(grouping.keys.iter().map(|key| key.column));
        if grouping.sets.len() > 1 && !identity.is_empty() {
            let column = self.column(Type::INT4);
            let keys = (0..identity.len()).collect();
            grouping.grouping_calls.push(GroupingCall { column, keys });
            identity.push(column);
        }
        identity
    }

    fn column(&mut self, ty: Type) -> Column {
        self.0 = ColumnId(self.0.0 + 1);
        Column { id: self.0, ty, modifier: Modifier::NONE }
    }
}

impl Rerun {
    fn visit(&mut self, part: Part<'_>) -> Result<bool> {
        match part {
            Part::Select(select) => self.varying.add(&select.columns()),
            Part::With(Cte { query, .. }) | Part::Subquery(query) => {
                return Ok(self.varying.affects(query));
            }
            Part::Source(source) if matches!(source, Source::Function { .. }) => {
                return Ok(source.contains(&|expr| self.varying.includes(expr)));
            }
            Part::Expr(expr) if expr.is_volatile_call() => {
                return tie(expr, &self.identity).map(|()| false);
            }
            Part::Source(_) | Part::Expr(_) => {}
        }
        Ok(true)
    }
}

/// Computes an identity on demand, because numbering rows keeps conditions from reaching a table.
type Identify<'a> = &'a mut dyn FnMut() -> Result<Vec<Column>>;

/// Ties the calls in the subqueries that read any of the columns.
fn tie_subqueries(expr: &mut Expr, columns: &Varying, identify: Identify<'_>) -> Result<()> {
    expr.visit(&mut |part| {
        let Part::Subquery(query) = part else { return Ok(true) };
        if query.is_volatile() && columns.affects(query) {
            let mut rerun = Rerun { varying: columns.clone(), identity: identify()? };
            query.visit(&mut |part| rerun.visit(part))?;
        }
        Ok(false)
    })
}

/// Ties the calls outside subqueries.
fn tie_own_calls(exprs: Vec<&mut Expr>, identify: Identify<'_>) -> Result<()> {
    exprs.into_iter().try_for_each(|expr| {
        expr.visit(&mut |part| match part {
            Part::Expr(expr) if expr.is_volatile_call() => tie(expr, &identify()?).map(|()| false),
            part => Ok(matches!(part, Part::Expr(_))),
        })
    })
}

fn tie(call: &mut Expr, identity: &[Column]) -> Result<()> {
    meter::retain(identity.len() * size_of::<Expr>())?;
    let names = vec![String::new(); identity.len()];
    let fields = identity.iter().copied().map(Expr::from).collect();
    let value = Box::new(Expr::new(ExprKind::Row { names, fields }, Type::RECORD));
    let body = Box::new(detach(call));
    call.kind = ExprKind::Let { column: UNREAD, value, body };
    Ok(())
}

fn conjuncts(condition: Option<&mut Expr>) -> Vec<&mut Expr> {
    match condition {
        Some(Expr { kind: ExprKind::And(parts), .. }) => {
            parts.iter_mut().flat_map(|part| conjuncts(Some(part))).collect()
        }
        other => Vec::from_iter(other),
    }
}

fn is_correlated(expr: &Expr, own: &Varying) -> bool {
    expr.contains(&|part| matches!(part.kind, ExprKind::Column(_)) && !own.includes(part))
}

/// Whether a join might compute each side of a condition once, instead of for each pair of rows.
fn may_be_hashed(condition: &Expr) -> bool {
    matches!(&condition.kind, ExprKind::Call { routine, arguments }
        if routine.name == "=" && arguments.iter().all(Expr::reads_columns))
}
