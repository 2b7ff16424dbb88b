//! Splits a row of the text or CSV format into fields, and removes their escapes and quotes.

use std::ops::Range;

use breccia_postgres_dialect::statement::{CopyFormat, CopyOptions, CopyTarget};
use breccia_postgres_values::{Result, text};

use super::lines::length_before;
use super::malformed;

/// The fields of one row. The buffers are reused.
#[derive(Default)]
pub(super) struct Fields {
    contents: Vec<u8>,
    spans: Vec<Span>,
}

enum Span {
    Null,
    Default,
    Text(Range<usize>),
}

/// The meaning of a field.
#[derive(PartialEq, Eq)]
pub(super) enum Field<'a> {
    Null,
    Default,
    Text(&'a str),
}

impl Fields {
    /// Reads a row, which may have too few fields but not too many.
    pub(super) fn split(&mut self, mut line: &[u8], target: &CopyTarget) -> Result<()> {
        self.contents.clear();
        self.spans.clear();
        let options = &target.options;
        let null = options.null.as_bytes();
        for column in &target.columns {
            let start = self.contents.len();
            let rest = if options.format == CopyFormat::Csv {
                self.unquote(line, options)
            } else {
                self.unescape(line, options.delimiter)?
            };
            let raw = line.split_at(line.len() - rest.len()).0;
            let is_null = if raw == null {
                !column.forces_not_null
            } else {
                column.forces_null && self.contents.get(start..) == Some(null)
            };
            self.spans.push(if is_null {
                Span::Null
            } else if target.input.default.as_deref().map(str::as_bytes) == Some(raw) {
                let typed = target.schema.columns.get(column.position);
                if typed.is_none_or(|it| it.default.is_none() && it.identity.is_none()) {
                    let name = &column.definition.name;
                    return Err(malformed(format!("column \"{name}\" has no default")));
                }
                Span::Default
            } else {
                Span::Text(start..self.contents.len())
            });
            let [_delimiter, next @ ..] = rest else { return Ok(()) };
            line = next;
        }
        if target.columns.is_empty() && line.is_empty() {
            return Ok(());
        }
        Err(malformed(format!("the row has more than {} fields", target.columns.len())))
    }

    pub(super) fn count(&self) -> usize {
        self.spans.len()
    }

    pub(super) fn get(&self, index: usize) -> Result<Field<'_>> {
        match self.spans.get(index) {
            None => Err(malformed(format!("the row ends after field {index}"))),
            Some(Span::Null) => Ok(Field::Null),
            Some(Span::Default) => Ok(Field::Default),
            Some(Span::Text(range)) => {
                text::utf8(self.contents.get(range.clone()).unwrap_or_default()).map(Field::Text)
            }
        }
    }

    /// Appends the content of a CSV field, and returns the input from its delimiter on.
    fn unquote<'a>(&mut self, mut input: &'a [u8], options: &CopyOptions) -> &'a [u8] {
        let CopyOptions { delimiter, quote, escape, .. } = *options;
        let mut is_quoted = false;
        loop {
            let special = if is_quoted { escape } else { delimiter };
            input = match self.copy_until(input, special, quote) {
                [first, second, rest @ ..]
                    if is_quoted && *first == escape && [quote, escape].contains(second) =>
                {
                    self.contents.push(*second);
                    rest
                }
                [first, rest @ ..] if *first == quote => {
                    is_quoted = !is_quoted;
                    rest
                }
                [first, rest @ ..] if is_quoted => {
                    self.contents.push(*first);
                    rest
                }
                rest => return rest,
            };
        }
    }

    /// Appends the content of a text field, and returns the input from its delimiter on.
    fn unescape<'a>(&mut self, mut input: &'a [u8], delimiter: u8) -> Result<&'a [u8]> {
        loop {
            let found = self.copy_until(input, delimiter, b'\\');
            let [b'\\', escaped @ ..] = found else { return Ok(found) };
            let [first, rest @ ..] = escaped else { return Ok(escaped) };
            input = rest;
            self.contents.push(match *first {
                b'.' => return Err(malformed("the end marker \\. must have a line of its own")),
                b'0'..=b'7' => take_digits(&mut input, 8, first - b'0'),
                b'x' if rest.first().is_some_and(u8::is_ascii_hexdigit) => {
                    take_digits(&mut input, 16, 0)
                }
                b'b' => 0x08,
                b'f' => 0x0c,
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'v' => 0x0b,
                other => other,
            });
        }
    }

    fn copy_until<'a>(&mut self, input: &'a [u8], one: u8, other: u8) -> &'a [u8] {
        let (plain, rest) = input.split_at(length_before(input, [one, other, other]));
        self.contents.extend_from_slice(plain);
        rest
    }
}

/// Continues a number with up to two digits, and returns its lowest byte.
fn take_digits(input: &mut &[u8], radix: u32, start: u8) -> u8 {
    let mut number = u32::from(start);
    for _ in 0..2 {
        if let Some((&byte, rest)) = input.split_first()
            && let Some(digit) = char::from(byte).to_digit(radix)
        {
            number = number * radix + digit;
            *input = rest;
        }
    }
    let [lowest, ..] = number.to_le_bytes();
    lowest
}
