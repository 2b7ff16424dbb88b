//! The indexes of user tables.

use std::borrow::Cow;
use std::sync::Arc;

use breccia_postgres_values::quote_identifier;
use breccia_schema::{ColumnId, IndexForm, IndexKey, KeySource, SqlIndex, Unique};

use super::{Relation, Scope, TableColumn, UserTable, names, oids, shown};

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
                    let name = function_of(&formula.sql).unwrap_or("expr").to_lowercase();
                    self.columns.push(TableColumn::new(&name, formula.ty));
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

    /// Returns the statement that would create the index.
    pub(super) fn definition(&self, scope: &Scope<'_>, is_pretty: bool) -> String {
        let table = Relation::Table(&self.table);
        let table =
            if is_pretty { names::relation_name(scope, table) } else { table.qualified_name() };
        let form = self.form().unwrap_or_default();
        let keys = (0..self.key_count()).map(|at| {
            self.column_text(scope, at, is_pretty)
                + &form.keys.get(at).map(options).unwrap_or_default()
        });
        let mut text = format!(
            "CREATE {}INDEX {} ON {table} USING btree ({}){}",
            if self.is_unique() { "UNIQUE " } else { "" },
            quote_identifier(&self.name),
            Vec::from_iter(keys).join(", "),
            include_clause(&self.table, &form),
        );
        if form.nulls_not_distinct {
            text.push_str(" NULLS NOT DISTINCT");
        }
        if let Some(predicate) = &form.predicate {
            text +=
                &format!(" WHERE {}", shown::over(scope, &self.table, &predicate.sql, is_pretty));
        }
        text
    }

    /// Returns the number of columns that are not merely included.
    pub(super) fn key_count(&self) -> usize {
        self.form().map_or(self.columns.len(), |form| form.keys.len())
    }

    /// Returns the name or the expression of the column at a position, or else an empty text.
    pub(super) fn column_text(
        &self,
        scope: &Scope<'_>,
        position: usize,
        is_pretty: bool,
    ) -> String {
        let form = self.form().unwrap_or_default();
        let Some(KeySource::Expression(formula)) = form.keys.get(position).map(|key| &key.source)
        else {
            let column = self.columns.get(position);
            return column.map(|it| quote_identifier(&it.name).into_owned()).unwrap_or_default();
        };
        let text = shown::over(scope, &self.table, &formula.sql, is_pretty);
        if function_of(&formula.sql).is_some() { text } else { format!("({text})") }
    }
}

pub(super) fn include_clause(table: &UserTable, form: &IndexForm) -> String {
    let names = table.names_at(&table.positions(&form.included));
    if names.is_empty() { String::new() } else { format!(" INCLUDE ({})", names::list(&names)) }
}

/// Returns the name of the function, if a stored expression is a call. Any operator would be in
/// parentheses.
fn function_of(sql: &str) -> Option<&str> {
    let name = sql.strip_suffix(')')?.split('(').next()?.rsplit('.').next()?;
    Some(name).filter(|name| !name.is_empty() && !name.contains([' ', '\'', '[']))
}

fn options(key: &IndexKey) -> String {
    let collation = key.collation.iter().map(|it| format!(" COLLATE {}", quote_identifier(it)));
    let class = key.class.iter().map(|class| format!(" {class}"));
    let order = match (key.is_descending, key.nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, true) => " DESC",
        (true, false) => " DESC NULLS LAST",
    };
    String::from_iter(collation.chain(class)) + order
}
