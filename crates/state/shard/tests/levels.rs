//! What a replica makes of commands that it does not know, and of request ids that come again, at each
//! level of its shard.

#![allow(clippy::expect_used, reason = "tests fail by panicking")]

use std::sync::Arc;

use breccia_shard::applied::{read_applied, read_position};
use breccia_shard::kv::{self, KvService};
use breccia_shard::upgrade::{level_of, raise_to};
use breccia_shard::{Service, Services, ShardMachine};
use breccia_store::{Durability, Engine, MemoryEngine, StoreError, key};
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{
    Command, Entry, Level, LogIndex, Outcome, Rejected, RequestId, ServiceId, ShardId, TableId,
    Timestamp,
};
use bytes::Bytes;

const SHARD: ShardId = ShardId::new(1);
const FUTURE: ServiceId = ServiceId::new(99);

struct Replica {
    engine: MemoryEngine,
    machine: ShardMachine,
    applied: u64,
}

impl Replica {
    fn new() -> Self {
        let engine = MemoryEngine::default();
        let machine = Self::open(&engine).expect("opens");
        Self { engine, machine, applied: 0 }
    }

    fn open(engine: &MemoryEngine) -> Result<ShardMachine, StoreError> {
        let services = Services::new([Arc::new(KvService) as Arc<dyn Service>]);
        ShardMachine::open(engine.open_shard(SHARD).expect("a shard"), services)
    }

    fn apply(&mut self, command: Command) -> Result<Outcome, StoreError> {
        let index = LogIndex::new(self.applied + 1);
        let timestamp = Timestamp::from_micros(i64::try_from(index.get()).expect("small") * 1_000);
        let entry = Entry { index, timestamp, commands: vec![command] };
        let mut prepared =
            self.machine.prepare_up_to(&[entry], Some(format!("at {}", index.get()).as_bytes()))?;
        let batch = std::mem::take(&mut prepared.batch);
        self.engine.write(&[(SHARD, batch)], Durability::Buffered).expect("writes");
        self.applied += 1;
        let outcomes = self.machine.commit(prepared).into_iter().flatten();
        Ok(outcomes.last().expect("an outcome"))
    }
}

fn put(value: &'static str, id: Option<RequestId>) -> Command {
    let table = TableRef::new(TableId::new(20), RowKind::Plain);
    let (key, value) = (Bytes::from_static(b"k"), Bytes::from_static(value.as_bytes()));
    let put = KvWrite::Put { table, key, value, expiry: Expiry::Never, version: None };
    Command { service: kv::SERVICE_ID, request_id: id, payload: kv::codec::encode_write(&put) }
}

#[test]
fn a_replica_stops_at_a_command_from_the_future_once_others_may_apply_it() {
    let unknown = [
        Command { service: FUTURE, request_id: None, payload: Bytes::new() },
        Command { service: kv::SERVICE_ID, request_id: None, payload: Bytes::from_static(&[9, 1]) },
        Command {
            service: kv::SERVICE_ID,
            request_id: None,
            payload: Bytes::from_static(&[1, 99]),
        },
    ];
    for command in unknown {
        let mut replica = Replica::new();
        let rejected = replica.apply(command.clone()).expect("goes on as the first version did");
        assert!(
            matches!(rejected, Err(Rejected::UnknownService { .. } | Rejected::Malformed { .. })),
            "{rejected:?}"
        );
        assert_eq!(replica.apply(raise_to(Level::STRICT_COMMANDS)), Ok(Ok(Bytes::new())));
        let stopped = replica.apply(command);
        assert!(matches!(stopped, Err(StoreError::TooOld { .. })), "{stopped:?}");
        // Nothing of it has happened, so a newer build goes on from there.
        assert!(replica.apply(put("v", None)).expect("applies").is_ok());
    }
}

#[test]
fn a_level_is_raised_at_an_entry_and_stays_and_an_unknown_one_is_never_touched() {
    let mut replica = Replica::new();
    assert_eq!(replica.machine.level(), Level::INITIAL);
    for level in [Level::STRICT_COMMANDS, Level::INITIAL] {
        assert!(replica.apply(raise_to(level)).expect("applies").is_ok());
        assert_eq!(replica.machine.level(), Level::STRICT_COMMANDS);
    }
    assert_eq!(Replica::open(&replica.engine).expect("opens").level(), Level::STRICT_COMMANDS);
    let newer = raise_to(Level::KNOWN.next());
    assert!(matches!(replica.apply(newer), Err(StoreError::TooOld { .. })));
    let shard = replica.engine.open_shard(SHARD).expect("a shard");
    assert_eq!(level_of(shard.as_ref()), Ok(Level::STRICT_COMMANDS));
}

#[test]
fn the_position_moves_into_the_other_record_with_the_entry_that_raises_the_level() {
    let mut replica = Replica::new();
    let shard = replica.engine.open_shard(SHARD).expect("a shard");
    assert_eq!(read_position(shard.as_ref()), Ok(None));
    let steps = [
        (raise_to(Level::ACCESS_CONTROL), "01 0000000000000001 00000000000003e9", Some("at 1")),
        (put("v", None), "01 0000000000000002 00000000000007d1", Some("at 2")),
        (
            raise_to(Level::SINGLE_POSITION_RECORD),
            "02 0000000000000003 0000000000000bb9 61742033",
            None,
        ),
        (put("w", None), "02 0000000000000004 0000000000000fa1 61742034", None),
    ];
    for (index, (command, applied, apart)) in (1..).zip(steps) {
        assert!(replica.apply(command).expect("applies").is_ok());
        let record = |name| shard.get(&key::own(name)).expect("reads");
        let stored = record(b"applied").expect("it is there");
        assert_eq!(format!("{stored:x}"), applied.replace(' ', ""));
        assert_eq!(record(b"position"), apart.map(Bytes::from));
        assert_eq!(read_position(shard.as_ref()), Ok(Some(format!("at {index}").into())));
        assert_eq!(read_applied(shard.as_ref()), Ok(replica.machine.applied()));
        replica.machine = Replica::open(&replica.engine).expect("opens");
    }
}

#[test]
fn a_request_id_that_comes_with_another_request_is_refused_and_a_retry_is_recognised() {
    let id = Some(RequestId::new([7; 16]));
    let mut replica = Replica::new();
    // At the first level the first reply is all that is known.
    let first = replica.apply(put("one", id)).expect("applies");
    assert_eq!(replica.apply(put("two", id)), Ok(first.clone()));
    assert!(replica.apply(raise_to(Level::STRICT_COMMANDS)).expect("applies").is_ok());
    assert_eq!(
        replica.apply(put("two", id)),
        Ok(first),
        "what was remembered before has no digest"
    );

    let id = Some(RequestId::new([8; 16]));
    let first = replica.apply(put("one", id)).expect("applies");
    assert_eq!(replica.apply(put("one", id)), Ok(first));
    let reused = Err(Rejected::RequestIdReused { service: kv::SERVICE_ID });
    assert_eq!(replica.apply(put("two", id)), Ok(reused));
}
