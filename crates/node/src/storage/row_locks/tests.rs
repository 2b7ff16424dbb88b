use breccia_lookup::Skipper;
use breccia_shard::transactions::{Claim, LockMode};
use breccia_types::lock::{RowMode, TableMode, TableModes};
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{Command, NodeId, ServiceId, Slot, TableId};
use bytes::Bytes;
use tokio::time::Instant;

use super::{Bequest, Call, Granted, LockCall, Owner, RowLockTable, Standing, Target, Want};

const TABLE: TableRef = TableRef::new(TableId::new(100), RowKind::Plain);

const fn owner(id: u64) -> Owner {
    Owner { node: NodeId::new(1), id }
}

fn row(key: &'static str, mode: RowMode) -> Target {
    Target::Row(key.into(), mode)
}

/// A waiting call for one lock, whose number is also its slot.
fn call(id: u64, number: u16, target: Target) -> LockCall {
    LockCall {
        spills: Vec::new(),
        owner: owner(id),
        token: None,
        table: TABLE,
        held: TableModes::default(),
        wants: vec![Want { number: number.into(), slot: Slot::new(number).unwrap(), target }],
        waits: true,
        reads: false,
        revision: Some(3),
    }
}

fn lock(table: &mut RowLockTable, call: &LockCall) -> Granted {
    table.lock(call, Instant::now()).unwrap()
}

fn release(table: &mut RowLockTable, id: u64, numbers: Option<&[u64]>) {
    table.release(owner(id), numbers);
    table.serve_waiters();
}

fn blocks(table: &RowLockTable, key: &'static str) -> bool {
    let mode = LockMode::Exclusive;
    table.blocks(&Claim::Row {
        table: TABLE.id,
        key: key.into(),
        slot: None,
        mode,
        passes_freeze: false,
    })
}

#[test]
fn waiters_get_a_row_in_their_order_and_keep_their_place_when_they_ask_again() {
    let table = &mut RowLockTable::default();
    let calls = [1, 2, 3].map(|id| call(id, 1, row("k", RowMode::Write)));
    let blockers = calls.each_ref().map(|call| lock(table, call).blockers);
    assert_eq!(blockers, [vec![], vec![1], vec![1, 2]]);
    assert_eq!(lock(table, &calls[1]).blockers, [1]);
    release(table, 1, None);
    assert_eq!(lock(table, &calls[2]).blockers, [2]);
    assert_eq!(lock(table, &calls[1]).wants, [true]);
    release(table, 3, Some(&[1]));
    release(table, 2, None);
    assert!(!blocks(table, "k"));
    assert_eq!(table.locks(), 0);
}

#[test]
fn a_refused_first_call_leaves_nothing_to_release() {
    let table = &mut RowLockTable::default();
    lock(table, &call(1, 1, row("k", RowMode::Write)));
    let probe = LockCall { waits: false, ..call(2, 1, row("k", RowMode::Write)) };
    assert!(probe.is_fruitless(&lock(table, &probe).wants));
    release(table, 1, None);
    assert!(table.is_empty());
}

#[test]
fn a_search_skips_only_the_rows_that_others_hold_against_its_mode() {
    let table = &mut RowLockTable::default();
    lock(table, &call(1, 1, row("k", RowMode::Share)));
    let skips = |owner, mode, key| table.is_locked(Skipper { table: TABLE.id, owner, mode }, key);
    assert!(skips(2, RowMode::Update, b"k"));
    assert!(!skips(2, RowMode::Update, b"l"));
    assert!(!skips(2, RowMode::Share, b"k"));
    assert!(!skips(1, RowMode::Update, b"k"));
}

#[test]
fn a_late_release_leaves_a_later_lock_on_the_same_row() {
    let table = &mut RowLockTable::default();
    lock(table, &call(1, 1, row("k", RowMode::Write)));
    lock(table, &call(1, 2, row("k", RowMode::Write)));
    release(table, 1, Some(&[1]));
    assert!(blocks(table, "k"));
}

#[test]
fn a_late_copy_of_the_first_call_does_not_conceal_the_loss_of_locks() {
    let first = call(1, 1, row("a", RowMode::Write));
    let token = lock(&mut RowLockTable::default(), &first).token;
    let successor = &mut RowLockTable::default();
    lock(successor, &first);
    assert!(!successor.is_intact(owner(1), token));
    assert!(successor.lock(&LockCall { token: Some(token), ..first }, Instant::now()).is_none());
}

#[test]
fn a_bequest_has_the_rows_of_its_slots_and_vouches_for_no_later_lock() {
    let table = &mut RowLockTable::default();
    lock(table, &call(1, 1, row("a", RowMode::Write)));
    let before = lock(table, &call(1, 9, row("b", RowMode::Write))).token;
    let bequest = Bequest::decode(table.bequest().encode().into()).unwrap();
    let after = lock(table, &call(1, 2, row("c", RowMode::Write))).token;
    let child = RowLockTable::inherit(&bequest, &(0..=5), Instant::now());
    assert_eq!([blocks(&child, "a"), blocks(&child, "b")], [true, false]);
    assert_eq!([before, after].map(|token| child.is_intact(owner(1), token)), [true, false]);
}

#[test]
fn a_table_lock_holds_back_only_the_transactions_that_it_does_not_wait_for() {
    let table = &mut RowLockTable::default();
    assert_eq!(lock(table, &call(1, 1, Target::Table(TableMode::Exclusive))).wants, [true]);
    assert_eq!(lock(table, &call(2, 1, row("a", RowMode::Write))).blockers, [1]);
    let held = TableModes::default().with(TableMode::RowShare);
    assert_eq!(
        lock(table, &LockCall { held, ..call(3, 1, row("b", RowMode::Write)) }).wants,
        [true]
    );
}

#[test]
fn messages_survive_their_encoding() {
    let call = call(1, 2, row("k", RowMode::Upsert));
    let granted = Granted { rows: "rows".into(), ..lock(&mut RowLockTable::default(), &call) };
    assert_eq!(Granted::decode(granted.encode()).unwrap(), granted);
    let owner = owner(1);
    let token = granted.token;
    for call in
        [Call::Lock(call), Call::Release { owner, token: Some(token), numbers: Some(vec![7]) }]
    {
        assert_eq!(Call::decode(call.encode()).unwrap(), call);
    }
    let plain =
        Command { service: ServiceId::new(11), request_id: None, payload: Bytes::from("x") };
    let holder = Standing::Holder { owner, token, releases: true };
    for standing in [Standing::Exempt, Standing::Impatient, holder] {
        let mut commands = [standing.wrap(&plain)];
        assert_eq!(Standing::take_from(&mut commands).unwrap(), Some(standing));
        assert_eq!(commands, std::slice::from_ref(&plain));
    }
}
