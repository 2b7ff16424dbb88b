//! Writes the rows of a load as one command for each shard, without transactions.

use std::sync::Arc;

use breccia_node::{LoadPart, Loader};
use breccia_postgres_values::{Error, Result};
use breccia_shard::loads::{Loaded, LoadedRow};
use breccia_shard::typed::RowCodec;
use breccia_shard::unique::EntryId;
use breccia_types::kv::Expiry;
use breccia_types::limits::VALUE_BYTES_MAX;
use breccia_types::{RequestError, TableKind, Violation};
use futures::stream::{self, StreamExt};
use tokio_util::sync::CancellationToken;

use super::rounds::{PARTS_MAX, Progress, persistently};
use super::source::LoadRow;
use super::{Destination, at_line};
use crate::error_of;

/// Rows or entries, and the commands that store them.
struct Packed {
    loader: Loader,
    rows: Vec<LoadedRow>,
    /// The line in the input of each row.
    lines: Vec<u64>,
    parts: Vec<LoadPart>,
}

impl Destination {
    /// Whether the rows need no transactions. Entries do, unless each that exists is a duplicate.
    pub(super) fn is_packed(&self) -> bool {
        self.table.options.kind == TableKind::Plain
            && self.schema.change.is_none()
            && (self.is_fresh || !self.schema.has_uniques())
    }

    pub(super) async fn write_packed(
        &self,
        rows: Vec<LoadRow>,
        cancel: &CancellationToken,
    ) -> Progress {
        let own = self.clone();
        let packing = tokio::task::spawn_blocking(move || own.pack(rows));
        let [rows, entries] = match packing.await.map_err(Error::internal).flatten() {
            Ok(packed) => packed,
            Err(error) => return Progress { rows: 0, error: Some(error) },
        };
        let duplicate_key = |codec: &mut RowCodec, row: &LoadedRow| {
            let error = codec.duplicate_key(&row.key, &row.value);
            codec.violation(&error, &row.key)
        };
        let mut progress = self.store(rows, duplicate_key, cancel).await;
        // An entry that preceded its row could be swept as stale.
        if progress.error.is_none() {
            progress.error = self.store(entries, duplicate_value, cancel).await.error;
        }
        progress
    }

    /// Returns the rows, and the entries of their unique values.
    fn pack(&self, given: Vec<LoadRow>) -> Result<[Packed; 2]> {
        let mut codec = self.row_codec();
        let mut rows = Packed::new(Loader::of_rows(&self.node, &self.table, self.schema.revision));
        let mut entries = Packed::new(Loader::of_entries(&self.node));
        for LoadRow { line, row, expiry, .. } in given {
            // The limit applies to the row as clients see it, with the names of its columns.
            if row.value.len() > VALUE_BYTES_MAX / 2 {
                codec.admit(&row.key, &row.value).map_err(|it| self.violated(it, line))?;
            }
            if !self.schema.uniques.is_empty() {
                for value in codec.unique_values(&row.value) {
                    let key = EntryId { table: self.table.id, value }.key();
                    entries.push(
                        LoadedRow { key, value: row.key.clone(), expiry: Expiry::Never },
                        line,
                    );
                }
            }
            let expiry = expiry.unwrap_or_else(|| self.table.default_expiry());
            rows.push(LoadedRow { key: row.key, value: row.value, expiry }, line);
        }
        rows.loader.admit(&self.table, &rows.rows).map_err(error_of)?;
        Ok([rows, entries].map(Packed::divided))
    }

    async fn store(
        &self,
        Packed { loader, rows, lines, mut parts }: Packed,
        duplicate: fn(&mut RowCodec, &LoadedRow) -> Box<Violation>,
        cancel: &CancellationToken,
    ) -> Progress {
        let mut progress = Progress::default();
        let id = self.table.id;
        while !parts.is_empty() && progress.error.is_none() {
            let loader = &loader;
            let sending = std::mem::take(&mut parts).into_iter().map(|part| async move {
                let sent = persistently(|| loader.send(&part), cancel).await;
                (sent.and_then(|sent| sent.map_err(error_of)), part.positions)
            });
            let mut results = stream::iter(Vec::from_iter(sending)).buffer_unordered(PARTS_MAX);
            while let Some((result, positions)) = results.next().await {
                match result {
                    Ok(Loaded::Stored) => progress.rows += positions.len() as u64,
                    Ok(Loaded::Moved) => parts.extend(loader.divide(&rows, &positions)),
                    Ok(Loaded::Duplicate(at)) => {
                        let found =
                            positions.get(at).and_then(|&at| rows.get(at).zip(lines.get(at)));
                        progress.fail(found.map_or_else(
                            || Error::internal("a shard has reported an unknown row"),
                            |(row, line)| {
                                self.violated(duplicate(&mut self.row_codec(), row), *line)
                            },
                        ));
                    }
                    Ok(Loaded::Outdated) => {
                        progress.fail(error_of(RequestError::SchemaChanged { id }))
                    }
                    Ok(Loaded::Dropped) => {
                        progress.fail(error_of(RequestError::TableDropped { id }))
                    }
                    Err(error) => progress.fail(error),
                }
            }
        }
        progress
    }

    fn row_codec(&self) -> RowCodec {
        RowCodec::named(&self.name, Arc::clone(&self.schema))
    }

    fn violated(&self, violation: Box<Violation>, line: u64) -> Error {
        at_line(error_of(RequestError::Violation(violation)), &self.name, line)
    }
}

impl Packed {
    const fn new(loader: Loader) -> Self {
        Self { loader, rows: Vec::new(), lines: Vec::new(), parts: Vec::new() }
    }

    fn push(&mut self, row: LoadedRow, line: u64) {
        self.rows.push(row);
        self.lines.push(line);
    }

    fn divided(self) -> Self {
        Self { parts: self.loader.divide(&self.rows, &Vec::from_iter(0..self.rows.len())), ..self }
    }
}

fn duplicate_value(codec: &mut RowCodec, entry: &LoadedRow) -> Box<Violation> {
    let error = EntryId::parse(&entry.key).map(|id| codec.schema().duplicate_value(id.value));
    codec
        .violation(&error.unwrap_or_else(|| Error::internal("an entry is malformed")), &entry.value)
}
