//! Opens the reader through which the row executor finds the rows of a statement.

use std::sync::Arc;

use breccia_node::Node;
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::reading::Reader;
use breccia_reader::Options;
use breccia_reader::overlay::Overlay;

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
        self.reader_for(tables, request, false)
    }

    pub(crate) fn reader_for(
        &self,
        tables: &[Arc<UserTable>],
        request: Request<'_>,
        skips_locked: bool,
    ) -> Option<Box<dyn Reader>> {
        let options =
            Options { overlay: self.overlay_of(request), skips_locked, ..Options::default() };
        open_with(self.node.clone(), tables, options)
    }

    /// Returns what the queries of a request see of its transaction, if it has one.
    pub(crate) fn overlay_of(&self, request: Request<'_>) -> Option<Overlay> {
        self.overlay.clone().or_else(|| Some(request.transaction?.overlay()))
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
    let overlay = transaction.map(Transaction::overlay);
    open_with(node, tables, Options { overlay, allows_partial, ..Options::default() })
}

fn open_with(node: Node, tables: &[Arc<UserTable>], options: Options) -> Option<Box<dyn Reader>> {
    let names = options.overlay.as_ref().and_then(Overlay::names);
    let own = names.map(|names| node.catalog().with_names(Arc::clone(names)));
    let options = Options { has_own_tables: own.is_some(), ..options };
    breccia_reader::open(own.unwrap_or(node), tables, options)
}
