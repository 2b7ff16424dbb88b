//! Completes, checks and encodes the rows of a load on worker threads.

use std::sync::Arc;

use breccia_postgres_dialect::Scope;
use breccia_postgres_values::Result;
use breccia_resources::memory::Reservation;
use breccia_types::kv::Expiry;
use futures::stream::{BoxStream, TryStreamExt};

use super::{Batch, Destination, InputRow, at_line};
use crate::request::grow;
use crate::rows::note_drawn;
use crate::{Identities, NewRow, Request, RowBuilder};

/// A worker pauses after this much output, because defaults can make rows longer than their input.
const STEP_BYTES: usize = 1 << 20;
/// The memory that a row takes on its way to its shard, besides two copies of its key and value.
const ROW_OVERHEAD_BYTES: usize = 256;
/// The most that one unique value adds to a transaction, besides two copies of its row's key.
const ENTRY_STEPS: usize = 3;
const ENTRY_BYTES: usize = 128;

/// The rows that a load has yet to write.
pub(super) struct Source<'a> {
    destination: Destination,
    batches: BoxStream<'a, Result<Batch>>,
    request: Request<'a>,
    current: Option<Encoder>,
    batch_memory: Reservation,
    has_ended: bool,
}

/// Rows that are written together.
pub(super) struct Round {
    pub(super) rows: Vec<LoadRow>,
    pub(super) memory: Reservation,
}

pub(super) struct LoadRow {
    pub(super) line: u64,
    pub(super) row: NewRow,
    pub(super) expiry: Option<Expiry>,
    /// The number of unique constraints.
    uniques: usize,
}

/// The rest of a batch.
struct Encoder {
    columns: Vec<usize>,
    builder: RowBuilder,
    identities: Identities,
    /// The number of rows for whose defaults no values of sequences have been drawn yet.
    unreserved: usize,
    rows: std::vec::IntoIter<InputRow>,
}

impl<'a> Source<'a> {
    pub(super) fn new(
        destination: Destination,
        batches: BoxStream<'a, Result<Batch>>,
        request: Request<'a>,
    ) -> Self {
        let batch_memory = request.account.reservation();
        Self { destination, batches, request, current: None, batch_memory, has_ended: false }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The steps that a row takes in a transaction.
    pub(super) fn steps_per_row(&self) -> usize {
        1 + ENTRY_STEPS * self.destination.schema.enforced_uniques().count()
    }

    /// Reads until a limit is exceeded or the source has ended, but never both.
    pub(super) async fn round(&mut self, rows_max: usize, bytes_max: usize) -> Result<Round> {
        let request = self.request;
        let uniques = self.destination.schema.enforced_uniques().count();
        let rows_max = rows_max / self.steps_per_row();
        let mut round = Round { rows: Vec::new(), memory: request.account.reservation() };
        let mut bytes = 0;
        while !self.has_ended && round.rows.len() <= rows_max && bytes <= bytes_max {
            let Some(mut encoder) = self.current.take_if(|it| !it.rows.as_slice().is_empty())
            else {
                request.interruptible(self.next_batch()).await?;
                continue;
            };
            let name = Arc::clone(&self.destination.name);
            let (rows, encoder) = request
                .compute(move |scope, _| Ok((encoder.step(&name, uniques, scope)?, encoder)))
                .await?;
            self.current = Some(encoder);
            let added: usize = rows.iter().map(LoadRow::bytes).sum();
            let charged = 2 * added + rows.len() * ROW_OVERHEAD_BYTES;
            request.interruptible(grow(&round.memory, charged)).await?;
            round.rows.extend(rows);
            bytes += added;
        }
        Ok(round)
    }

    async fn next_batch(&mut self) -> Result<()> {
        self.batch_memory.set(0);
        let Some(Batch { columns, rows }) = self.batches.try_next().await? else {
            self.has_ended = true;
            return Ok(());
        };
        if rows.is_empty() {
            return Ok(());
        }
        let bytes = rows.iter().map(InputRow::size_bytes).sum();
        grow(&self.batch_memory, bytes).await?;
        let Destination { node, name, table, schema, .. } = self.destination.clone();
        let builder = match self.current.take() {
            Some(previous) if previous.columns == columns => previous.builder,
            _ => {
                let given = columns.clone();
                let (name, schema) = (Arc::clone(&name), Arc::clone(&schema));
                self.request
                    .compute(move |scope, _| RowBuilder::new(&name, schema, &given, scope))
                    .await?
            }
        };
        let identities = builder.identities(&node, &table, rows.len()).await?;
        note_drawn(self.request, &name, &schema, &identities);
        let unreserved = rows.len();
        self.current =
            Some(Encoder { columns, builder, identities, unreserved, rows: rows.into_iter() });
        Ok(())
    }
}

impl Round {
    /// Divides the rows into pieces that stay within the limits, unless they are single rows.
    pub(super) fn pieces(
        &self,
        steps_max: usize,
        bytes_max: usize,
    ) -> impl Iterator<Item = &[LoadRow]> {
        let mut rest = self.rows.as_slice();
        std::iter::from_fn(move || {
            let mut steps = 0;
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|row| {
                steps += 1 + ENTRY_STEPS * row.uniques;
                bytes += row.bytes();
                steps <= steps_max && bytes <= bytes_max
            });
            rest.split_off(..fitting.count().max(1))
        })
    }
}

impl Encoder {
    fn step(&mut self, table: &str, uniques: usize, scope: &Scope<'_>) -> Result<Vec<LoadRow>> {
        let mut encoded = Vec::with_capacity(self.rows.len());
        self.builder.reserve(std::mem::take(&mut self.unreserved), scope)?;
        let mut bytes = 0;
        while bytes < STEP_BYTES
            && let Some(InputRow { line, values, expiry }) = self.rows.next()
        {
            let built = self.builder.build(values, &mut self.identities, scope);
            let row = LoadRow {
                line,
                uniques,
                expiry,
                row: built.map_err(|error| at_line(error, table, line))?,
            };
            bytes += row.bytes();
            encoded.push(row);
        }
        Ok(encoded)
    }
}

impl LoadRow {
    pub(super) fn bytes(&self) -> usize {
        let key = self.row.key.len();
        key + self.row.value.len() + self.uniques * (ENTRY_BYTES + 2 * key)
    }
}
