//! Columns that are cached on disk give the same answers as the rows, whatever happens to either.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use breccia_node::{Node, NodeConfig};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::Expiry;
use breccia_types::limits::MEMORY_BYTES_MIN;
use breccia_types::time::{Clock, SystemClock};
use breccia_types::{Table, Timestamp};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::support::{disk_config, loaded, scratch_files, sql, text};

const ROWS: i64 = 4_000;
const HOUR: Duration = Duration::from_secs(3_600);

/// The system's clock, plus a number of hours.
#[derive(Clone, Default)]
struct Ahead(Arc<AtomicI64>);

impl Clock for Ahead {
    fn wall(&self) -> Timestamp {
        let ahead = self.0.load(Ordering::Relaxed) * 3_600_000_000;
        Timestamp::from_micros(SystemClock.wall().as_micros() + ahead)
    }
}

async fn open(data: &Path, clock: &Ahead) -> Node {
    let (clock, memory_bytes) = (Box::new(clock.clone()), MEMORY_BYTES_MIN);
    Node::open(NodeConfig { clock, memory_bytes, ..disk_config(data, 2) }).await.unwrap()
}

/// The text makes the column several times as large as the memory for it.
fn value(n: i64) -> Value {
    json!({ "n": n, "price": format!("{n}.25"), "word": format!("{n:05}").repeat(400) })
}

/// Writes, deletes or lets expire a few rows. The model has each row's number and whether it expires.
async fn change(
    node: &Node,
    table: &Table,
    model: &mut BTreeMap<i64, (i64, bool)>,
    dice: &mut StdRng,
) {
    for _ in 0..dice.random_range(1..6) {
        let (row, n) = (dice.random_range(0..ROWS), dice.random_range(0..ROWS));
        let key = format!("{row:06}").into();
        let (write, kept) = match dice.random_range(0..3) {
            0 => (table.delete(key), None),
            1 => (table.put(key, value(n).to_string().into()), Some((n, false))),
            _ => (
                table.put(key, value(n).to_string().into()).expiring(Expiry::After(HOUR)),
                Some((n, true)),
            ),
        };
        node.write(table, write, None).await.unwrap();
        model.remove(&row);
        model.extend(kept.map(|kept| (row, kept)));
    }
}

fn damage(data: &Path, dice: &mut StdRng) {
    let files = scratch_files(data);
    for file in &files {
        let Ok(mut bytes) = std::fs::read(file) else { continue };
        let at = dice.random_range(0..bytes.len().max(1));
        match dice.random_range(0..8) {
            0 => bytes.truncate(at),
            1 => bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 1),
            2 => {
                bytes = std::fs::read(&files[dice.random_range(0..files.len())]).unwrap_or_default()
            }
            3 => {
                let _ = std::fs::remove_file(file);
                continue;
            }
            _ => continue,
        }
        std::fs::write(file, bytes).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_stay_right_through_writes_expiry_restarts_and_damaged_files() {
    let (data, clock) = (tempfile::tempdir().unwrap(), Ahead::default());
    let mut node = open(data.path(), &clock).await;
    let columns = "n:integer price:decimal(9,2) word:text";
    let table = loaded(&node, "t", columns, (0..ROWS).map(value)).await;
    let mut model: BTreeMap<_, _> = (0..ROWS).map(|n| (n, (n, false))).collect();
    let (mut dice, mut rounds_with_files) = (StdRng::seed_from_u64(3), 0);
    for round in 0..60 {
        match dice.random_range(0..12) {
            0 => {
                node.shutdown().await;
                drop(node);
                node = open(data.path(), &clock).await;
            }
            1 | 2 => {
                clock.0.fetch_add(2, Ordering::Relaxed);
                model.retain(|_, (_, expires)| !*expires);
            }
            3 | 4 => damage(data.path(), &mut dice),
            5..9 => change(&node, &table, &mut model, &mut dice).await,
            _ => {}
        }
        // The range lets the minimum and maximum of some segments exclude them.
        let from = dice.random_range(-ROWS..ROWS).max(0);
        let query = format!(
            "select count(*), coalesce(sum(n), 0), coalesce(sum(left(word, 5)::bigint), 0) \
             from t where price > {from}"
        );
        let passing = || model.values().map(|(n, _)| *n).filter(|n| *n >= from);
        let expected = format!("{},{1},{1}", passing().count(), passing().sum::<i64>());
        assert_eq!(text(&sql(&node), &query).await, Ok(expected), "round {round}");
        rounds_with_files += usize::from(node.reductions().scratch().unwrap().used_bytes() > 0);
    }
    assert!(rounds_with_files > 50, "{rounds_with_files}");
    node.drop_table("t").await.unwrap();
    wait_until("the files of the table are removed", async || {
        node.reductions().scratch().unwrap().used_bytes() == 0
    })
    .await;
    node.shutdown().await;
}
