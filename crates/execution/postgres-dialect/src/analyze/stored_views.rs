//! Reads a view by analyzing its stored text, in which names are replaced with their targets.

use std::collections::HashSet;
use std::rc::Rc;

use breccia_postgres_values::{Error, Result, SqlState, quote_identifier};
use breccia_schema::{Reference, SeenColumn, View};
use breccia_types::sql_name::SqlName;

use super::analyzer::{Analyzer, Role};
use super::{Analyzed, fail};
use crate::catalog::{Relation, Sequence};
use crate::syntax::{Token, TokenKind, tokenize};
use crate::tree::{Body, Column, ColumnId, ExprKind, Origin, Part, Query, Source};
use crate::{QuerySyntax, Scope, UserTable};

/// The views within views. It also stops a view that reads itself.
const VIEW_DEPTH_MAX: usize = 16;

/// Analyzes the query of a view or a materialized view.
pub(crate) fn view_query(table: &UserTable, scope: &Scope<'_>) -> Result<Analyzed> {
    analyze_text(table, scope, false)
}

fn analyze_text(table: &UserTable, scope: &Scope<'_>, is_defining: bool) -> Result<Analyzed> {
    check_targets(table, scope)?;
    let syntax = QuerySyntax::parse(&Text::of(table, scope, false)?)?;
    let mut analyzer = Analyzer::new(*scope, Vec::new());
    analyzer.is_defining = is_defining;
    analyzer.view_depth = 1;
    analyzer.analyzed(&syntax).map_err(|error| within(table, &error))
}

/// Returns a query that has the view's columns under the connection's search path.
pub(crate) fn view_definition(table: &UserTable, scope: &Scope<'_>) -> Result<String> {
    let text = Text::of(table, scope, true)?;
    let names = || table.typed_columns().iter().map(|column| column.name.as_str());
    // Only the names are needed, which do not depend on the user's permissions.
    let outputs = analyze_text(table, &Scope { catalog: scope.catalog.complete(), ..*scope }, true);
    if outputs.is_ok_and(|it| it.query.outputs.iter().map(|it| it.name.as_str()).eq(names())) {
        return Ok(text);
    }
    let list = Vec::from_iter(names().map(quote_identifier)).join(", ");
    Ok(format!("SELECT {list} FROM ({text}) {}({list})", quote_identifier(&table.bare_name())))
}

/// Returns the ids of the tables whose primary keys a view may need in order to be valid, because
/// it groups by such a key and reads other columns.
pub(crate) fn grouped_keys(view: &UserTable, scope: &Scope<'_>) -> Vec<u32> {
    let has_groups = self::view(view).is_ok_and(|it| it.sql.to_lowercase().contains("group"));
    let analyzed = has_groups.then(|| analyze_text(view, scope, true).ok()).flatten();
    let (mut tables, mut grouped) = (Vec::new(), HashSet::new());
    let mut note = |part: Part<'_>| {
        match part {
            Part::Source(Source::Table { table, columns, .. }) => {
                tables.push((table.id, table.primary_key(), columns.clone()));
            }
            Part::Source(Source::Subquery { query, columns, .. }) => {
                let Body::Select(select) = &query.body else { return Ok(true) };
                for (column, target) in columns.iter().zip(&select.targets) {
                    if let (ExprKind::Column(id), true) =
                        (&target.kind, grouped.contains(&column.id))
                    {
                        grouped.insert(*id);
                    }
                }
            }
            Part::Select(select) => {
                let keys = select.grouping.iter().flat_map(|grouping| &grouping.keys);
                grouped.extend(keys.filter_map(|key| match key.expr.kind {
                    ExprKind::Column(id) => Some(id),
                    _ => None,
                }));
            }
            _ => {}
        }
        Ok(true)
    };
    if analyzed.is_none_or(|mut analyzed| analyzed.query.visit(&mut note).is_err()) {
        return Vec::new();
    }
    tables.retain(|(_, key, columns)| {
        let is_grouped = |at: &usize| columns.get(*at).is_some_and(|it| grouped.contains(&it.id));
        !key.is_empty()
            && key.iter().all(is_grouped)
            && (0..columns.len()).filter(is_grouped).count() > key.len()
    });
    tables.into_iter().map(|(id, ..)| id).collect()
}

impl Analyzer<'_> {
    pub(super) fn stored_view(&mut self, table: &UserTable) -> Result<Source> {
        let own = table.sql_name();
        if self.view_depth >= VIEW_DEPTH_MAX {
            let message = format!("view \"{}\" reads itself, or is nested too deeply", own.name);
            return fail(SqlState::STATEMENT_TOO_COMPLEX, message);
        }
        check_targets(table, &self.scope)?;
        let text = Text::of(table, &self.scope, false)?;
        self.spend(text.len())?;
        let syntax = QuerySyntax::parse_below(&text, self.tree_depth());
        let query = syntax.and_then(|syntax| self.separate_query(&syntax.0));
        let mut query = query.map_err(|error| within(table, &error))?;
        let outputs = query.outputs.iter_mut().zip(table.typed_columns()).zip(1..i16::MAX);
        for ((output, column), attribute) in outputs {
            output.name.clone_from(&column.name);
            output.origin = Some(Origin { table: table.oid(), attribute });
        }
        self.relation_source(query, &own.schema, &own.name)
    }

    pub(super) fn sequence_row(&mut self, sequence: &Sequence) -> Result<Source> {
        let relation = Relation::Sequence(sequence);
        let text = format!(
            "select (data).last_value, 0::int8 as log_cnt, (data).is_called \
             from (select pg_get_sequence_data({}::regclass) as data) as state",
            relation.oid()
        );
        let query = self.separate_query(&QuerySyntax::parse(&text)?.0)?;
        self.relation_source(query, &relation.schema(), &relation.name())
    }

    fn relation_source(&mut self, query: Box<Query>, schema: &str, name: &str) -> Result<Source> {
        let columns = self.define_outputs(&query.outputs, &self.shapes(&query), Role::Source)?;
        self.add_range(Some(name), &query.outputs, &columns);
        if let Some(range) = self.level.ranges.last_mut() {
            range.schema = Some(schema.to_owned());
        }
        Ok(Source::Subquery { query, columns, is_lateral: false })
    }

    /// Lets a subquery that stands for a changed table keep its primary key, for `group by`.
    pub(super) fn inherit_key(&mut self, query: &Query, columns: &[Column]) {
        let Body::Select(select) = &query.body else { return };
        let Some(Source::Table { columns: inner, .. }) = &select.from else { return };
        let output = |id: &ColumnId| {
            let at = select.targets.iter().position(|it| it.kind == ExprKind::Column(*id))?;
            Some(columns.get(at)?.id)
        };
        let key = inner.first().and_then(|it| self.columns.get(it.id.index())?.key.as_ref());
        let key = key.filter(|_| select.set_calls.is_empty());
        let key = key.and_then(|key| key.iter().map(output).collect::<Option<Rc<[_]>>>());
        for column in columns {
            if let Some(facts) = self.columns.get_mut(column.id.index()) {
                facts.key.clone_from(&key);
            }
        }
    }
}

fn view(table: &UserTable) -> Result<&View> {
    table.object().and_then(|it| it.view()).ok_or_else(|| Error::internal("a view has no query"))
}

/// A view is read with the permissions of its reader.
fn check_targets(table: &UserTable, scope: &Scope<'_>) -> Result<()> {
    let is_hidden = |it: &&Reference| {
        scope.catalog.table(&it.target).is_none()
            && scope.catalog.complete().table(&it.target).is_some()
    };
    let Some(hidden) = view(table)?.references.iter().find(is_hidden) else { return Ok(()) };
    let message = format!("permission denied for table {}", SqlName::of(&hidden.target).name);
    Err(Error::new(SqlState::INSUFFICIENT_PRIVILEGE, message)
        .with_hint("The reader of a view needs the permission to read its tables."))
}

/// Removes the position, which refers to the view's text and not to the client's.
fn within(table: &UserTable, error: &Error) -> Error {
    let context = error.context().map(str::to_owned);
    let context = context.unwrap_or_else(|| format!("view \"{}\"", table.bare_name()));
    let plain = Error::new(error.state(), error.message()).with_context(context);
    error.hint().into_iter().fold(plain, Error::with_hint)
}

/// Writes the text of a view for the present names of its targets.
struct Text<'a> {
    scope: &'a Scope<'a>,
    tokens: &'a [Token],
    /// Whether a schema is omitted if the search path makes it needless.
    is_shown: bool,
}

impl Text<'_> {
    fn of(table: &UserTable, scope: &Scope<'_>, is_shown: bool) -> Result<String> {
        let view = view(table)?;
        let tokens = &tokenize(&view.sql)?;
        let writer = Text { scope, tokens, is_shown };
        let mut references = view.references.iter().peekable();
        let mut text = String::new();
        let mut written = tokens.first().map_or(0, |token| token.bytes.start);
        for (at, token) in tokens.iter().enumerate() {
            let Some(gap) = view.sql.get(written..token.bytes.start) else { continue };
            text.push_str(gap);
            written = token.bytes.end;
            if let Some(reference) = references.next_if(|it| it.start == token.bytes.start) {
                let (replacement, end) = writer.replacement(reference, token);
                text.push_str(&replacement);
                written = end;
            } else if let Some(dot) = writer.dot_after_schema_of_column(at) {
                written = dot.bytes.end;
            } else if token.symbol() == "table"
                && references.peek().map(|it| it.start)
                    == tokens.get(at + 1).map(|it| it.bytes.start)
                && references.peek().is_some()
            {
                text.push_str("SELECT * FROM");
            } else {
                text.push_str(view.sql.get(token.bytes.clone()).unwrap_or_default());
            }
        }
        Ok(text)
    }

    /// In `schema.table.column`, the schema may have changed, and the table may have an alias now.
    fn dot_after_schema_of_column(&self, at: usize) -> Option<&Token> {
        let symbol = |distance: usize| self.tokens.get(at + distance).map_or("", Token::symbol);
        let is_column = symbol(1) == "." && symbol(3) == "." && symbol(5) != "(";
        self.tokens.get(at + 1).filter(|_| is_column)
    }

    /// Returns the text for a reference, and the end of the bytes that it replaces.
    fn replacement(&self, reference: &Reference, first: &Token) -> (String, usize) {
        let target = SqlName::of(&reference.target);
        let bare = quote_identifier(&target.name);
        let name = if self.is_shown && self.is_visible(reference, &target.name) {
            bare.to_string()
        } else {
            format!("{}.{bare}", quote_identifier(&target.schema))
        };
        if first.kind == TokenKind::String {
            return (format!("'{}'", name.replace('\'', "''")), reference.end);
        }
        let exposed = reference.exposed.as_deref();
        let aliased = |source: String, alias: Option<&str>| match alias {
            Some(alias) => (format!("{source} {}", quote_identifier(alias)), reference.end),
            None => (source, reference.end),
        };
        let seen = reference.columns.iter();
        match (self.change(reference), self.plain_alias(reference)) {
            (Change::None, _) => aliased(name, exposed.filter(|it| *it != target.name)),
            // Unlike a subquery, this keeps the table's primary key for `group by` in PostgreSQL.
            (Change::Names, Some((alias, end))) => {
                let list = Vec::from_iter(seen.map(|column| quote_identifier(&column.name)));
                (format!("{name} {}({})", quote_identifier(alias), list.join(", ")), end)
            }
            _ => {
                let list = Vec::from_iter(seen.map(select_item)).join(", ");
                aliased(format!("(SELECT {list} FROM {name})"), exposed)
            }
        }
    }

    /// Returns the name by which the query knows a relation, and the end of its bytes, unless it is
    /// followed by names for the columns.
    fn plain_alias<'r>(&'r self, reference: &'r Reference) -> Option<(&'r str, usize)> {
        if let Some(exposed) = &reference.exposed {
            return Some((exposed, reference.end));
        }
        let later = self.tokens.iter().skip_while(|token| token.bytes.start < reference.end);
        let mut later = later.skip_while(|token| token.symbol() == "as");
        let alias = later.next()?;
        later
            .next()
            .is_none_or(|it| it.symbol() != "(")
            .then_some((alias.text.as_str(), alias.bytes.end))
    }

    fn is_visible(&self, reference: &Reference, name: &str) -> bool {
        let relation = self.scope.find_relation(None, name).and_then(Relation::stored_name);
        let found = relation.or_else(|| Some(self.scope.find_type(None, name)?.name.clone()));
        // A query of `with` could hide the relation.
        found.as_ref() == Some(&reference.target)
            && self.tokens.iter().all(|token| token.symbol() != "with")
    }

    fn change(&self, reference: &Reference) -> Change {
        let seen = &reference.columns;
        let relation = self.scope.catalog.complete().stored_relation(&reference.target);
        let present = relation.into_iter().flat_map(Relation::columns);
        let present = Vec::from_iter(present.filter(|it| !it.is_hidden).map(|it| it.name.as_str()));
        if seen.is_empty() || present.is_empty() {
            return Change::None;
        }
        let (kept, added) = present.split_at(seen.len().min(present.len()));
        let is_named = |word: &str| self.tokens.iter().any(|token| token.text == word);
        let could_read_added = !added.is_empty()
            && (seen.iter().all(|column| column.is_read)
                || is_named("natural")
                || added.iter().any(|name| is_named(name)));
        if could_read_added
            || !seen.iter().map(|it| it.present.as_deref()).eq(kept.iter().copied().map(Some))
        {
            Change::Columns
        } else if seen.iter().map(|column| &column.name).eq(kept) {
            Change::None
        } else {
            Change::Names
        }
    }
}

/// How the columns of a relation have changed, as far as a view's text could notice.
enum Change {
    None,
    Names,
    Columns,
}

/// Returns the item of a select list that gives a column its former name. A dropped one is unread.
fn select_item(column: &SeenColumn) -> String {
    let name = quote_identifier(&column.name);
    match column.present.as_deref() {
        Some(present) if present == column.name => name.into_owned(),
        present => format!("{} AS {name}", present.map_or("NULL".into(), quote_identifier)),
    }
}
