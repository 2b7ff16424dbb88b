//! Statements that are compiled for the definition of their table, and their cache.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use breccia_node::Node;
use breccia_types::redis::Database;
use breccia_types::table::live_name;
use breccia_types::{Table, TableKind};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use parking_lot::RwLock;

use super::datum::{Datum, array};
use super::selection::{Input, Match};
use super::syntax::Select;
use super::typed::TypedInputs;
use crate::limits::{SHORT_BYTES_MAX, SHORT_CACHE_BYTES, SHORT_COLUMNS_MAX, SHORT_TEXT_BYTES_MAX};
use crate::relation::{Relation, Source};
use crate::typed::{Schemas, TypedRelations, schemas_of};
use crate::view::View;

/// An upper estimate of the memory for one byte of a statement's text.
const BYTES_PER_TEXT_BYTE: usize = 32;
/// An upper estimate of the memory for one column of a statement's table.
const BYTES_PER_COLUMN: usize = 512;

/// A statement whose names have been resolved. It depends on no parameter and no user.
#[derive(Debug)]
pub(super) struct Statement {
    pub(super) table: Arc<Table>,
    pub(super) typed: Option<TypedInputs>,
    /// The statement, with `*` expanded.
    pub(super) select: Select,
    /// The source of each of the statement's columns.
    pub(super) inputs: Vec<Input>,
    /// The number of parameters.
    pub(super) parameters: usize,
    schema: SchemaRef,
}

/// The recent statements of a node, by their text.
#[derive(Debug, Default)]
pub(super) struct Statements(RwLock<Cached>);

#[derive(Debug, Default)]
struct Cached {
    by_text: HashMap<String, Arc<Statement>>,
    bytes: usize,
}

impl Statements {
    /// Returns the statement for the table that the node knows now, if the caller may see that.
    pub(super) fn get(&self, node: &Node, sql: &str) -> Option<Arc<Statement>> {
        if sql.len() > SHORT_TEXT_BYTES_MAX {
            return None;
        }
        let known = self.0.read().by_text.get(sql).cloned();
        // The node loads all tables again whenever the cluster state changes.
        if let Some(known) = known
            && Arc::ptr_eq(&known.table, &node.catalog().settled_table(&known.table.name)?)
        {
            return Some(known);
        }
        let select = Select::parse(sql)?;
        let table = node.catalog().settled_table(&select.table)?;
        let schemas = schemas_of(node, std::slice::from_ref(&table));
        let statement = Arc::new(Statement::compile(sql, select, table, schemas)?);
        self.insert(sql, Arc::clone(&statement));
        Some(statement)
    }

    /// Empties a full cache. Compiling is so cheap that tracking each use would not pay off.
    fn insert(&self, sql: &str, statement: Arc<Statement>) {
        let columns = statement.table.options.columns.len();
        let bytes = sql.len() * BYTES_PER_TEXT_BYTE + columns * BYTES_PER_COLUMN;
        let mut cached = self.0.write();
        let is_full = cached.bytes + bytes > SHORT_CACHE_BYTES;
        let _evicted = is_full.then(|| std::mem::take(&mut *cached));
        cached.bytes += bytes;
        cached.by_text.insert(sql.to_owned(), statement);
        // Other queries need not wait while the evicted statements are freed.
        drop(cached);
    }
}

impl Statement {
    fn compile(sql: &str, mut select: Select, table: Arc<Table>, schemas: Schemas) -> Option<Self> {
        if !has_plain_rows(&table) {
            return None;
        }
        let typed = schemas.get(&table.id).cloned();
        let relation = Relation::seen(Arc::clone(&table), View::Present);
        let sources = TypedRelations::new(schemas, sql).apply(relation).into_sources();
        if select.items.is_empty() && sources.len() <= SHORT_COLUMNS_MAX {
            sources.iter().for_each(|source| select.add_item(source.name()));
        }
        let named = |name: &String| sources.iter().find(|source| source.name() == name);
        let used: Vec<&Source> = select.columns.iter().map(named).collect::<Option<_>>()?;
        let mut fields = Vec::new();
        for item in &select.items {
            let source = *used.get(item.column)?;
            // Such an alias would hide another column from some clauses.
            if named(&item.name).is_some_and(|other| other != source) {
                return None;
            }
            fields.push(source.field().with_name(item.name.clone()));
        }
        let parameters = BTreeSet::from_iter(&select.placeholders).len();
        let is_plain = !fields.is_empty()
            && select.placeholders.iter().all(|index| *index < parameters)
            && are_distinct(select.items.iter().map(|item| &item.name))
            && are_distinct(select.items.iter().map(|item| item.column))
            && are_distinct(select.order.iter().map(|key| key.column));
        let typed = typed.map(|schema| TypedInputs::new(schema, &used));
        let inputs = used.into_iter().map(Input::of).collect::<Option<_>>()?;
        let schema = Arc::new(Schema::new(fields));
        is_plain.then_some(Self { table, typed, select, inputs, parameters, schema })
    }

    /// Whether the statement was compiled for the schema that the node knows now.
    pub(super) fn has_current_schema(&self, node: &Node) -> bool {
        node.catalog().schema_of(self.table.id).as_ref()
            == self.typed.as_ref().map(|typed| &typed.schema)
    }

    /// Builds the result, unless its column names would make it too large as JSON.
    pub(super) fn batch(&self, rows: &[Match]) -> Option<RecordBatch> {
        let name_bytes: usize = self.select.items.iter().map(|item| item.name.len()).sum();
        if rows.len() * name_bytes > SHORT_BYTES_MAX {
            return None;
        }
        let arrays = self.select.items.iter().map(|item| {
            let values = rows.iter().map(|row| row.values.get(item.column).unwrap_or(&Datum::Null));
            Some(array(self.inputs.get(item.column)?.column_type(), values))
        });
        RecordBatch::try_new(Arc::clone(&self.schema), arrays.collect::<Option<_>>()?).ok()
    }
}

/// Whether queries see the keys and values of a live table exactly as they are stored.
fn has_plain_rows(table: &Table) -> bool {
    matches!(table.options.kind, TableKind::Plain | TableKind::Versioned)
        && !table.options.partition.has_components()
        && Database::of_table(table.id).is_none()
        && live_name(&table.name).is_none()
}

fn are_distinct<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.all(|item| seen.insert(item))
}

#[cfg(test)]
mod tests {
    use breccia_node::NodeConfig;
    use breccia_types::TableOptions;

    use super::*;

    #[tokio::test]
    async fn the_cache_stays_within_its_limit() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        node.create_table("t", TableOptions::default()).await.expect("creates");
        let statements = Statements::default();
        for key in 0..100 {
            let sql = format!("select * from t where _key = '{key:04000}'");
            statements.get(&node, &sql).expect("compiles");
            let cached = statements.0.read();
            assert!(cached.by_text.contains_key(&sql));
            assert!(cached.by_text.len() * sql.len() * BYTES_PER_TEXT_BYTE <= SHORT_CACHE_BYTES);
        }
    }
}
