//! The functions that draw from sequences, set them and read them.

use breccia_postgres_values::{
    Call, Error, Field, Pattern as P, Result, Routine, SqlState, Type, Value,
};
use breccia_schema::Steps;

use super::{Function, NO_ARGUMENTS, Overloads, function};
use crate::catalog::{Counter, Relation, Scope, Sequence, SequenceState, names};

const A_SEQUENCE: Overloads = &[&[P::REGCLASS]];
const A_STATE: Overloads = &[&[P::REGCLASS, P::INT8], &[P::REGCLASS, P::INT8, P::BOOL]];

pub(super) const FUNCTIONS: &[Function] = &[
    function("nextval", A_SEQUENCE, P::INT8, next).volatile(),
    function("currval", A_SEQUENCE, P::INT8, current).volatile(),
    function("lastval", NO_ARGUMENTS, P::INT8, |scope, _| {
        scope.session.drawn(None).map(Value::Int).ok_or_else(|| not_drawn("lastval"))
    })
    .volatile(),
    function("setval", A_STATE, P::INT8, set).volatile(),
    function("pg_sequence_last_value", A_SEQUENCE, P::INT8, |scope, call| {
        Ok(state(scope, call)?.filter(|it| it.is_called).map(|it| it.last_value).into())
    })
    .volatile(),
    Function {
        template: Routine::session("pg_get_sequence_data", &[], P::RECORD)
            .with_fields(&[("last_value", P::INT8), ("is_called", P::BOOL)])
            .volatile(),
        overloads: A_SEQUENCE,
        implementation: data,
    },
];

/// Returns the sequence that a `regclass` names.
pub(crate) fn sequence_in<'a>(scope: &Scope<'a>, name: &Value) -> Result<&'a Sequence> {
    let oid = names::oid_of(name)?;
    match scope.relation_with_oid(oid) {
        Some(Relation::Sequence(sequence)) => Ok(sequence),
        Some(other) => {
            let message = format!("cannot open relation \"{}\"", other.name());
            Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message)
                .with_detail("This operation is supported only for sequences."))
        }
        None => {
            let message = format!("could not open relation with OID {oid}");
            Err(Error::new(SqlState::UNDEFINED_TABLE, message))
        }
    }
}

pub(crate) fn counter(sequence: &Sequence) -> Counter<'_> {
    Counter { table: &sequence.table.name, column: &sequence.column }
}

fn steps(sequence: &Sequence) -> Steps {
    let column = sequence.table.typed_columns().iter().find(|it| it.name == sequence.column);
    column.and_then(|it| it.identity).map(|identity| identity.steps).unwrap_or_default()
}

fn next(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let sequence = sequence_in(scope, call.value(0)?)?;
    let steps = steps(sequence);
    let may_skip =
        sequence.ty != Type::INT2 && steps == Steps { cache: steps.cache, ..Steps::DEFAULT };
    scope.session.next_value(counter(sequence), may_skip).map(Value::Int).map_err(|error| {
        if error.state() != SqlState::SEQUENCE_GENERATOR_LIMIT_EXCEEDED {
            return error;
        }
        let (end, value) = if steps.increment > 0 {
            ("maximum", steps.max(sequence.ty))
        } else {
            ("minimum", steps.min(sequence.ty))
        };
        let name = Relation::Sequence(sequence).name();
        let message = format!("nextval: reached {end} value of sequence \"{name}\" ({value})");
        Error::new(error.state(), message)
    })
}

fn current(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let sequence = sequence_in(scope, call.value(0)?)?;
    scope.session.drawn(Some(counter(sequence))).map(Value::Int).ok_or_else(|| {
        not_drawn(&format!("currval of sequence \"{}\"", Relation::Sequence(sequence).name()))
    })
}

fn not_drawn(what: &str) -> Error {
    let message = format!("{what} is not yet defined in this session");
    Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
}

fn set(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let sequence = sequence_in(scope, call.value(0)?)?;
    let last_value = call.int(1)?;
    let is_called = call.values.get(2) != Some(&Value::Bool(false));
    let steps = steps(sequence);
    let (min, max) = (steps.min(sequence.ty), steps.max(sequence.ty));
    if !(min..=max).contains(&last_value) {
        let name = Relation::Sequence(sequence).name();
        let message = format!(
            "setval: value {last_value} is out of bounds for sequence \"{name}\" ({min}..{max})"
        );
        return Err(Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, message));
    }
    scope.session.set_sequence(counter(sequence), SequenceState { last_value, is_called })?;
    Ok(Value::Int(last_value))
}

/// Returns `None` if the user may not read the sequence, so that a listing does not fail.
fn state(scope: &Scope<'_>, call: &Call<'_>) -> Result<Option<SequenceState>> {
    match scope.session.sequence_state(counter(sequence_in(scope, call.value(0)?)?)) {
        Err(error) if error.state() == SqlState::INSUFFICIENT_PRIVILEGE => Ok(None),
        state => state.map(Some),
    }
}

fn data(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let state = state(scope, call)?;
    let field = |name: &str, ty, value| Field { name: name.into(), ty, value };
    let last_value = field("last_value", Type::INT8, state.map(|it| it.last_value).into());
    let is_called = field("is_called", Type::BOOL, state.map(|it| it.is_called).into());
    Ok(Value::Record([last_value, is_called].into()))
}
