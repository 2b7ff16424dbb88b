//! Splits a text into statements, and parses those that are not queries.

mod copy;
mod copy_from;
mod cursors;
mod queries;
mod script;
mod settings;
mod transactions;

use std::sync::{Arc, LazyLock};

use breccia_postgres_values::{Error, Result, Type};

pub use copy::{CopyFormat, CopyOptions, ForcedColumns};
pub use copy_from::{CopyColumn, CopyEncoding, CopyFrom, CopyTarget, InputOptions};
pub use cursors::{Declare, Direction, Fetch};
pub use settings::Assignment;
pub use transactions::TransactionCommand;

pub use self::script::{Part, parse};
use crate::ddl::{self, DdlSyntax};
use crate::explain;
use crate::syntax::{Parser, QuerySyntax, Token, tokenize};
use crate::write::WriteSyntax;

const UNSUPPORTED: &[&str] =
    &["call", "checkpoint", "cluster", "do", "listen", "load", "notify", "reindex"];

/// The commands that surround every transaction, which are parsed only once.
static USUAL: LazyLock<Vec<(&str, Command)>> = LazyLock::new(|| {
    let parsed = |text| match statement(&tokenize(text).ok()?, text) {
        Ok(Statement::Command { command, .. }) => Some((text, command)),
        _ => None,
    };
    ["begin", "commit", "rollback", "end", "start transaction"]
        .into_iter()
        .filter_map(parsed)
        .collect()
});

/// One statement of a text.
#[derive(Debug)]
pub enum Statement {
    /// A query.
    Query(QuerySyntax),
    /// `insert`, `update` or `delete`.
    Write {
        /// The `explain` or `prepare` that contains the write, if any.
        command: Option<Command>,
        /// The write.
        syntax: WriteSyntax,
    },
    /// Any other supported statement.
    Command {
        /// The action.
        command: Command,
        /// The query that the command contains, if any.
        query: Option<QuerySyntax>,
    },
    /// A statement that fails when its turn comes, unlike a syntax error, which fails the text.
    Rejected(Error),
}

/// A statement that the connection runs itself. An absent name stands for `all`.
#[derive(Debug, Clone)]
pub enum Command {
    /// `explain`, with a query or a write.
    Explain(explain::Options),
    /// `copy … to stdout`, with a query.
    Copy(CopyOptions),
    /// `copy … from stdin`.
    CopyFrom(Arc<CopyFrom>),
    /// A statement that defines tables or indexes. Its names are resolved at each execution.
    Define(Arc<DdlSyntax>),
    /// `set transaction snapshot`, with the identifier of an exported snapshot.
    SetSnapshot(String),
    /// `prepare`, with a query or a write.
    Prepare {
        /// The name of the new statement.
        name: String,
        /// The types of the first parameters. `None` is inferred.
        types: Vec<Option<Type>>,
    },
    /// `execute`. If there are arguments, a query returns them as its only row.
    Execute {
        /// The name of the prepared statement.
        name: String,
        /// Whether each argument is a string or a placeholder, which has no type of its own.
        untyped: Vec<bool>,
    },
    /// `deallocate`.
    Deallocate(Option<String>),
    /// `declare`, with a query.
    Declare(Declare),
    /// `fetch` or `move`.
    Fetch(Fetch),
    /// `close`.
    Close(Option<String>),
    /// A statement that controls the transaction.
    Transaction(TransactionCommand),
    /// Any form of `set`.
    Set {
        /// The changes.
        assignments: Vec<Assignment>,
        /// Whether the changes end with the transaction.
        is_local: bool,
    },
    /// `reset`.
    Reset(Option<String>),
    /// `show`.
    Show(Option<String>),
    /// `discard all`.
    DiscardAll,
    /// `discard temp`.
    DiscardTemporary,
    /// `discard sequences`.
    DiscardSequences,
    /// The command tag of a statement that removes what a connection cannot have here.
    NoOp(&'static str),
}

impl Command {
    fn with(self, query: QuerySyntax) -> Statement {
        Statement::Command { command: self, query: Some(query) }
    }

    fn with_query_or_write(self, tokens: &[Token]) -> Result<Statement> {
        if !WriteSyntax::is_write(tokens) {
            return Ok(self.with(query(tokens)?));
        }
        Ok(Statement::Write { command: Some(self), syntax: WriteSyntax::from_tokens(tokens)? })
    }
}

fn statement(tokens: &[Token], text: &str) -> Result<Statement> {
    if WriteSyntax::is_write(tokens) {
        return Ok(Statement::Write { command: None, syntax: WriteSyntax::from_tokens(tokens)? });
    }
    let parser = &mut Parser::new(tokens)?;
    let command = match parser.advance() {
        "explain" => return queries::explain(parser),
        "prepare" => return queries::prepare(parser),
        "execute" => return queries::execute(parser),
        "copy" => return copy::copy(parser),
        "declare" => return cursors::declare(parser),
        "deallocate" => {
            parser.eat("prepare");
            Command::Deallocate(name_or_all(parser)?)
        }
        word @ ("fetch" | "move") => Command::Fetch(cursors::fetch(parser, word == "move")?),
        "close" => Command::Close(name_or_all(parser)?),
        word @ ("begin" | "start" | "commit" | "end" | "rollback" | "abort" | "savepoint"
        | "release") => Command::Transaction(transactions::command(word, parser)?),
        "set" => settings::set(parser)?,
        "reset" => Command::Reset(settings::name_or_all(parser)?),
        "show" => Command::Show(settings::name_or_all(parser)?),
        "discard" => discard(parser)?,
        "unlisten" => {
            if !parser.eat("*") {
                parser.identifier()?;
            }
            Command::NoOp("UNLISTEN")
        }
        word if ddl::FIRST_WORDS.contains(&word) => {
            let command = Command::Define(Arc::new(DdlSyntax::from_tokens(tokens, text)?));
            return Ok(Statement::Command { command, query: None });
        }
        word if UNSUPPORTED.contains(&word) => return Err(Error::unsupported(word.to_uppercase())),
        _ => return query(tokens).map(Statement::Query),
    };
    parser.finish()?;
    Ok(Statement::Command { command, query: None })
}

/// Reads the `set` or `reset` of `alter role`. Returns `None` for `reset all`.
pub(crate) fn setting_change(parser: &mut Parser<'_>) -> Result<Option<Assignment>> {
    if parser.advance() == "reset" {
        return Ok(settings::name_or_all(parser)?.map(|name| Assignment { name, value: None }));
    }
    match settings::set(parser)? {
        Command::Set { mut assignments, is_local: false } if assignments.len() == 1 => {
            Ok(assignments.pop())
        }
        _ => Err(Error::unsupported("this form of SET for a role")),
    }
}

fn name_or_all(parser: &mut Parser<'_>) -> Result<Option<String>> {
    if parser.eat("all") { Ok(None) } else { parser.identifier().map(Some) }
}

fn discard(parser: &mut Parser<'_>) -> Result<Command> {
    let command = match parser.peek() {
        "all" => Command::DiscardAll,
        "plans" => Command::NoOp("DISCARD PLANS"),
        "sequences" => Command::DiscardSequences,
        "temp" | "temporary" => Command::DiscardTemporary,
        _ => return Err(parser.unexpected()),
    };
    parser.advance();
    Ok(command)
}

fn query(tokens: &[Token]) -> Result<QuerySyntax> {
    match tokens.first().map(Token::symbol) {
        Some(word @ ("create" | "delete" | "insert" | "merge" | "update")) => {
            Err(Error::unsupported(format_args!("{} within this statement", word.to_uppercase())))
        }
        _ => QuerySyntax::from_tokens(tokens),
    }
}
