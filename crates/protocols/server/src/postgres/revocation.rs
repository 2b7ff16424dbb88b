//! Ends a result when its user loses a permission that the query may have relied on.
//!
//! The node checks permissions when it reads rows, but a cursor can deliver them much later.

use std::sync::Arc;

use breccia_node::Node;
use breccia_postgres_dialect::UserTable;
use breccia_types::table::live_name;
use breccia_types::{RequestError, Right, User};

/// The permissions with which a query began.
pub(super) struct RevocationCheck {
    pub(super) node: Node,
    /// The user's record at `revision` of the cluster state.
    pub(super) user: Arc<User>,
    pub(super) revision: u64,
    pub(super) tables: Vec<Arc<UserTable>>,
}

impl RevocationCheck {
    /// A user who has lost a prefix of a table may continue only with permission for all its keys.
    pub(super) fn run(&self) -> Result<(), RequestError> {
        if self.node.catalog().state_revision() == self.revision {
            return Ok(());
        }
        let Some(current) = self.node.access().signed_in() else {
            return self.node.access().check_signed_in();
        };
        for table in &self.tables {
            if live_name(&table.name).is_some() {
                self.node.access().check_right_on(Right::Manage, &table.name)?;
            }
            let before = self.user.prefixes(Right::Read, &table.name);
            let now = current.prefixes(Right::Read, &table.name);
            if !before.iter().all(|old| now.iter().any(|new| old.starts_with(*new))) {
                self.node.access().check_right_on(Right::Read, &table.name)?;
            }
        }
        Ok(())
    }
}
