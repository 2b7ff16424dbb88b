//! Reads that leave out a hash whose fields have all expired. Its row remains until the next sweep,
//! and only its shard can tell it from the row of another large hash.

use breccia_resources::memory::retain_reads;
use breccia_store::collection::{Kind, json};
use breccia_types::RequestError;
use breccia_types::kv::{Row, Scan};
use breccia_types::redis::Database;
use bytes::Bytes;

use super::{Backend, Front, read};
use crate::batch::{ListBuilder, Mode};
use crate::command::kind_of;
use crate::encoder::Protocol;
use crate::limits::KEYS_PAGE_ROWS;
use crate::reply::Reply;
use crate::slots;

/// Reads the row of a key, like [`read::get`].
pub(crate) async fn get(
    node: &dyn Backend,
    database: Database,
    key: &Bytes,
) -> Result<Option<Row>, RequestError> {
    let Some(row) = read::get(node, key).await? else { return Ok(None) };
    if is_large_hash(&row) && Box::pin(is_missing(node, database, key)).await? {
        return Ok(None);
    }
    Ok(Some(row))
}

/// Returns a random key or, if that one has ceased to exist, the first key of a scan.
pub(crate) async fn random_key(
    front: &Front,
    database: Database,
) -> Result<Option<Bytes>, RequestError> {
    let node = &*front.node;
    let Some(key) = node.random_key().await? else { return Ok(None) };
    if get(node, database, &key).await?.is_some() {
        return Ok(Some(key));
    }
    let mut cursor = None;
    loop {
        let scan = Scan { limit: KEYS_PAGE_ROWS, cursor, ..Scan::default() };
        let page = node.scan(scan, front.shared.options.keys_of).await?;
        for row in page.rows {
            if !is_large_hash(&row) || !is_missing(node, database, &row.key).await? {
                return Ok(Some(row.key));
            }
        }
        retain_reads(0);
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(None);
        }
    }
}

fn is_large_hash(row: &Row) -> bool {
    kind_of(row) == Some(Kind::Hash) && !json::has_members(&row.value)
}

async fn is_missing(
    node: &dyn Backend,
    database: Database,
    key: &[u8],
) -> Result<bool, RequestError> {
    let mut list = ListBuilder::new(Mode::Single, Protocol::Resp2, &[], 0);
    list.push([b"exists".as_slice(), key].into_iter(), false);
    let slot = database.slot().unwrap_or_else(|| slots::of(key));
    let reply = read::in_time(node.databases().read(list.finish(database, slot))).await?;
    Ok(Reply::of(&reply) == Some(Reply::Integer(0)))
}
