//! Turns a table in a backup into the rows of an import.

use anyhow::{Context, Result};
use breccia_client::{Expiry, ImportRow};
use breccia_command::client::set;
use breccia_command::exit::Failure;
use breccia_command::payload;
use breccia_node::restore::{BackupPages, BackupTable};
use breccia_node::typed::RestoredSchema;
use breccia_store::collection::json::has_members;
use breccia_types::kv::{Row, RowVersion};
use breccia_types::limits::VALUE_BYTES_MAX;
use breccia_types::time::{Clock, SystemClock};
use breccia_types::{TableKind, Timestamp};
use bytes::Bytes;

use super::sender::Sender;
use crate::commands::backup::store::failure;

/// The outcome of copying a table. In a versioned table, each version and deletion counts as a row.
#[derive(Debug, Default)]
pub(super) struct Copied {
    pub(super) rows: u64,
    /// The number of rows that were left out, because they have expired since the backup.
    pub(super) expired: u64,
    /// The schema of the rows, if the table was typed.
    pub(super) schema: Option<RestoredSchema>,
}

impl Copied {
    /// Counts a row, and returns whether it must be sent.
    fn admit(&mut self, expires_at: Option<Timestamp>) -> bool {
        let is_live = expires_at.is_none_or(|at| at > SystemClock.wall());
        self.rows += u64::from(is_live);
        self.expired += u64::from(!is_live);
        is_live
    }
}

/// Sends everything that the table contains.
pub(super) async fn copy(table: BackupTable, sender: &mut Sender<'_>) -> Result<Copied> {
    let copied = match table.description().options.kind {
        TableKind::Versioned => copy_versions(table, sender).await?,
        TableKind::Plain | TableKind::Monoid(_) => copy_rows(table, sender).await?,
    };
    sender.finish().await?;
    Ok(copied)
}

async fn copy_versions(table: BackupTable, sender: &mut Sender<'_>) -> Result<Copied> {
    let (ttl, mut copied) = (table.description().options.ttl, Copied::default());
    let mut pages = table.versions(Bytes::new()).map_err(failure)?;
    while let Some(page) = pages.next_page().await.map_err(failure)? {
        for RowVersion { key, version, value } in page {
            if copied.admit(ttl.map(|ttl| version.saturating_add(ttl))) {
                let (bytes, row) = match value {
                    Some(value) => (key.len() + value.len(), ImportRow::put(key, value)),
                    None => (key.len(), ImportRow::delete(key)),
                };
                sender.add(bytes, row.version(version)).await?;
            }
        }
    }
    Ok(Copied { schema: pages.schema().cloned(), ..copied })
}

async fn copy_rows(table: BackupTable, sender: &mut Sender<'_>) -> Result<Copied> {
    let is_monoid = matches!(table.description().options.kind, TableKind::Monoid(_));
    let (mut pages, mut copied) = (table.rows(Bytes::new()), Copied::default());
    while let Some(page) = pages.next_page().await.map_err(failure)? {
        for mut row in page {
            if !copied.admit(row.expires_at) {
                continue;
            }
            row.version = row.version.map(|revision| sender.version_of(revision));
            let bytes = row.key.len() + row.value.len();
            if is_monoid {
                // A state replaces the row, so a retry cannot count it twice.
                check_size(&row.key, &row.value)?;
                let state = ImportRow::put_state(row.key, row.value);
                let expiry = row.expires_at.map(Expiry::At);
                sender.add(bytes, set(state, expiry, ImportRow::expiry)).await?;
            } else if row.version.is_none() || has_members(&row.value) {
                sender.add(bytes, put(&row, row.value.clone())?).await?;
            } else {
                copy_collection(&mut pages, &row, sender).await?;
            }
        }
    }
    Ok(Copied { schema: pages.schema().cloned(), ..copied })
}

/// Sends a large Redis collection whose row is on the last page.
async fn copy_collection(
    pages: &mut BackupPages<Row>,
    row: &Row,
    sender: &mut Sender<'_>,
) -> Result<()> {
    let mut next = Some(Bytes::new());
    while let Some(cursor) = next {
        let page = pages.members(&row.key, &cursor).await.map_err(failure)?;
        let page = page.context("the backup has a collection without members")?;
        sender.add(row.key.len() + page.part.len(), put(row, page.part)?).await?;
        next = page.cursor;
    }
    Ok(())
}

fn put(row: &Row, value: Bytes) -> Result<ImportRow, Failure> {
    check_size(&row.key, &value)?;
    // Without an explicit expiry, a permanent row would get the table's time to live.
    let expiry = row.expires_at.map_or(Expiry::Never, Expiry::At);
    Ok(set(ImportRow::put(row.key.clone(), value).expiry(expiry), row.version, ImportRow::version))
}

/// Rejects a value that a node would reject, such as a huge member of a collection after escaping.
fn check_size(key: &[u8], value: &[u8]) -> Result<(), Failure> {
    if value.len() <= VALUE_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::fix(format!(
        "key {} needs a write of more than {VALUE_BYTES_MAX} bytes, so only `breccia serve \
         --restore` can restore it",
        payload::show(key)
    )))
}
