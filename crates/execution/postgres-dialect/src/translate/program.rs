//! The expressions that a query carries to every node, and calls there as functions.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use breccia_postgres_values::{
    Body, Call, Context, Error, Items, Result, SqlState, Type, Value, meter,
};
use serde::{Deserialize, Serialize};

use super::aggregation::AggregateCall;
use super::block::too_complex;
use super::fold::{constant, detach};
use super::form::Form;
use super::window::frame_key;
use crate::evaluate;
use crate::tree::{ColumnId, Expr, ExprKind, RoutineRef, TableFunction};

/// The size of the programs that a request to a shard carries.
const ENCODED_BYTES_MAX: usize = 8 << 20;
/// The size of the items that set-returning functions produce for one row.
const SET_BYTES_MAX: usize = 32 << 20;

/// A function that exists for one query.
#[derive(Debug)]
pub struct Program {
    name: String,
    pub(super) definition: Definition,
    pub(super) context: Context,
}

/// The ways in which a query calls a [`Program`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramKind {
    /// Through [`Program::call`], for each row.
    Scalar,
    /// Through an [`Aggregation`](super::Aggregation), for each group or frame.
    Aggregate,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Definition {
    pub(super) form: Form,
    pub(super) inputs: Vec<Type>,
    pub(super) operation: Operation,
    /// The operands, whose columns are positions in `inputs`.
    #[serde(with = "postfix")]
    pub(super) exprs: Vec<Expr>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Operation {
    /// Returns the only operand.
    Scalar,
    /// Returns the only operand, a date or timestamp, if the engine can add an offset to it.
    FrameKey,
    /// Returns these rows, each of which is an array.
    Rows(Vec<Value>),
    /// Returns rows of the generators' items and their number. The operands are their arguments.
    Generate { generators: Vec<Generator>, keeps_empty: bool },
    /// The operands are the filter, the arguments and the sort keys.
    Aggregate(AggregateCall),
}

/// A call of a set-returning function.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Generator {
    pub(super) routine: RoutineRef,
    pub(super) arguments: Vec<Type>,
    result: Type,
    /// The number of columns. With several, an item is a record.
    width: usize,
}

#[derive(Serialize, Deserialize)]
struct Programs<D> {
    context: Context,
    definitions: Vec<D>,
}

fn encode_all(definitions: Vec<impl Serialize>, context: &Context) -> Result<String> {
    let programs = Programs { context: context.clone(), definitions };
    let mut encoded = Encoded(Vec::new());
    serde_json::to_writer(&mut encoded, &programs)
        .map_err(|error| if error.is_io() { too_complex() } else { Error::internal(error) })?;
    String::from_utf8(encoded.0).map_err(Error::internal)
}

/// Fails as soon as the limit is reached, because a shared constant is written for each use.
struct Encoded(Vec<u8>);

impl io::Write for Encoded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > ENCODED_BYTES_MAX {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Program {
    /// Names programs by their positions.
    pub(super) fn all(
        definitions: Vec<Definition>,
        context: &Context,
    ) -> impl Iterator<Item = Self> {
        definitions.into_iter().enumerate().map(|(number, definition)| Self {
            name: name_of(number),
            definition,
            context: context.clone(),
        })
    }

    /// Decodes the result of [`Program::encode_some`].
    ///
    /// # Errors
    /// A program uses a feature that this version lacks.
    pub fn decode_all(encoded: &str) -> Result<Vec<Self>> {
        let Programs::<Definition> { context, definitions } = serde_json::from_str(encoded)
            .map_err(|error| {
                let message = format!("a node cannot run the query: {error}");
                Error::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                    .with_hint("Check that all nodes run the same version.")
            })?;
        Ok(Self::all(definitions, &context).collect())
    }

    /// Encodes programs of one query for [`Program::decode_all`], which names them by their new
    /// positions. Returns `None` if there are none.
    ///
    /// # Errors
    /// The programs are too large.
    pub fn encode_some(programs: &[Arc<Self>]) -> Result<Option<String>> {
        let definitions: Vec<_> = programs.iter().map(|program| &program.definition).collect();
        programs.first().map(|first| encode_all(definitions, &first.context)).transpose()
    }

    /// The approximate size in memory, as if no constant were shared.
    pub fn size_bytes(&self) -> usize {
        let mut bytes = size_of::<Self>();
        if let Operation::Rows(rows) = &self.definition.operation {
            bytes += rows.iter().map(Value::size_bytes).sum::<usize>();
        }
        for expr in &self.definition.exprs {
            expr.walk(&mut |part| {
                bytes += size_of::<Expr>() + constant(part).map_or(0, Value::size_bytes);
            });
        }
        bytes
    }

    /// The name by which the query calls the program, which is unique in the query.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A text that is equal for programs which compute the same, even in different queries.
    pub fn definition_text(&self) -> String {
        serde_json::to_string(&self.definition).unwrap_or_default()
    }

    /// The way in which the query calls the program.
    pub fn kind(&self) -> ProgramKind {
        match self.definition.operation {
            Operation::Aggregate(_) => ProgramKind::Aggregate,
            _ => ProgramKind::Scalar,
        }
    }

    /// The types of the arguments, of which there is at least one.
    pub fn inputs(&self) -> &[Type] {
        &self.definition.inputs
    }

    /// The form of the result.
    pub fn form(&self) -> Form {
        self.definition.form
    }

    /// Whether the program is an aggregate whose result contains all its input.
    pub fn collects(&self) -> bool {
        matches!(&self.definition.operation, Operation::Aggregate(it) if it.routine.name.ends_with("_agg"))
    }

    /// Whether calls with equal arguments may give different results.
    pub fn is_volatile(&self) -> bool {
        self.definition.is_volatile()
    }

    /// The expression that the program returns, if that is all that it does. Its columns are
    /// positions in [`Program::inputs`].
    pub fn expression(&self) -> Option<&Expr> {
        self.definition.exprs.first().filter(|_| self.definition.operation == Operation::Scalar)
    }

    /// Runs a scalar program for one row. As its form requires, the result is null, a boolean, an
    /// integer, a float, text, bytes, or an array of bytes.
    pub fn call(&self, row: &[Value]) -> Result<Value> {
        match (&self.definition.operation, self.definition.exprs.as_slice()) {
            (Operation::Scalar, [expr]) => self.form().write(self.evaluate(expr, row)?, expr.ty),
            (Operation::FrameKey, [expr]) => {
                self.form().write(frame_key(self.evaluate(expr, row)?)?, expr.ty)
            }
            (Operation::Rows(rows), _) => {
                rows.iter().cloned().map(pack).collect::<Result<_>>().map(Value::Array)
            }
            (Operation::Generate { generators, keeps_empty }, _) => {
                let mut rows = self.generate(generators, row)?;
                if rows.is_empty() && *keeps_empty {
                    rows.push(pack(Value::Array([].into()))?);
                }
                Ok(rows.into())
            }
            _ => Err(Error::internal("the program is not scalar")),
        }
    }

    pub(super) fn evaluate(&self, expr: &Expr, row: &[Value]) -> Result<Value> {
        evaluate(expr, row, &[], &self.context)
    }

    fn generate(&self, generators: &[Generator], input: &[Value]) -> Result<Vec<Value>> {
        let mut arguments = self.definition.exprs.iter().map(|expr| self.evaluate(expr, input));
        let mut sets = Vec::new();
        let mut held = Vec::new();
        for generator in generators {
            let values: Vec<_> =
                arguments.by_ref().take(generator.arguments.len()).collect::<Result<_>>()?;
            for value in &values {
                held.push(meter::hold(value)?);
            }
            sets.push(generator.start(&values, &self.context)?.fuse());
        }
        let mut rows = Vec::new();
        let mut bytes = 0;
        for ordinal in 1.. {
            let mut row = Vec::new();
            let mut has_item = false;
            for (set, generator) in sets.iter_mut().zip(generators) {
                let item = set.next().transpose()?;
                has_item |= item.is_some();
                match item.unwrap_or_default() {
                    Value::Record(fields) if generator.width > 1 => {
                        row.extend(fields.iter().map(|it| it.value.clone()))
                    }
                    item => row.resize(row.len() + generator.width, item),
                }
            }
            if !has_item {
                break;
            }
            row.push(Value::Int(ordinal));
            let packed = pack(row.into())?;
            bytes += packed.size_bytes();
            if bytes > SET_BYTES_MAX {
                let message = format!("a function returns more than {SET_BYTES_MAX} bytes of rows");
                return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
            }
            meter::need(bytes)?;
            rows.push(packed);
        }
        Ok(rows)
    }
}

pub(super) fn name_of(number: usize) -> String {
    format!("pg_program_{number}")
}

fn pack(row: Value) -> Result<Value> {
    Form::Encoded.write(row, Type::RECORD)
}

impl Definition {
    pub(super) fn is_volatile(&self) -> bool {
        self.exprs.iter().any(Expr::is_volatile)
    }
}

impl Generator {
    pub(super) fn of(call: &TableFunction) -> Self {
        let arguments = call.arguments.iter().map(|argument| argument.ty).collect();
        Self { routine: call.routine, arguments, result: call.ty, width: call.columns.len() }
    }

    fn start(&self, values: &[Value], context: &Context) -> Result<Items> {
        let Body::Set(start) = self.routine.body else {
            return Err(Error::unsupported(format_args!(
                "{} in a query of a table",
                self.routine.name
            )));
        };
        if self.routine.is_strict && values.iter().any(Value::is_null) {
            return Ok(Box::new(std::iter::empty()));
        }
        start(&Call { values, types: &self.arguments, result: self.result, context })
    }
}

/// Returns the distinct columns and the subqueries of some expressions, and replaces each with its
/// position among them. The columns of `let` get the following positions.
pub(super) fn extract_inputs(exprs: &mut [Expr]) -> Vec<Expr> {
    let id = |position: usize| ColumnId(u32::try_from(position).unwrap_or(u32::MAX));
    let mut inputs = Vec::new();
    let mut positions = HashMap::new();
    let mut locals = HashMap::new();
    let mut local_uses = Vec::new();
    let mut pending: Vec<&mut Expr> = exprs.iter_mut().rev().collect();
    while let Some(expr) = pending.pop() {
        let position = match expr.kind {
            ExprKind::Column(column) if !locals.contains_key(&column) => {
                *positions.entry(column).or_insert(inputs.len())
            }
            ExprKind::Subquery(_) => inputs.len(),
            ExprKind::Column(ref mut column) => {
                local_uses.push(column);
                continue;
            }
            ExprKind::Let { ref mut column, ref mut value, ref mut body } => {
                let next = locals.len();
                locals.entry(*column).or_insert(next);
                local_uses.push(column);
                pending.extend([&mut **body, &mut **value]);
                continue;
            }
            _ => {
                pending.extend(expr.children_mut().into_iter().rev());
                continue;
            }
        };
        if position == inputs.len() {
            inputs.push(detach(expr));
        }
        expr.kind = ExprKind::Column(id(position));
    }
    for column in local_uses {
        *column = id(inputs.len().max(1) + locals.get(column).copied().unwrap_or_default());
    }
    inputs
}

/// Serializes expressions as a list in which operands precede their operation. The JSON parser
/// limits nesting, so it would reject a tree of about 30 levels.
mod postfix {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

    use super::{Expr, detach};

    pub(super) fn serialize<S: Serializer>(exprs: &[Expr], to: S) -> Result<S::Ok, S::Error> {
        let mut pending = exprs.to_vec();
        let mut nodes = Vec::new();
        while let Some(mut node) = pending.pop() {
            pending.extend(node.children_mut().into_iter().map(detach));
            nodes.push(node);
        }
        nodes.reverse();
        nodes.serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Expr>, D::Error> {
        let mut stack = Vec::new();
        for mut node in Vec::<Expr>::deserialize(from)? {
            for operand in node.children_mut().into_iter().rev() {
                *operand = stack.pop().ok_or_else(|| de::Error::custom("an operand is missing"))?;
            }
            stack.push(node);
        }
        Ok(stack)
    }
}
