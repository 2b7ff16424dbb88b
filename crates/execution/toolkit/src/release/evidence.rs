//! Consults the cluster's data to decide whether a change is a conflict.

use std::collections::BTreeMap;

use breccia_node::Node;
use breccia_ring::key::shown;
use breccia_types::kv::{Cursor, Scan};
use breccia_types::{RequestError, Table, TableKind};
use bytes::Bytes;

use super::compare::{Affected, Suspect};
use crate::limits::SCHEMA_ROWS_CHECKED_MAX;
use crate::pending::count_by_method;

/// The number of rows that are requested at a time.
const PAGE_ROWS: usize = 10_000;

/// The number of stored calls, by service and method.
type CallCounts = BTreeMap<(String, String), u64>;

/// Whether a conflict names the key of a row that it affects.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RowKeys {
    Shown,
    /// For callers who may not be permitted to read rows.
    Hidden,
}

/// Access to the data that changes affect.
pub(super) struct Evidence<'n> {
    node: &'n Node,
    keys: RowKeys,
    /// The calls, which are counted when they are first needed.
    calls: Option<Result<CallCounts, RequestError>>,
}

impl<'n> Evidence<'n> {
    pub(super) const fn new(node: &'n Node, keys: RowKeys) -> Self {
        Self { node, keys, calls: None }
    }

    /// Returns the suspect, with what the data shows, unless the data clears it.
    ///
    /// Rows clear a suspect only if the node is alone, because other nodes may continue to write
    /// rows with the old types. The exception is a rollback, which must be possible in a cluster.
    pub(super) async fn confirm(
        &mut self,
        mut suspect: Suspect,
    ) -> Result<Option<Suspect>, RequestError> {
        let is_alone = self.node.members().len() == 1;
        let service = &suspect.conflict.service;
        let finding = match &suspect.affects {
            Affected::Rows { table } if is_alone => self.find_row(table, |_| true).await?,
            Affected::Values { table, field } if is_alone || field.is_rollback => {
                self.find_row(table, |value| field.misreads(value)).await?
            }
            Affected::Always | Affected::Rows { .. } | Affected::Values { .. } => {
                return Ok(Some(suspect));
            }
            Affected::Requests { method } => self.find_calls(service, method).await?,
            // Stranded calls are not lost, so an unavailable shard need not stop the whole node.
            Affected::Calls { method } => {
                self.find_calls(service, method).await.unwrap_or_else(|error| {
                    tracing::warn!(%error, service, method, "cannot count scheduled calls");
                    None
                })
            }
        };
        let Some(finding) = finding else { return Ok(None) };
        suspect.conflict.problem = format!("{}; {finding}", suspect.conflict.problem);
        Ok(Some(suspect))
    }

    async fn find_calls(
        &mut self,
        service: &str,
        method: &str,
    ) -> Result<Option<String>, RequestError> {
        let counts = match self.calls.take() {
            Some(counts) => counts,
            None => count_by_method(self.node).await,
        };
        let counts = self.calls.insert(counts).as_ref().map_err(RequestError::clone)?;
        Ok(match counts.get(&(service.to_owned(), method.to_owned())) {
            None | Some(0) => None,
            Some(1) => Some("1 call to it is scheduled".to_owned()),
            Some(count) => Some(format!("{count} calls to it are scheduled")),
        })
    }

    /// Searches a table for a row whose value is affected.
    async fn find_row(
        &self,
        table: &str,
        is_affected: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<String>, RequestError> {
        let table = self.node.table(table).await?;
        let (mut cursor, mut checked) = (None, 0);
        while checked < SCHEMA_ROWS_CHECKED_MAX {
            let (rows, next) = self.page(&table, cursor).await?;
            if let Some((key, _)) = rows.iter().find(|(_, value)| is_affected(value)) {
                return Ok(Some(match self.keys {
                    RowKeys::Shown => format!("this affects the row {}", shown(key)),
                    RowKeys::Hidden => "this affects a stored row".to_owned(),
                }));
            }
            if next.is_none() {
                return Ok(None);
            }
            (cursor, checked) = (next, checked + rows.len());
        }
        Ok(Some(format!(
            "the table has more than the {SCHEMA_ROWS_CHECKED_MAX} rows that are checked"
        )))
    }

    /// Reads a page of keys and values, including the older versions in a versioned table.
    async fn page(
        &self,
        table: &Table,
        cursor: Option<Cursor>,
    ) -> Result<(Vec<(Bytes, Bytes)>, Option<Cursor>), RequestError> {
        let scan = Scan { limit: PAGE_ROWS, cursor, ..Scan::default() };
        if table.options.kind == TableKind::Versioned {
            let page = self.node.scan_versions(table, scan).await?;
            let rows = page.rows.into_iter().filter_map(|row| Some((row.key, row.value?)));
            return Ok((rows.collect(), page.cursor));
        }
        let page = self.node.scan(table, scan).await?;
        Ok((page.rows.into_iter().map(|row| (row.key, row.value)).collect(), page.cursor))
    }
}
