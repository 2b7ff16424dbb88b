//! The indexes of user tables.

use std::borrow::Cow;
use std::sync::Arc;

use breccia_postgres_values::quote_identifier;
use breccia_schema::{ColumnId, IndexForm, KeySource, SqlIndex, Unique};

use super::{TableColumn, UserTable, oids};

/// The primary key or a secondary index of a user table, with a name that is unique in its schema.
#[derive(Debug)]
pub struct IndexRelation {
    pub(super) oid: u32,
    pub(super) name: String,
    pub(crate) table: Arc<UserTable>,
    pub(crate) kind: IndexKind,
    /// The keys, and then the included columns.
    pub(super) columns: Vec<TableColumn>,
    /// The attribute numbers that `columns` have in the table, or zero for an expression.
    pub(super) numbers: Vec<i32>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum IndexKind {
    Primary,
    Unique(Unique),
    /// An index in the table's schema that is not unique.
    Declared(SqlIndex),
    /// An index of the shards.
    Plain,
}

impl IndexRelation {
    /// Returns a table's indexes with their preferred names, which may be taken.
    pub(super) fn all_of(table: &Arc<UserTable>) -> Vec<Self> {
        let mut all = Vec::new();
        let key = table.primary_key();
        if !key.is_empty() {
            let oid = oids::primary_index(table.id);
            let mut index = Self::new(table, oid, table.primary_key_name(), IndexKind::Primary);
            all.extend(key.iter().try_for_each(|at| index.add_column(*at)).map(|()| index));
        }
        let uniques = table.uniques().iter().map(|it| (&it.name, IndexKind::Unique(it.clone())));
        let others =
            table.sql_indexes().iter().map(|it| (&it.name, IndexKind::Declared(it.clone())));
        for (ordinal, (name, kind)) in uniques.chain(others).enumerate() {
            let mut index = Self::new(table, table.unique_oid(ordinal), name.clone(), kind);
            all.extend(index.add_form().map(|()| index));
        }
        for stored in table.declared_indexes() {
            let name = if stored.name == stored.columns.join(",") {
                format!("{}_{}_idx", table.bare_name(), stored.columns.join("_"))
            } else {
                stored.name.clone()
            };
            let mut index = Self::new(table, oids::index(stored.id), name, IndexKind::Plain);
            let add = |name: &String| index.add_column(table.position(name)?);
            all.extend(stored.columns.iter().try_for_each(add).map(|()| index));
        }
        all
    }

    fn new(table: &Arc<UserTable>, oid: u32, name: String, kind: IndexKind) -> Self {
        Self { oid, name, table: Arc::clone(table), kind, columns: Vec::new(), numbers: Vec::new() }
    }

    fn add_form(&mut self) -> Option<()> {
        let form = self.form()?.into_owned();
        for key in &form.keys {
            match &key.source {
                KeySource::Column(id) => self.add_column_with_id(*id)?,
                KeySource::Expression(formula) => {
                    let function = formula.sql.split('(').next().filter(|name| !name.is_empty());
                    self.columns.push(TableColumn::new(function.unwrap_or("expr"), formula.ty));
                    self.numbers.push(0);
                }
            }
        }
        form.included.iter().try_for_each(|id| self.add_column_with_id(*id))
    }

    fn add_column_with_id(&mut self, id: ColumnId) -> Option<()> {
        self.add_column(self.table.schema.as_ref()?.position_of(id)?)
    }

    fn add_column(&mut self, position: usize) -> Option<()> {
        let column = self.table.columns.get(position).filter(|column| !column.is_hidden)?;
        self.columns.push(TableColumn { is_nullable: true, ..column.clone() });
        self.numbers.push(i32::try_from(position + 1).ok()?);
        Some(())
    }

    /// Returns the definition of an index that the table's schema has, other than the primary key.
    pub(super) fn form(&self) -> Option<Cow<'_, IndexForm>> {
        match &self.kind {
            IndexKind::Unique(unique) => Some(Cow::Owned(unique.to_form())),
            IndexKind::Declared(index) => Some(Cow::Borrowed(&index.form)),
            IndexKind::Primary | IndexKind::Plain => None,
        }
    }

    pub(super) const fn is_unique(&self) -> bool {
        matches!(self.kind, IndexKind::Primary | IndexKind::Unique(_))
    }

    /// Returns the name under which the table's schema has this index, if it does.
    pub(crate) fn name_in_schema(&self) -> Option<&str> {
        match &self.kind {
            IndexKind::Primary => self.table.schema.as_ref()?.key.name(),
            IndexKind::Unique(unique) => Some(&unique.name),
            IndexKind::Declared(index) => Some(&index.name),
            IndexKind::Plain => None,
        }
    }

    /// Returns Breccia's name of an index of the shards, or `None` if the schema has the index.
    pub(crate) fn stored_name(&self) -> Option<&str> {
        let names = || self.columns.iter().map(|column| &column.name);
        let index = self.table.declared_indexes().find(|index| names().eq(&index.columns))?;
        (self.kind == IndexKind::Plain).then_some(index.name.as_str())
    }

    /// Returns the statement that would create the index; `table` is the table's quoted name.
    pub(super) fn definition(&self, table: &str) -> String {
        let unique = if self.is_unique() { "UNIQUE " } else { "" };
        let name = quote_identifier(&self.name);
        let columns: Vec<_> = self.columns.iter().map(|key| quote_identifier(&key.name)).collect();
        format!("CREATE {unique}INDEX {name} ON {table} USING btree ({})", columns.join(", "))
    }
}
