//! The elements of `create table`, and the actions of `alter table`.

use breccia_postgres_values::Result;
use breccia_schema::IdentityKind;

use super::tree::{Clause, Constraint, Rule, SequenceOptions, TableOption};
use super::{cascades, columns, eat_any, option, option_value, reject, relation_name, sequences};
use crate::syntax::Parser;

const OTHER_TABLE_ACTIONS: &str = "attach partition,detach partition,disable,\
    enable row level security,enable,force row level security,inherit,no inherit,not of,of,\
    owner to,set access method,set tablespace";

/// The actions that only concern PostgreSQL's storage and replication, or that change nothing here.
const HINTS: &[&str] = &[
    "disable row level security",
    "enable trigger all",
    "no force row level security",
    "replica identity default",
    "replica identity full",
    "replica identity nothing",
    "set logged",
    "set tablespace pg_default",
    "set unlogged",
    "set without cluster",
    "set without oids",
];

const LIKE_PARTS: [&str; 9] = [
    "comments",
    "compression",
    "constraints",
    "defaults",
    "generated",
    "identity",
    "indexes",
    "statistics",
    "storage",
];

pub(super) fn element(parser: &mut Parser<'_>) -> Result<Clause> {
    if parser.eat("like") {
        return like(parser);
    }
    Ok(match columns::table_constraint(parser)? {
        Some(constraint) => Clause::AddConstraint(constraint),
        None => Clause::AddColumn { column: columns::column(parser)?, if_not_exists: false },
    })
}

fn like(parser: &mut Parser<'_>) -> Result<Clause> {
    let table = relation_name(parser)?;
    let mut parts = Vec::new();
    while matches!(parser.peek(), "including" | "excluding") {
        let is_included = parser.advance() == "including";
        let word = parser.peek();
        let named =
            Vec::from_iter(LIKE_PARTS.into_iter().filter(|it| word == *it || word == "all"));
        if named.is_empty() {
            return Err(parser.unexpected());
        }
        parser.advance();
        parts.retain(|part| !named.contains(part));
        parts.extend(named.into_iter().filter(|_| is_included));
    }
    Ok(Clause::Like { table, parts })
}

pub(super) fn alterations(parser: &mut Parser<'_>) -> Result<Vec<Clause>> {
    if !parser.eat("rename") {
        return parser.list(alteration);
    }
    let is_constraint = !parser.eat("column") && parser.eat("constraint");
    let from = parser.identifier()?;
    parser.expect("to")?;
    let to = parser.identifier()?;
    Ok(vec![if is_constraint {
        Clause::RenameConstraint { from, to }
    } else {
        Clause::RenameColumn { from, to }
    }])
}

fn alteration(parser: &mut Parser<'_>) -> Result<Clause> {
    if eat_any(parser, HINTS) {
        return Ok(Clause::Hint(None));
    }
    if eat_any(parser, &["cluster on", "replica identity using index"]) {
        return parser.identifier().map(|_| Clause::Hint(None));
    }
    reject(parser, "alter table", OTHER_TABLE_ACTIONS)?;
    if parser.eat("add") {
        addition(parser)
    } else if parser.eat("drop") {
        removal(parser)
    } else if parser.eat("validate constraint") {
        Ok(Clause::ValidateConstraint { name: parser.identifier()? })
    } else if parser.eat("set") {
        parser.enclosed_list(option).map(Clause::SetOptions)
    } else if parser.eat("reset") {
        let names = parser.enclosed_list(Parser::name)?;
        let options = names.iter().map(|name| TableOption { name: name.to_string(), value: None });
        Ok(Clause::SetOptions(options.collect()))
    } else if parser.eat("alter constraint") {
        Ok(Clause::RetimeConstraint {
            name: parser.identifier()?,
            timing: columns::timing(parser)?,
        })
    } else {
        parser.expect("alter")?;
        parser.eat("column");
        let column = parser.identifier()?;
        column_change(parser, column)
    }
}

fn addition(parser: &mut Parser<'_>) -> Result<Clause> {
    if let Some(constraint) = columns::table_constraint(parser)? {
        return Ok(Clause::AddConstraint(constraint));
    }
    parser.eat("column");
    let if_not_exists = parser.eat("if not exists");
    Ok(Clause::AddColumn { column: columns::column(parser)?, if_not_exists })
}

fn removal(parser: &mut Parser<'_>) -> Result<Clause> {
    let is_constraint = !parser.eat("column") && parser.eat("constraint");
    let if_exists = parser.eat("if exists");
    let name = parser.identifier()?;
    let cascades = cascades(parser);
    Ok(if is_constraint {
        Clause::DropConstraint { name, if_exists, cascades }
    } else {
        Clause::DropColumn { name, if_exists, cascades }
    })
}

pub(super) fn column_change(parser: &mut Parser<'_>, column: String) -> Result<Clause> {
    reject(parser, "alter column", "options,set expression")?;
    if parser.eat("type") || parser.eat("set data type") {
        let ty = parser.type_name()?;
        columns::collation(parser)?;
        Ok(Clause::Retype { column, ty, using: parser.expr_after("using")? })
    } else if parser.eat("add generated") {
        let kind = identity_kind(parser)?;
        parser.expect("as identity")?;
        Ok(Clause::AddIdentity { column, kind, options: sequences::enclosed_options(parser)? })
    } else if parser.eat("drop identity") {
        Ok(Clause::DropIdentity { column, if_exists: parser.eat("if exists") })
    } else if parser.eat("drop expression") {
        Ok(Clause::DropExpression { column, if_exists: parser.eat("if exists") })
    } else if parser.eat("set default") {
        Ok(Clause::SetDefault { column, default: Some(parser.expr()?) })
    } else if parser.eat("drop default") {
        Ok(Clause::SetDefault { column, default: None })
    } else if parser.eat("set not null") {
        Ok(Clause::AddConstraint(Constraint { name: None, rule: Rule::NotNull(column) }))
    } else if parser.eat("drop not null") {
        Ok(Clause::DropNotNull { column })
    } else if eat_any(parser, &["set compression", "set statistics", "set storage"]) {
        option_value(parser).map(|_| Clause::Hint(Some(column)))
    } else if parser.ahead(1) == "(" && eat_any(parser, &["set", "reset"]) {
        parser.enclosed_list(option).map(|_| Clause::Hint(Some(column)))
    } else {
        identity_change(parser, column)
    }
}

fn identity_change(parser: &mut Parser<'_>, column: String) -> Result<Clause> {
    let mut kind = None;
    let mut options = Box::<SequenceOptions>::default();
    loop {
        if parser.eat("set generated") {
            kind = Some(identity_kind(parser)?);
        } else if parser.peek() == "restart" || parser.eat("set") {
            sequences::option(parser, &mut options)?;
        } else {
            return Err(parser.unexpected());
        }
        if !matches!(parser.peek(), "set" | "restart") {
            return Ok(Clause::SetIdentity { column, kind, options });
        }
    }
}

fn identity_kind(parser: &mut Parser<'_>) -> Result<IdentityKind> {
    if parser.eat("always") {
        return Ok(IdentityKind::Always);
    }
    parser.expect("by default").map(|()| IdentityKind::ByDefault)
}
