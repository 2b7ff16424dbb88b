//! Finds the member of each column in a row, and decodes only those that are needed.

use std::collections::BTreeMap;
use std::ops::Range;

use breccia_schema::{Column, Error, Inputs, Program, Result, Rewrite, Schema, SqlState, Value};
use breccia_types::json::{Layout, Malformed, Scanner};

/// The names that a row may use.
#[derive(Debug, Clone)]
pub(super) struct Names {
    /// The position of each name's column, or `None` for a dropped column.
    positions: BTreeMap<String, Option<usize>>,
    /// The names as SQL writes them.
    layout: Layout<()>,
    /// The length of the text before each value in a compact row. A name that needs escapes has
    /// `None`, because its length does not determine its spelling.
    lead_bytes: Vec<Option<usize>>,
}

/// Memory that is reused from row to row.
#[derive(Debug, Clone, Default)]
pub(super) struct Buffers {
    /// The place of each column's JSON in the row, which is empty if the member is absent.
    spans: Vec<Range<usize>>,
    /// The value of each column, which is null or missing until it is decoded.
    values: Vec<Value>,
}

/// The members of one row.
pub(super) struct Members<'r> {
    schema: &'r Schema,
    row: &'r str,
    buffers: &'r mut Buffers,
    /// Whether the row has a member that is being renamed or dropped.
    pub(super) has_old_name: bool,
}

pub(super) fn names(schema: &Schema) -> Names {
    let columns = schema.columns.iter().enumerate();
    let current = columns.map(|(position, column)| (column.name.clone(), Some(position)));
    let old = schema.rewrites().iter().filter_map(|rewrite| match rewrite {
        Rewrite::Rename { column, from } => Some((from.clone(), schema.position_of(*column))),
        Rewrite::Drop { name } => Some((name.clone(), None)),
        Rewrite::Fill { .. } | Rewrite::Cast { .. } => None,
    });
    let mut layout = Layout::default();
    let mut lead_bytes = Vec::with_capacity(schema.columns.len());
    for (position, column) in schema.columns.iter().enumerate() {
        let comma = if position == 0 { "" } else { "," };
        let name = serde_json::Value::from(column.name.as_str());
        layout.learn(position, format!("{comma}{name}:").as_bytes(), ());
        let is_plain = !column.name.bytes().any(|byte| matches!(byte, 0..=0x1f | b'"' | b'\\'));
        lead_bytes.push(is_plain.then_some(column.name.len() + r#","":"#.len()));
    }
    Names { positions: old.chain(current).collect(), layout, lead_bytes }
}

impl<'r> Members<'r> {
    /// Fails unless the row is a JSON object without unknown or duplicate members.
    pub(super) fn scan(
        schema: &'r Schema,
        names: &Names,
        row: &'r [u8],
        buffers: &'r mut Buffers,
    ) -> Result<Self> {
        buffers.values.clear();
        buffers.spans.clear();
        buffers.spans.resize(schema.columns.len(), 0..0);
        let row = std::str::from_utf8(row).map_err(|_| malformed(Malformed))?;
        let mut json = Scanner::of_text(row);
        let mut rest = json.open_object().map_err(malformed)?;
        let mut has_old_name = false;
        // Most rows have their members in the order of the columns.
        let mut position = 0;
        while let Some(span) = buffers.spans.get_mut(position)
            && json.enter_member(&mut rest, position, &names.layout)
        {
            *span = json.span().map_err(malformed)?;
            position += 1;
        }
        while let Some(name) = json.next_name(&mut rest).map_err(malformed)? {
            let span = json.span().map_err(malformed)?;
            let is_at = |position: usize| {
                schema.columns.get(position).is_some_and(|column| name.is(&column.name) == Ok(true))
            };
            if !is_at(position) {
                let name = name.unescaped().map_err(malformed)?;
                let found = *names.positions.get(&*name).ok_or_else(|| unknown(&name))?;
                has_old_name |= !found.is_some_and(is_at);
                let Some(found) = found else { continue };
                position = found;
            }
            match buffers.spans.get_mut(position) {
                Some(unused) if unused.end == 0 => *unused = span,
                _ => return Err(duplicate(&name.unescaped().map_err(malformed)?)),
            }
            position += 1;
        }
        json.end().map_err(malformed)?;
        Ok(Self { schema, row, buffers, has_old_name })
    }

    /// Adopts the places of all members from the code that has written the row.
    pub(super) fn with_spans(
        schema: &'r Schema,
        row: &'r str,
        spans: &[Range<usize>],
        buffers: &'r mut Buffers,
    ) -> Self {
        buffers.values.clear();
        buffers.spans.clear();
        buffers.spans.extend_from_slice(spans);
        Self { schema, row, buffers, has_old_name: false }
    }

    /// The JSON of a column, unless its member is absent.
    pub(super) fn get(&self, position: usize) -> Option<&'r str> {
        self.row.get(self.buffers.spans.get(position)?.clone()).filter(|json| !json.is_empty())
    }

    /// The JSON of a column, which is `null` if its member is absent.
    pub(super) fn json(&self, position: usize) -> &'r str {
        self.get(position).unwrap_or("null")
    }

    /// Returns the row if encoding its members would reproduce it. Whitespace, an escape in a name
    /// or another order would move some value.
    pub(super) fn compact_row(&self, names: &Names) -> Option<&'r str> {
        let mut end = 0;
        for (span, &lead) in self.buffers.spans.iter().zip(&names.lead_bytes) {
            if span.start != end + lead? {
                return None;
            }
            end = span.end;
        }
        (!self.has_old_name && self.row.len() == end + "}".len()).then_some(self.row)
    }

    /// The place of a column's JSON in the row.
    pub(super) fn span(&self, position: usize) -> Range<usize> {
        self.buffers.spans.get(position).cloned().unwrap_or_default()
    }

    /// Appends the JSON that `program` assigns to a column.
    pub(super) fn write_assigned(
        &mut self,
        key: &[u8],
        column: &Column,
        program: &Program,
        arguments: &[Value],
        spent: &mut usize,
        out: &mut String,
    ) -> Result<()> {
        if let Some(value) = self.evaluate_integers(program, arguments, spent) {
            return column.encode(&value, out);
        }
        let inputs = Inputs { key, row: self.values_for(program)?, arguments };
        let value = program.evaluate_counting(&inputs, spent);
        column.encode(&value.map_err(|it| it.with_column(&column.name))?, out)
    }

    /// See [`Program::evaluate_integers`].
    pub(super) fn evaluate_integers(
        &self,
        program: &Program,
        arguments: &[Value],
        spent: &mut usize,
    ) -> Option<Value> {
        let column = |at: usize| self.schema.columns.get(at)?.integer(self.get(at)?);
        program.evaluate_integers(column, arguments, spent)
    }

    /// Returns a row in which the columns that `program` reads are decoded.
    pub(super) fn values_for(&mut self, program: &Program) -> Result<&[Value]> {
        let mut result = Ok(());
        program.visit_columns(&mut |position| {
            if result.is_ok() {
                result = self.load(position);
            }
        });
        result?;
        Ok(&self.buffers.values)
    }

    fn load(&mut self, position: usize) -> Result<()> {
        let json = self.json(position);
        let Some(column) = self.schema.columns.get(position) else { return Ok(()) };
        if self.buffers.values.len() <= position {
            self.buffers.values.resize_with(position + 1, || Value::Null);
        }
        if let Some(value) = self.buffers.values.get_mut(position)
            && value.is_null()
        {
            *value = column.decode(json)?;
        }
        Ok(())
    }
}

#[cold]
fn malformed(_: Malformed) -> Error {
    Error::new(SqlState::INVALID_TEXT_REPRESENTATION, "the value is not a valid JSON object")
}

#[cold]
fn unknown(name: &str) -> Error {
    let error = Error::new(SqlState::UNDEFINED_COLUMN, "the table has no such column");
    error.with_column(format!("{name:.200}"))
}

#[cold]
fn duplicate(name: &str) -> Error {
    Error::new(SqlState::DUPLICATE_COLUMN, "the row has two values for one column")
        .with_column(name)
}
