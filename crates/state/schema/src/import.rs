//! The members of imported rows. Only the receiving node runs this code, so it is not frozen.

use breccia_postgres_values::{Scalar, Timestamp, cast, order, text};
use serde_json::value::RawValue;

use crate::json::{check_numbers, quote, quoted, unquote};
use crate::{CONTEXT, Column, DefaultKind, Error, Result, SqlState, Type, Value, generate_key};

impl Column {
    /// Appends the stored form of an imported member, which is never rounded. A CSV file has only
    /// text, so a string may also hold an array in JSON, or a value as PostgreSQL spells it.
    pub fn encode_imported(&self, json: &str, out: &mut String) -> Result<()> {
        let is_string = json.starts_with('"');
        if is_string && matches!(self.ty, Type::JSON | Type::JSONB) {
            let content = unquote(json).map_err(|error| error.with_column(&self.name))?;
            return self.encode(&self.decode_cell(&content)?, out);
        }
        match self.verify(json) {
            Ok(()) if is_string && self.ty == Type::NUMERIC => {
                self.encode(&self.decode(json)?, out)
            }
            Ok(()) => {
                out.push_str(json);
                Ok(())
            }
            Err(misfit) if is_string => self.respell(json, out).ok_or(misfit),
            Err(misfit) => Err(misfit),
        }
    }

    /// Like [`Column::encode_imported`], but a string in a JSON column remains a string, unless it
    /// is the stored form of another value, as in an export.
    pub fn encode_imported_json(&self, json: &str, out: &mut String) -> Result<()> {
        let is_json_string = json.starts_with('"') && matches!(self.ty, Type::JSON | Type::JSONB);
        if is_json_string && self.verify(json).is_err() {
            return self.encode_imported(&quoted(json), out);
        }
        self.encode_imported(json, out)
    }

    fn respell(&self, json: &str, out: &mut String) -> Option<()> {
        let value = self.parse(&unquote(json).ok()?)?;
        let start = out.len();
        self.encode(&value, out).ok()?;
        let stored = self.decode(out.get(start..)?).ok()?;
        order::compare(&stored, &value, self.ty).is_eq().then_some(())
    }

    fn parse(&self, content: &str) -> Option<Value> {
        if self.ty.is_array && content.starts_with('[') {
            return self.decode(serde_json::from_str::<&RawValue>(content).ok()?.get()).ok();
        }
        let is_safe = match self.ty {
            // PostgreSQL would guess the order of the day and the month.
            Type::DATE | Type::TIMESTAMP | Type::TIMESTAMPTZ => {
                content.trim_start_matches('-').eq_ignore_ascii_case("infinity")
            }
            // Nearly any text is valid in the escape format, including base64.
            Type::BYTEA => content.starts_with("\\x"),
            // A short exponent can take long to parse.
            Type { scalar: Scalar::Numeric | Scalar::Jsonb, .. } => {
                let items = content.replace("NULL", "");
                self.ty.is_array
                    && !items.contains(char::is_alphabetic)
                    && check_numbers(&items.replace(['"', '\\'], "")).is_ok()
            }
            _ => true,
        };
        is_safe.then(|| text::parse(content, self.ty, &CONTEXT))?.ok()
    }

    /// Appends the column's default, or null. `now` is read in UTC.
    pub fn encode_default(&self, now: breccia_types::Timestamp, out: &mut String) -> Result<()> {
        match self.effective_default().map(|default| &default.kind) {
            None => out.push_str("null"),
            Some(DefaultKind::Constant(json)) => out.push_str(json),
            Some(DefaultKind::Uuid) => quote(&generate_key(), out),
            Some(DefaultKind::Now) => {
                let now = Value::Timestamp(Timestamp::from_unix(now.as_micros())?);
                self.encode(&cast::cast(now, Type::TIMESTAMPTZ, self.ty, &CONTEXT)?, out)?;
            }
            Some(DefaultKind::Expression) => {
                let message = "an import cannot compute this default; supply a value, or use COPY";
                return Err(
                    Error::new(SqlState::FEATURE_NOT_SUPPORTED, message).with_column(&self.name)
                );
            }
        }
        Ok(())
    }
}
