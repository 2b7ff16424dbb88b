//! Translates the sources of rows: tables, joins, set-returning functions and constant rows.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, Type, Value};

use super::algebra::{self, Literal, Operator, Plan, Scan, Term, View};
use super::block::{Block, Item, Typed};
use super::fold::constant;
use super::form::{Form, padding};
use super::literal::literal;
use super::program::{Generator, Operation};
use super::query::{Rows, required_constant};
use super::{DOCUMENT, Translator, VALUE};
use crate::tree::{
    Column, Expr, ExprKind, Join, JoinKind, Output, SetCall, SortKey, Source, TableFunction,
    TableView,
};
use crate::{SystemTable, UserTable};

/// The nominal type of a row that travels as an array of values with different types.
pub(super) const PACKED: Type = Type::UNKNOWN.array();

impl Translator<'_> {
    pub(super) fn source(&mut self, source: &Source) -> Result<Block> {
        match source {
            Source::Table { table, view, columns, names, alias } => {
                self.table(table, view, columns, names, alias.as_deref())
            }
            Source::System { table, columns } => self.system_table(table, columns),
            Source::Subquery { query, columns, .. } => {
                let rows = self.rows(query)?;
                self.derived(rows, columns)
            }
            Source::Cte { id, columns } => self.read_cte(*id, columns),
            Source::Function { calls, ordinality, .. } => {
                let mut block = Block::default();
                self.expand(&mut block, calls, *ordinality, false)?;
                Ok(block)
            }
            Source::Join(join) => self.join(join),
        }
    }

    fn table(
        &mut self,
        table: &UserTable,
        view: &TableView,
        columns: &[Column],
        names: &[String],
        own_alias: Option<&str>,
    ) -> Result<Block> {
        let needs_value = |column: &Column| column.ty == Type::JSONB && table.schema.is_none();
        let mut read = Vec::from_iter(columns.iter().zip(names));
        read.retain(|(column, _)| self.used.contains(&column.id));
        let scan = Scan {
            table: table.name.clone(),
            view: view_of(view)?,
            columns: read.iter().map(|&(_, name)| name.clone()).collect(),
            alias: own_alias.map(str::to_owned),
        };
        let alias = self.name("t");
        let mut block = Block::over(&alias, Plan::Scan(Arc::new(scan)));
        for (column, name) in read {
            let mut term = Term::Column(alias.clone(), name.clone());
            if needs_value(column) {
                let row = Term::Column(alias.clone(), VALUE.to_owned());
                let name = Term::Literal(Literal::Text(name.as_str().into()));
                term = Term::function(DOCUMENT, [term, row, name]);
            }
            let value = if *view == TableView::States && column.ty == Type::BYTEA {
                Typed { term, form: Form::Encoded }
            } else {
                self.stored(term, *column)?
            };
            self.bind(&mut block, column.id, value);
        }
        if columns.iter().any(|it| needs_value(it) && self.used.contains(&it.id)) {
            // Otherwise, the shards would send whole values to a join or a window.
            self.extend(&mut block, Vec::new())?;
        }
        Ok(block)
    }

    /// Returns the values of a table's column, which the engine reads with `term`.
    fn stored(&mut self, term: Term, column: Column) -> Result<Typed> {
        let stored = Typed { term, form: Form::stored(column) };
        if column.ty == Type::FLOAT4 {
            let form = Form::Float;
            return Ok(Typed { term: self.convert(stored, column.ty, form)?, form });
        }
        let Some(modifier) = padding(column) else { return Ok(stored) };
        let operand = Box::new(self.embed(stored.clone(), column.ty));
        let mut cast = Expr::new(ExprKind::Cast(operand), column.ty);
        cast.modifier = modifier;
        let padded = self.expr(&cast)?;
        self.unpadded.insert(padded.term.clone(), stored);
        Ok(padded)
    }

    fn join(&mut self, join: &Join) -> Result<Block> {
        let mut left = self.operand(&join.left)?;
        left.order.clear();
        let condition =
            join.condition.as_ref().filter(|it| constant(it) != Some(&Value::Bool(true)));
        if let Source::Function { calls, ordinality, is_lateral: true } = &join.right
            && (join.kind == JoinKind::Inner || condition.is_none())
        {
            self.expand(&mut left, calls, *ordinality, join.kind == JoinKind::Left)?;
            self.filter(&mut left, condition)?;
            return Ok(left);
        }
        let outer = columns_read(&join.right, &left);
        let is_lateral = !outer.is_empty();
        let right = self.right_operand(&join.right, outer)?;
        left.clauses.from = Plan::Join(Arc::new(algebra::Join {
            kind: join.kind,
            left: left.clauses.from,
            right: right.clauses.from,
            is_lateral,
            condition: condition.map(|it| self.expr(it)).transpose()?.map(|it| it.term),
        }));
        left.columns.extend(right.columns);
        Ok(left)
    }

    /// Translates a side of a join, which cannot have a `where` of its own.
    fn operand(&mut self, source: &Source) -> Result<Block> {
        let mut block = self.source(source)?;
        if !block.clauses.filters.is_empty() {
            self.extend(&mut block, Vec::new())?;
        }
        Ok(block)
    }

    /// Translates the right side of a join, which reads the columns `outer` of the left side.
    fn right_operand(&mut self, source: &Source, mut outer: Vec<Expr>) -> Result<Block> {
        let mut block = self.operand(source)?;
        let mut has_subquery = false;
        source.walk(&mut |expr| has_subquery |= matches!(expr.kind, ExprKind::Subquery(_)));
        if has_subquery {
            // The engine overlooks a lateral reference that occurs only in a nested subquery.
            self.compute(&mut block, outer.iter_mut().collect())?;
        }
        if matches!(source, Source::Join(_)) {
            self.extend(&mut block, Vec::new())?;
        }
        Ok(block)
    }

    /// Expands the set-returning calls of a select list, and returns the order of their items.
    pub(super) fn set_calls(
        &mut self,
        block: &mut Block,
        calls: &[SetCall],
    ) -> Result<Option<SortKey>> {
        if calls.is_empty() {
            return Ok(None);
        }
        let functions = calls.iter().cloned().map(|SetCall { column, routine, arguments }| {
            TableFunction { routine, arguments, ty: column.ty, columns: vec![column] }
        });
        let ordinal = self.column(Type::INT8);
        self.expand(block, &Vec::from_iter(functions), Some(ordinal), false)?;
        Ok(Some(SortKey { expr: ordinal.into(), is_descending: false, nulls_first: false }))
    }

    /// Repeats each row for the items of the calls. With `keeps_empty`, a row without items stays.
    fn expand(
        &mut self,
        block: &mut Block,
        calls: &[TableFunction],
        ordinality: Option<Column>,
        keeps_empty: bool,
    ) -> Result<()> {
        let generators = calls.iter().map(Generator::of).collect();
        let mut arguments =
            Vec::from_iter(calls.iter().flat_map(|call| call.arguments.iter().cloned()));
        self.compute(block, arguments.iter_mut().filter(|it| it.has_subquery()).collect())?;
        let list =
            self.program(Operation::Generate { generators, keeps_empty }, arguments, Form::List)?;
        let columns = calls.iter().flat_map(|call| call.columns.iter().copied()).chain(ordinality);
        self.unnest(block, list, &Vec::from_iter(columns))
    }

    fn unnest(&mut self, block: &mut Block, list: Typed, columns: &[Column]) -> Result<()> {
        let row = self.column(PACKED);
        let value = Typed { term: list.term.apply(Operator::Unnest), form: Form::Encoded };
        self.extend(block, vec![Item { id: row.id, value }])?;
        block.columns.retain(|id| *id != row.id);
        let mut items = Vec::new();
        for (position, column) in (1..).zip(columns) {
            if self.used.contains(&column.id) {
                let index = Box::new(Expr::constant(Value::Int(position), Type::INT4));
                let field = ExprKind::Subscript { array: Box::new(row.into()), index };
                items.push(Item { id: column.id, value: self.expr(&Expr::new(field, column.ty))? });
            }
        }
        self.extend(block, items)
    }

    fn system_table(&mut self, table: &SystemTable, columns: &[Column]) -> Result<Block> {
        let is_used = |column: &Column| self.used.contains(&column.id);
        let mut rows = Vec::new();
        for row in self.scope.rows(table)?.iter() {
            let used = row.iter().zip(columns).filter(|(_, column)| is_used(column));
            rows.push(Value::Array(used.map(|(value, _)| value.clone()).collect()));
        }
        let columns: Vec<Column> = columns.iter().copied().filter(is_used).collect();
        self.constant_rows(rows, &columns)
    }

    pub(super) fn values(&mut self, rows: &[Vec<Expr>], outputs: &[Output]) -> Result<Rows> {
        let pack = |row: &Vec<Expr>| {
            row.iter().map(|it| constant(it).cloned()).collect::<Option<_>>().map(Value::Array)
        };
        let Some(packed) = rows.iter().map(pack).collect() else {
            let terms =
                rows.iter().map(|row| Rows { block: Block::default(), targets: row.clone() });
            return self.union_all(&Vec::from_iter(terms));
        };
        let columns: Vec<Column> = outputs.iter().map(|output| self.column(output.ty)).collect();
        let block = self.constant_rows(packed, &columns)?;
        Ok(Rows { block, targets: columns.into_iter().map(Expr::from).collect() })
    }

    fn constant_rows(&mut self, rows: Vec<Value>, columns: &[Column]) -> Result<Block> {
        let list = self.program(Operation::Rows(rows), Vec::new(), Form::List)?;
        let mut block = Block::default();
        self.unnest(&mut block, list, columns)?;
        Ok(block)
    }
}

fn view_of(view: &TableView) -> Result<View> {
    Ok(match view {
        TableView::Current | TableView::Previous => View::Current,
        TableView::Versions => View::Versions,
        TableView::States => View::States,
        TableView::Members => View::Members,
        TableView::AsOf(time) => {
            match literal(required_constant(time, "as_of")?, Form::Timestamp) {
                Some(Literal::Timestamp(micros)) => View::AsOf(micros),
                _ => {
                    return Err(Error::invalid_parameter(
                        "as_of needs a time in the years 1 to 9999",
                    ));
                }
            }
        }
    })
}

/// Returns the columns of a block that a source reads.
fn columns_read(source: &Source, block: &Block) -> Vec<Expr> {
    let mut found = Vec::new();
    source.walk(&mut |expr| {
        if matches!(expr.kind, ExprKind::Column(id) if block.columns.contains(&id)) {
            found.push(expr.clone());
        }
    });
    found
}
