//! The row executor over constant rows, as an oracle that shares neither operators nor storage with
//! the engine.

use breccia_lookup::type_of;
use breccia_postgres_dialect::{Budget, Catalog, QuerySyntax, Scope, analyze, local};
use breccia_postgres_values::{self as values, Result, Type};
use breccia_types::Column;
use serde_json::Value;

use crate::support::{Client, Outcome, context};

/// Tables in the form of `with` queries, each column of which is an array parameter.
#[derive(Default)]
pub(crate) struct Reference {
    tables: Vec<String>,
    columns: Vec<values::Value>,
}

impl Reference {
    /// Adds a table with `_key` and these columns.
    pub(crate) fn add(&mut self, name: &str, columns: &[Column], rows: &[(String, Value)]) {
        let keys = rows.iter().map(|(key, _)| Value::from(key.as_str()));
        let mut arrays = vec![self.parameter(Type::TEXT, keys)];
        let mut names = vec!["_key"];
        for Column { name, column_type, .. } in columns {
            let cells = rows.iter().map(|(_, row)| row[name].clone());
            arrays.push(self.parameter(type_of(*column_type), cells));
            names.push(name);
        }
        let (names, arrays) = (names.join("\", \""), arrays.join(", "));
        self.tables.push(format!("{name}(\"{names}\") as (select * from unnest({arrays}))"));
    }

    /// Like [`Reference::add`], for rows whose keys do not matter.
    pub(crate) fn add_values(&mut self, name: &str, columns: &[Column], rows: Vec<Value>) {
        self.add(name, columns, &Vec::from_iter(rows.into_iter().map(|row| (String::new(), row))));
    }

    fn parameter(&mut self, ty: Type, cells: impl Iterator<Item = Value>) -> String {
        let items = cells.map(|cell| match cell {
            Value::Object(_) => Value::from(cell.to_string()).to_string(),
            _ => cell.to_string(),
        });
        let array = format!("{{{}}}", Vec::from_iter(items).join(","));
        self.columns.push(values::text::parse(&array, ty.array(), &context()).unwrap());
        format!("${}::{ty}[]", self.columns.len())
    }

    /// Returns the result of a query in the form of [`Outcome::text`].
    pub(crate) fn text(&self, query: &str) -> String {
        let whole = format!("with {} select * from ({query}) result", self.tables.join(", "));
        let (catalog, context) = (&Catalog::new(Vec::new()), &context());
        let scope = Scope { catalog, session: &Client, context };
        let syntax = QuerySyntax::parse(&whole).expect(query);
        let analyzed = analyze(&syntax, &[], &scope).expect(query);
        let rows = local::run(&analyzed, &self.columns, &scope, &Unlimited).expect(query);
        Outcome { columns: analyzed.query.outputs.clone(), rows, ..Outcome::default() }.text()
    }
}

struct Unlimited;

impl Budget for Unlimited {
    fn charge(&self, _: usize) -> Result<()> {
        Ok(())
    }

    fn release(&self, _: usize) {}

    fn check(&self) -> Result<()> {
        Ok(())
    }
}
