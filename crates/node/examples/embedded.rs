//! Embeds a node, writes and reads rows, and runs a custom reduction over them.
//!
//! `cargo run -p breccia-node --example embedded`

use std::error::Error;
use std::sync::Arc;

use breccia_node::reduce::{Reduce, ReduceError, ReductionId, Reductions, Rows, Scope};
use breccia_node::types::wire::{DecodeError, Reader, Writer};
use breccia_node::types::{Scan, TableOptions};
use breccia_node::{Node, NodeConfig};
use bytes::Bytes;

const EMAILS: [(&str, &str); 3] =
    [("alice", "alice@example.org"), ("bob", "bob@example.com"), ("carol", "carol@example.org")];

/// Counts the rows whose value ends with the given bytes.
struct CountSuffix(Bytes);

impl Reduce for CountSuffix {
    // Ids below 1,000 are reserved for Breccia.
    const ID: ReductionId = ReductionId::new(1_000);
    const NAME: &'static str = "count-suffix";
    type Partial = u64;

    fn encode(&self) -> Vec<u8> {
        self.0.to_vec()
    }

    fn decode(request: Bytes) -> Result<Self, DecodeError> {
        Ok(Self(request))
    }

    fn partial(&self, rows: &mut Rows<'_>) -> Result<u64, ReduceError> {
        let mut count = 0;
        rows.visit(|row| {
            count += u64::from(row.value.ends_with(&self.0));
            Ok(())
        })?;
        Ok(count)
    }

    fn combine(&self, left: u64, right: u64) -> Result<u64, ReduceError> {
        Ok(left.saturating_add(right))
    }

    fn encode_partial(&self, count: &u64) -> Vec<u8> {
        let mut encoded = Vec::new();
        Writer::new(&mut encoded).put_varint(*count);
        encoded
    }

    fn decode_partial(&self, encoded: Bytes) -> Result<u64, ReduceError> {
        let mut reader = Reader::new(encoded);
        let count = reader.take_varint()?;
        reader.finish()?;
        Ok(count)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // `NodeConfig::new("data")` stores the rows on disk instead.
    let mut config = NodeConfig::in_memory();
    config.reduce.reductions = Reductions::default().with::<CountSuffix>();
    let node = Node::open(config).await?;

    let table = node.create_table("emails", TableOptions::default()).await?;
    for (user, email) in EMAILS {
        node.write(&table, table.put(user.into(), email.into()), None).await?;
    }

    if let Some(row) = node.get(&table, b"alice").await? {
        println!("alice has the address {}", str::from_utf8(&row.value)?);
    }
    // A scan returns one page. If there are more rows, pass its cursor to the next scan.
    let page = node.scan(&table, Scan::default()).await?;
    for row in page.rows {
        println!("{}: {}", str::from_utf8(&row.key)?, str::from_utf8(&row.value)?);
    }

    let reduction = CountSuffix(Bytes::from_static(b"@example.org"));
    let (count, coverage) =
        node.reduce_with(&table, &reduction, &Scope::default(), &Arc::default()).await?;
    println!("{} of {} addresses are at example.org", count.unwrap_or(0), coverage.read.rows);

    node.shutdown().await;
    Ok(())
}
