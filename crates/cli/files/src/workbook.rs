//! Converts a sheet of an Excel workbook to CSV, so that it is imported like the CSV file that
//! Excel would save, but with ISO dates, and with unformatted numbers unless their format pads them
//! with zeros.

use std::io::{self, BufReader, BufWriter, Write};

use calamine::{DataRef, ExcelDateTime, Reader, SheetType, SheetVisible, Xlsx};

use crate::Blob;
use crate::archive::{Archive, with_equal_times};

/// The maximum number of columns of a sheet that has values.
const COLUMNS_MAX: u32 = 4_096;
/// The number of rows that a sheet can have.
const ROWS_MAX: u32 = 1 << 20;
/// The maximum size of the CSV text, which is stored in a temporary file.
const TEXT_BYTES_MAX: u64 = 16 << 30;
const DAY_MILLIS: f64 = 86_400_000.0;
const DAYS_END: f64 = 2_958_466.0;

/// A sheet as CSV.
#[derive(Debug)]
pub struct Sheet {
    /// The name of the sheet.
    pub name: String,
    /// The names of the other visible sheets.
    pub others: Vec<String>,
    /// The text, with one record for each row of the sheet. Text cells are in quotes.
    pub csv: Blob,
}

/// Whether a file is an Office document, such as a workbook.
///
/// # Errors
/// If the file starts like one but is damaged.
pub fn is_workbook(blob: &Blob) -> io::Result<bool> {
    Ok(Archive::open(blob)?.is_some_and(|archive| archive.is_office_document()))
}

/// Converts the sheet with this name, or else the first visible one.
///
/// # Errors
/// If the file is not a valid workbook, or has no such sheet.
pub fn sheet(blob: &Blob, name: Option<&str>) -> io::Result<Sheet> {
    convert(blob, name, false).map(|(sheet, _)| sheet)
}

/// Like [`sheet`], and also returns the address of the first formula without a saved result, with
/// the number of such formulas. With `decimal_commas`, fractions are written with a comma and in
/// quotes, to match the numbers in text cells.
///
/// # Errors
/// As [`sheet`].
pub fn convert(
    blob: &Blob,
    name: Option<&str>,
    decimal_commas: bool,
) -> io::Result<(Sheet, Option<(String, u64)>)> {
    let blob = with_equal_times(blob).map_err(invalid)?;
    let open = || Xlsx::new(BufReader::new(blob.at(0))).map_err(invalid);
    let mut workbook = open()?;
    let sheets = workbook.sheets_metadata().iter().filter(|it| it.typ == SheetType::WorkSheet);
    let sheets = sheets.filter(|it| it.visible == SheetVisible::Visible || name == Some(&it.name));
    let mut others: Vec<_> = sheets.map(|sheet| sheet.name.clone()).collect();
    let Some(at) = others.iter().position(|own| name.is_none_or(|name| own == name)) else {
        let (name, all) = (name.unwrap_or_default(), others.join(", "));
        return Err(io::Error::other(format!(
            "the workbook has no sheet {name:?}; its sheets are {all}"
        )));
    };
    let name = others.remove(at);
    // The dimensions that a sheet declares often include cells that are only formatted.
    let (mut first, mut last) = (u32::MAX, 0);
    let uncomputed = visit(&mut workbook, &name, |(_, column), _| {
        (first, last) = (first.min(column), last.max(column));
        Ok(())
    })?;
    if last.saturating_sub(first) >= COLUMNS_MAX {
        return Err(io::Error::other(format!("the sheet has more than {COLUMNS_MAX} columns")));
    }
    let out = BufWriter::new(tempfile::tempfile()?);
    let mut csv = Csv { out, first, last, row: 0, column: None, bytes: 0 };
    let patterns = digit_patterns(&mut workbook, &name)?;
    // A reader returns either the formulas or the styles, so the styles need a second one.
    let mut second = patterns.iter().any(Option::is_some).then(open).transpose()?;
    let styles = second.as_mut().map(|second| second.worksheet_cells_reader(&name));
    let mut styles = styles.transpose().map_err(invalid)?;
    let styles = std::iter::from_fn(|| styles.as_mut()?.next_style_id().ok()?);
    let mut styles = styles.map(|(row, column, id)| ((row, column), id)).peekable();
    visit(&mut workbook, &name, |position, value| {
        while styles.next_if(|(at, _)| *at < position).is_some() {}
        let style = styles.next_if(|(at, _)| *at == position);
        let padded = style.and_then(|(_, id)| padded(value, patterns.get(id)?.as_ref()?));
        let field = field(padded.as_ref().unwrap_or(value), decimal_commas);
        field.map_or(Ok(()), |field| csv.write(position, &field))
    })?;
    csv.end_row()?;
    Ok((
        Sheet { name: name.clone(), others, csv: Blob::of_file(csv.out.into_inner()?, 0) },
        uncomputed,
    ))
}

/// Calls `on_cell` with the row, the column and the value of each cell that has one. Returns
/// the formulas without a saved result, as [`convert`] does.
fn visit(
    workbook: &mut Xlsx<BufReader<Blob>>,
    name: &str,
    mut on_cell: impl FnMut((u32, u32), &DataRef<'_>) -> io::Result<()>,
) -> io::Result<Option<(String, u64)>> {
    let mut cells = workbook.worksheet_cells_reader(name).map_err(invalid)?;
    let mut uncomputed = None;
    while let Some(cell) = cells.next_cell_with_formula_metadata().map_err(invalid)? {
        match &cell.value {
            DataRef::Empty if cell.formula.is_some() => {
                uncomputed.get_or_insert_with(|| (address(cell.pos), 0)).1 += 1;
            }
            DataRef::Empty | DataRef::SharedString("") => {}
            DataRef::String(text) if text.is_empty() => {}
            value => on_cell(cell.pos, value)?,
        }
    }
    Ok(uncomputed)
}

/// Returns the pattern of each style that has one.
fn digit_patterns(
    workbook: &mut Xlsx<BufReader<Blob>>,
    name: &str,
) -> io::Result<Vec<Option<String>>> {
    let cells = workbook.worksheet_cells_reader(name).map_err(invalid)?;
    let formats = cells.styles().iter().map(|style| style.number_format.as_ref());
    Ok(formats.map(|format| digit_pattern(&format?.format_code)).collect())
}

/// Returns the zeros and separators of a number format for codes, such as `00000` or `000\-00`.
fn digit_pattern(format: &str) -> Option<String> {
    let positive = format.split(';').next()?;
    let pattern = positive.replace(['\\', '"'], "");
    let is_code =
        pattern.bytes().all(|byte| matches!(byte, b'0' | b'-' | b' ' | b'/' | b'(' | b')'));
    (is_code && pattern.matches('0').count() > 1).then(|| pattern.trim().to_owned())
}

/// Returns a whole number as the text that a pattern shows.
fn padded(value: &DataRef<'_>, pattern: &str) -> Option<DataRef<'static>> {
    let digits = match value {
        DataRef::Int(number) => number.to_string(),
        DataRef::Float(number) => number.to_string(),
        _ => return None,
    };
    let width = pattern.matches('0').count();
    let digits = format!("{digits:0>width$}");
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    // The first zero stands for all surplus digits.
    let (surplus, rest) = digits.split_at_checked(digits.len() - width)?;
    let mut rest = rest.chars();
    let mut text: String = pattern
        .chars()
        .filter_map(|char| if char == '0' { rest.next() } else { Some(char) })
        .collect();
    text.insert_str(pattern.find('0')?, surplus);
    Some(DataRef::String(text))
}

/// Returns the address of a cell, such as `AB12`.
fn address((row, column): (u32, u32)) -> String {
    let places = std::iter::successors(Some(column), |rest| (rest / 26).checked_sub(1));
    let letters = places.filter_map(|place| char::from_u32(u32::from('A') + place % 26));
    letters.fold((u64::from(row) + 1).to_string(), |rest, letter| format!("{letter}{rest}"))
}

fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("the file is not a valid .xlsx workbook ({error}): save it as CSV"))
}

fn field(value: &DataRef<'_>, decimal_commas: bool) -> Option<String> {
    let quoted =
        |text: &str| (!text.is_empty()).then(|| format!("\"{}\"", text.replace('"', "\"\"")));
    match value {
        DataRef::Empty => None,
        DataRef::Int(number) => Some(number.to_string()),
        DataRef::Float(number) if number.fract() == 0.0 && number.abs() < 1e18 => {
            Some(number.to_string())
        }
        // Excel shows 15 digits, so that 0.1 + 0.2 is 0.3.
        DataRef::Float(number) => {
            let shown = format!("{number:.14e}").parse::<f64>().ok()?;
            match decimal_commas {
                true => quoted(&shown.to_string().replace('.', ",")),
                false => Some(format!("{shown:?}")),
            }
        }
        DataRef::Bool(boolean) => Some(boolean.to_string()),
        DataRef::DateTime(time) => Some(iso(time)),
        DataRef::Error(error) => quoted(&error.to_string()),
        DataRef::SharedString(text) => quoted(text),
        DataRef::String(text) | DataRef::DateTimeIso(text) | DataRef::DurationIso(text) => {
            quoted(text)
        }
    }
}

/// Formats a date, a time, both, or a duration.
fn iso(time: &ExcelDateTime) -> String {
    let days = time.as_f64();
    if time.is_duration() || days < 1.0 {
        let millis = (days.abs() * DAY_MILLIS).round();
        let (seconds, millis) = ((millis / 1e3).floor(), millis % 1e3);
        let fraction = if millis == 0.0 { String::new() } else { format!(".{millis:03}") };
        let (hours, minutes) = ((seconds / 3_600.0).floor(), (seconds / 60.0).floor() % 60.0);
        let sign = if days < 0.0 { "-" } else { "" };
        return format!("{sign}{hours:02}:{minutes:02}:{:02}{fraction}", seconds % 60.0);
    }
    // Excel cannot show a later date than 9999-12-31, so such a cell holds an ordinary number.
    if days >= DAYS_END {
        return days.to_string();
    }
    let (year, month, day, hour, minute, second, millis) = time.to_ymd_hms_milli();
    let date = format!("{year:04}-{month:02}-{day:02}");
    match (hour, minute, second, millis) {
        (0, 0, 0, 0) => date,
        (.., 0) => format!("{date} {hour:02}:{minute:02}:{second:02}"),
        _ => format!("{date} {hour:02}:{minute:02}:{second:02}.{millis:03}"),
    }
}

/// Writes cells, which arrive row by row, as records with the columns from `first` to `last`.
struct Csv<W> {
    out: W,
    first: u32,
    last: u32,
    row: u32,
    /// The column of the last cell in this row.
    column: Option<u32>,
    bytes: u64,
}

impl<W: Write> Csv<W> {
    fn write(&mut self, (row, column): (u32, u32), field: &str) -> io::Result<()> {
        if row >= ROWS_MAX || (row, Some(column)) <= (self.row, self.column) {
            return Err(invalid("its cells are out of order"));
        }
        while self.row < row {
            self.end_row()?;
        }
        self.advance(column)?;
        self.bytes += field.len() as u64;
        if self.bytes > TEXT_BYTES_MAX {
            return Err(io::Error::other("the sheet has more than 16 GiB of text"));
        }
        self.out.write_all(field.as_bytes())
    }

    fn advance(&mut self, column: u32) -> io::Result<()> {
        let from = self.column.replace(column).unwrap_or(self.first);
        (from..column).try_for_each(|_| self.out.write_all(b","))
    }

    fn end_row(&mut self) -> io::Result<()> {
        if self.column.is_some() {
            self.advance(self.last)?;
        }
        (self.row, self.column) = (self.row + 1, None);
        self.out.write_all(b"\n")
    }
}
