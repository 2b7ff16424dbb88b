//! The keys of typed tables, which are readable text that sorts like the key's values.
//!
//! | type | spelling |
//! |---|---|
//! | integer | 19 digits; a negative n is `-` followed by the 19 digits of n + 2^63 |
//! | string | as it is, but with `%25` for `%` and `%2F` for `/` unless it is the last column |
//! | date, UUID | PostgreSQL's text |
//! | timestamp | `2026-02-01T09:30:00.000000`, followed by `Z` if it has a time zone |
//!
//! The template of a converted table has neither padding nor escapes.

use std::borrow::Cow;
use std::fmt::Write;
use std::ops::Bound;
use std::time::UNIX_EPOCH;

use breccia_postgres_values::cast::apply_modifier;
use breccia_postgres_values::text;
use breccia_types::limits::KEY_BYTES_MAX;

use crate::column::is_text;
use crate::json::unquote;
use crate::member::write_plain;
use crate::row::value_at;
use crate::{CONTEXT, Column, Error, Key, Result, Schema, SqlState, Type, Value};

const INTEGER_DIGITS: usize = 19;
/// The end of this text pads a shorter integer, which is much faster than a formatter's padding.
const ZERO_INTEGER: &str = "0000000000000000000";
/// The end of this text pads a shorter timestamp.
const ZERO_TIMESTAMP: &str = "0000-00-00T00:00:00.000000";
/// Enough for most keys, so that they need one allocation.
const USUAL_KEY_BYTES: usize = 48;

/// Builds the keys of one schema.
#[derive(Clone, Debug)]
pub struct KeyCodec {
    prefix: String,
    parts: Vec<Part>,
    positions: Vec<usize>,
    is_generated: bool,
}

/// One column of a key.
#[derive(Clone, Debug)]
struct Part {
    column: Column,
    suffix: String,
    is_last: bool,
    is_template: bool,
}

/// The keys with `from <= key < to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The lower bound.
    pub from: Vec<u8>,
    /// The upper bound, if there is one. It is never below `from`.
    pub to: Option<Vec<u8>>,
}

impl KeyCodec {
    /// Creates a codec.
    pub fn new(schema: &Schema) -> Self {
        let ids = schema.key.columns();
        let columns = ids.iter().filter_map(|id| schema.column_with_id(*id));
        let parts = columns.cloned().map(|column| {
            let is_last = ids.last() == Some(&column.id);
            let suffix = if is_last { "" } else { "/" }.to_owned();
            Part { column, suffix, is_last, is_template: false }
        });
        let mut codec = Self {
            prefix: String::new(),
            parts: parts.collect(),
            positions: ids.iter().filter_map(|id| schema.position_of(*id)).collect(),
            is_generated: schema.key == Key::Generated,
        };
        if let Key::Template { prefix, parts, .. } = &schema.key {
            codec.prefix.clone_from(prefix);
            for (part, template) in codec.parts.iter_mut().zip(parts) {
                part.suffix.clone_from(&template.suffix);
                part.is_template = true;
            }
        }
        codec
    }

    /// The positions of the key's columns, in the key's order.
    pub fn positions(&self) -> &[usize] {
        &self.positions
    }

    /// Returns the key for a new row that has a value for each column. Without a primary key, each
    /// call generates another one.
    pub fn of_row(&self, row: &[Value]) -> Result<String> {
        if self.is_generated {
            return Ok(ascending_key());
        }
        if self.parts.is_empty() {
            let message = "a row of this table needs a value for \"_key\"";
            return Err(Error::new(SqlState::NOT_NULL_VIOLATION, message).with_column("_key"));
        }
        let mut key = self.start();
        for (part, &position) in self.parts.iter().zip(&self.positions) {
            let Column { name, ty, modifier, .. } = &part.column;
            apply_modifier(value_at(row, position)?.clone(), *ty, *modifier, false)
                .and_then(|value| part.write(&value, &mut key))
                .map_err(|error| error.with_column(name))?;
        }
        if key.len() > KEY_BYTES_MAX {
            let message = format!("the primary key exceeds the limit of {KEY_BYTES_MAX} bytes");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        Ok(key)
    }

    /// Returns the key with these values in its columns, or `None` if no row can have them.
    pub fn of_values(&self, values: &[Value]) -> Option<String> {
        let is_complete = !values.is_empty() && values.len() == self.parts.len();
        self.of_leading(values).filter(|key| is_complete && key.len() <= KEY_BYTES_MAX)
    }

    fn of_leading(&self, values: &[Value]) -> Option<String> {
        let mut key = self.start();
        for (part, value) in self.parts.iter().zip(values) {
            part.write(value, &mut key).ok()?;
        }
        Some(key)
    }

    fn start(&self) -> String {
        String::with_capacity(USUAL_KEY_BYTES) + self.prefix.as_str()
    }

    /// Checks that `key` is the key of a row. `member` returns the verified JSON at a position.
    pub fn verify<'r>(
        &self,
        key: &[u8],
        member: &dyn Fn(usize) -> &'r str,
        scratch: &mut String,
    ) -> Result<()> {
        scratch.clone_from(&self.prefix);
        for (part, &position) in self.parts.iter().zip(&self.positions) {
            let json = member(position);
            let is_padded = part.column.ty.is_integer() && !part.is_template;
            if is_padded && is_short_integer(json.as_bytes()) {
                scratch.extend(ZERO_INTEGER.get(json.len()..));
                scratch.push_str(json);
                scratch.push_str(&part.suffix);
            } else if part.column.ty.category() == 'S' {
                part.write_text(&unquote(json)?, scratch)?;
            } else {
                part.write(&part.column.decode(json)?, scratch)?;
            }
        }
        if self.parts.is_empty() || key == scratch.as_bytes() {
            return Ok(());
        }
        let message = format!("the row's primary key requires the key \"{scratch:.200}\"");
        Err(Error::new(SqlState::INTEGRITY_CONSTRAINT_VIOLATION, message))
    }

    /// Whether any schema would pad a part of this key.
    pub fn may_be_short(key: &[u8]) -> bool {
        key.split(|byte| *byte == b'/').any(is_short_integer)
    }

    /// Pads the short unsigned integers in a key or a bound, such as the `42` in `berlin/42`.
    pub fn normalize<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        let mut padded = Cow::Borrowed(key);
        let mut start = 0;
        for (part, field) in self.parts.iter().zip(key.split(|byte| *byte == b'/')) {
            if part.column.ty.is_integer() && !part.is_template && is_short_integer(field) {
                let zeros = INTEGER_DIGITS - field.len();
                padded.to_mut().splice(start..start, std::iter::repeat_n(b'0', zeros));
                start += zeros;
            }
            start += field.len() + 1;
        }
        padded
    }

    /// Pads the short unsigned integers in a prefix, except after its last `/`.
    pub fn normalize_prefix<'k>(&self, prefix: &'k [u8]) -> Cow<'k, [u8]> {
        let end = prefix.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
        let (complete, rest) = prefix.split_at(end);
        match self.normalize(complete) {
            Cow::Borrowed(_) => Cow::Borrowed(prefix),
            Cow::Owned(padded) => Cow::Owned([padded.as_slice(), rest].concat()),
        }
    }

    /// Whether keys that agree in the earlier columns sort by the key's column with this index.
    pub fn is_ordered(&self, part: usize) -> bool {
        self.parts.get(part).is_some_and(|part| {
            !part.is_template && (part.is_last || part.column.ty.category() != 'S')
        })
    }

    /// Returns a range with all rows whose first key columns have the `equal` values, and whose
    /// next one is within the bounds. The range may contain other rows too.
    pub fn range(&self, equal: &[Value], lower: Bound<&Value>, upper: Bound<&Value>) -> KeyRange {
        let Some(prefix) = self.of_leading(equal) else {
            return KeyRange { from: Vec::new(), to: Some(Vec::new()) };
        };
        let next = equal.len();
        let start_of = |value: &Value| {
            let mut key = prefix.clone();
            self.parts.get(next).filter(|_| self.is_ordered(next))?.write(value, &mut key).ok()?;
            Some(key.into_bytes())
        };
        let end_of = |value: &Value| self.after(start_of(value)?, next + 1);
        let from = match lower {
            Bound::Included(value) => start_of(value),
            Bound::Excluded(value) => end_of(value),
            Bound::Unbounded => None,
        };
        let to = match upper {
            Bound::Included(value) => end_of(value),
            Bound::Excluded(value) => start_of(value),
            Bound::Unbounded => None,
        };
        let from = from.unwrap_or_else(|| prefix.clone().into_bytes());
        let to = to.or_else(|| self.after(prefix.into_bytes(), next));
        KeyRange { to: to.map(|to| to.max(from.clone())), from }
    }

    /// The least bound above all keys whose first `columns` columns are spelled as in `start`.
    fn after(&self, mut start: Vec<u8>, columns: usize) -> Option<Vec<u8>> {
        if !self.parts.is_empty() && columns >= self.parts.len() {
            start.push(0);
        } else {
            // UTF-8 never contains the highest byte.
            *start.last_mut()? += 1;
        }
        Some(start)
    }
}

impl Part {
    fn write(&self, value: &Value, key: &mut String) -> Result<()> {
        let start = key.len();
        match value {
            Value::Null => return Err(self.column.null_violation()),
            Value::Text(text) => return self.write_text(text, key),
            Value::Int(number) if !self.is_template => {
                key.extend((*number < 0).then_some('-'));
                let unsigned: i64 = number & i64::MAX;
                let digits = unsigned.max(1).ilog10() as usize + 1;
                key.extend(ZERO_INTEGER.get(digits..));
                write!(key, "{unsigned}")?;
            }
            Value::Timestamp(_) => {
                write_plain(value, self.column.ty, key)?;
                let written = key.len() - start;
                key.extend(ZERO_TIMESTAMP.get(written..));
                key.extend((self.column.ty == Type::TIMESTAMPTZ).then_some('Z'));
            }
            // A date has a fixed width, so it may contain the separator.
            Value::Date(_) => {
                write_plain(value, self.column.ty, key)?;
                key.push_str(&self.suffix);
                return Ok(());
            }
            _ => write_plain(value, self.column.ty, key)?,
        }
        self.finish(start, key)
    }

    fn write_text(&self, text: &str, key: &mut String) -> Result<()> {
        let start = key.len();
        let text = if self.column.ty == Type::BPCHAR { text.trim_end_matches(' ') } else { text };
        if self.is_last || self.is_template {
            key.push_str(text);
        } else {
            for letter in text.chars() {
                match letter {
                    '%' => key.push_str("%25"),
                    '/' => key.push_str("%2F"),
                    _ => key.push(letter),
                }
            }
        }
        self.finish(start, key)
    }

    /// Appends the separator, which must mark the end of the value that begins at `start`.
    fn finish(&self, start: usize, key: &mut String) -> Result<()> {
        let Self { column, suffix, .. } = self;
        let length = key.len() - start;
        key.push_str(suffix);
        if self.is_template
            && !self.is_last
            && key.split_at(start).1.find(suffix.as_str()) != Some(length)
        {
            let what = format!("a key column that contains its separator {suffix:?}");
            return Err(Error::unsupported(what).with_column(&column.name));
        }
        Ok(())
    }
}

fn is_short_integer(field: &[u8]) -> bool {
    (1..INTEGER_DIGITS).contains(&field.len()) && field.iter().all(u8::is_ascii_digit)
}

/// Returns a random UUID, for a row of a table without a primary key.
pub fn generate_key() -> String {
    uuid(4, rand::random())
}

/// Returns a UUID that starts with the time, because shards insert ascending keys faster.
fn ascending_key() -> String {
    const MILLI_NANOS: u128 = 1_000_000;
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    // RFC 9562 allows 12 bits for the fraction of the millisecond.
    let fraction = ((now.as_nanos() % MILLI_NANOS) << 12) / MILLI_NANOS;
    uuid(7, (now.as_millis() << 80) | (fraction << 64) | u128::from(rand::random::<u64>()))
}

fn uuid(version: u8, bits: u128) -> String {
    let mut bytes = bits.to_be_bytes();
    // RFC 9562 fixes the bits of the version and the variant.
    bytes[6] = (version << 4) | (bytes[6] & 0x0f);
    bytes[8] = 0x80 | (bytes[8] & 0x3f);
    let mut key = String::with_capacity(USUAL_KEY_BYTES);
    // Only arrays and records can fail.
    _ = text::write(&Value::Uuid(bytes), Type::UUID, &CONTEXT, &mut key);
    key
}

pub(crate) fn is_key_type(ty: Type) -> bool {
    ty.is_integer()
        || is_text(ty)
        || matches!(
            ty,
            Type::BPCHAR | Type::DATE | Type::TIMESTAMP | Type::TIMESTAMPTZ | Type::UUID
        )
}
