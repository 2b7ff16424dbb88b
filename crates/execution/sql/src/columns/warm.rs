//! Rebuilds the cached columns of a shard when this node becomes its leader, as after a restart.
//!
//! The work is a reduction in short steps, so it takes one thread and alternates with queries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_node::Node;
use breccia_shard::reduce::{Reduce, ReduceError, Rows};
use breccia_shard::schema_rules::schema_in;
use breccia_types::reduce::Scope;
use breccia_types::wire::DecodeError;
use breccia_types::{Column, ReductionId, RequestError, ShardId, Table};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::extras::Extras;
use super::recent::RecentColumns;
use crate::decode::Decoder;
use crate::stage::{encode, refused};

/// The name of the node's record of the recent columns.
const RECORD: &str = "recent-columns";
/// How often leadership is checked, and changes to the recent columns are stored.
const INTERVAL: Duration = Duration::from_secs(1);
/// A step ends with the first segment after this time.
const STEP: Duration = Duration::from_millis(100);
/// How often a step is tried before its table is left to the first query.
const ATTEMPTS_MAX: usize = 10;

/// Stores the recent columns, and rebuilds them in each shard that the node begins to lead, up to
/// `bytes_max` in all. Runs until it is dropped.
pub(crate) async fn run(node: &Node, recent: &Mutex<RecentColumns>, bytes_max: u64) {
    // The record is only a hint, so one that cannot be read is replaced.
    let record = node.services().local_record(RECORD).await.ok().flatten();
    let stored: RecentColumns =
        record.and_then(|record| serde_json::from_slice(&record).ok()).unwrap_or_default();
    recent.lock().add_earlier(stored.clone());
    tokio::join!(keep_storing(node, recent, stored), follow_leadership(node, recent, bytes_max));
}

async fn keep_storing(node: &Node, recent: &Mutex<RecentColumns>, mut stored: RecentColumns) {
    while !node.is_closing() {
        sleep(INTERVAL).await;
        let changed = {
            let mut recent = recent.lock();
            recent.forget_unused(node.clock().now());
            (*recent != stored).then(|| recent.clone())
        };
        let Some(changed) = changed else { continue };
        match node.services().set_local_record(RECORD, encode(&changed)).await {
            Ok(()) => stored = changed,
            Err(error) => tracing::debug!(%error, "cannot store the names of the recent columns"),
        }
    }
}

async fn follow_leadership(node: &Node, recent: &Mutex<RecentColumns>, bytes_max: u64) {
    let mut rebuilt = BTreeSet::new();
    while !node.is_closing() {
        let led = node.cluster().led_shards();
        rebuilt.retain(|shard| led.contains(shard));
        if recent.lock().is_empty() {
            rebuilt.extend(&led);
        }
        // A new shard counts as led before its first election, but cannot be read until then.
        if let Some(shard) =
            led.iter().find(|shard| !rebuilt.contains(*shard) && node.leads(**shard))
            && let Ok(tables) = node.tables().await
        {
            let (began, wanted) = (Instant::now(), recent.lock().among(&tables));
            let mut bytes_left = bytes_max / led.len() as u64;
            for (table, columns) in wanted {
                if let Err(error) = rebuild(node, *shard, &table, columns, &mut bytes_left).await {
                    tracing::warn!(%shard, table.name, %error, "cannot rebuild cached columns");
                }
            }
            tracing::info!(%shard, took = ?began.elapsed(), "rebuilt the cached columns of a shard");
            rebuilt.insert(*shard);
        } else {
            sleep(INTERVAL).await;
        }
    }
}

/// Caches columns of a table, for as long as the node leads the shard and bytes are left.
async fn rebuild(
    node: &Node,
    shard: ShardId,
    table: &Table,
    columns: Vec<Column>,
    bytes_left: &mut u64,
) -> Result<(), RequestError> {
    let (step, mut failures) = (Rebuild { columns }, 0);
    let mut scope = Scope { shard: Some(shard), ..Scope::default() };
    while *bytes_left > 0 && node.leads(shard) && !node.is_closing() {
        match node.reduce_with(table, &step, &scope, &Arc::default()).await {
            Ok((progress, _)) => {
                let Progress { bytes, after } = progress.unwrap_or_default();
                *bytes_left = bytes_left.saturating_sub(bytes);
                let Some(after) = after else { break };
                scope.keys.from = Some([&after[..], &[0]].concat().into());
            }
            Err(error) if failures + 1 == ATTEMPTS_MAX => return Err(error),
            Err(_) => {
                failures += 1;
                sleep(INTERVAL).await;
            }
        }
    }
    Ok(())
}

/// One step of caching these columns.
#[derive(Serialize, Deserialize)]
pub(crate) struct Rebuild {
    columns: Vec<Column>,
}

/// The result of a step.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The size of the columns that were cached.
    bytes: u64,
    /// The key after which the next step begins, if rows are left.
    after: Option<Vec<u8>>,
}

impl Reduce for Rebuild {
    const ID: ReductionId = ReductionId::new(8);
    const NAME: &'static str = "columns";
    type Partial = Progress;

    fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    fn decode(request: Bytes) -> Result<Self, DecodeError> {
        serde_json::from_slice(&request).map_err(|_| DecodeError::OutOfRange { at: 0 })
    }

    fn partial(&self, rows: &mut Rows<'_>) -> Result<Progress, ReduceError> {
        let table = rows.table().id;
        let typed = schema_in(rows.shard().0, table)?;
        let mut decoder = Decoder::without_columns(table, typed, rows.form().cloned());
        let (mut extras, began) = (Extras::wanted(&decoder, self.columns.iter()), Instant::now());
        let (mut segments, mut after) = (rows.segments(), None);
        while after.is_none() && !segments.is_over() {
            let segment = match extras.are_missing(&segments) {
                true => extras.read(rows, &mut segments, &mut decoder)?,
                false => rows.count_segment(&mut segments)?,
            };
            decoder.finish().map_err(refused)?;
            if segment.rows > 0 && !segments.is_over() && began.elapsed() >= STEP {
                after = Some(segment.last_key.into());
            }
        }
        Ok(Progress { bytes: extras.cached_bytes, after })
    }

    fn combine(&self, left: Progress, right: Progress) -> Result<Progress, ReduceError> {
        Ok(Progress { bytes: left.bytes.saturating_add(right.bytes), after: None })
    }

    fn encode_partial(&self, partial: &Progress) -> Vec<u8> {
        encode(partial)
    }

    fn decode_partial(&self, partial: Bytes) -> Result<Progress, ReduceError> {
        Ok(serde_json::from_slice(&partial).map_err(|_| DecodeError::OutOfRange { at: 0 })?)
    }
}
