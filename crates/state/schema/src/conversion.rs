//! Converts between a schema and the options of an untyped table.

use breccia_types::{ColumnType, TableKind, TableOptions};

use crate::{
    Change, Column, ColumnId, Error, Key, Modifier, Result, Schema, SqlState, TemplatePart, Type,
};

impl Schema {
    /// Returns the schema that starts to convert an untyped table.
    pub fn converting(options: &TableOptions) -> Result<Self> {
        if matches!(options.kind, TableKind::Monoid(_)) {
            return Err(Error::unsupported("converting a monoid table"));
        }
        if options.columns.is_empty() {
            let message = "a table must declare its columns before it can be converted";
            return Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message));
        }
        let columns = (1..=u16::MAX).map(ColumnId).zip(&options.columns);
        let columns: Vec<_> = columns.map(|(id, old)| typed(id, old)).collect::<Result<_>>()?;
        let key = options.key_template.as_ref().and_then(|text| parse_template(text, &columns));
        let schema = Self::new(columns, Vec::new(), key.unwrap_or(Key::Opaque))?;
        Ok(Self { change: Some(Change::Convert), ..schema })
    }

    /// The columns for the table's options.
    pub fn mirror(&self) -> Vec<breccia_types::Column> {
        let mirror = |column: &Column| breccia_types::Column {
            name: column.name.clone(),
            column_type: column.mirror_type(),
            nullable: !column.is_not_null,
        };
        self.columns.iter().map(mirror).collect()
    }

    /// The key template for the table's options. It does not show padding or escapes.
    pub fn key_template(&self) -> Option<String> {
        let field = |id| Some(format!("{{{}}}", self.column_with_id(id)?.name));
        let literal = |text: &str| text.replace('{', "{{").replace('}', "}}");
        match &self.key {
            Key::Columns { columns, .. } => {
                Some(columns.iter().copied().map(field).collect::<Option<Vec<_>>>()?.join("/"))
            }
            Key::Template { prefix, parts, .. } => {
                let mut template = literal(prefix);
                for part in parts {
                    template.extend([field(part.column)?, literal(&part.suffix)]);
                }
                Some(template)
            }
            Key::Generated | Key::Opaque => None,
        }
    }
}

fn typed(id: ColumnId, column: &breccia_types::Column) -> Result<Column> {
    let mut modifier = Modifier::NONE;
    let ty = match column.column_type {
        ColumnType::Boolean => Type::BOOL,
        ColumnType::Integer => Type::INT8,
        ColumnType::Float => Type::FLOAT8,
        ColumnType::Timestamp => Type::TIMESTAMP,
        ColumnType::Text => Type::TEXT,
        ColumnType::Json => Type::JSONB,
        ColumnType::Date => Type::DATE,
        ColumnType::Decimal(decimal) => {
            let arguments = [decimal.precision(), decimal.scale()].map(i32::from);
            modifier = Modifier::new(Type::NUMERIC, &arguments)?;
            Type::NUMERIC
        }
    };
    Ok(Column::new(id, &column.name, ty, modifier))
}

/// Returns `None` unless equal values have equal keys, and different values have different keys.
fn parse_template(template: &str, columns: &[Column]) -> Option<Key> {
    let mut prefix = String::new();
    let mut parts: Vec<TemplatePart> = Vec::new();
    let mut rest = template.chars();
    while let Some(letter) = rest.next() {
        let literal = parts.last_mut().map_or(&mut prefix, |part| &mut part.suffix);
        match letter {
            '{' | '}' if rest.as_str().starts_with(letter) => literal.extend(rest.next()),
            '{' => {
                let (name, after) = rest.as_str().split_once('}')?;
                let column = columns.iter().find(|column| column.name == name)?;
                // Imports copy the file's spelling, which varies for the other types.
                if !matches!(column.ty, Type::INT8 | Type::TEXT | Type::DATE)
                    || parts.iter().any(|part| part.suffix.is_empty() || part.column == column.id)
                {
                    return None;
                }
                parts.push(TemplatePart { column: column.id, suffix: String::new() });
                rest = after.chars();
            }
            _ => literal.push(letter),
        }
    }
    (!parts.is_empty()).then(|| Key::Template { name: "pkey".to_owned(), prefix, parts })
}
