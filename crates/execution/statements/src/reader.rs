//! The reader of a statement's search.

use std::sync::Arc;

use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::reading::Reader;

use crate::{Request, Statements};

impl Statements {
    /// Returns a reader for the row executor, or `None` if the query needs the analytical engine.
    #[must_use]
    pub fn reader(&self, _: &[Arc<UserTable>], _: Request<'_>) -> Option<Box<dyn Reader>> {
        None
    }
}
