//! Builds the nested `select`s of a translation.
//!
//! Every table and every computed column gets a generated name, so the engine's rules for names
//! never apply.

use std::collections::{HashMap, HashSet};

use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type};

use super::Translator;
use super::filter_order::cheapest_first;
use super::form::Form;
use crate::tree::{Column, ColumnId, Expr, ExprKind, SortKey};

/// The engine's limit on the text of a query. Checking it early bounds the work of translating.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// An expression of the engine, which needs no further parentheses as an operand.
#[derive(Clone, Debug)]
pub(super) struct Sql {
    pub(super) text: String,
    pub(super) form: Form,
}

/// The definition of a column in a select list.
pub(super) struct Item {
    pub(super) id: ColumnId,
    pub(super) sql: Sql,
}

/// A `select` whose list has not been chosen yet.
#[derive(Default)]
pub(super) struct Block {
    /// The `with` clause and a space, or nothing.
    pub(super) with: String,
    pub(super) from: Option<String>,
    pub(super) filters: Vec<String>,
    /// The clauses that follow `where`, each after a space.
    pub(super) tail: String,
    /// The columns of `from` that may still be read.
    pub(super) columns: Vec<ColumnId>,
    /// The columns by which PostgreSQL would have sorted the rows. The engine discards the order
    /// of a subquery, so it is applied only where it can be observed.
    pub(super) order: Vec<SortKey>,
}

impl Block {
    /// Returns the complete `select`. The engine requires at least one column.
    pub(super) fn select(&self, list: &[String]) -> Result<String> {
        let list = if list.is_empty() { "true as present".to_owned() } else { list.join(", ") };
        let mut text = format!("{}select {list}", self.with);
        if let Some(from) = &self.from {
            text.extend([" from ", from]);
        }
        if !self.filters.is_empty() {
            text.extend([" where ", &self.filters.join(" and ")]);
        }
        text += &self.tail;
        if text.len() > TEXT_BYTES_MAX {
            return Err(too_complex());
        }
        Ok(text)
    }
}

pub(super) fn too_complex() -> Error {
    Error::new(SqlState::STATEMENT_TOO_COMPLEX, "the query is too large to be sent to the shards")
}

pub(super) fn direction(is_descending: bool, nulls_first: bool) -> &'static str {
    match (is_descending, nulls_first) {
        (false, false) => "",
        (false, true) => " nulls first",
        (true, false) => " desc nulls last",
        (true, true) => " desc",
    }
}

/// Joins keys with commas, and omits repeated ones.
pub(super) fn distinct_list(mut keys: Vec<String>) -> String {
    let mut seen = HashSet::new();
    keys.retain(|key| seen.insert(key.clone()));
    keys.join(", ")
}

impl Translator<'_> {
    pub(super) fn name(&mut self, prefix: &str) -> String {
        self.generated += 1;
        format!("{prefix}{}", self.generated)
    }

    /// Creates a column. IDs descend from the top, so they differ from those of the statement.
    pub(super) fn column(&mut self, ty: Type) -> Column {
        self.generated += 1;
        let id = ColumnId(u32::MAX - self.generated);
        self.used.insert(id);
        Column { id, ty, modifier: Modifier::NONE }
    }

    /// Returns an expression that stands for a piece of the engine's SQL.
    pub(super) fn embed(&mut self, sql: Sql, ty: Type) -> Expr {
        let column = self.column(ty);
        self.bindings.insert(column.id, sql);
        column.into()
    }

    pub(super) fn binding(&self, id: ColumnId) -> Result<Sql> {
        self.bindings.get(&id).cloned().ok_or_else(|| Error::internal("a column is out of scope"))
    }

    /// Makes a column of a source readable, if anything reads it.
    pub(super) fn bind(&mut self, block: &mut Block, id: ColumnId, sql: Sql) {
        if self.used.contains(&id) {
            block.columns.push(id);
            self.bindings.insert(id, sql);
        }
    }

    /// Turns the block into a subquery with only these columns, and continues outside it.
    pub(super) fn enclose(&mut self, block: &mut Block, mut items: Vec<Item>) -> Result<()> {
        items.retain(|item| self.used.contains(&item.id));
        let table = self.name("t");
        let mut outer = Block { order: std::mem::take(&mut block.order), ..Block::default() };
        let mut names = HashMap::new();
        let mut list = Vec::new();
        for Item { id, sql } in items {
            let name = names.entry(sql.text).or_insert_with_key(|text| {
                let name = self.name("_c");
                list.push(format!("{text} as {name}"));
                name
            });
            self.bind(&mut outer, id, Sql { text: format!("{table}.{name}"), form: sql.form });
        }
        outer.from = Some(format!("({}) {table}", block.select(&list)?));
        *block = outer;
        Ok(())
    }

    /// Encloses the block with its own columns and further ones.
    pub(super) fn extend(&mut self, block: &mut Block, mut items: Vec<Item>) -> Result<()> {
        for &id in &block.columns {
            items.push(Item { id, sql: self.binding(id)? });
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
        let sql = self.expr(expr)?;
        let column = self.column(expr.ty);
        *expr = column.into();
        Ok(Item { id: column.id, sql })
    }

    pub(super) fn filter(&mut self, block: &mut Block, condition: Option<&Expr>) -> Result<()> {
        if let Some(condition) = condition {
            let ordered = cheapest_first(condition);
            block.filters.push(self.expr(ordered.as_ref().unwrap_or(condition))?.text);
        }
        Ok(())
    }

    /// Returns an `order by` clause after a space, or nothing if there are no keys.
    pub(super) fn order_by(&mut self, keys: &[SortKey]) -> Result<String> {
        let mut clause = String::new();
        let mut seen = HashSet::new();
        for key in keys {
            let text = self.key(&key.expr)?.text;
            if seen.insert(text.clone()) {
                let separator = if clause.is_empty() { " order by " } else { ", " };
                clause.extend([separator, &text, direction(key.is_descending, key.nulls_first)]);
            }
        }
        Ok(clause)
    }
}
