//! The form in which a non-atomic `update` or `delete` travels to the shards.

use breccia_postgres_values::{Context, Error, Result, SqlState, Type, Value, meter};
use breccia_schema::{Assignment, KeyRange, Program};
use serde::{Deserialize, Serialize};

use super::compiler::Compiler;
use super::{Change, Formula, Modify, Size, WriteOptions, keys};
use crate::syntax::too_complex;
use crate::tree::Expr;
use crate::{Scope, UserTable, evaluate};

/// The first byte of an encoded [`Computation`].
const VERSION: u8 = 1;
const CONSTANT_BYTES_MAX: usize = 256 << 10;

/// One execution of a non-atomic statement.
#[derive(Debug)]
pub struct Pass {
    /// The keys that can match.
    pub range: KeyRange,
    /// What happens to each row.
    pub work: PassWork,
}

/// The ways in which a pass evaluates a row. Without assignments or targets, it deletes the row.
#[derive(Debug)]
pub enum PassWork {
    /// Every replica runs programs.
    Programs {
        /// The condition.
        filter: Option<Program>,
        /// The new values.
        assignments: Vec<Assignment>,
        /// The arguments of the programs.
        arguments: Vec<Value>,
    },
    /// The leader runs a [`Computation`].
    Computed {
        /// The encoded computation.
        source: Vec<u8>,
        /// The positions in the schema that it reads.
        inputs: Vec<usize>,
        /// The positions that it assigns.
        targets: Vec<usize>,
    },
}

/// A filter and new values, which need neither a catalog nor a connection.
#[derive(Debug, Serialize, Deserialize)]
pub struct Computation {
    /// The columns that the expressions read, in the order of their positions.
    pub inputs: Vec<PassInput>,
    filter: Option<Expr>,
    values: Vec<Expr>,
    context: Context,
}

/// A column that a [`Computation`] reads.
#[derive(Debug, Serialize, Deserialize)]
pub struct PassInput {
    /// The position at which [`Computation::apply`] expects the value.
    pub position: usize,
    /// The column's name.
    pub name: String,
    /// The column's type.
    pub ty: Type,
}

impl Pass {
    /// Binds a statement that does not [need a transaction](super::TableWrite::needs_transaction).
    pub fn new(
        modify: &Modify,
        table: &UserTable,
        options: WriteOptions,
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Result<Self> {
        let change = modify.change.fold(modify.layout.as_ref(), parameters, scope)?;
        let conditions = change.conditions();
        let work = match Compiler::new(table).change(&conditions, &change) {
            Some(compiled) if compiled.row_arguments.is_empty() && !options.skips_short_paths => {
                let arguments = compiled.arguments(parameters, scope)?;
                let assignments = compiled.assignments;
                PassWork::Programs { filter: compiled.filter, assignments, arguments }
            }
            _ => computed(&change, table, scope.context)?,
        };
        Ok(Self { range: keys::range(table, &conditions), work })
    }
}

fn computed(change: &Change, table: &UserTable, context: &Context) -> Result<PassWork> {
    let values = change.values();
    let roots = Vec::from_iter(change.filter.iter().chain(&values));
    if Size::of(&roots).constant_bytes > CONSTANT_BYTES_MAX {
        let message =
            format!("a non-atomic statement can have {CONSTANT_BYTES_MAX} bytes of constants");
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
    }
    let read = Formula::columns_read(&mut roots.into_iter());
    let inputs = Vec::from_iter(read.into_iter().filter_map(|id| {
        let column = table.columns.get(id.index())?;
        Some(PassInput { position: id.index(), name: column.name.clone(), ty: column.ty })
    }));
    let key = super::row_width(table) - 1;
    let reads_whole_value = inputs.iter().any(|input| input.position > key);
    let is_read = |at: &usize| reads_whole_value || inputs.iter().any(|it| it.position == *at);
    let positions = (0..key).filter(is_read).collect();
    let filter = change.filter.clone();
    let source = Computation { inputs, filter, values, context: context.clone() }.encode()?;
    let targets = change.assignments.iter().flat_map(|it| &it.columns).copied().collect();
    Ok(PassWork::Computed { source, inputs: positions, targets })
}

impl Computation {
    fn encode(&self) -> Result<Vec<u8>> {
        let mut source = vec![VERSION];
        serde_json::to_writer(&mut source, self).map_err(Error::internal)?;
        // The decoder limits the depth, which also protects the small stack of a leader's thread.
        Self::decode(&source).map_err(|_| too_complex())?;
        Ok(source)
    }

    /// Reads the source of [`PassWork::Computed`].
    pub fn decode(source: &[u8]) -> Result<Self> {
        let [VERSION, json @ ..] = source else {
            return Err(Error::internal("a non-atomic statement has an unknown format"));
        };
        serde_json::from_slice(json).map_err(Error::internal)
    }

    /// Computes a value for each target, or returns `None` if the filter does not hold.
    pub fn apply(&self, columns: &[Value]) -> Result<Option<Vec<Value>>> {
        let value = |expr: &Expr| {
            let value = evaluate(expr, columns, &[], &self.context)?;
            meter::retain(value.size_bytes()).map(|()| value)
        };
        if let Some(filter) = &self.filter
            && value(filter)? != Value::Bool(true)
        {
            return Ok(None);
        }
        self.values.iter().map(value).collect::<Result<_>>().map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_computation_keeps_its_format_and_its_meaning() {
        let json = include_str!("../../testdata/computation-v1.json").trim_end().as_bytes();
        let source = [[1].as_slice(), json].concat();
        let computation = Computation::decode(&source).unwrap();
        assert_eq!(computation.encode().unwrap(), source);
        assert_eq!(computation.apply(&[Value::Null, "a".into()]), Ok(None));
        assert_eq!(computation.apply(&[Value::Null, "b".into()]), Ok(Some(vec!["B".into()])));
        assert!(Computation::decode(&[[2].as_slice(), json].concat()).is_err());
    }
}
