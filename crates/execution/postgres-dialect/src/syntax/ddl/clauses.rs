//! The elements of `create table`, and the actions of `alter table`.

use breccia_postgres_values::Result;
use breccia_schema::{Identity, IdentityKind};

use super::tree::{Clause, Constraint, Rule, TableOption};
use super::{columns, drop_behavior, option, reject, reject_owner, restart_value};
use crate::syntax::{Parser, TokenKind};

const OTHER_TABLE_ACTIONS: &str = "alter constraint,attach partition,cluster on,detach partition,\
    disable,enable,force row level security,inherit,no force row level security,no inherit,not of,\
    of,replica identity,set access method,set logged,set schema,set tablespace,\
    set unlogged,set without";

const OTHER_COLUMN_ACTIONS: &str = "drop expression,options,reset,\
    set compression,set expression,set statistics,set storage,set";

pub(super) fn element(parser: &mut Parser<'_>) -> Result<Clause> {
    reject(parser, "create table", "like")?;
    Ok(match columns::table_constraint(parser)? {
        Some(constraint) => Clause::AddConstraint(constraint),
        None => Clause::AddColumn { column: columns::column(parser)?, if_not_exists: false },
    })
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
    reject_owner(parser)?;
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
    } else {
        parser.expect("alter")?;
        column_change(parser)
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
    drop_behavior(parser);
    Ok(if is_constraint {
        Clause::DropConstraint { name, if_exists }
    } else {
        Clause::DropColumn { name, if_exists }
    })
}

fn column_change(parser: &mut Parser<'_>) -> Result<Clause> {
    parser.eat("column");
    let column = parser.identifier()?;
    if parser.eat("type") || parser.eat("set data type") {
        let ty = parser.type_name()?;
        reject(parser, "alter column", "collate")?;
        Ok(Clause::Retype { column, ty, using: parser.expr_after("using")? })
    } else if parser.eat("set default nextval (") {
        let sequence = parser.take(TokenKind::String);
        parser.eat(":: regclass");
        match sequence {
            Some(name) if parser.eat(")") && matches!(parser.peek(), "" | ",") => {
                Ok(Clause::SetSequence { column, sequence: name.to_owned() })
            }
            _ => Err(parser.unsupported("nextval")),
        }
    } else if parser.eat("add generated") {
        added_identity(parser, column)
    } else if parser.eat("set generated") {
        let kind = identity_kind(parser)?;
        reject(parser, "set generated with", "restart,set")?;
        Ok(Clause::SetGenerated { column, kind })
    } else if parser.eat("drop identity") {
        Ok(Clause::DropIdentity { column, if_exists: parser.eat("if exists") })
    } else if parser.eat("set default") {
        Ok(Clause::SetDefault { column, default: Some(parser.expr()?) })
    } else if parser.eat("drop default") {
        Ok(Clause::SetDefault { column, default: None })
    } else if parser.eat("set not null") {
        Ok(Clause::AddConstraint(Constraint { name: None, rule: Rule::NotNull(column) }))
    } else if parser.eat("drop not null") {
        Ok(Clause::DropNotNull { column })
    } else if parser.eat("restart") {
        let next = restart_value(parser)?;
        reject(parser, "alter column", "set")?;
        Ok(Clause::Restart { column, next })
    } else {
        reject(parser, "alter column", OTHER_COLUMN_ACTIONS)?;
        Err(parser.unexpected())
    }
}

fn added_identity(parser: &mut Parser<'_>, column: String) -> Result<Clause> {
    let mut identity = Identity::new(identity_kind(parser)?);
    parser.expect("as identity")?;
    let mut sequence = None;
    if parser.eat("(") {
        if parser.eat("sequence name") {
            sequence = Some(parser.name()?);
        }
        identity.start = columns::identity_start(parser)?;
        parser.expect(")")?;
    }
    Ok(Clause::AddIdentity { column, identity, sequence })
}

fn identity_kind(parser: &mut Parser<'_>) -> Result<IdentityKind> {
    if parser.eat("always") {
        return Ok(IdentityKind::Always);
    }
    parser.expect("by default").map(|()| IdentityKind::ByDefault)
}
