//! The grammar of `create index`.

use breccia_postgres_values::{Error, Result};

use super::tree::{CreateIndex, KeySyntax};
use super::{storage_hints, table_name};
use crate::syntax::Parser;
use crate::syntax::ast::{Kind, Node};

pub(super) fn create(parser: &mut Parser<'_>) -> Result<CreateIndex> {
    let is_unique = parser.eat("unique");
    parser.expect("index")?;
    let is_concurrent = parser.eat("concurrently");
    let if_not_exists = parser.eat("if not exists");
    let has_name = if_not_exists || parser.peek() != "on";
    let name = if has_name { Some(parser.identifier()?) } else { None };
    parser.expect("on")?;
    let table = table_name(parser)?;
    if parser.eat("using") {
        let method = parser.identifier()?;
        if method != "btree" {
            return Err(Error::unsupported(format_args!("the index method {method}"))
                .with_hint("Use btree, or omit the index. No result depends on it."));
        }
    }
    let keys = parser.enclosed_list(key)?;
    let included = included(parser)?;
    let nulls_not_distinct = nulls_not_distinct(parser);
    storage_hints(parser)?;
    let predicate = parser.expr_after("where")?;
    Ok(CreateIndex {
        name,
        if_not_exists,
        is_unique,
        is_concurrent,
        table,
        keys,
        included,
        nulls_not_distinct,
        predicate,
    })
}

pub(super) fn included(parser: &mut Parser<'_>) -> Result<Vec<String>> {
    if parser.eat("include") { parser.enclosed_list(Parser::identifier) } else { Ok(Vec::new()) }
}

pub(super) fn nulls_not_distinct(parser: &mut Parser<'_>) -> bool {
    !parser.eat("nulls distinct") && parser.eat("nulls not distinct")
}

fn key(parser: &mut Parser<'_>) -> Result<KeySyntax> {
    let Node { kind, position } = parser.expr()?;
    let (value, collation) = match *kind {
        Kind::Collate(operand, name) => (operand, Some(name)),
        kind => (Node { kind: Box::new(kind), position }, None),
    };
    let has_class = parser.is_identifier() && parser.peek() != "nulls";
    let class = if has_class { Some(parser.name()?.last) } else { None };
    let is_descending = !parser.eat("asc") && parser.eat("desc");
    let nulls_first = parser.eat("nulls first") || (!parser.eat("nulls last") && is_descending);
    Ok(KeySyntax { value, collation, class, is_descending, nulls_first })
}
