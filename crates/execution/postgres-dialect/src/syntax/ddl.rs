//! The grammar of the statements that define tables and indexes.

mod clauses;
mod columns;
pub(crate) mod tree;

use breccia_postgres_values::{Error, Result, Type};
use breccia_types::lock::TableMode;

use super::ast::{Name, Node};
use super::{Parser, QuerySyntax, Token, TokenKind, syntax_error, tokenize};
use tree::{CreateIndex, CreateTable, Source, Statement, TableOption, Target};

/// The other phrases that can follow `create`, `alter` or `drop`.
const OTHER_OBJECTS: &str = "access method,aggregate,cast,collation,constraint trigger,conversion,\
    database,default conversion,default privileges,domain,event trigger,extension,\
    foreign data wrapper,foreign table,function,global temporary,group,index,language,large object,\
    local temporary,materialized view,operator,owned,policy,procedure,publication,recursive view,\
    role,routine,rule,schema,sequence,server,statistics,subscription,system,tablespace,temp table,\
    temp,temporary table,temporary,text search,transform,trigger,type,unlogged table,\
    unlogged,user,view";

const HINT_OPTIONS: &str = "analyse,analyze,buffer_usage_limit,disable_page_skipping,freeze,full,\
    index_cleanup,only_database_stats,parallel,process_main,process_toast,skip_database_stats,\
    skip_locked,truncate,verbose";

pub(crate) fn statement(tokens: &[Token]) -> Result<Statement> {
    let parser = &mut Parser::new(tokens)?;
    let statement = match parser.advance() {
        "create" if parser.eat("table") => Statement::CreateTable(create_table(parser)?),
        "create" if matches!(parser.peek(), "index" | "unique") => {
            Statement::CreateIndex(create_index(parser)?)
        }
        "create" if parser.eat("sequence") => create_sequence(parser)?,
        "alter" if parser.eat("index") => alter_index(parser)?,
        "alter" if parser.eat("table") => alter_table(parser)?,
        "alter" if parser.eat("sequence") => alter_sequence(parser)?,
        "drop" if matches!(parser.peek(), "table" | "index") => drop_relations(parser)?,
        verb @ ("create" | "alter" | "drop") => {
            parser.eat("or replace");
            reject(parser, verb, OTHER_OBJECTS)?;
            return Err(parser.unexpected());
        }
        "select" => set_value(parser).ok_or_else(|| {
            Error::unsupported("setval with other clauses or arguments than literals")
                .with_hint("Compute the number first, or use ALTER SEQUENCE … RESTART WITH.")
        })?,
        "truncate" => truncate(parser)?,
        "lock" => lock(parser)?,
        "vacuum" => hint(parser, "VACUUM", &["full", "freeze", "verbose", "analyze", "analyse"])?,
        "analyze" | "analyse" => hint(parser, "ANALYZE", &["verbose"])?,
        verb => return Err(Error::unsupported(verb.to_uppercase())),
    };
    parser.finish()?;
    Ok(statement)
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
    Err(Error::unsupported(feature.trim()).at(position.0))
}

fn create_table(parser: &mut Parser<'_>) -> Result<CreateTable> {
    let if_not_exists = parser.eat("if not exists");
    let name = relation_name(parser)?;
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
    reject(parser, "create table", "on commit,tablespace,as execute")?;
    let source = if clauses.is_empty() { Some(source(parser, names)?) } else { None };
    Ok(CreateTable { name, if_not_exists, clauses, options, source })
}

fn alter_table(parser: &mut Parser<'_>) -> Result<Statement> {
    let if_exists = parser.eat("if exists");
    let name = table_name(parser)?;
    if parser.eat("rename to") {
        return rename(parser, "ALTER TABLE", name, if_exists);
    }
    Ok(Statement::AlterTable { name, if_exists, clauses: clauses::alterations(parser)? })
}

fn rename(
    parser: &mut Parser<'_>,
    tag: &'static str,
    name: Name,
    if_exists: bool,
) -> Result<Statement> {
    Ok(Statement::Rename { tag, name, if_exists, to: parser.identifier()? })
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

fn create_sequence(parser: &mut Parser<'_>) -> Result<Statement> {
    let if_not_exists = parser.eat("if not exists");
    let name = relation_name(parser)?;
    let ty = if parser.eat("as smallint") {
        Type::INT2
    } else if parser.eat("as integer") {
        Type::INT4
    } else {
        parser.eat("as bigint");
        Type::INT8
    };
    Ok(Statement::CreateSequence {
        name,
        if_not_exists,
        ty,
        start: columns::identity_start(parser)?,
    })
}

fn alter_sequence(parser: &mut Parser<'_>) -> Result<Statement> {
    let if_exists = parser.eat("if exists");
    let name = relation_name(parser)?;
    reject_owner(parser)?;
    if parser.eat("rename to") {
        return rename(parser, "ALTER SEQUENCE", name, if_exists);
    }
    if parser.eat("owned by") {
        return Ok(Statement::OwnSequence { name, if_exists, column: parser.name()? });
    }
    if parser.eat("restart") {
        let next = restart_value(parser)?;
        if parser.token().is_none() {
            return Ok(Statement::RestartSequence { name, if_exists, next });
        }
    }
    Err(parser.unsupported("ALTER SEQUENCE with an action other than RENAME, RESTART or OWNED BY"))
}

/// Reads the only form of `setval` that is supported, which is the one in dumps.
fn set_value(parser: &mut Parser<'_>) -> Option<Statement> {
    parser.eat("pg_catalog .");
    parser.expect("setval (").ok()?;
    let tokens = tokenize(parser.take(TokenKind::String)?).ok()?;
    let mut quoted = Parser::new(&tokens).ok()?;
    let name = relation_name(&mut quoted).ok()?;
    quoted.finish().ok()?;
    parser.expect(",").ok()?;
    let value = parser.take(TokenKind::Number)?.parse().ok()?;
    let is_called = parser.eat(", true") || !parser.eat(", false");
    parser.expect(")").ok()?;
    parser.token().is_none().then_some(Statement::SetValue { name, value, is_called })
}

fn reject_owner(parser: &mut Parser<'_>) -> Result<()> {
    reject(parser, "", "owner to").map_err(|error| {
        error.with_hint("Tables have no owners. Run pg_dump with --no-owner --no-privileges.")
    })
}

fn restart_value(parser: &mut Parser<'_>) -> Result<Option<i64>> {
    let is_required = parser.eat("with");
    let sign = ["-", "+"].into_iter().find(|sign| parser.eat(sign)).unwrap_or_default();
    let Some(digits) = parser.take(TokenKind::Number) else {
        return if is_required || !sign.is_empty() { Err(parser.unexpected()) } else { Ok(None) };
    };
    let number = format!("{sign}{digits}");
    number.parse().map(Some).map_err(|_| Error::invalid_text(Type::INT8, &number))
}

fn create_index(parser: &mut Parser<'_>) -> Result<CreateIndex> {
    let is_unique = parser.eat("unique");
    parser.expect("index")?;
    let is_concurrent = parser.eat("concurrently");
    let if_not_exists = parser.eat("if not exists");
    let has_name = if_not_exists || parser.peek() != "on";
    let name = if has_name { Some(parser.identifier()?) } else { None };
    parser.expect("on")?;
    let table = table_name(parser)?;
    if !parser.eat("using btree") && parser.eat("using") {
        let method = parser.identifier()?;
        return Err(Error::unsupported(format_args!("the index method {method}")));
    }
    let columns = parser.enclosed_list(index_column)?;
    parser.eat("nulls distinct");
    reject(parser, "create index", "include,nulls not distinct,with,tablespace,where")?;
    let target = Target { table, columns };
    Ok(CreateIndex { name, if_not_exists, is_unique, is_concurrent, target })
}

fn index_column(parser: &mut Parser<'_>) -> Result<String> {
    if parser.peek() == "(" || parser.ahead(1) == "(" {
        return Err(parser.unsupported("an index on an expression"));
    }
    let column = parser.identifier()?;
    parser.eat("asc");
    parser.eat("nulls last");
    reject(parser, "create index with", "desc,nulls first")
        .map_err(|error| error.with_hint("Omit the order. An index serves both directions."))?;
    if parser.peek() == "collate" || parser.is_identifier() {
        return Err(parser.unsupported("a collation or an operator class in an index"));
    }
    Ok(column)
}

fn alter_index(parser: &mut Parser<'_>) -> Result<Statement> {
    let if_exists = parser.eat("if exists");
    if parser.peek() != "all" {
        let name = relation_name(parser)?;
        if parser.eat("rename to") {
            return rename(parser, "ALTER INDEX", name, if_exists);
        }
    }
    Err(parser.unsupported("ALTER INDEX with an action other than RENAME"))
}

fn drop_relations(parser: &mut Parser<'_>) -> Result<Statement> {
    let is_index = parser.advance() == "index";
    let is_concurrent = is_index && parser.eat("concurrently");
    let if_exists = parser.eat("if exists");
    let names = parser.list(relation_name)?;
    drop_behavior(parser);
    Ok(if is_index {
        Statement::DropIndexes { names, if_exists, is_concurrent }
    } else {
        Statement::DropTables { names, if_exists }
    })
}

fn truncate(parser: &mut Parser<'_>) -> Result<Statement> {
    parser.eat("table");
    let names = parser.list(table_name)?;
    let restarts_identities = !parser.eat("continue identity") && parser.eat("restart identity");
    drop_behavior(parser);
    Ok(Statement::Truncate { names, restarts_identities })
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

/// Without views and foreign keys, `cascade` and `restrict` have the same effect.
fn drop_behavior(parser: &mut Parser<'_>) {
    if !parser.eat("cascade") {
        parser.eat("restrict");
    }
}

fn hint(parser: &mut Parser<'_>, tag: &'static str, flags: &[&str]) -> Result<Statement> {
    let options = if parser.peek() == "(" {
        parser.enclosed_list(hint_option)?.into_iter().flatten().collect()
    } else {
        Vec::from_iter(flags.iter().filter(|flag| parser.eat(flag)).map(|flag| (*flag).to_owned()))
    };
    let is_full = tag == "VACUUM" && options.iter().any(|option| option == "full");
    let targets = if parser.token().is_some() { parser.list(hint_target)? } else { Vec::new() };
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

fn hint_target(parser: &mut Parser<'_>) -> Result<Target> {
    let table = table_name(parser)?;
    let columns =
        if parser.peek() == "(" { parser.enclosed_list(Parser::identifier)? } else { Vec::new() };
    Ok(Target { table, columns })
}

/// Without inheritance, `only` has no effect.
fn table_name(parser: &mut Parser<'_>) -> Result<Name> {
    parser.eat("only");
    relation_name(parser)
}

fn relation_name(parser: &mut Parser<'_>) -> Result<Name> {
    if parser.is_identifier() { parser.name() } else { Err(parser.unexpected()) }
}
