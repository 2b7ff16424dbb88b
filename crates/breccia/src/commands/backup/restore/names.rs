//! Follows a table through the renames since its backup.

use std::collections::BTreeMap;

use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_node::restore::BackupTable;
use breccia_types::table::live_name;
use breccia_types::{ClusterId, TableId};

/// The names of the live tables that the user may know.
pub(super) struct LiveNames {
    cluster: Option<ClusterId>,
    names: BTreeMap<TableId, String>,
}

impl LiveNames {
    pub(super) async fn of(server: &Server) -> Result<Self, Failure> {
        let tables = server.ask(server.tables()).await?;
        let live = tables.iter().filter(|table| live_name(&table.name).is_none());
        let names = live.map(|table| (table.id, table.name.clone())).collect();
        Ok(Self { cluster: ClusterId::parse(&server.ask(server.nodes()).await?.cluster), names })
    }

    pub(super) fn identify(&self, name: &str) -> Option<(ClusterId, TableId)> {
        let (id, _) = self.names.iter().find(|(_, live)| *live == name)?;
        Some((self.cluster?, *id))
    }

    /// Rejects a table that had the requested name in the backup, but lives on under another.
    pub(super) fn check(&self, found: &BackupTable, name: &str) -> Result<(), Failure> {
        let is_own = self.cluster == Some(found.backup().cluster) && live_name(name).is_none();
        let present = self.names.get(&found.description().id).filter(|it| is_own && *it != name);
        present.map_or(Ok(()), |present| {
            Err(Failure::fix(format!(
                "the table {name} of the backup has been renamed to {present}; give that name, or \
                 add --by-name to use the names in the backup"
            )))
        })
    }
}
