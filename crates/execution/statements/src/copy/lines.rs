//! Finds the ends of the rows of the text and CSV formats.

use breccia_postgres_dialect::statement::{CopyFormat, CopyOptions};
use breccia_postgres_values::Result;

use super::malformed;

/// Scans each byte once, even if a row arrives in many parts.
#[derive(Default)]
pub(super) struct LineScanner {
    /// The bytes of the current row that have been scanned.
    offset: usize,
    is_quoted: bool,
    is_escaped: bool,
    quoted_breaks: u64,
    /// The ending of the first line, which all others must have.
    ending: Option<&'static str>,
}

/// One row of input.
pub(super) struct Line<'a> {
    pub(super) text: &'a [u8],
    /// The length including the line ending.
    pub(super) length: usize,
    /// The number of line breaks within quotes.
    pub(super) quoted_breaks: u64,
}

/// Returns the number of bytes before the first of `stops`, or the length of the input.
pub(super) fn length_before(input: &[u8], stops: [u8; 3]) -> usize {
    const CHUNK_BYTES: usize = 16;
    let [first, second, third] = stops;
    let is_stop = |byte: u8| (byte == first) | (byte == second) | (byte == third);
    let mut skipped = 0;
    for chunk in input.as_chunks::<CHUNK_BYTES>().0 {
        // Without a branch for each byte, the compiler can use vector instructions.
        if chunk.iter().fold(0, |found: u8, byte| found | u8::from(is_stop(*byte))) != 0 {
            break;
        }
        skipped += CHUNK_BYTES;
    }
    let rest = input.get(skipped..).unwrap_or_default();
    skipped + rest.iter().position(|byte| is_stop(*byte)).unwrap_or(rest.len())
}

impl LineScanner {
    /// Returns the row at the start of `input`, if it is complete.
    pub(super) fn next<'a>(
        &mut self,
        input: &'a [u8],
        has_all_data: bool,
        options: &CopyOptions,
    ) -> Result<Option<Line<'a>>> {
        self.advance(input, options);
        let (text, rest) = input.split_at(self.offset.min(input.len()));
        let ending = match rest {
            [] | [b'\r'] if !has_all_data => return Ok(None),
            [] if self.is_quoted => return Err(malformed("a quoted CSV field is not closed")),
            [] if text.is_empty() => return Ok(None),
            [] => "",
            [b'\r', b'\n', ..] => "\r\n",
            [b'\r', ..] => "\r",
            _ => "\n",
        };
        if !ending.is_empty() && *self.ending.get_or_insert(ending) != ending {
            return Err(malformed(format!("the line ends with {ending:?}, unlike the first line"))
                .with_hint("A line break within a value must be escaped, or quoted in CSV."));
        }
        self.offset = 0;
        let quoted_breaks = std::mem::take(&mut self.quoted_breaks);
        Ok(Some(Line { text, length: text.len() + ending.len(), quoted_breaks }))
    }

    /// Moves to the end of the row or of the input.
    fn advance(&mut self, input: &[u8], options: &CopyOptions) {
        let is_csv = options.format == CopyFormat::Csv;
        if !self.is_quoted && !self.is_escaped {
            let special = if is_csv { options.quote } else { b'\\' };
            let rest = input.get(self.offset..).unwrap_or_default();
            self.offset += length_before(rest, [special, b'\r', b'\n']);
        }
        for &byte in input.get(self.offset..).unwrap_or_default() {
            if self.is_escaped {
                self.is_escaped = false;
            } else if is_csv && byte == options.quote {
                self.is_quoted = !self.is_quoted;
            } else if self.is_quoted {
                self.is_escaped = byte == options.escape;
                self.quoted_breaks += u64::from(byte == b'\n');
            } else if matches!(byte, b'\r' | b'\n') {
                return;
            } else {
                self.is_escaped = !is_csv && byte == b'\\';
            }
            self.offset += 1;
        }
    }
}
