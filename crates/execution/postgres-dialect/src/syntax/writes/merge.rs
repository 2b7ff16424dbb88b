//! The grammar of `merge`.

use breccia_postgres_values::Result;

use super::{Assignment, Insert, Operation, Rows, assignments, inserted};
use crate::syntax::ast::{Node, Source};
use crate::syntax::{Parser, syntax_error};

#[derive(Debug)]
pub(crate) struct Merge {
    pub source: Source,
    pub condition: Node,
    pub clauses: Vec<MergeClause>,
}

#[derive(Debug)]
pub(crate) struct MergeClause {
    pub pairing: Pairing,
    pub condition: Option<Node>,
    pub action: MergeAction,
}

/// The rows of the join to which a clause applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pairing {
    Matched,
    OnlySource,
    OnlyTarget,
}

#[derive(Debug)]
pub(crate) enum MergeAction {
    Nothing,
    Update(Vec<Assignment>),
    Delete,
    Insert(Insert),
}

pub(super) fn merge(parser: &mut Parser<'_>) -> Result<Operation> {
    parser.expect("using")?;
    let source = parser.source()?;
    parser.expect("on")?;
    let condition = parser.expr()?;
    let mut clauses: Vec<MergeClause> = Vec::new();
    while clauses.is_empty() || parser.peek() == "when" {
        let clause = clause(parser)?;
        if clauses.iter().any(|it| it.pairing == clause.pairing && it.condition.is_none()) {
            let message = "unreachable WHEN clause specified after unconditional WHEN clause";
            return Err(syntax_error(message));
        }
        parser.grow(1)?;
        clauses.push(clause);
    }
    parser.grow(8)?;
    Ok(Operation::Merge(Box::new(Merge { source, condition, clauses })))
}

fn clause(parser: &mut Parser<'_>) -> Result<MergeClause> {
    parser.expect("when")?;
    let pairing = if parser.eat("not matched by source") {
        Pairing::OnlyTarget
    } else if parser.eat("not matched") {
        parser.eat("by target");
        Pairing::OnlySource
    } else {
        parser.expect("matched")?;
        Pairing::Matched
    };
    let condition = parser.expr_after("and")?;
    parser.expect("then")?;
    let action = if parser.eat("do nothing") {
        MergeAction::Nothing
    } else if pairing == Pairing::OnlySource {
        parser.expect("insert")?;
        let position = parser.position();
        let insert = inserted(parser)?;
        if !matches!(&insert.rows, Rows::Values(rows) if rows.len() == 1) {
            return Err(syntax_error("INSERT in MERGE needs one row of VALUES").at(position.0));
        }
        MergeAction::Insert(insert)
    } else if parser.eat("delete") {
        MergeAction::Delete
    } else {
        parser.expect("update")?;
        MergeAction::Update(assignments(parser)?)
    };
    Ok(MergeClause { pairing, condition, action })
}
