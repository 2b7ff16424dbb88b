//! Finds the member of each column in a row, and decodes only those that are needed.

use std::collections::BTreeMap;
use std::ops::Range;

use breccia_schema::{
    Column, ColumnId, Error, Inputs, PackedRow, Program, Result, Rewrite, Schema, SqlState, Value,
    damaged,
};
use breccia_types::json::{Layout, Malformed, Scanner};

/// The names that a JSON row may use.
#[derive(Debug, Clone)]
pub(super) struct Names {
    /// The position of each name's column, or `None` for a dropped column.
    positions: BTreeMap<String, Option<usize>>,
    /// The name of each column in such a row.
    columns: Vec<Option<String>>,
    /// The names as SQL writes them.
    layout: Layout<()>,
    /// Columns with higher ids are newer than such a row.
    highest_id: ColumnId,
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
    text: &'r str,
    buffers: &'r mut Buffers,
    /// Columns with higher ids are newer than the row.
    highest_id: ColumnId,
    /// Whether the row has a member that is renamed or dropped.
    pub(super) has_old_name: bool,
}

impl Names {
    /// The names in the rows that clients send.
    pub(super) fn sent(schema: &Schema) -> Self {
        let columns = schema.columns.iter().map(|column| Some(column.name.clone()));
        let old = schema.rewrites().iter().filter_map(|rewrite| match rewrite {
            Rewrite::Rename { column, from } => Some((from.clone(), schema.position_of(*column))),
            Rewrite::Drop { name } => Some((name.clone(), None)),
            Rewrite::Pack | Rewrite::Fill { .. } | Rewrite::Cast { .. } => None,
        });
        Self::new(columns.collect(), old.collect(), schema.last_column_id)
    }

    /// The names in the rows that a packed table has stored as JSON.
    pub(super) fn stored(schema: &Schema) -> Self {
        let columns =
            schema.columns.iter().map(|it| it.lineage.json_name(&it.name).map(Into::into));
        let dropped = schema.dropped_names.iter().map(|name| (name.clone(), None));
        Self::new(columns.collect(), dropped.collect(), ColumnId(0))
    }

    fn new(
        columns: Vec<Option<String>>,
        mut positions: BTreeMap<String, Option<usize>>,
        highest_id: ColumnId,
    ) -> Self {
        let mut layout = Layout::default();
        // Added columns come last.
        for (position, name) in columns.iter().flatten().enumerate() {
            let comma = if position == 0 { "" } else { "," };
            let quoted = serde_json::Value::from(name.as_str());
            layout.learn(position, format!("{comma}{quoted}:").as_bytes(), ());
            positions.insert(name.clone(), Some(position));
        }
        Self { positions, columns, layout, highest_id }
    }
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
        let text = std::str::from_utf8(row).map_err(|_| malformed(Malformed))?;
        let mut json = Scanner::of_text(text);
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
            let is_at = |position: usize| matches!(names.columns.get(position), Some(Some(own)) if name.is(own) == Ok(true));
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
        Ok(Self { schema, text, buffers, highest_id: names.highest_id, has_old_name })
    }

    /// Fails if a packed row is damaged. A column that a recovery has lost counts as dropped.
    pub(super) fn unpack(
        schema: &'r Schema,
        row: &'r [u8],
        buffers: &'r mut Buffers,
    ) -> Result<Self> {
        let row = PackedRow::parse(row).map_err(damaged)?;
        let text = std::str::from_utf8(row.values()).map_err(|_| damaged(Malformed))?;
        let highest_id = row.highest_id();
        buffers.values.clear();
        buffers.spans.clear();
        for column in &schema.columns {
            let span = row.span(column.id);
            text.get(span.clone()).ok_or_else(|| damaged(Malformed))?;
            buffers.spans.push(span);
        }
        Ok(Self { schema, text, buffers, highest_id, has_old_name: false })
    }

    /// The JSON of a column, unless its member is absent.
    pub(super) fn get(&self, position: usize) -> Option<&'r str> {
        let json = self.text.get(self.buffers.spans.get(position)?.clone())?;
        if !json.is_empty() {
            return Some(json);
        }
        self.schema.columns.get(position).filter(|it| it.id > self.highest_id)?.lineage.fill()
    }

    /// The JSON of a column, which is `null` if its member is absent.
    pub(super) fn json(&self, position: usize) -> &'r str {
        self.get(position).unwrap_or("null")
    }

    /// The length of the row as clients see it, without the escapes in its names.
    pub(super) fn shown_bytes(&self) -> usize {
        let columns = self.schema.columns.iter().enumerate();
        let member_bytes = |(position, column): (usize, &Column)| {
            Some(self.get(position)?.len() + column.name.len() + r#"{"":"#.len())
        };
        columns.filter_map(member_bytes).sum::<usize>() + "}".len()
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
