//! Evaluates an expression for one row.

use breccia_postgres_values::{Call, Context, Error, Result, Routine, Type, Value};

use crate::tree::Expr;

/// The settings, session and catalog that an expression can depend on.
pub trait Environment {
    /// Returns the time zone, the clocks and the other settings that affect values.
    fn context(&self) -> &Context;

    /// Calls a routine with the body `Session`. A strict routine is never called with a null. A
    /// set-returning routine returns its items as an array.
    fn call(&self, routine: &Routine, call: &Call<'_>) -> Result<Value>;

    /// Casts a value, which is neither null nor an array, to a type such as `regclass`.
    fn cast_object(&self, value: Value, from: Type, to: Type) -> Result<Value>;
}

impl Environment for Context {
    fn context(&self) -> &Context {
        self
    }

    fn call(&self, routine: &Routine, _: &Call<'_>) -> Result<Value> {
        Err(Error::unsupported(format_args!("calling {} for each row of a table", routine.name)))
    }

    fn cast_object(&self, _: Value, _: Type, to: Type) -> Result<Value> {
        Err(Error::unsupported(format_args!("casting to {to} for each row of a table")))
    }
}

/// Evaluates an expression without subqueries. `columns` is indexed by `ColumnId`.
pub fn evaluate(
    expr: &Expr,
    columns: &[Value],
    parameters: &[Value],
    environment: &dyn Environment,
) -> Result<Value> {
    todo!()
}
