//! Transactions as gRPC and REST receive them, with tables that are identified by name.

use breccia_node::Node;
use breccia_types::transaction::{Committed, Step};
use breccia_types::{RequestError, RequestId, Right, Table};
use bytes::Bytes;

use super::command::RowCommand;

/// One command of a transaction.
#[derive(Debug)]
pub(crate) struct NamedStep {
    pub(crate) table: String,
    pub(crate) step: RowStep,
}

/// A check or a write of one row.
#[derive(Debug, Clone)]
pub(crate) enum RowStep {
    Check { key: Bytes, expected: Option<Bytes> },
    Write(RowCommand),
}

/// Rejects a caller who can neither read nor write any table. The node checks each key later.
pub(crate) fn admit(node: &Node) -> Result<(), RequestError> {
    // Trying both permissions would record a denial in the audit log for a valid request.
    let may_read = node.access().signed_in().is_some_and(|user| user.has(Right::Read));
    node.access().check_right(if may_read { Right::Read } else { Right::Write })
}

/// Converts the commands of a request. An error names the position of its command.
pub(crate) fn parse<C>(
    commands: Vec<C>,
    convert: fn(C) -> Result<NamedStep, RequestError>,
) -> Result<Vec<NamedStep>, RequestError> {
    let numbered = commands.into_iter().enumerate();
    numbered.map(|(index, command)| convert(command).map_err(|error| at(index, error))).collect()
}

/// Commits a transaction on the tables that have these names now.
pub(crate) async fn commit(
    node: &Node,
    steps: &[NamedStep],
    request_id: Option<RequestId>,
) -> Result<Committed, RequestError> {
    let tables: Vec<&str> = steps.iter().map(|step| step.table.as_str()).collect();
    let build = |index: usize, table: &Table| match steps.get(index).map(|it| it.step.clone()) {
        Some(RowStep::Check { key, expected }) => {
            Ok(Step::Check { table: table.to_ref(), key, expected })
        }
        Some(RowStep::Write(command)) => command.into_write(table).map(Step::Write),
        None => Err(RequestError::Internal { reason: format!("there is no command {index}") }),
    };
    node.transactions().commit_named(&tables, &build, request_id).await
}

/// Adds the position of a command to its error.
fn at(index: usize, mut error: RequestError) -> RequestError {
    if let RequestError::InvalidArgument { reason, .. } = &mut error {
        *reason = format!("command {index}: {reason}");
    }
    error
}
