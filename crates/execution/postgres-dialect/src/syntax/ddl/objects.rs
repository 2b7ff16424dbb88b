//! The grammar of views, types and namespaces, and of the actions that all objects share.

use breccia_postgres_values::{Error, Result};

use super::roles::role;
use super::tree::{
    Alter, Clause, Constraint, CreateView, Kind, NewName, Removal, Rule, Statement, Subject,
};
use super::{
    OTHER_OBJECTS, cascades, clauses, columns, eat_any, option, option_value, optional_names,
    reject, relation_name, sequences, storage_hints, string, table_name,
};
use crate::ddl::VALUE_COLUMN;
use crate::syntax::Parser;

pub(super) fn kind(parser: &mut Parser<'_>) -> Result<Kind> {
    Kind::ALL.into_iter().find(|kind| parser.eat(kind.noun())).ok_or_else(|| parser.unexpected())
}

pub(super) fn create_view(
    parser: &mut Parser<'_>,
    name: NewName,
    (kind, replaces): (Kind, bool),
    text: &str,
) -> Result<Statement> {
    let is_materialized = kind == Kind::MaterializedView;
    let names = optional_names(parser)?;
    if is_materialized {
        parser.eat("using heap");
        storage_hints(parser)?;
    } else if parser.eat("with")
        && let Some(other) =
            parser.enclosed_list(option)?.iter().find(|it| it.name != "security_invoker")
    {
        return Err(Error::unsupported(format_args!("the option \"{}\" of a view", other.name)));
    }
    parser.expect("as")?;
    let tokens = parser.rest();
    parser.query()?;
    let query = tokens.split_at(tokens.len() - parser.rest().len()).0;
    let ends = query.first().zip(query.last());
    let sql = ends.and_then(|(first, last)| text.get(first.bytes.start..last.bytes.end));
    let sql = sql.ok_or_else(|| Error::internal("a view has no text"))?.to_owned();
    reject(parser, "", "with check option,with cascaded check option,with local check option")?;
    let has_data = is_materialized && (parser.eat("with data") || !parser.eat("with no data"));
    Ok(Statement::CreateView(CreateView { name, replaces, is_materialized, has_data, names, sql }))
}

pub(super) fn refresh(parser: &mut Parser<'_>) -> Result<Statement> {
    parser.expect("materialized view")?;
    // No refresh makes readers wait.
    parser.eat("concurrently");
    let name = relation_name(parser)?;
    Ok(Statement::Refresh {
        name,
        has_data: parser.eat("with data") || !parser.eat("with no data"),
    })
}

pub(super) fn create_enum(parser: &mut Parser<'_>, name: NewName) -> Result<Statement> {
    if !parser.eat("as enum") {
        return Err(Error::unsupported("a composite, range or base type")
            .with_hint("Use several columns, or jsonb."));
    }
    let labels = if parser.eat("( )") { Vec::new() } else { parser.enclosed_list(string)? };
    Ok(Statement::CreateEnum { name, labels })
}

pub(super) fn create_domain(parser: &mut Parser<'_>, name: NewName) -> Result<Statement> {
    parser.eat("as");
    let column = columns::definition(parser, VALUE_COLUMN.to_owned())?;
    let clauses = vec![Clause::AddColumn { column, if_not_exists: false }];
    Ok(Statement::CreateDomain { name, clauses })
}

/// Reads the rest of `create schema`, `create database` or `create extension`.
pub(super) fn create_unqualified(parser: &mut Parser<'_>, kind: Kind) -> Result<Statement> {
    let if_not_exists = kind != Kind::Database && parser.eat("if not exists");
    let is_owners = kind == Kind::Schema && parser.eat("authorization");
    let name = parser.identifier()?;
    let mut owner = is_owners.then(|| Some(name.clone()));
    if kind == Kind::Schema {
        if parser.eat("authorization") {
            owner = Some(role(parser)?);
        }
        reject(parser, "create schema with", "create,grant")?;
        return Ok(Statement::CreateNamespace { kind, name, if_not_exists, owner });
    }
    parser.eat("with");
    while parser.token().is_some() {
        if kind == Kind::Extension && parser.eat("cascade") {
            continue;
        }
        let option =
            if parser.eat("connection limit") { "limit".into() } else { parser.label()? };
        parser.eat("=");
        if kind == Kind::Database && option == "owner" {
            owner = Some(role(parser)?);
        } else {
            check_option(kind, &option, &option_value(parser)?)?;
        }
    }
    Ok(match kind {
        Kind::Extension => Statement::CreateExtension { name, if_not_exists },
        _ => Statement::CreateNamespace { kind, name, if_not_exists, owner },
    })
}

/// Accepts the options that describe every database, or every extension.
fn check_option(kind: Kind, name: &str, value: &str) -> Result<()> {
    let allowed: &[&str] = match (kind, name) {
        (Kind::Extension, "schema" | "version") | (Kind::Database, "strategy") => return Ok(()),
        (Kind::Database, "encoding") => &["utf8", "utf-8", "unicode"],
        (Kind::Database, "template") => &["template0", "template1"],
        (Kind::Database, "locale" | "lc_collate" | "lc_ctype" | "builtin_locale") => {
            &["C.UTF-8", "C.utf8"]
        }
        (Kind::Database, "locale_provider") => &["builtin", "libc"],
        (Kind::Database, "tablespace") => &["pg_default"],
        (Kind::Database, "limit") => &["-1"],
        (Kind::Database, "allow_connections") => &["true"],
        (Kind::Database, "is_template") => &["false"],
        _ => &[],
    };
    let sorts_by_bytes = name == "lc_collate" && matches!(value, "C" | "POSIX");
    if sorts_by_bytes || allowed.iter().chain(&["default"]).any(|it| it.eq_ignore_ascii_case(value))
    {
        return Ok(());
    }
    let error = Error::unsupported(format_args!("the option {name} = {value:.200}"));
    Err(error.with_hint(match allowed.first() {
        Some(first) => format!("Omit the option, or use {first}."),
        None => "Omit the option.".to_owned(),
    }))
}

pub(super) fn alter(parser: &mut Parser<'_>) -> Result<Statement> {
    let kind = kind(parser)?;
    let if_exists = parser.eat("if exists");
    let name = table_name(parser)?;
    let change = if parser.eat("rename to") {
        Alter::Rename(parser.identifier()?)
    } else if parser.eat("set schema") {
        Alter::SetSchema(parser.identifier()?)
    } else if parser.eat("owner to") {
        Alter::Owner(role(parser)?)
    } else {
        match kind {
            Kind::Table | Kind::View | Kind::MaterializedView => {
                Alter::Clauses(clauses::alterations(parser)?)
            }
            Kind::Sequence => Alter::Sequence(sequences::options(parser)?),
            Kind::Domain => Alter::Clauses(domain_change(parser)?),
            Kind::Type if parser.ahead(1) == "value" => label_change(parser)?,
            _ => return Err(parser.unsupported(&format!("this form of {}", kind.words()[2]))),
        }
    };
    Ok(Statement::Alter { kind, name, if_exists, change })
}

fn domain_change(parser: &mut Parser<'_>) -> Result<Vec<Clause>> {
    let column = VALUE_COLUMN.to_owned();
    if parser.eat("add not null") {
        let rule = Rule::NotNull(column);
        Ok(vec![Clause::AddConstraint(Constraint { name: None, rule })])
    } else if parser.peek() == "add" || parser.ahead(1) == "constraint" {
        clauses::alterations(parser)
    } else {
        Ok(vec![clauses::column_change(parser, column)?])
    }
}

fn label_change(parser: &mut Parser<'_>) -> Result<Alter> {
    if parser.eat("rename value") {
        let from = string(parser)?;
        parser.expect("to")?;
        return Ok(Alter::RenameLabel { from, to: string(parser)? });
    }
    parser.expect("add value")?;
    let if_not_exists = parser.eat("if not exists");
    let label = string(parser)?;
    let is_before = parser.peek() == "before";
    let neighbor = eat_any(parser, &["before", "after"]).then(|| string(parser)).transpose()?;
    Ok(Alter::AddLabel { label, if_not_exists, is_before, neighbor })
}

pub(super) fn removal(parser: &mut Parser<'_>) -> Result<Statement> {
    let kind = kind(parser)?;
    let is_concurrent = kind == Kind::Index && parser.eat("concurrently");
    let if_exists = parser.eat("if exists");
    let names = parser.list(relation_name)?;
    let cascades = match kind {
        Kind::Database => eat_any(parser, &["with ( force )", "( force )"]),
        _ => cascades(parser),
    };
    Ok(Statement::Drop(Removal { kind, names, if_exists, cascades, is_concurrent }))
}

pub(super) fn comment(parser: &mut Parser<'_>) -> Result<Statement> {
    parser.expect("on")?;
    reject(parser, "comment on", OTHER_OBJECTS)?;
    reject(parser, "comment on", "role")?;
    let subject = if parser.eat("column") {
        Subject::Column(parser.name()?)
    } else if parser.eat("constraint") {
        let name = parser.identifier()?;
        parser.expect("on")?;
        let is_domain = parser.ahead(1) != "is" && parser.eat("domain");
        let kind = if is_domain { Kind::Domain } else { Kind::Table };
        Subject::Constraint { name, kind, of: relation_name(parser)? }
    } else {
        Subject::Object(kind(parser)?, relation_name(parser)?)
    };
    parser.expect("is")?;
    let text = if parser.eat("null") { None } else { Some(string(parser)?) };
    Ok(Statement::Comment { subject, text: text.filter(|text| !text.is_empty()) })
}
