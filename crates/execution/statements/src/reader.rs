//! Opens the reader through which the row executor finds the rows of a statement.

use std::sync::Arc;

use breccia_node::Node;
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::reading::Reader;
use breccia_reader::Options;

use crate::{Request, Statements, Transaction};

impl Statements {
    /// Returns a reader for one of a statement's searches, or `None` if the search needs the
    /// analytical engine.
    #[must_use]
    pub fn reader(
        &self,
        tables: &[Arc<UserTable>],
        request: Request<'_>,
    ) -> Option<Box<dyn Reader>> {
        open_reader(self.node.clone(), tables, request.transaction.map(Arc::as_ref), false)
    }
}

/// Returns a reader that sees the present tables and rows of a transaction, if there is one.
#[must_use]
pub fn open_reader(
    node: Node,
    tables: &[Arc<UserTable>],
    transaction: Option<&Transaction>,
    allows_partial: bool,
) -> Option<Box<dyn Reader>> {
    let own = transaction.and_then(Transaction::names).map(|it| node.catalog().with_names(it));
    let overlay = transaction.map(Transaction::overlay);
    let options = Options { overlay, allows_partial, has_own_tables: own.is_some() };
    breccia_reader::open(own.unwrap_or(node), tables, options)
}
