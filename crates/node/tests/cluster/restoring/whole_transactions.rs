//! No backup and no restore has half of a transaction.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::restore::{BackupTable, RestoreError, VerifyOptions, verify};
use breccia_node::{Node, NodeConfig, PublishOptions, TableStep};
use breccia_testkit::cluster::single;
use breccia_testkit::phases::{Phased, keep_transferring, keys_apart, transfer};
use breccia_testkit::spills;
use breccia_testkit::waiting::wait_until;
use breccia_types::transaction::Step;
use breccia_types::{Table, TableKind, TableOptions, Timestamp};
use bytes::Bytes;
use tempfile::TempDir;

use super::{HOUR, Store, rows, temporary};

/// A node without a resolver, whose tables `a` and `b` have feeds.
struct Bank {
    node: Node,
    store: Store,
    tables: [Arc<Table>; 2],
    keys: [Bytes; 2],
    scratch: TempDir,
}

impl Bank {
    async fn open() -> Self {
        let scratch = temporary();
        let config = NodeConfig { shards: Some(2), ..single(&scratch.path().join("data")) };
        let node = Node::open(config).await.expect("opens");
        node.transactions().pause_resolver(true);
        let create = async |name| {
            let table = node.create_table(name, TableOptions::default()).await.expect("creates");
            node.feeds().set_retention(name, Some(HOUR)).await.expect("starts a feed");
            table
        };
        let tables = [create("a").await, create("b").await];
        let keys = keys_apart(&node, &tables[0], "key");
        Self { node, store: Store::new(), tables, keys, scratch }
    }

    async fn prepare(&self, amount: i64) -> Phased {
        Phased::prepare(&self.node, transfer(&self.tables, &self.keys, amount)).await
    }

    async fn back_up(&self) {
        self.store.back_up(std::slice::from_ref(&self.node)).await;
    }

    /// The values of a table at a moment, or else in the newest backup.
    async fn values(&self, name: &str, at: Option<Timestamp>) -> Result<Vec<Bytes>, RestoreError> {
        let opening = match at {
            Some(at) => BackupTable::open_at(self.store.newest(), name, at, self.scratch.path()),
            None => BackupTable::open(self.store.newest(), name, self.scratch.path()),
        };
        let mut pages = opening.await?.rows(Bytes::new());
        let mut values = Vec::new();
        while let Some(page) = pages.next_page().await? {
            values.extend(page.into_iter().map(|row| row.value));
        }
        Ok(values)
    }

    /// The amount of the last restored transfer, on which both tables must agree.
    async fn amount(&self, at: Option<Timestamp>) -> i64 {
        let amount = async |name| {
            let values = self.values(name, at).await.expect("restores");
            let row: serde_json::Value = serde_json::from_slice(&values[0]).expect("JSON");
            row["n"].as_i64().expect("an amount")
        };
        let credit = amount("a").await;
        assert_eq!(amount("b").await, -credit, "at {at:?}");
        credit
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_finishes_decided_transactions_and_aborts_prepared_ones() {
    let bank = Bank::open().await;
    bank.prepare(1).await.decide().await;
    let other_keys = keys_apart(&bank.node, &bank.tables[0], "other");
    Phased::prepare(&bank.node, transfer(&bank.tables, &other_keys, 2)).await;
    bank.back_up().await;
    bank.node.shutdown().await;
    assert_eq!(bank.values("b", None).await.expect("restores"), [r#"{"n":-1}"#]);
    let verified = verify(bank.store.newest(), VerifyOptions::new(bank.scratch.path())).await;
    let verified = verified.expect("is intact");
    assert_eq!(verified.rows(), 2);
    let unfinished = verified.backup.shards.iter().filter(|shard| !shard.finishes.is_empty());
    assert_eq!(unfinished.count(), 1);

    let data = temporary();
    bank.store.restore(data.path()).await.expect("restores");
    let node = Node::open(single(data.path())).await.expect("opens");
    let has_no_parts = async || node.transactions().stored().await.is_ok_and(|it| it.parts == 0);
    let debit = node.get(&bank.tables[1], &bank.keys[1]).await.expect("reads");
    assert_eq!(debit.expect("is committed").value, r#"{"n":-1}"#);
    wait_until("the other part is aborted", has_no_parts).await;
    assert_eq!(rows(&node, "b", "").await.len(), 1);
    let steps = transfer(&bank.tables, &other_keys, 3).to_vec();
    node.transactions().commit(steps, None).await.expect("no lock remains");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_drains_committed_spills_and_discards_open_ones() {
    let bank = Bank::open().await;
    bank.back_up().await;
    let keys = Vec::from_iter((0..20).map(|number| Bytes::from(format!("{number}"))));
    let committed = spills::spill(&bank.node, &bank.tables[0], &keys, "1").await;
    let decision = spills::decide(&bank.node, &committed).await;
    let _open = spills::spill(&bank.node, &bank.tables[1], &keys, "2").await;
    bank.back_up().await;
    bank.node.shutdown().await;
    let just_before = decision.at.saturating_sub(Duration::from_micros(1));
    for (moment, rows) in [(None, 20), (Some(decision.at), 20), (Some(just_before), 0)] {
        assert_eq!(bank.values("a", moment).await.expect("restores"), vec!["1"; rows]);
    }
    assert_eq!(bank.values("b", None).await.expect("restores"), [""; 0]);
    let verified = verify(bank.store.newest(), VerifyOptions::new(bank.scratch.path())).await;
    assert_eq!(verified.expect("is intact").rows(), 20);

    let data = temporary();
    bank.store.restore(data.path()).await.expect("restores");
    let node = Node::open(single(data.path())).await.expect("opens");
    let has_no_parts = async || node.transactions().stored().await.is_ok_and(|it| it.parts == 0);
    wait_until("the open spill is discarded", has_no_parts).await;
    assert_eq!([rows(&node, "a", "").await.len(), rows(&node, "b", "").await.len()], [20, 0]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rows_that_a_restore_finishes_expire_with_the_rest_of_their_transaction() {
    const TTL: Duration = Duration::from_secs(1);
    let bank = Bank::open().await;
    let options = TableOptions { ttl: Some(TTL), ..TableOptions::default() };
    let table = bank.node.create_table("brief", options).await.expect("creates");
    let steps = transfer(&[Arc::clone(&table), Arc::clone(&table)], &bank.keys, 1);
    Phased::prepare(&bank.node, steps).await.decide().await;
    bank.back_up().await;
    bank.node.shutdown().await;
    tokio::time::sleep(TTL).await;

    let data = temporary();
    bank.store.restore(data.path()).await.expect("restores");
    let node = Node::open(single(data.path())).await.expect("opens");
    for key in &bank.keys {
        assert_eq!(node.get(&table, key).await, Ok(None));
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moment_has_a_transaction_from_its_decision_on_whenever_that_was_finished() {
    let bank = Bank::open().await;
    let across_earlier_backup = bank.prepare(1).await;
    bank.back_up().await;
    let first = across_earlier_backup.decide().await;
    across_earlier_backup.finish(&first).await;
    // The restore finishes this one, in a table that has been replaced by then.
    let second = bank.prepare(2).await.decide().await;
    bank.node.replacements().stage("b", None, false).await.expect("stages");
    let mut options = PublishOptions::default();
    options.allow_empty = true;
    bank.node.replacements().discard_writes(true).publish("b", options).await.expect("publishes");
    bank.back_up().await;
    bank.node.shutdown().await;

    let just_before = second.at.saturating_sub(Duration::from_micros(1));
    for (moment, amount) in [(first.at, 1), (just_before, 1), (second.at, 2)] {
        assert_eq!(bank.amount(Some(moment)).await, amount);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moment_is_rejected_if_the_feed_cannot_reproduce_a_part() {
    let bank = Bank::open().await;
    let kind = "monoid:sum:i64".parse().expect("a kind");
    let options = TableOptions { kind, ..TableOptions::default() };
    let sums = bank.node.create_table("sums", options).await.expect("creates");
    let TableKind::Monoid(sum) = &sums.options.kind else { panic!("not a monoid table") };
    let state = |operand: &[u8]| Bytes::from(sum.parse_operand(operand).expect("an operand"));
    let merges = bank.keys.clone().map(|key| TableStep {
        table: Arc::clone(&sums),
        step: Step::Write(sums.merge(key, state(b"1"))),
    });
    let overtaken = Phased::prepare(&bank.node, merges.clone()).await;
    let overtaking = Phased::prepare(&bank.node, merges).await;
    bank.node.feeds().set_retention("sums", Some(HOUR)).await.expect("starts a feed");
    bank.back_up().await;
    let first = overtaken.decide().await;
    let second = overtaking.decide().await;
    overtaking.finish(&second).await;
    let skipped = bank.prepare(1).await.decide().await;
    bank.node.drop_table("b").await.expect("drops");
    bank.back_up().await;
    bank.node.shutdown().await;

    for (name, moment, advice) in [("sums", first.at, "a later"), ("b", skipped.at, "an earlier")] {
        let error = bank.values(name, Some(moment)).await.expect_err("is not covered");
        assert!(error.to_string().contains(&format!("choose {advice} moment")), "{error}");
    }
    let both = bank.values("sums", Some(second.at)).await.expect("restores");
    assert_eq!(both, [state(b"2"), state(b"2")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_and_moments_are_balanced_under_running_transfers() {
    let bank = Bank::open().await;
    bank.node.transactions().pause_resolver(false);
    let mut acknowledged =
        keep_transferring(bank.node.clone(), bank.tables.clone(), bank.keys.clone());
    bank.back_up().await;
    acknowledged.changed().await.expect("the transfers continue");
    let least = *acknowledged.borrow();
    let moment = bank.node.clock().now();
    bank.back_up().await;
    drop(acknowledged);
    assert!((least..=bank.amount(None).await).contains(&bank.amount(Some(moment)).await));
    bank.node.shutdown().await;
}
