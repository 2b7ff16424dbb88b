//! Breccia's own ways to read a table: its table functions, and its previous copy.

use std::borrow::Cow;

use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_types::redis::Database;
use breccia_types::table::{PREVIOUS_SUFFIX, STAGED_SUFFIX};

use super::analyzer::Analyzer;
use super::{fail, hints};
use crate::syntax::ast::{Call, Kind, Name};
use crate::tree::{ExprKind, Source, TableView};
use crate::{TableColumn, UserTable};

pub(super) fn is_view(call: &Call) -> bool {
    matches!(call.name.last.as_str(), "versions" | "as_of" | "states" | "members")
}

impl<'a> Analyzer<'a> {
    pub(super) fn view(&mut self, call: &'a Call) -> Result<Source> {
        let function = call.name.last.as_str();
        if self.mentions.is_some() {
            return Err(Error::unsupported(format_args!("{function} in a view")));
        }
        let view = match (function, call.arguments.as_slice()) {
            ("versions", [_]) => TableView::Versions,
            ("states", [_]) => TableView::States,
            ("members", [_]) => TableView::Members,
            ("as_of", [_, time]) => {
                let time = self.invariant(time, Type::TIMESTAMPTZ, "as_of")?;
                if time.contains(&|part| {
                    matches!(part.kind, ExprKind::Column(_) | ExprKind::Subquery(_))
                }) {
                    return Err(Error::unsupported("a column or a subquery in the time of as_of"));
                }
                TableView::AsOf(time)
            }
            _ => {
                let message = format!("wrong number of arguments for {function}");
                return fail(SqlState::UNDEFINED_FUNCTION, message);
            }
        };
        let name = match call.arguments.first().map(|node| &*node.kind) {
            Some(Kind::String(name)) => Some(name.as_str()),
            Some(Kind::Parameter(index)) => {
                self.literal_parameters.get(*index).and_then(|value| value.as_ref()?.text().ok())
            }
            _ => None,
        };
        let Some(name) = name else {
            return Err(Error::unsupported(format_args!(
                "{function} without a table's name in single quotes"
            )));
        };
        let scope = self.scope;
        let find = |stored: &str| {
            scope.catalog.table(stored).or_else(|| scope.catalog.previous_copy(stored))
        };
        let table = scope.search(None, |schema| find(&scope.stored_name(schema, name)));
        let table = table.or_else(|| find(name));
        let table = table.ok_or_else(|| self.missing_table(name, name))?;
        scope.check_not_foreign(&table.sql_name().schema)?;
        let (fits, needed) = match view {
            TableView::States => (table.is_monoid, "a monoid table"),
            TableView::Members => (Database::named(name).is_some(), "a Redis database"),
            _ => (table.is_versioned, "versioned"),
        };
        if !fits {
            return fail(SqlState::WRONG_OBJECT_TYPE, format!("table \"{name}\" is not {needed}"));
        }
        self.user_table(table, view)
    }

    /// Resolves a name that no relation has.
    pub(super) fn previous_copy(&mut self, name: &Name) -> Result<Source> {
        let scope = self.scope;
        let find =
            |schema: &str| scope.catalog.previous_copy(&scope.stored_name(schema, &name.last));
        match scope.search(self.schema(&name.qualifiers)?, find) {
            Some(copy) => self.user_table(copy, TableView::Previous),
            None => Err(self.missing_table(&name.to_string(), &name.last)),
        }
    }

    fn missing_table(&self, written: &str, name: &str) -> Error {
        let message = format!("relation \"{written}\" does not exist");
        let error = Error::new(SqlState::UNDEFINED_TABLE, message);
        let exists = |live| self.scope.find_relation(None, live).is_some();
        if name.strip_suffix(PREVIOUS_SUFFIX).is_some_and(exists) {
            return error.with_hint(
                "The table was never replaced, is rolled back already, or the copy has expired.",
            );
        }
        if let Some(live) = name.strip_suffix(STAGED_SUFFIX) {
            return error.with_hint(format!("Create the copy with `breccia table stage {live}`."));
        }
        let path = self.scope.search_path();
        let mut known = Vec::from_iter(self.scope.objects().map(|table| table.sql_name()));
        known.retain(|known| path.contains(&known.schema) && known.name != name);
        hints::suggest(error, name, &mut known.iter().map(|known| &*known.name))
    }
}

impl TableView {
    /// The name of the table function, if the view needs one.
    pub(crate) fn function(&self) -> Option<&'static str> {
        match self {
            Self::Current | Self::Previous => None,
            Self::Versions => Some("versions"),
            Self::AsOf(_) => Some("as_of"),
            Self::States => Some("states"),
            Self::Members => Some("members"),
        }
    }

    pub(super) fn columns<'t>(&self, table: &'t UserTable) -> Cow<'t, [TableColumn]> {
        let required = |name, ty| TableColumn { is_nullable: false, ..TableColumn::new(name, ty) };
        let own = table.columns.iter().cloned();
        match self {
            Self::Current | Self::Previous | Self::AsOf(_) => table.columns.as_slice().into(),
            // A typed table hides `_version`, but its history would be meaningless without it.
            Self::Versions => own
                .map(|it| TableColumn { is_hidden: it.is_hidden && it.name != "_version", ..it })
                .collect(),
            // The state takes the place of the numbers that are derived from it.
            Self::States => own
                .filter(|it| matches!(&*it.name, "_key" | "_value") || !it.name.starts_with('_'))
                .chain([required("_state", Type::BYTEA)])
                .collect(),
            Self::Members => [required(UserTable::KEY, Type::TEXT)]
                .into_iter()
                .chain(["_type", "_member", "_value"].map(|it| TableColumn::new(it, Type::TEXT)))
                .chain([TableColumn::new("_score", Type::FLOAT8)])
                .collect(),
        }
    }
}
