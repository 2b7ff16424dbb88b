//! Builds the nested [`Select`]s of a translation.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type};

use super::Translator;
use super::algebra::{Literal, Order, Plan, Select, Term};
use super::filter_order::cheapest_first;
use super::form::Form;
use crate::tree::{Column, ColumnId, Expr, ExprKind, SortKey};

/// The limit on the weight of a plan. Checking it early bounds the work of translating.
const WEIGHT_MAX: usize = 256 << 10;

/// An expression of the engine, and the form of its values.
#[derive(Clone, Debug)]
pub(super) struct Typed {
    pub(super) term: Term,
    pub(super) form: Form,
}

/// The definition of a column in a select list.
pub(super) struct Item {
    pub(super) id: ColumnId,
    pub(super) value: Typed,
}

/// A [`Select`] whose items have not been chosen yet.
#[derive(Default)]
pub(super) struct Block {
    pub(super) clauses: Select,
    /// The columns of the input that may still be read.
    pub(super) columns: Vec<ColumnId>,
    /// The columns by which PostgreSQL would have sorted the rows. The engine discards the order
    /// of a subquery, so it is applied only where it can be observed.
    pub(super) order: Vec<SortKey>,
}

impl Typed {
    /// Turns a negative zero into zero, for the operations that compare the bits of floats.
    pub(super) fn with_one_zero(self) -> Term {
        match self.form {
            Form::Float => self.term.infix("+", Term::Literal(Literal::Float(0))),
            _ => self.term,
        }
    }
}

impl Block {
    /// Starts with the rows of a relation that has this name.
    pub(super) fn over(name: &str, rows: Plan) -> Self {
        let from = Plan::Named(name.to_owned(), Arc::new(rows));
        Self { clauses: Select { from, ..Select::default() }, ..Self::default() }
    }

    /// Returns the complete plan. The engine requires at least one column.
    pub(super) fn select(&self, mut items: Vec<(Term, Option<String>)>) -> Result<Plan> {
        if items.is_empty() {
            items.push((Term::TRUE, Some("present".to_owned())));
        }
        let plan = Plan::from(Select { items, ..self.clauses.clone() });
        if plan.weight() > WEIGHT_MAX { Err(too_complex()) } else { Ok(plan) }
    }
}

pub(super) fn too_complex() -> Error {
    Error::new(SqlState::STATEMENT_TOO_COMPLEX, "the query is too large to be sent to the shards")
}

pub(super) fn without_repeats(mut keys: Vec<Term>) -> Vec<Term> {
    let mut seen = HashSet::new();
    keys.retain(|key| seen.insert(key.clone()));
    keys
}

impl Translator<'_> {
    pub(super) fn name(&mut self, prefix: &str) -> String {
        self.generated += 1;
        format!("{prefix}{}", self.generated)
    }

    /// Gives an output a new name.
    pub(super) fn output(&mut self, term: Term) -> (Term, Option<String>) {
        (term, Some(self.name("_c")))
    }

    /// Creates a column. IDs descend from the top, so they differ from those of the statement.
    pub(super) fn column(&mut self, ty: Type) -> Column {
        self.generated += 1;
        let id = ColumnId(u32::MAX - self.generated);
        self.used.insert(id);
        Column { id, ty, modifier: Modifier::NONE }
    }

    /// Returns an expression that stands for one of the engine.
    pub(super) fn embed(&mut self, value: Typed, ty: Type) -> Expr {
        let column = self.column(ty);
        self.bindings.insert(column.id, value);
        column.into()
    }

    pub(super) fn binding(&self, id: ColumnId) -> Result<Typed> {
        self.bindings.get(&id).cloned().ok_or_else(|| Error::internal("a column is out of scope"))
    }

    /// Makes a column of a source readable, if anything reads it.
    pub(super) fn bind(&mut self, block: &mut Block, id: ColumnId, value: Typed) {
        if self.used.contains(&id) {
            block.columns.push(id);
            self.bindings.insert(id, value);
        }
    }

    /// Turns the block into a subquery with only these columns, and continues outside it.
    pub(super) fn enclose(&mut self, block: &mut Block, mut items: Vec<Item>) -> Result<()> {
        items.retain(|item| self.used.contains(&item.id));
        let table = self.name("t");
        let mut outer = Block { order: std::mem::take(&mut block.order), ..Block::default() };
        let mut names = HashMap::new();
        let mut list = Vec::new();
        for Item { id, value: Typed { term, form } } in items {
            let name = names.entry(term).or_insert_with_key(|term| {
                let name = self.name("_c");
                list.push((term.clone(), Some(name.clone())));
                name
            });
            let term = Term::Column(table.clone(), name.clone());
            self.bind(&mut outer, id, Typed { term, form });
        }
        outer.clauses.from = Plan::Named(table, Arc::new(block.select(list)?));
        *block = outer;
        Ok(())
    }

    /// Encloses the block with its own columns and further ones.
    pub(super) fn extend(&mut self, block: &mut Block, mut items: Vec<Item>) -> Result<()> {
        for &id in &block.columns {
            items.push(Item { id, value: self.binding(id)? });
        }
        self.enclose(block, items)
    }

    /// Replaces expressions with columns of the block, so that each is evaluated once for a row.
    pub(super) fn compute(&mut self, block: &mut Block, exprs: Vec<&mut Expr>) -> Result<()> {
        let mut items = Vec::new();
        for expr in exprs {
            if !matches!(expr.kind, ExprKind::Column(id) if block.columns.contains(&id)) {
                items.push(self.item(expr)?);
            }
        }
        if items.is_empty() { Ok(()) } else { self.extend(block, items) }
    }

    /// Replaces an expression with a new column, and returns the column's definition.
    pub(super) fn item(&mut self, expr: &mut Expr) -> Result<Item> {
        let value = self.expr(expr)?;
        let column = self.column(expr.ty);
        *expr = column.into();
        Ok(Item { id: column.id, value })
    }

    pub(super) fn filter(&mut self, block: &mut Block, condition: Option<&Expr>) -> Result<()> {
        if let Some(condition) = condition {
            let ordered = cheapest_first(condition);
            block.clauses.filters.push(self.expr(ordered.as_ref().unwrap_or(condition))?.term);
        }
        Ok(())
    }

    /// Translates sort keys. Zeros are equal wherever a further key decides, or ties have a meaning.
    pub(super) fn order_by(&mut self, keys: &[SortKey], has_peers: bool) -> Result<Vec<Order>> {
        let mut order = Vec::new();
        let mut seen = HashSet::new();
        for (count, &SortKey { ref expr, is_descending, nulls_first }) in (1..).zip(keys) {
            let key = self.key(expr)?;
            if seen.insert(key.term.clone()) {
                let key =
                    if has_peers || count < keys.len() { key.with_one_zero() } else { key.term };
                order.push(Order { key, is_descending, nulls_first });
            }
        }
        Ok(order)
    }
}
