//! The reduction that merges one operand from each row.

use std::borrow::Cow;
use std::io::Write;
use std::ops::ControlFlow;

use breccia_monoid::{Monoid, NumberType, OperandError, ScalarType};
use breccia_store::RowRef;
use breccia_types::ReductionId;
use breccia_types::json::{Value, explain, find, whole_number};
use breccia_types::reduce::{FieldPath, Input};
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::merge::{combine_states, decode_monoid, present_state, take_text};
use super::{Misfit, Reduce, ReduceError, Rows};
use crate::cells::fields_of;

const KEY: u8 = 1;
const VALUE: u8 = 2;
const FIELD: u8 = 3;

/// Takes an operand from each row and merges the operands with a monoid. A partial is a state.
///
/// For `top`, the input is the numeric score, and the item is the row's key. For `last`, the input
/// is the value, and its timestamp is the row's version. For `count`, the input only has to exist.
/// As in SQL, a field that is null or missing is no operand and no error; its row counts as skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operands {
    /// The monoid that merges the operands.
    pub monoid: Monoid,
    /// The location of the operand in each row.
    pub input: Input,
}

impl Reduce for Operands {
    const ID: ReductionId = ReductionId::new(2);
    const NAME: &'static str = "operands";
    type Partial = Vec<u8>;

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut to = Writer::new(&mut out);
        to.put_bytes(self.monoid.to_string().as_bytes());
        match &self.input {
            Input::Key => to.put_u8(KEY),
            Input::Value => to.put_u8(VALUE),
            Input::Field(path) => {
                to.put_u8(FIELD);
                to.put_bytes(path.to_string().as_bytes());
            }
        }
        out
    }

    fn decode(request: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::new(request);
        let monoid = decode_monoid(&from.take_bytes()?)?;
        let input = match from.take_u8()? {
            KEY => Input::Key,
            VALUE => Input::Value,
            FIELD => {
                let at = from.position();
                let path = take_text(&mut from)?.parse();
                Input::Field(path.map_err(|_| DecodeError::OutOfRange { at })?)
            }
            tag => return Err(from.unknown("input", tag)),
        };
        from.finish()?;
        Ok(Self { monoid, input })
    }

    fn partial(&self, rows: &mut Rows<'_>) -> Result<Vec<u8>, ReduceError> {
        let mut whole = self.monoid.accumulator();
        let (mut scalar, mut operand) = (Vec::new(), Vec::new());
        let mut too_long = None;
        let mut nulls = 0;
        let table = rows.table().id;
        rows.visit_shown_while(|row| {
            let text = match &self.input {
                Input::Key => Some(row.key),
                Input::Value => Some(self.value(row.value, &mut scalar)),
                Input::Field(path) => self.scalar(fields_of(table, row), path, &mut scalar)?,
            };
            let Some(text) = text else {
                nulls += 1;
                return Ok(ControlFlow::Continue(()));
            };
            match whole.add(self.operand(row, text, &mut operand)?) {
                Ok(()) => Ok(ControlFlow::Continue(())),
                // The operand is valid but too long. Skipping it would make the result wrong.
                Err(error @ OperandError::TooLong { .. }) => {
                    let key = String::from_utf8_lossy(row.key.get(..64).unwrap_or(row.key));
                    too_long = Some(format!("the row whose key begins with {key:?}: {error}"));
                    Ok(ControlFlow::Break(()))
                }
                Err(error) => Err(Misfit(match &self.input {
                    Input::Field(path) => format!("the field \"{path}\": {error}").into(),
                    Input::Key | Input::Value => error.to_string().into(),
                })),
            }
        })?;
        rows.count_skipped(nulls);
        match too_long {
            Some(reason) => Err(ReduceError::Refused { reason }),
            None => Ok(whole.encode()),
        }
    }

    fn combine(&self, left: Vec<u8>, right: Vec<u8>) -> Result<Vec<u8>, ReduceError> {
        combine_states(self.monoid, &left, &right)
    }

    fn encode_partial(&self, partial: &Vec<u8>) -> Vec<u8> {
        partial.clone()
    }

    fn decode_partial(&self, partial: Bytes) -> Result<Vec<u8>, ReduceError> {
        Ok(partial.into())
    }

    fn present(&self, whole: &Vec<u8>) -> Result<String, ReduceError> {
        present_state(self.monoid, whole)
    }
}

impl Operands {
    /// The operand of a row whose input is `text`, as the monoid reads it.
    fn operand<'o>(
        &self,
        row: RowRef<'_>,
        text: &'o [u8],
        out: &'o mut Vec<u8>,
    ) -> Result<&'o [u8], Misfit> {
        out.clear();
        match self.monoid {
            Monoid::Count => return Ok(&[]),
            Monoid::Top(_) => {
                out.extend_from_slice(text.trim_ascii());
                out.push(b' ');
                out.extend_from_slice(row.key);
            }
            Monoid::Last => {
                let no_version = || Misfit("the row has no version timestamp".into());
                let version = row.version.ok_or_else(no_version)?;
                // Writing to memory cannot fail.
                let _ = write!(out, "{} ", version.as_micros());
                out.extend_from_slice(text);
            }
            _ => return Ok(text),
        }
        Ok(out.as_slice())
    }

    /// A whole value as text, without the point or exponent of an integer such as `5.0`.
    fn value<'s>(&self, value: &'s [u8], out: &'s mut Vec<u8>) -> &'s [u8] {
        if Scalars::of(self.monoid) == Scalars::Integers
            && value.iter().any(|byte| matches!(byte, b'.' | b'e' | b'E'))
            && let Ok(Ok(integer)) = std::str::from_utf8(value.trim_ascii()).map(whole_number)
        {
            *out = integer.to_string().into_bytes();
            return out;
        }
        value
    }

    /// The text of the scalar at a path of a document, or `None` if it is null or missing.
    fn scalar<'s>(
        &self,
        json: &'s [u8],
        path: &FieldPath,
        out: &'s mut Vec<u8>,
    ) -> Result<Option<&'s [u8]>, Misfit> {
        let misfit = |what: &str| Misfit(format!("the field \"{path}\" is {what}").into());
        let malformed = |_| {
            let why = explain::<serde_json::Value>(json);
            misfit(&format!("in a value that is not valid JSON: {why}"))
        };
        let scalars = Scalars::of(self.monoid);
        let text: Cow<'_, str> = match find(json, path.steps()).map_err(malformed)? {
            None | Some(Value::Null) => return Ok(None),
            Some(_) if self.monoid == Monoid::Count => "".into(),
            Some(Value::Number(number)) => match scalars {
                Scalars::Integers if number.is_integer() => number.text().into(),
                Scalars::Integers => {
                    whole_number(number.text()).map_err(misfit)?.to_string().into()
                }
                Scalars::Floats if number.is_surely_finite() => number.text().into(),
                _ => number
                    .canonical()
                    .ok_or_else(|| misfit("outside the range of a 64-bit float"))?,
            },
            Some(Value::Text(text)) if scalars == Scalars::Texts => {
                text.unescaped().map_err(malformed)?
            }
            Some(Value::Boolean(value)) if scalars == Scalars::Texts => {
                if value { "true" } else { "false" }.into()
            }
            Some(Value::Text(_)) => return Err(misfit("text, not a number")),
            Some(Value::Boolean(_)) => return Err(misfit("a boolean, not a number")),
            Some(Value::Array | Value::Object) => return Err(misfit("an array or an object")),
        };
        Ok(Some(match text {
            Cow::Borrowed(text) => text.as_bytes(),
            Cow::Owned(text) => {
                *out = text.into_bytes();
                out
            }
        }))
    }
}

/// The JSON scalars that a monoid accepts as operands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scalars {
    /// Integers.
    Integers,
    /// Any number, rounded to the nearest float.
    Floats,
    /// Any scalar, as text.
    Texts,
}

impl Scalars {
    const fn of(monoid: Monoid) -> Self {
        match monoid {
            Monoid::Sum(NumberType::I64)
            | Monoid::Mean(NumberType::I64)
            | Monoid::Min(ScalarType::I64)
            | Monoid::Max(ScalarType::I64)
            | Monoid::Bitmap => Self::Integers,
            Monoid::Sum(NumberType::F64)
            | Monoid::Mean(NumberType::F64)
            | Monoid::Min(ScalarType::F64)
            | Monoid::Max(ScalarType::F64)
            | Monoid::Moments
            | Monoid::Top(_)
            | Monoid::Quantiles(_) => Self::Floats,
            Monoid::Count
            | Monoid::Min(ScalarType::Bytes)
            | Monoid::Max(ScalarType::Bytes)
            | Monoid::Last
            | Monoid::Distinct(_)
            | Monoid::CountMin(_) => Self::Texts,
        }
    }
}
