//! Evaluates, on a shard's leader, the non-atomic statements that do not fit programs.

use std::sync::Arc;

use breccia_node::passes::{PassRow, RowEvaluator, RowPage};
use breccia_postgres_dialect::write::Computation;
use breccia_postgres_values::{Error, Result, SqlState, Value, meter};
use breccia_schema::Schema;
use breccia_sql::postgres::StoredColumn;
use breccia_types::Table;

/// The temporary memory for one row.
const ROW_BYTES_MAX: usize = 64 << 20;

/// The evaluator that every node must register with its passes.
#[derive(Clone, Copy, Debug)]
pub struct PassEvaluator;

impl RowEvaluator for PassEvaluator {
    fn evaluate(
        &self,
        table: &Table,
        _: Option<&Arc<Schema>>,
        source: &[u8],
        page: &mut dyn RowPage,
    ) -> Result<()> {
        let computation = Computation::decode(source)?;
        let inputs = &computation.inputs;
        let mut readers =
            Vec::from_iter(inputs.iter().map(|it| StoredColumn::new(table, &it.name, it.ty)));
        let mut columns = Vec::new();
        page.for_each(&mut |row: PassRow<'_>| {
            columns.clear();
            for (input, reader) in inputs.iter().zip(&mut readers) {
                columns.resize(input.position, Value::Null);
                columns.push(match row.values.get(input.position) {
                    Some(value) => value.clone(),
                    None => reader.read(row.key, row.value)?,
                });
            }
            meter::run(Box::new(grant), || computation.apply(&columns))?
        });
        Ok(())
    }
}

fn grant(bytes: usize) -> Result<()> {
    if bytes <= ROW_BYTES_MAX {
        return Ok(());
    }
    let message = format!("computing a row needs more than {} MiB", ROW_BYTES_MAX >> 20);
    Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message))
}
