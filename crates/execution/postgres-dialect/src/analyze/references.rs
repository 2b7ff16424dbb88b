//! Finds the names of other objects in the text of a new view.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::{Reference, SeenColumn, View};

use super::analyzer::Analyzer;
use super::{Analyzed, fail};
use crate::catalog::Relation;
use crate::syntax::ast::{Position, SourceKind};
use crate::syntax::{Token, ast, tokenize};
use crate::tree::{ColumnId, ExprKind, Source, TableView};
use crate::{QuerySyntax, Scope};

/// A place in the text that names a relation or a type.
pub(super) struct Mention {
    position: u32,
    target: String,
    exposed: Option<String>,
    columns: Vec<(String, ColumnId)>,
}

/// Analyzes the query of a new view, and records the meaning of its names.
pub(crate) fn view_of(sql: &str, scope: &Scope<'_>) -> Result<(View, Analyzed)> {
    let tokens = tokenize(sql)?;
    let syntax = QuerySyntax::from_tokens(&tokens)?;
    if syntax.0.placeholders > 0 {
        return fail(SqlState::UNDEFINED_PARAMETER, "a view cannot have parameters");
    }
    let mut analyzer = Analyzer::new(*scope, Vec::new());
    analyzer.mentions = Some(RefCell::default());
    analyzer.is_defining = true;
    // The view must not be too deep to be read.
    analyzer.view_depth = 1;
    let analyzed = analyzer.analyzed(&syntax)?;
    if let Some(statement) = analyzed.locking() {
        return Err(Error::unsupported(format_args!("{statement} in a view")));
    }
    let mut read = HashSet::new();
    analyzed.query.walk(&mut |expr| {
        if let ExprKind::Column(id) = expr.kind {
            read.insert(id);
        }
    });
    let mut references = BTreeMap::new();
    for mention in analyzer.mentions.take().unwrap_or_default().into_inner() {
        references.entry(mention.position).or_insert(mention.reference(&tokens, &read)?);
    }
    let references = references.into_values().collect();
    Ok((View { sql: sql.to_owned(), references, is_populated: true }, analyzed))
}

impl Mention {
    fn reference(self, tokens: &[Token], read: &HashSet<ColumnId>) -> Result<Reference> {
        let token = |at: usize| tokens.get(at).ok_or_else(|| Error::internal("a name is missing"));
        let first = tokens.partition_point(|token| token.position < self.position);
        let mut last = first + usize::from(token(first)?.symbol() == "only");
        while tokens.get(last + 1).is_some_and(|token| token.symbol() == ".") {
            last += 2;
        }
        let seen = |(name, id): (String, ColumnId)| SeenColumn {
            present: Some(name.clone()),
            name,
            is_read: read.contains(&id),
        };
        Ok(Reference {
            start: token(first)?.bytes.start,
            end: token(last)?.bytes.end,
            target: self.target,
            exposed: self.exposed,
            columns: self.columns.into_iter().map(seen).collect(),
        })
    }
}

impl Analyzer<'_> {
    /// Notes a name that yields no rows, such as that of a type.
    pub(super) fn mention(&self, Position(position): Position, target: &str) {
        if let Some(mentions) = &self.mentions {
            let target = target.to_owned();
            let mention = Mention { position, target, exposed: None, columns: Vec::new() };
            mentions.borrow_mut().push(mention);
        }
    }

    /// Notes the relation that an item of `from` has added as the last range.
    pub(super) fn mention_source(&self, syntax: &ast::Source, source: &Source) -> Result<()> {
        let (Some(mentions), SourceKind::Table(name)) = (&self.mentions, &*syntax.kind) else {
            return Ok(());
        };
        match source {
            Source::Table { view: TableView::Previous, .. } => {
                return Err(Error::unsupported("a previous copy in a view"));
            }
            Source::Cte { .. } | Source::System { .. } => return Ok(()),
            _ => {}
        }
        let relation = self.scope.find_relation(self.schema(&name.qualifiers)?, &name.last);
        let Some(target) = relation.and_then(Relation::stored_name) else { return Ok(()) };
        let named = self.level.ranges.last().into_iter().flat_map(|range| &range.columns);
        let visible = named.zip(source.columns()).filter(|(named, _)| !named.is_hidden);
        mentions.borrow_mut().push(Mention {
            position: syntax.position.0,
            target,
            exposed: syntax.alias.is_none().then(|| name.last.clone()),
            columns: visible.map(|(named, column)| (named.name.clone(), column.id)).collect(),
        });
        Ok(())
    }
}
