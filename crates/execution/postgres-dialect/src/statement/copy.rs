//! Parses `copy`, with the current and the old syntax for its options.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState, quote_identifier};

use super::copy_from::{CopyFrom, GivenInput};
use super::queries::{enclosed, flag};
use super::settings::value;
use super::{Command, Statement, query};
use crate::syntax::ast::Name;
use crate::syntax::{Parser, QuerySyntax, syntax_error, tokenize};

/// The options of `copy`, checked and with their defaults.
#[derive(Debug, Clone)]
pub struct CopyOptions {
    /// The format of the data.
    pub format: CopyFormat,
    /// Whether the first line has the names of the columns.
    pub has_header: bool,
    /// The ASCII character between fields.
    pub delimiter: u8,
    /// The text of a null.
    pub null: String,
    /// The ASCII character around a quoted CSV field.
    pub quote: u8,
    /// The ASCII character before a quote within a CSV field.
    pub escape: u8,
    /// The CSV columns that are always quoted.
    pub forced_quotes: ForcedColumns,
}

/// The formats of `copy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyFormat {
    /// Lines with backslash escapes.
    Text,
    /// Comma-separated values.
    Csv,
    /// The binary forms of the values.
    Binary,
}

/// The value of `force_quote`, `force_null` or `force_not_null`.
#[derive(Debug, Clone)]
pub enum ForcedColumns {
    /// All columns.
    All,
    /// The columns with these names.
    Columns(Vec<String>),
}

/// The options that a statement names.
#[derive(Default)]
struct GivenOptions {
    format: Option<String>,
    has_header: Option<bool>,
    delimiter: Option<String>,
    null: Option<String>,
    quote: Option<String>,
    escape: Option<String>,
    forced_quotes: Option<ForcedColumns>,
    input: GivenInput,
}

pub(super) fn copy(parser: &mut Parser<'_>) -> Result<Statement> {
    let mut given = GivenOptions {
        format: parser.eat("binary").then(|| "binary".to_owned()),
        ..GivenOptions::default()
    };
    let source = if parser.peek() == "(" {
        query(enclosed(parser)?)?
    } else {
        let position = parser.position().0;
        let table = parser.name()?;
        let columns =
            if parser.peek() == "(" { parser.enclosed_list(Parser::label)? } else { Vec::new() };
        if parser.eat("from") {
            return copy_from(parser, given, table, columns);
        }
        selection(&table, &columns, position)?
    };
    parser.expect("to")?;
    given.read_all(parser, "stdout")?;
    parser.finish()?;
    given.input.check_absent()?;
    Ok(Command::Copy(given.resolve()?).with(source))
}

fn copy_from(
    parser: &mut Parser<'_>,
    mut given: GivenOptions,
    table: Name,
    columns: Vec<String>,
) -> Result<Statement> {
    given.read_all(parser, "stdin")?;
    if parser.peek() == "where" {
        return Err(parser.unsupported("WHERE in COPY FROM"));
    }
    parser.finish()?;
    if given.forced_quotes.is_some() {
        return Err(Error::unsupported("FORCE_QUOTE in COPY FROM"));
    }
    let input = std::mem::take(&mut given.input);
    let copy = CopyFrom::new(table, columns, given.resolve()?, input)?;
    Ok(Statement::Command { command: Command::CopyFrom(Arc::new(copy)), query: None })
}

/// Returns the query that selects these columns of a table, or all if there are none.
fn selection(table: &Name, columns: &[String], position: u32) -> Result<QuerySyntax> {
    let parts = table.qualifiers.iter().chain([&table.last]);
    let name: Vec<_> = parts.map(|part| quote_identifier(part)).collect();
    let columns: Vec<_> = columns.iter().map(|column| quote_identifier(column)).collect();
    let columns = if columns.is_empty() { "*".to_owned() } else { columns.join(",") };
    let mut tokens = tokenize(&format!("select {columns} from {}", name.join(".")))?;
    for token in &mut tokens {
        token.position = position;
    }
    query(&tokens)
}

impl GivenOptions {
    /// Reads the name of the client's stream, and the options after it.
    fn read_all(&mut self, parser: &mut Parser<'_>, stream: &str) -> Result<()> {
        if parser.token().is_some_and(|token| token.symbol() != stream) {
            let hint = format!("Use {}, or \\copy in psql.", stream.to_uppercase());
            return Err(parser.unsupported("COPY with a file or a program").with_hint(hint));
        }
        parser.expect(stream)?;
        parser.eat("with");
        if parser.eat("(") {
            self.read(parser)?;
            while parser.eat(",") {
                self.read(parser)?;
            }
            return parser.expect(")");
        }
        while parser.token().is_some_and(|token| token.symbol() != "where") {
            self.read_old(parser)?;
        }
        Ok(())
    }

    fn read(&mut self, parser: &mut Parser<'_>) -> Result<()> {
        let name = parser.label()?;
        let option = match name.as_str() {
            "header" if parser.token().is_some_and(|it| it.text.eq_ignore_ascii_case("match")) => {
                parser.advance();
                self.input.matches_header = true;
                return set_once(&mut self.has_header, true);
            }
            "freeze" => return set_once(&mut self.input.freezes, flag(parser, &name)?),
            "force_null" => return set_once(&mut self.input.null, forced_columns(parser)?),
            "force_not_null" => return set_once(&mut self.input.not_null, forced_columns(parser)?),
            "header" => return set_once(&mut self.has_header, flag(parser, &name)?),
            "force_quote" => return set_once(&mut self.forced_quotes, forced_columns(parser)?),
            "format" => &mut self.format,
            "delimiter" => &mut self.delimiter,
            "null" => &mut self.null,
            "quote" => &mut self.quote,
            "escape" => &mut self.escape,
            "encoding" => &mut self.input.encoding,
            "default" => &mut self.input.default,
            "on_error" => &mut self.input.on_error,
            "reject_limit" => &mut self.input.reject_limit,
            "log_verbosity" => &mut self.input.verbosity,
            _ => return Err(syntax_error(format!("COPY has no option \"{name}\""))),
        };
        parser.eat("as");
        set_once(option, value(parser)?)
    }

    fn read_old(&mut self, parser: &mut Parser<'_>) -> Result<()> {
        if matches!(parser.peek(), "csv" | "binary") {
            set_once(&mut self.format, parser.label()?)
        } else if parser.eat("header") {
            set_once(&mut self.has_header, true)
        } else if parser.eat("freeze") {
            set_once(&mut self.input.freezes, true)
        } else if parser.eat("force null") {
            set_once(&mut self.input.null, forced_columns(parser)?)
        } else if parser.eat("force not null") {
            set_once(&mut self.input.not_null, forced_columns(parser)?)
        } else if parser.eat("force quote") {
            set_once(&mut self.forced_quotes, forced_columns(parser)?)
        } else {
            self.read(parser)
        }
    }

    fn resolve(self) -> Result<CopyOptions> {
        let format = match self.format.as_deref() {
            None | Some("text") => CopyFormat::Text,
            Some("csv") => CopyFormat::Csv,
            Some("binary") => CopyFormat::Binary,
            Some(other) => {
                return Err(Error::invalid_parameter(format!("unknown COPY format \"{other}\"")));
            }
        };
        let is_csv = format == CopyFormat::Csv;
        let has_header = self.has_header == Some(true);
        if format == CopyFormat::Binary && (self.delimiter.is_some() || self.null.is_some()) {
            return Err(syntax_error("the binary format has no DELIMITER or NULL"));
        }
        if format == CopyFormat::Binary && has_header {
            return Err(Error::unsupported("HEADER in the binary format"));
        }
        if !is_csv
            && (self.quote.is_some() || self.escape.is_some() || self.forced_quotes.is_some())
        {
            return Err(Error::unsupported("QUOTE, ESCAPE or FORCE_QUOTE without the CSV format"));
        }
        let quote = character(self.quote, b'"')?;
        let options = CopyOptions {
            format,
            has_header,
            delimiter: character(self.delimiter, if is_csv { b',' } else { b'\t' })?,
            null: self.null.unwrap_or_else(|| if is_csv { "" } else { "\\N" }.to_owned()),
            quote,
            escape: character(self.escape, quote)?,
            forced_quotes: self.forced_quotes.unwrap_or(ForcedColumns::Columns(Vec::new())),
        };
        options.check_unambiguous()?;
        Ok(options)
    }
}

impl CopyOptions {
    fn check_unambiguous(&self) -> Result<()> {
        let is_csv = self.format == CopyFormat::Csv;
        let is_reserved = |byte| matches!(byte, b'\r' | b'\n') || (is_csv && byte == self.quote);
        let is_escape =
            !is_csv && matches!(self.delimiter, b'\\' | b'.' | b'a'..=b'z' | b'0'..=b'9');
        if is_escape || is_reserved(self.delimiter) {
            return Err(Error::invalid_parameter(
                "the COPY delimiter has another meaning in this format",
            ));
        }
        if self.null.bytes().any(|byte| byte == self.delimiter || is_reserved(byte)) {
            return Err(Error::invalid_parameter(
                "the text for NULL contains a line break, the delimiter or the quote",
            ));
        }
        Ok(())
    }
}

fn forced_columns(parser: &mut Parser<'_>) -> Result<ForcedColumns> {
    if parser.eat("*") {
        Ok(ForcedColumns::All)
    } else if parser.peek() == "(" {
        parser.enclosed_list(value).map(ForcedColumns::Columns)
    } else {
        parser.list(Parser::identifier).map(ForcedColumns::Columns)
    }
}

fn set_once<T>(option: &mut Option<T>, value: T) -> Result<()> {
    if option.replace(value).is_some() {
        return Err(syntax_error("a COPY option is repeated"));
    }
    Ok(())
}

fn character(given: Option<String>, default: u8) -> Result<u8> {
    match given.as_deref().map(str::as_bytes) {
        None => Ok(default),
        Some(&[byte]) => Ok(byte),
        Some(_) => Err(Error::new(
            SqlState::FEATURE_NOT_SUPPORTED,
            "DELIMITER, QUOTE and ESCAPE must each be one ASCII character",
        )),
    }
}
