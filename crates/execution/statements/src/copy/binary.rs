//! The framing of the binary format. Each function returns `None` if it needs more input.

use breccia_postgres_values::{Context, Error, Result, SqlState, Type, Value, binary};
use bytes::Buf;

use super::malformed;

const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";
pub(super) const TRAILER: &[u8] = b"\xff\xff";

/// The fields of one row, of which nulls are `None`.
pub(super) struct Tuple<'a> {
    pub(super) fields: Vec<Option<&'a [u8]>>,
    pub(super) length: usize,
}

pub(super) fn header_length(input: &[u8]) -> Result<Option<usize>> {
    let Some((signature, mut rest)) = input.split_at_checked(SIGNATURE.len()) else {
        return Ok(None);
    };
    if signature != SIGNATURE {
        return Err(malformed("the data is not in the binary format of COPY"));
    }
    let Ok(flags) = rest.try_get_u32() else { return Ok(None) };
    let Ok(extension) = rest.try_get_i32() else { return Ok(None) };
    // Only the lower half of the flags may be ignored.
    let extension = usize::try_from(extension).ok().filter(|_| flags >> 16 == 0);
    let extension = extension.ok_or_else(|| malformed("the binary header is invalid"))?;
    Ok(rest.get(extension..).map(|rows| input.len() - rows.len()))
}

pub(super) fn tuple(input: &[u8], columns: usize) -> Result<Option<Tuple<'_>>> {
    let mut rest = input;
    let Ok(count) = rest.try_get_u16() else { return Ok(None) };
    if usize::from(count) != columns {
        return Err(malformed(format!("the row has {count} fields instead of {columns}")));
    }
    let mut fields = Vec::with_capacity(columns);
    for _ in 0..columns {
        let Ok(length) = rest.try_get_i32() else { return Ok(None) };
        if length == -1 {
            fields.push(None);
            continue;
        }
        let length = usize::try_from(length).map_err(|_| malformed("a length is negative"))?;
        let Some((field, after)) = rest.split_at_checked(length) else { return Ok(None) };
        fields.push(Some(field));
        rest = after;
    }
    Ok(Some(Tuple { fields, length: input.len() - rest.len() }))
}

pub(super) fn value(field: Option<&[u8]>, ty: Type, context: &Context) -> Result<Value> {
    let Some(bytes) = field else { return Ok(Value::Null) };
    // PostgreSQL reports too few bytes as a fault of the message, and too many as a bad value.
    if ty.category() != 'S' && usize::try_from(ty.length()).is_ok_and(|it| bytes.len() < it) {
        let message = format!("a binary value of type {ty} is too short");
        return Err(Error::new(SqlState::PROTOCOL_VIOLATION, message));
    }
    binary::parse(bytes, ty, context)
}
