//! Turns the stored text of an expression into the text that PostgreSQL would show.

use breccia_types::sql_name::PUBLIC;

use super::{Scope, UserTable, names};
use crate::ddl;
use crate::syntax::{Token, TokenKind, tokenize};

/// A name of another object in a stored text.
pub(super) enum Mentioned<'t> {
    /// The schema and the name of a type.
    Type(&'t Token, &'t Token),
    /// The schema and the name of a function.
    Function(&'t Token, &'t Token),
    /// The string of a `regclass`.
    Relation(&'t Token),
}

pub(super) fn mentions(tokens: &[Token]) -> impl Iterator<Item = Mentioned<'_>> {
    let symbol = |at: usize| tokens.get(at).map_or("", Token::symbol);
    tokens.iter().enumerate().filter_map(move |(at, token)| {
        match (symbol(at + 1), symbol(at + 2)) {
            ("::", "regclass") if token.kind == TokenKind::String => {
                Some(Mentioned::Relation(token))
            }
            (".", _) if symbol(at + 3) == "(" => {
                Some(Mentioned::Function(token, tokens.get(at + 2)?))
            }
            (".", _) => Some(Mentioned::Type(token, tokens.get(at + 2)?)),
            _ => None,
        }
    })
}

/// Omits the schemas that the search path makes needless.
pub(super) fn expression(scope: &Scope<'_>, sql: &str) -> String {
    let tokens = sql.contains('.').then(|| tokenize(sql).ok()).flatten().unwrap_or_default();
    let edits = mentions(&tokens).filter_map(|mentioned| {
        let (schema, name, is_visible) = match mentioned {
            Mentioned::Relation(string) => {
                let name = names::relation_name(scope, names::relation(scope, &string.text).ok()?);
                return Some((string.bytes.clone(), format!("'{}'", name.replace('\'', "''"))));
            }
            Mentioned::Type(schema, name) => (
                schema,
                name,
                scope.is_type_visible(scope.find_type(Some(&schema.text), &name.text)?),
            ),
            Mentioned::Function(schema, name) => {
                (schema, name, scope.search_path().contains(&PUBLIC.into()))
            }
        };
        is_visible.then(|| (schema.bytes.start..name.bytes.start, String::new()))
    });
    let mut text = sql.to_owned();
    for (bytes, replacement) in Vec::from_iter(edits).into_iter().rev() {
        text.replace_range(bytes, &replacement);
    }
    text
}

/// Like [`expression`], for one that may read the columns of a table or the value of a domain.
pub(super) fn over(scope: &Scope<'_>, table: &UserTable, sql: &str, is_pretty: bool) -> String {
    // A text that is not one expression, such as a list of keys, keeps its parentheses.
    let pretty = is_pretty.then(|| ddl::prettify(sql, table, scope).ok()).flatten();
    let mut text = expression(scope, pretty.as_deref().unwrap_or(sql));
    if table.type_oid().is_some() {
        for token in tokenize(&text).unwrap_or_default() {
            if token.symbol() == "value" {
                text.replace_range(token.bytes, "VALUE");
            }
        }
    }
    text
}
