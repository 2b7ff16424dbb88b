//! What a shard does with modules, without a cluster around it.

use breccia_shard::rules::{RulesService, TableRules};
use breccia_shard::typed::accepted;
use breccia_shard::{DroppedTables, Services, ShardMachine, upgrade};
use breccia_store::{Durability, Engine, MemoryEngine, Transaction};
use breccia_types::{Command, Entry, FunctionLimits, Level, ShardId, TableId, TableOptions};

use super::*;

/// A name that was removed and deployed anew begins again at its first version, so a module
/// could be taken for another one of the same name and version.
#[test]
fn a_module_under_a_digest_that_is_not_its_own_is_not_installed() {
    let engine = MemoryEngine::default();
    let shard = engine.open_shard(ShardId::new(0)).expect("a shard");
    let mut transaction = Transaction::new(shard.as_ref());
    let mut dropped = DroppedTables::default();
    let mut context =
        ServiceContext { transaction: &mut transaction, dropped: &mut dropped, fuel_used: &mut 0 };
    let service = FunctionService::new(Modules::new());
    let (module, other) = (Bytes::from_static(b"one"), Bytes::from_static(b"another"));
    let digest = digest_of(&module);
    let install = |module: Bytes| Write::Install { digest, module }.encode();
    let refused = service.write(&mut context, install(other));
    assert!(matches!(refused, Err(WriteError::Malformed { .. })), "{refused:?}");
    assert_eq!(installed::find(context.transaction, digest), Ok(None));
    assert!(service.write(&mut context, install(module.clone())).is_ok());
    assert_eq!(installed::find(context.transaction, digest), Ok(Some(module)));
}

#[test]
fn a_call_waits_for_the_locks_in_its_table_and_slot() {
    let digest = digest_of(b"module");
    let limits = FunctionLimits::default();
    let function = FunctionVersion { name: "f".to_owned(), version: 1, digest, limits };
    let table = Table::new(TableId::new(16), "t".into(), TableOptions::default());
    let call = Call { function, table, keys: vec!["a".into()], args: Vec::new() };
    let claim = Claim::Slot { table: call.table.id, slot: call.slot().expect("has a key") };
    let service = FunctionService::new(Modules::new());
    assert_eq!(service.claims(&Write::Call(Box::new(call)).encode()), [claim]);
    assert_eq!(service.claims(&Write::Uninstall { digest }.encode()), []);
}

#[test]
fn a_call_that_violates_a_schema_writes_none_of_its_rows() {
    assert_second_row_is_rejected("[     ]");
}

#[test]
fn a_call_that_sets_a_unique_value_writes_none_of_its_rows() {
    assert_second_row_is_rejected(r#"{\"n\":1}"#);
}

/// `row` is seven bytes, escaped as in a WebAssembly string.
fn assert_second_row_is_rejected(row: &str) {
    let module = Bytes::from(format!(
        r#"(module (import "breccia" "put" (func $put (param i32 i32 i32 i32)))
        (memory (export "memory") 1) (data (i32.const 0) "a/1a/2{{}}{row}")
        (func (export "breccia_alloc") (param i32) (result i32) (i32.const 64))
        (func (export "breccia_write") (param i32 i32) (result i64)
          (call $put (i32.const 0) (i32.const 3) (i32.const 6) (i32.const 2))
          (call $put (i32.const 3) (i32.const 3) (i32.const 8) (i32.const 7))
          (i64.const 0)))"#,
    ));
    let rules = r#"{"revision":1,"retired":[],"feeds":{},"typed":{"16":1},"schemas":{"16":{
        "name":"t","partition":"before:/","is_versioned":false,
        "schema":{"revision":1,"checks":[],"key":"generated","last_column_id":1,"last_unique_id":1,
        "columns":[{"id":1,"name":"n","ty":"int8","modifier":-1,"is_not_null":false}],
        "uniques":[{"id":1,"name":"u","columns":[1],"is_constraint":true}]}}}}"#;
    let rules: TableRules = serde_json::from_str(rules).unwrap();
    let id = TableId::new(16);
    let options = TableOptions { partition: rules.schemas[&id].partition, ..Default::default() };
    let digest = digest_of(&module);
    let limits = FunctionLimits::default();
    let function = FunctionVersion { name: "f".to_owned(), version: 1, digest, limits };
    let table = Table::new(id, "t".into(), options);
    let call = Call { function, table, keys: vec!["a/1".into()], args: Vec::new() };
    let mut commands = vec![upgrade::raise_to(Level::SQL_TRANSACTIONS), rules.command()];
    for write in [Write::Install { digest, module }, Write::Call(Box::new(call))] {
        commands.push(Command { service: SERVICE_ID, request_id: None, payload: write.encode() });
    }

    let engine = MemoryEngine::default();
    let shard = engine.open_shard(ShardId::new(1)).unwrap();
    let functions: Arc<dyn Service> = Arc::new(FunctionService::new(Modules::new()));
    let services = Services::new([functions, Arc::new(RulesService)]);
    let machine = ShardMachine::open(Arc::clone(&shard), services).unwrap();
    let index = machine.applied().index.next();
    let prepared = machine
        .prepare(&[Entry { index, timestamp: Timestamp::from_micros(1), commands }])
        .unwrap();
    let reply = accepted(prepared.outcomes[0][3].clone().unwrap());
    assert!(matches!(&reply, Err(RequestError::Violation(it)) if it.key == "a/2"), "{reply:?}");
    engine.write(&[(ShardId::new(1), prepared.batch)], Durability::Buffered).unwrap();
    let first = Transaction::new(shard.as_ref()).get(rules.schemas[&id].table(id), b"a/1");
    assert!(first.unwrap().is_none());
}
