//! The canonical text of a `jsonb`: sorted and unique keys, plain numbers and minimal escapes.

use std::borrow::Cow;
use std::ops::Range;

use super::build::write_string;
use super::scan::{Json, Kind, Scanner};
use crate::limits::JSONB_DEPTH_MAX;
use crate::strings::append;
use crate::{Error, Numeric, Result, SqlState};

/// Rewrites valid JSON. Commas and colons are ignored, so a caller may leave surplus ones.
pub(super) fn rewrite(text: &str) -> Result<String> {
    let mut writer =
        Writer { scanner: Scanner::new(text), output: String::with_capacity(text.len()) };
    let token = writer.token()?;
    writer.value(token, 0)?;
    Ok(writer.output)
}

struct Writer<'a> {
    scanner: Scanner<'a>,
    output: String,
}

/// A member of an object, and its place in the output.
struct Written<'a> {
    key: Cow<'a, str>,
    range: Range<usize>,
}

impl<'a> Writer<'a> {
    fn token(&mut self) -> Result<&'a str> {
        self.scanner.token().ok_or_else(|| Error::internal("a JSON value is incomplete"))
    }

    fn value(&mut self, token: &str, depth: usize) -> Result<()> {
        let json = Json { text: token };
        match json.kind() {
            Kind::Array | Kind::Object if depth == JSONB_DEPTH_MAX => {
                let message = format!("a jsonb value has more than {JSONB_DEPTH_MAX} levels");
                Err(Error::new(SqlState::STATEMENT_TOO_COMPLEX, message))
            }
            Kind::Array => self.array(depth + 1),
            Kind::Object => self.object(depth + 1),
            Kind::String if token.contains('\\') => write_string(&json.string()?, &mut self.output),
            // A long number is parsed only to check the limits of `numeric`.
            Kind::Number
                if token.len() > 100 || token.starts_with("-0") || token.contains(['e', 'E']) =>
            {
                append(&mut self.output, &Numeric::parse(token)?.to_string())
            }
            _ => append(&mut self.output, token),
        }
    }

    fn array(&mut self, depth: usize) -> Result<()> {
        self.output.push('[');
        let mut separator = "";
        while let Some(token) = self.scanner.token().filter(|&token| token != "]") {
            self.output.push_str(separator);
            self.value(token, depth)?;
            separator = ", ";
        }
        append(&mut self.output, "]")
    }

    fn object(&mut self, depth: usize) -> Result<()> {
        self.output.push('{');
        let base = self.output.len();
        let mut members = Vec::new();
        while let Some(key) = self.scanner.token().filter(|&token| token != "}") {
            let start = self.output.len() - base;
            self.value(key, depth)?;
            self.output.push_str(": ");
            let token = self.token()?;
            self.value(token, depth)?;
            members.push(Written {
                key: Json { text: key }.string()?,
                range: start..self.output.len() - base,
            });
        }
        // Of equal keys, the last one wins.
        members.reverse();
        members.sort_by(|a, b| a.key.len().cmp(&b.key.len()).then_with(|| a.key.cmp(&b.key)));
        members.dedup_by(|a, b| a.key == b.key);
        let unsorted = self.output.split_off(base);
        let mut separator = "";
        for member in members {
            self.output.push_str(separator);
            self.output.extend(unsorted.get(member.range));
            separator = ", ";
        }
        append(&mut self.output, "}")
    }
}
