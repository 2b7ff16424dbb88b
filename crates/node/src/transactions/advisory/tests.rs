//! The stored form of queues, and the fence of commits.

use breccia_types::lock::LockKind;
use breccia_types::transaction::Step;
use breccia_types::{TableOptions, Timestamp};

use super::rows::Claim;
use super::*;
use crate::requests::advisory::host;
use crate::transactions::TableStep;
use crate::{Node, NodeConfig};

const KEY: LockKey = LockKey { bits: 7, kind: LockKind::Number };
const LOCK: LockCall =
    LockCall::Lock { key: KEY, mode: LockMode::Exclusive, is_transactional: false, waits: true };

#[test]
fn rows_keep_their_format() {
    let since = Timestamp::from_micros(3);
    let claims =
        [Claim { node: NodeId::new(9), epoch: 1, token: 2, mode: LockMode::Exclusive, since }];
    let value = rows::encode(&claims);
    let expected = "010109000000000000000100000000000000020106";
    assert_eq!(value.as_ref().map(hex::encode).as_deref(), Some(expected));
    assert_eq!(rows::decode(value), Ok(claims.to_vec()));
    let pair = LockKey { kind: LockKind::Pair, ..KEY };
    let keys = [rows::epoch_key(NodeId::new(9)), rows::queue_key(KEY), rows::queue_key(pair)];
    let expected = ["000000000000000009", "010000000000000007", "020000000000000007"];
    assert_eq!(keys.map(hex::encode), expected);
}

#[tokio::test]
async fn a_commit_fails_if_the_locks_are_lost_after_they_were_confirmed() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    let table = node.create_table("t", TableOptions::default()).await.expect("creates");
    let step = Step::Check { table: table.to_ref(), key: "k".into(), expected: None };
    let steps = vec![TableStep { table: Arc::clone(&table), step }];
    let locks = AdvisoryLocks::new(&node);
    assert_eq!(locks.call(1, LOCK, None).await, Ok(true));
    let context = locks.fence().await.expect("has its locks");
    let commit = || context.scope(node.transactions().edit(steps.clone(), None));
    commit().await.expect("commits");

    let epoch = node.inner.transactions.locks.advisory.epoch().expect("an epoch");
    rows::end_epoch(&host(&node), node.id(), epoch.id).await.expect("ends");
    assert!(matches!(commit().await, Err(RequestError::GuardFailed { .. })));
    assert_eq!(locks.fence().await, Err(LockError::Lost));
    // The next holder has another epoch, which is of no use to the former one.
    let next = AdvisoryLocks::new(&node);
    assert_eq!(next.call(2, LOCK, None).await, Ok(true));
    assert!(matches!(commit().await, Err(RequestError::GuardFailed { .. })));
    assert_eq!(locks.fence().await, Err(LockError::Lost));
}

#[tokio::test]
async fn a_commit_with_an_unknown_outcome_ends_the_epoch_and_an_idle_node_starts_another() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    let registry = &node.inner.transactions.locks.advisory;
    let locks = AdvisoryLocks::new(&node);
    assert_eq!(locks.call(1, LOCK, None).await, Ok(true));
    let generation = registry.epoch().expect("an epoch").generation;
    drop(registry.fence(node.id(), generation));
    assert_eq!(locks.fence().await, Err(LockError::Lost));
    drop(locks);

    let epoch = registry.join_epoch(&host(&node)).await.expect("starts");
    rows::end_epoch(&host(&node), node.id(), epoch.id).await.expect("ends");
    assert!(!registry.needs_watcher());
    let locks = AdvisoryLocks::new(&node);
    assert_eq!(locks.call(1, LOCK, None).await, Ok(true));
    locks.fence().await.expect("has its lock");
}

#[tokio::test]
async fn released_locks_leave_no_rows() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    let locks = AdvisoryLocks::new(&node);
    assert_eq!(locks.call(1, LOCK, None).await, Ok(true));
    let is_stored = async || rows::read(&host(&node), &rows::queue_key(KEY)).await != Ok(None);
    assert!(is_stored().await);
    drop(locks);
    breccia_testkit::waiting::wait_until("the row is deleted", async || !is_stored().await).await;
}
