//! Indexes as SQL declares them, and the expressions that they and generated columns store.

use serde::{Deserialize, Serialize};

use crate::column::type_name;
use crate::limits::KEY_COLUMNS_MAX;
use crate::{ColumnId, Error, Inputs, Program, Result, Schema, SqlState, Type, Value};

/// An index that is not unique, and is more than a list of columns that no other index has. Like a
/// unique one, it is served by an implied index of the shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SqlIndex {
    /// The name.
    pub name: String,
    /// The definition.
    pub form: IndexForm,
}

/// The clauses of `create index`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct IndexForm {
    /// The keys, in order.
    pub keys: Vec<IndexKey>,
    /// The columns of `include`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub included: Vec<ColumnId>,
    /// The condition of a partial index.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub predicate: Option<Formula>,
    /// Whether a unique index treats nulls as equal.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub nulls_not_distinct: bool,
}

/// A key of an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexKey {
    /// The indexed value.
    pub source: KeySource,
    /// The collation, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collation: Option<String>,
    /// The operator class, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Whether larger values come first.
    pub is_descending: bool,
    /// Whether nulls come first.
    pub nulls_first: bool,
}

/// The value of an index's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeySource {
    /// A column.
    Column(ColumnId),
    /// An expression.
    Expression(Formula),
}

/// An expression over some columns of a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Formula {
    /// The expression in SQL.
    pub sql: String,
    /// The type of its value.
    #[serde(with = "type_name")]
    pub ty: Type,
    /// The columns that it reads.
    pub columns: Vec<ColumnId>,
    /// The expression, if shards evaluate it. Its positions refer to `columns`.
    pub program: Option<Program>,
}

/// Returns the value of a row's column.
pub type ReadColumn<'a> = dyn FnMut(ColumnId) -> Result<Value> + 'a;

impl Formula {
    /// Computes the value for a row, and adds the cost to `spent`.
    pub fn evaluate(&self, read: &mut ReadColumn<'_>, spent: &mut usize) -> Result<Value> {
        let program = self.program.as_ref().ok_or_else(|| Error::internal("no program"))?;
        let row = self.columns.iter().map(|id| read(*id)).collect::<Result<Vec<_>>>()?;
        program.evaluate_counting(&Inputs { key: &[], row: &row, arguments: &[] }, spent)
    }

    pub(crate) fn validate(&self, schema: &Schema) -> Result<()> {
        let positions = self.program.iter().flat_map(Program::columns);
        if self.columns.iter().any(|id| schema.position_of(*id).is_none())
            || positions.max().is_some_and(|last| last >= self.columns.len())
        {
            return Err(Error::internal("an expression reads a column that does not exist"));
        }
        self.program.as_ref().map_or(Ok(()), Program::validate)
    }
}

impl IndexKey {
    /// Returns an ascending key without options.
    pub const fn plain(source: KeySource) -> Self {
        Self { source, collation: None, class: None, is_descending: false, nulls_first: false }
    }

    /// The column, unless the key is an expression.
    pub const fn column(&self) -> Option<ColumnId> {
        if let KeySource::Column(id) = self.source { Some(id) } else { None }
    }
}

impl IndexForm {
    /// Returns the form of an index that is only a list of columns.
    pub fn plain(columns: &[ColumnId]) -> Self {
        let keys = columns.iter().map(|id| IndexKey::plain(KeySource::Column(*id))).collect();
        Self { keys, ..Self::default() }
    }

    /// The columns among the keys, in order.
    pub fn key_columns(&self) -> Vec<ColumnId> {
        self.keys.iter().filter_map(IndexKey::column).collect()
    }

    /// Whether the index is only a list of columns.
    pub fn is_plain(&self) -> bool {
        *self == Self::plain(&self.key_columns())
    }

    /// The expressions among the keys, and the predicate.
    pub fn formulas(&self) -> impl Iterator<Item = &Formula> {
        let keys = self.keys.iter().filter_map(|key| match &key.source {
            KeySource::Expression(formula) => Some(formula),
            KeySource::Column(_) => None,
        });
        keys.chain(&self.predicate)
    }

    /// Like [`IndexForm::formulas`], for modification.
    pub fn formulas_mut(&mut self) -> impl Iterator<Item = &mut Formula> {
        let keys = self.keys.iter_mut().filter_map(|key| match &mut key.source {
            KeySource::Expression(formula) => Some(formula),
            KeySource::Column(_) => None,
        });
        keys.chain(&mut self.predicate)
    }

    /// The columns on which the keys and the predicate depend, each once.
    pub fn inputs(&self) -> Vec<ColumnId> {
        let mut inputs = Vec::new();
        let read = self.formulas().flat_map(|formula| formula.columns.iter().copied());
        for id in self.key_columns().into_iter().chain(read) {
            inputs.extend(Some(id).filter(|id| !inputs.contains(id)));
        }
        inputs
    }

    /// Whether dropping a column drops the index.
    pub fn uses(&self, column: ColumnId) -> bool {
        self.included.contains(&column) || self.inputs().contains(&column)
    }

    pub(crate) fn validate(&self, schema: &Schema) -> Result<()> {
        if self.keys.is_empty() || self.keys.len() + self.included.len() > KEY_COLUMNS_MAX {
            let message = format!("an index must have 1 to {KEY_COLUMNS_MAX} columns");
            return Err(Error::new(SqlState::TOO_MANY_COLUMNS, message));
        }
        if self
            .key_columns()
            .iter()
            .chain(&self.included)
            .any(|id| schema.position_of(*id).is_none())
        {
            return Err(Error::internal("an index has a column that does not exist"));
        }
        self.formulas().try_for_each(|formula| formula.validate(schema))
    }
}
