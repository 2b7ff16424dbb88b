//! Writes CSV, for exports and for the results of queries.

use std::io::{self, Write};

/// The characters with which a spreadsheet recognizes a formula.
const FORMULA_STARTS: [char; 7] = ['=', '+', '-', '@', '\t', '\r', '\n'];

/// The programs for which CSV is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CsvForm {
    /// Every text is unchanged.
    #[default]
    Exact,
    /// An apostrophe precedes each text that a spreadsheet could evaluate as a formula.
    Spreadsheet,
}

impl CsvForm {
    /// Writes the first line. A name is quoted if a reader would otherwise trim or replace it.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn write_header<'n>(
        self,
        out: &mut impl Write,
        names: impl Iterator<Item = &'n str>,
    ) -> io::Result<()> {
        // Without a byte-order mark, Excel does not read the file as UTF-8.
        if self == Self::Spreadsheet {
            out.write_all("\u{feff}".as_bytes())?;
        }
        for (position, name) in names.enumerate() {
            self.write_field(out, position, name, name.is_empty() || name.trim() != name)?;
        }
        out.write_all(b"\n")
    }

    /// Writes the field at a position of a record, after its comma. The field is quoted if
    /// `is_quoted` is set or its text requires it.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn write_field(
        self,
        out: &mut impl Write,
        position: usize,
        text: &str,
        is_quoted: bool,
    ) -> io::Result<()> {
        if position > 0 {
            out.write_all(b",")?;
        }
        let is_spreadsheet = self == Self::Spreadsheet;
        let guard = if is_spreadsheet && may_be_formula(text) { "'" } else { "" };
        let needs_quotes = |byte| {
            // A spreadsheet may also split a record at semicolons and tabs.
            matches!(byte, b',' | b'"' | b'\n' | b'\r')
                || is_spreadsheet && matches!(byte, b';' | b'\t')
        };
        if is_quoted || text.bytes().any(needs_quotes) {
            return write!(out, "\"{guard}{}\"", text.replace('"', "\"\""));
        }
        out.write_all(guard.as_bytes())?;
        out.write_all(text.as_bytes())
    }
}

/// Whether a field starts like a formula and is not a negative number.
fn may_be_formula(text: &str) -> bool {
    let is_number = || {
        text.strip_prefix('-').is_some_and(|rest| rest.starts_with(|it: char| it.is_ascii_digit()))
            && text.parse::<f64>().is_ok()
    };
    text.trim_start_matches(' ').starts_with(FORMULA_STARTS) && !is_number()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(form: CsvForm, text: &str) -> String {
        let mut out = Vec::new();
        form.write_field(&mut out, 0, text, false).expect("writes");
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn no_text_becomes_a_formula_and_numbers_stay_numbers() {
        for (text, expected) in [
            ("=1+1", "'=1+1"),
            ("+49 30", "'+49 30"),
            ("-2+3", "'-2+3"),
            ("-inf", "'-inf"),
            ("@SUM(A1)", "'@SUM(A1)"),
            (" =A1", "' =A1"),
            ("\t=A1", "\"'\t=A1\""),
            ("\r=A1", "\"'\r=A1\""),
            ("=f(\"a\")", "\"'=f(\"\"a\"\")\""),
            ("a;=A1", "\"a;=A1\""),
            ("-12345678901234567.89", "-12345678901234567.89"),
            ("-1e-7", "-1e-7"),
            ("a=b", "a=b"),
        ] {
            assert_eq!(field(CsvForm::Spreadsheet, text), expected);
        }
        assert_eq!(field(CsvForm::Exact, "=1;1"), "=1;1");
    }
}
