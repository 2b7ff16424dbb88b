//! Opens the reader through which the row executor finds the rows of a statement.

use std::sync::Arc;

use breccia_node::Node;
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::reading::Reader;
use breccia_reader::overlay::{BufferedRow, Overlay};
use breccia_reader::{Options, Skipper};
use breccia_types::TableId;
use bytes::Bytes;

use crate::{Request, Statements, Transaction};

/// What the locking clauses of a statement let the row executor leave unread.
#[derive(Default)]
pub(crate) struct Locked {
    pub(crate) rows: Vec<HeldRow>,
    /// Whether the query finds the candidates of `skip locked`.
    pub(crate) skips_locked: bool,
    pub(crate) skipper: Option<Skipper>,
}

/// A committed row that the statement has locked against all writers.
pub(crate) struct HeldRow {
    pub(crate) table: TableId,
    pub(crate) key: Bytes,
    pub(crate) row: BufferedRow,
}

impl Statements {
    /// Returns a reader for one of a statement's searches, or `None` if the search needs the
    /// analytical engine.
    #[must_use]
    pub fn reader(
        &self,
        tables: &[Arc<UserTable>],
        request: Request<'_>,
    ) -> Option<Box<dyn Reader>> {
        self.reader_for(tables, request, &Locked::default())
    }

    pub(crate) fn reader_for(
        &self,
        tables: &[Arc<UserTable>],
        request: Request<'_>,
        Locked { rows, skips_locked, skipper }: &Locked,
    ) -> Option<Box<dyn Reader>> {
        let mut overlay = self.overlay_of(request);
        if let Some(overlay) = &mut overlay {
            for HeldRow { table, key, row } in rows {
                if overlay.get(*table, key).is_none() && !overlay.has_spilled(*table) {
                    overlay.set(*table, key.clone(), Some(row.clone()));
                }
            }
        }
        let options = Options {
            overlay,
            skips_locked: *skips_locked,
            skipper: *skipper,
            ..Options::default()
        };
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
