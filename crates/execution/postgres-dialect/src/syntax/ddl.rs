//! The grammar of the statements that define objects.

mod clauses;
mod columns;
mod indexes;
mod objects;
pub(crate) mod roles;
mod sequences;
pub(crate) mod tree;

use breccia_postgres_values::{Error, Result};
use breccia_types::lock::TableMode;

use super::ast::{Name, Node};
use super::{Parser, QuerySyntax, Token, TokenKind, syntax_error, tokenize};
use crate::catalog::OnCommit;
use tree::{CreateTable, Kind, NewName, Source, Statement, TableOption, Target};

/// The other phrases that can follow `create`, `alter` or `drop`.
const OTHER_OBJECTS: &str = "access method,aggregate,cast,collation,constraint trigger,conversion,\
    default conversion,event trigger,foreign data wrapper,foreign table,function,language,\
    large object,operator,owned,policy,procedure,publication,recursive view,routine,rule,server,\
    statistics,subscription,system,tablespace,text search,transform,trigger,user mapping";

/// What to do instead of using a feature whose name contains a phrase.
const ALTERNATIVES: &[(&str, &str)] = &[
    ("partition", "Use one table, which is sharded. The option ttl removes old rows."),
    ("inherit", "Use CREATE TABLE … (LIKE …), and a view with UNION ALL."),
    ("text search", "Use LIKE or a regular expression, or feed a search engine with changes."),
    ("owned", "DROP ROLE also removes the role's permissions."),
    ("publication", "Use a change feed, or pg_dump."),
    ("row level security", "Grant a permission on a key prefix with `breccia user grant`."),
    ("policy", "Grant a permission on a key prefix with `breccia user grant`."),
    ("disable", "Constraints cannot be turned off. Make a foreign key DEFERRABLE instead."),
];

const HINT_OPTIONS: &str = "analyse,analyze,buffer_usage_limit,disable_page_skipping,freeze,full,\
    index_cleanup,only_database_stats,parallel,process_main,process_toast,skip_database_stats,\
    skip_locked,truncate,verbose";

/// `text` is the text to which the tokens refer.
pub(crate) fn statement(tokens: &[Token], text: &str) -> Result<Statement> {
    let parser = &mut Parser::new(tokens)?;
    let verb = parser.advance();
    if matches!(verb, "create" | "alter" | "drop") {
        reject(parser, verb, OTHER_OBJECTS)?;
    }
    let statement = match verb {
        "create" | "alter" | "drop"
            if matches!(parser.peek(), "role" | "user" | "group" | "default") =>
        {
            Statement::Role(roles::definition(parser, verb)?)
        }
        "create" => create(parser, text)?,
        "alter" => objects::alter(parser)?,
        "drop" => objects::removal(parser)?,
        "grant" | "revoke" => Statement::Role(roles::grant(parser, verb == "grant")?),
        "comment" => objects::comment(parser)?,
        "refresh" => objects::refresh(parser)?,
        "truncate" => truncate(parser)?,
        "lock" => lock(parser)?,
        "vacuum" => hint(parser, "VACUUM", &["full", "freeze", "verbose", "analyze", "analyse"])?,
        "analyze" | "analyse" => hint(parser, "ANALYZE", &["verbose"])?,
        verb => return Err(Error::unsupported(verb.to_uppercase())),
    };
    parser.finish()?;
    Ok(statement)
}

fn create(parser: &mut Parser<'_>, text: &str) -> Result<Statement> {
    if matches!(parser.peek(), "index" | "unique") {
        return indexes::create(parser).map(Statement::CreateIndex);
    }
    let replaces = parser.eat("or replace");
    eat_any(parser, &["global", "local"]);
    let is_temporary = eat_any(parser, &["temp", "temporary"]);
    // A table that survives a crash keeps every promise of an unlogged one.
    parser.eat("unlogged");
    reject(parser, "create", OTHER_OBJECTS)?;
    let kind = objects::kind(parser)?;
    let may_be_temporary = matches!(kind, Kind::Table | Kind::View | Kind::Sequence);
    if (replaces && kind != Kind::View) || (is_temporary && !may_be_temporary) {
        return Err(syntax_error(format!("a {} cannot be created in this way", kind.noun())));
    }
    if matches!(kind, Kind::Schema | Kind::Database | Kind::Extension) {
        return objects::create_unqualified(parser, kind);
    }
    let if_not_exists = parser.eat("if not exists");
    let name = NewName { name: relation_name(parser)?, if_not_exists, is_temporary };
    match kind {
        Kind::Table => create_table(parser, name).map(Statement::CreateTable),
        Kind::Sequence => {
            Ok(Statement::CreateSequence { name, options: sequences::options(parser)? })
        }
        Kind::Type => objects::create_enum(parser, name),
        Kind::Domain => objects::create_domain(parser, name),
        _ => objects::create_view(parser, name, (kind, replaces), text),
    }
}

fn eat_any(parser: &mut Parser<'_>, phrases: &[&str]) -> bool {
    phrases.iter().any(|phrase| parser.eat(phrase))
}

fn string(parser: &mut Parser<'_>) -> Result<String> {
    parser.take(TokenKind::String).map(str::to_owned).ok_or_else(|| parser.unexpected())
}

/// Reads a list of names in parentheses, if one comes next.
fn optional_names(parser: &mut Parser<'_>) -> Result<Vec<String>> {
    if parser.peek() == "(" { parser.enclosed_list(Parser::identifier) } else { Ok(Vec::new()) }
}

/// Reads the options of an index or a materialized view, and the only tablespace.
fn storage_hints(parser: &mut Parser<'_>) -> Result<()> {
    if parser.ahead(1) == "(" && parser.eat("with") {
        parser.enclosed_list(option)?;
    }
    eat_any(parser, &["tablespace pg_default", "using index tablespace pg_default"]);
    reject(parser, "", "tablespace,using index tablespace")
}

/// Parses the stored text of a default or a check.
pub(crate) fn expression(text: &str) -> Result<Node> {
    let tokens = tokenize(text)?;
    let mut parser = Parser::new(&tokens)?;
    let node = parser.expr()?;
    parser.finish()?;
    Ok(node)
}

/// Fails if one of `phrases`, which commas separate, comes next. The error names it after `context`.
fn reject(parser: &mut Parser<'_>, context: &str, phrases: &str) -> Result<()> {
    let position = parser.position();
    let Some(phrase) = phrases.split(',').find(|phrase| parser.eat(phrase)) else { return Ok(()) };
    let feature = format!("{context} {phrase}").to_uppercase();
    let error = Error::unsupported(feature.trim()).at(position.0);
    let alternative =
        ALTERNATIVES.iter().find(|(part, _)| phrase.contains(part) && phrase != "noinherit");
    Err(alternative.into_iter().fold(error, |error, (_, hint)| error.with_hint(*hint)))
}

fn create_table(parser: &mut Parser<'_>, name: NewName) -> Result<CreateTable> {
    reject(parser, "create table", "of,partition of")?;
    let mut names = Vec::new();
    let mut clauses = Vec::new();
    if parser.eat("( )") {
        return Err(Error::unsupported("a table without columns"));
    } else if parser.peek() == "(" && matches!(parser.ahead(2), "," | ")") {
        names = parser.enclosed_list(Parser::identifier)?;
    } else if parser.peek() == "(" {
        clauses = parser.enclosed_list(clauses::element)?;
    }
    parser.eat("using heap");
    reject(parser, "create table", "inherits,partition by,using")?;
    let has_options = !parser.eat("without oids") && parser.eat("with");
    let options = if has_options { parser.enclosed_list(option)? } else { Vec::new() };
    let on_commit = if parser.eat("on commit drop") {
        OnCommit::Drop
    } else if parser.eat("on commit delete rows") {
        OnCommit::DeleteRows
    } else {
        parser.eat("on commit preserve rows");
        OnCommit::PreserveRows
    };
    parser.eat("tablespace pg_default");
    reject(parser, "create table", "tablespace,as execute")?;
    let source = if clauses.is_empty() { Some(source(parser, names)?) } else { None };
    Ok(CreateTable { name, clauses, options, on_commit, source })
}

fn source(parser: &mut Parser<'_>, names: Vec<String>) -> Result<Source> {
    parser.expect("as")?;
    let query = QuerySyntax(parser.query()?.into());
    let has_data = parser.eat("with data") || !parser.eat("with no data");
    Ok(Source { names, query, has_data })
}

fn option(parser: &mut Parser<'_>) -> Result<TableOption> {
    let name = parser.name()?.to_string();
    let value = if !parser.eat("=") {
        "true".to_owned()
    } else if name == "shard_key" {
        column_list(parser)?
    } else {
        option_value(parser)?
    };
    Ok(TableOption { name, value: Some(value) })
}

/// Reads a column, a list of columns in parentheses, or a string with such a list. Returns the list
/// in SQL.
fn column_list(parser: &mut Parser<'_>) -> Result<String> {
    if let Some(list) = parser.take(TokenKind::String) {
        return Ok(list.to_owned());
    }
    let names = if parser.peek() == "(" {
        parser.enclosed_list(Parser::label)?
    } else {
        vec![parser.label()?]
    };
    Ok(Vec::from_iter(names.iter().map(|name| breccia_postgres_values::quote_identifier(name)))
        .join(", "))
}

fn option_value(parser: &mut Parser<'_>) -> Result<String> {
    let sign = if parser.eat("-") { "-" } else { "" };
    match parser.take(TokenKind::Number).or_else(|| parser.take(TokenKind::String)) {
        Some(literal) => Ok(format!("{sign}{literal}")),
        None => Ok(format!("{sign}{}", parser.label()?)),
    }
}

fn truncate(parser: &mut Parser<'_>) -> Result<Statement> {
    parser.eat("table");
    let names = parser.list(table_name)?;
    let restarts_identities = !parser.eat("continue identity") && parser.eat("restart identity");
    Ok(Statement::Truncate { names, restarts_identities, cascades: cascades(parser) })
}

fn lock(parser: &mut Parser<'_>) -> Result<Statement> {
    const MODES: [(&str, TableMode); 8] = [
        ("access share mode", TableMode::AccessShare),
        ("row share mode", TableMode::RowShare),
        ("row exclusive mode", TableMode::RowExclusive),
        ("share update exclusive mode", TableMode::ShareUpdateExclusive),
        ("share mode", TableMode::Share),
        ("share row exclusive mode", TableMode::ShareRowExclusive),
        ("exclusive mode", TableMode::Exclusive),
        ("access exclusive mode", TableMode::AccessExclusive),
    ];
    parser.eat("table");
    let names = parser.list(table_name)?;
    let mut mode = TableMode::AccessExclusive;
    if parser.eat("in") {
        let found = MODES.into_iter().find(|(phrase, _)| parser.eat(phrase));
        (_, mode) = found.ok_or_else(|| parser.unexpected())?;
    }
    Ok(Statement::Lock { names, mode, waits: !parser.eat("nowait") })
}

fn cascades(parser: &mut Parser<'_>) -> bool {
    !parser.eat("restrict") && parser.eat("cascade")
}

fn hint(parser: &mut Parser<'_>, tag: &'static str, flags: &[&str]) -> Result<Statement> {
    let options = if parser.peek() == "(" {
        parser.enclosed_list(hint_option)?.into_iter().flatten().collect()
    } else {
        Vec::from_iter(flags.iter().filter(|flag| parser.eat(flag)).map(|flag| (*flag).to_owned()))
    };
    let is_full = tag == "VACUUM" && options.iter().any(|option| option == "full");
    let targets = if parser.token().is_some() { parser.list(target)? } else { Vec::new() };
    Ok(Statement::Hint { tag, is_full, targets })
}

/// Returns the name of an option, unless it is turned off.
fn hint_option(parser: &mut Parser<'_>) -> Result<Option<String>> {
    let name = parser.label()?;
    if HINT_OPTIONS.split(',').all(|known| known != name) {
        return Err(syntax_error(format!("unrecognized option \"{name}\"")));
    }
    let is_off = !matches!(parser.peek(), "," | ")")
        && matches!(&*option_value(parser)?.to_lowercase(), "false" | "off" | "0");
    Ok((!is_off).then_some(name))
}

fn target(parser: &mut Parser<'_>) -> Result<Target> {
    Ok(Target { table: table_name(parser)?, columns: optional_names(parser)? })
}

/// Without inheritance, `only` has no effect.
fn table_name(parser: &mut Parser<'_>) -> Result<Name> {
    parser.eat("only");
    relation_name(parser)
}

fn relation_name(parser: &mut Parser<'_>) -> Result<Name> {
    if parser.is_identifier() { parser.name() } else { Err(parser.unexpected()) }
}
