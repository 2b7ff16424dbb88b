//! Parses the statements that control transactions.

use breccia_postgres_values::{Error, Result};

use super::Assignment;
use crate::syntax::Parser;

/// Each mode's phrase, with the setting and the value that it stands for.
const MODES: [[&str; 3]; 8] = [
    ["isolation level read committed", "transaction_isolation", "read committed"],
    ["isolation level read uncommitted", "transaction_isolation", "read uncommitted"],
    ["isolation level repeatable read", "transaction_isolation", "repeatable read"],
    ["isolation level serializable", "transaction_isolation", "serializable"],
    ["read only", "transaction_read_only", "on"],
    ["read write", "transaction_read_only", "off"],
    ["deferrable", "transaction_deferrable", "on"],
    ["not deferrable", "transaction_deferrable", "off"],
];

/// A statement that controls the transaction.
#[derive(Debug, Clone)]
pub enum TransactionCommand {
    /// `begin` or `start transaction`.
    Begin {
        /// The modes, as changes of settings.
        modes: Vec<Assignment>,
        /// The command tag.
        tag: &'static str,
    },
    /// `commit` or `rollback`.
    End {
        /// Whether the client asks to commit.
        commits: bool,
        /// Whether a transaction with the same modes follows.
        chains: bool,
    },
    /// `savepoint`.
    Savepoint(String),
    /// `release savepoint`.
    Release(String),
    /// `rollback to savepoint`.
    RollBackTo(String),
}

/// Parses the rest of a statement that starts with `word`.
pub(super) fn command(word: &str, parser: &mut Parser<'_>) -> Result<TransactionCommand> {
    match word {
        "savepoint" => return parser.identifier().map(TransactionCommand::Savepoint),
        "release" => return savepoint(parser).map(TransactionCommand::Release),
        "start" => parser.expect("transaction")?,
        _ if parser.eat("prepared") => return Err(Error::unsupported("two-phase commit")),
        _ => _ = parser.eat("work") || parser.eat("transaction"),
    }
    if matches!(word, "begin" | "start") {
        let modes = if parser.token().is_some() { modes(parser, "")? } else { Vec::new() };
        let tag = if word == "begin" { "BEGIN" } else { "START TRANSACTION" };
        return Ok(TransactionCommand::Begin { modes, tag });
    }
    if word == "rollback" && parser.eat("to") {
        return savepoint(parser).map(TransactionCommand::RollBackTo);
    }
    let chains = !parser.eat("and no chain") && parser.eat("and chain");
    Ok(TransactionCommand::End { commits: matches!(word, "commit" | "end"), chains })
}

fn savepoint(parser: &mut Parser<'_>) -> Result<String> {
    if parser.rest().len() > 1 {
        parser.expect("savepoint")?;
    }
    parser.identifier()
}

/// Reads one or more modes, as changes of the settings whose names have this prefix.
pub(super) fn modes(parser: &mut Parser<'_>, prefix: &str) -> Result<Vec<Assignment>> {
    let mut assignments: Vec<Assignment> = Vec::new();
    loop {
        let mode = MODES.into_iter().find(|[phrase, ..]| parser.eat(phrase));
        let [_, name, value] = mode.ok_or_else(|| parser.unexpected())?;
        assignments.retain(|earlier| !earlier.name.ends_with(name));
        assignments
            .push(Assignment { name: format!("{prefix}{name}"), value: Some(value.to_owned()) });
        if !parser.eat(",") && parser.token().is_none() {
            return Ok(assignments);
        }
    }
}
