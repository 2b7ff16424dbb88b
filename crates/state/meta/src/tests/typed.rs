//! Typed tables in the catalog, and the installation of their schemas in shards.

use std::time::Duration;

use breccia_ring::slot_of;
use breccia_schema::{
    Alteration, Column, ColumnId, Identity, IdentityKind, Key, Modifier, Schema, Type,
};
use breccia_store::{Durability, Engine, Reader, ShardBatch, Transaction, key};
use breccia_types::{Level, Partition, ShardId, TableId, TableOptions, Timestamp};

use super::{Shard, is_refused};
use crate::records::Records;
use crate::rules::typed::identities::CounterChange;
use crate::rules::typed::{
    COPY_LEASE, CopySource, Definition, RestoredSchema, TypedChange, history,
};
use crate::rules::{self, PassId, PassOrigin, PassResult, PassStep, RulesChange};
use crate::{MetaRefusal, MetaReply, MetaWrite};
use breccia_shard::passes::{PassEnd, PassKind};
use breccia_shard::schema_rules;

fn change(shard: &mut Shard, typed: TypedChange) -> MetaReply {
    shard.write(&MetaWrite::Rules { change: RulesChange::Typed { typed } })
}

fn id_of(reply: MetaReply) -> TableId {
    let MetaReply::Table { table } = reply else { panic!("{reply:?}") };
    table.id
}

fn create(shard: &mut Shard, name: &str) -> TableId {
    let identity = Some(Identity::new(IdentityKind::Serial));
    let id = Column { identity, ..Column::new(ColumnId(1), "id", Type::INT2, Modifier::NONE) };
    let schema = Schema::new(vec![id], Vec::new(), Key::Generated).expect("is valid");
    let definition = Box::new(Definition { options: TableOptions::default(), schema, feed: None });
    id_of(change(shard, TypedChange::Create { name: name.into(), definition }))
}

fn upgrade(shard: &Shard) {
    let mut batch = ShardBatch::default();
    breccia_shard::upgrade::put_level(&mut batch, Level::KNOWN);
    shard.engine.write(&[(ShardId::META, batch)], Durability::Synced).expect("writes");
}

fn stage_frozen(shard: &mut Shard, table: TableId) -> TableId {
    let source = CopySource::Live { table, revision: Some(1), schema: None, partition: None };
    let copy = id_of(change(shard, TypedChange::Stage { name: "t".into(), source }));
    change(shard, TypedChange::Freeze(copy));
    copy
}

fn reserve(table: TableId) -> TypedChange {
    TypedChange::Count { name: "t".into(), table, column: 1, step: CounterChange::Reserve(10) }
}

fn stored(shard: &dyn Reader, name: &[u8]) -> Option<String> {
    let value = shard.get(&key::own(name)).expect("reads")?;
    Some(String::from_utf8_lossy(value.strip_prefix(&[1]).expect("version 1")).into_owned())
}

#[test]
fn rules_carry_only_new_schemas_unless_a_shard_lacks_older_ones() {
    let mut shard = Shard::founded();
    let first = create(&mut shard, "a");
    let earlier = shard.state().rules_since(0);
    let second = create(&mut shard, "b");
    assert!(shard.state().rules.switches.contains_key("b"), "the name is fenced");
    let changes = shard.state().rules_since(earlier.revision);
    assert_eq!(Vec::from_iter(changes.schemas.keys().copied()), [second]);

    let mut data = Transaction::new(shard.shard.as_ref());
    assert_eq!(schema_rules::install(&mut data, &changes), Ok(false));
    assert_eq!(schema_rules::installed(&data, second), Ok(None));
    for rules in [&earlier, &changes] {
        assert_eq!(schema_rules::install(&mut data, rules), Ok(true));
    }
    for table in [first, second] {
        assert_eq!(schema_rules::installed(&data, table), Ok(shard.state().typed.remove(&table)));
    }
}

#[test]
fn an_expired_lease_or_a_recovery_thaws_the_table_and_prevents_the_publish() {
    let mut shard = Shard::founded();
    let table = create(&mut shard, "t");
    let copy = stage_frozen(&mut shard, table);
    shard.write(&MetaWrite::Rules { change: RulesChange::Expire });
    assert!(shard.state().rules.wanted.frozen.contains(&table));
    let now = Timestamp::from_micros(1_000).saturating_add(COPY_LEASE);
    for is_recovery in [false, true] {
        let mut transaction = Transaction::new(shard.shard.as_ref());
        let mut records = Records::new(&mut transaction);
        if is_recovery {
            rules::on_recovery(&mut records, Timestamp::from_micros(1_000)).expect("recovers");
        } else {
            rules::change(&mut records, RulesChange::Expire, now, Level::KNOWN).expect("expires");
        }
        assert!(records.rules().expect("reads").expect("exist").wanted.frozen.is_empty());
        let mut apply = |typed| {
            rules::change(&mut records, RulesChange::Typed { typed }, now, Level::KNOWN)
                .expect("applies")
        };
        let late = apply(TypedChange::Publish { name: "t".into(), copy });
        assert!(is_refused(&late, &MetaRefusal::Superseded), "{late:?}");
        let MetaReply::Reserved { after, .. } = apply(reserve(table)) else { panic!("no values") };
        assert_eq!(after, if is_recovery { 2_047 } else { 0 });
    }
}

#[test]
fn the_records_have_stable_formats_and_end_with_the_last_copy_of_their_table() {
    let mut shard = Shard::founded();
    let table = create(&mut shard, "t");
    let copy = stage_frozen(&mut shard, table);
    let command = r#"{"count":{"name":"t","table":17,"column":1,"step":{"reserve":10}}}"#;
    change(&mut shard, serde_json::from_str(command).expect("decodes"));
    let rule = stored(shard.shard.as_ref(), b"mT\0\0\0\x11").expect("exists");
    assert!(rule.starts_with(r#"{"name":"t","partition":"key","is_versioned":false,"schema":{"#));
    let rules = stored(shard.shard.as_ref(), b"mr").expect("exists");
    for part in [
        r#""frozen":[16]"#,
        r#""families":{"17":16},"epochs":{},"private":{"17":{"name":"t","replaces":16,"stamp":1,"feed":null,"has_frozen":true,"kept_until":30000003}},"restored":[]}"#,
    ] {
        assert!(rules.contains(part), "{rules}");
    }

    change(&mut shard, TypedChange::Publish { name: "t".into(), copy });
    shard.write(&MetaWrite::FinishDrop { table });
    let counters = stored(shard.shard.as_ref(), b"mI\0\0\0\x10");
    assert_eq!(counters.as_deref(), Some(r#"[{"column":1,"last":10}]"#));
    change(&mut shard, TypedChange::Drop { names: ["t".to_owned()].into() });
    shard.write(&MetaWrite::FinishDrop { table: copy });
    for name in [b"mI\0\0\0\x10", b"mT\0\0\0\x10", b"mT\0\0\0\x11"] {
        assert_eq!(stored(shard.shard.as_ref(), name), None);
    }
    assert_eq!(shard.state().rules.typed, Default::default());
}

#[test]
fn after_a_recovery_a_rewrite_checks_the_rows_first_and_a_new_column_needs_a_rewrite() {
    use PassKind::{Check, Rewrite};
    assert_eq!(phases_after_a_recovery(Schema::packing), [Check, Rewrite, Rewrite]);
    let adding = |old: &Schema| {
        let name = format!("c{}", old.revision);
        let column = Column::new(ColumnId(0), name, Type::INT2, Modifier::NONE);
        old.alter(&[Alteration::AddColumn { column, fill: None }])
    };
    assert_eq!(phases_after_a_recovery(adding), []);
}

/// Changes a table twice.
fn phases_after_a_recovery(change: fn(&Schema) -> breccia_schema::Result<Schema>) -> Vec<PassKind> {
    let mut shard = Shard::founded();
    upgrade(&shard);
    let table = create(&mut shard, "t");
    let now = Timestamp::from_micros(1_000);
    let mut transaction = Transaction::new(shard.shard.as_ref());
    let mut records = Records::new(&mut transaction);
    rules::on_recovery(&mut records, now).expect("recovers");
    let mut phases = Vec::new();
    for id in [1, 2].map(PassId) {
        let old = records.schema_rule(table).expect("reads").expect("exists").schema;
        let to = Box::new(change(&old).expect("is not changing"));
        let origin = PassOrigin { id, statement: None, user: "u".into(), name: "t".into(), table };
        let mut step = PassStep::Alter { origin, from: Some(old.revision), to };
        loop {
            rules::change(&mut records, RulesChange::Pass { step }, now, Level::KNOWN)
                .expect("applies");
            let rules = records.rules().expect("reads").expect("exist");
            let Some(pass) = rules.running_passes().next() else { break };
            phases.push(pass.kind);
            let result = PassResult { end: PassEnd::Done, rows_read: 0, rows_changed: 0 };
            step = PassStep::Finish { phase: pass.phase, result };
        }
    }
    phases
}

#[test]
fn a_restore_to_a_moment_learns_that_a_change_has_packed_its_table() {
    let mut shard = Shard::founded();
    let schema = Schema::new(Vec::new(), Vec::new(), Key::Generated).expect("is valid");
    let to = Box::new(schema.alter(&[]).expect("is valid"));
    let feed = Some(Duration::from_hours(1));
    let definition = Box::new(Definition { options: TableOptions::default(), schema, feed });
    let table = id_of(change(&mut shard, TypedChange::Create { name: "t".into(), definition }));
    upgrade(&shard);
    let origin =
        PassOrigin { id: PassId(1), statement: None, user: "u".into(), name: "t".into(), table };
    let step = PassStep::Alter { origin, from: Some(1), to };
    shard.write(&MetaWrite::Rules { change: RulesChange::Pass { step } });
    let last = history::last_changes(shard.shard.as_ref(), Timestamp::MIN, Timestamp::MAX);
    assert!(
        last.expect("reads")
            .remove(&table)
            .and_then(|entry| entry.schema)
            .expect("exists")
            .is_packed
    );
}

#[test]
fn the_commands_of_a_block_have_stable_formats_and_switch_all_names_or_none() {
    let mut shard = Shard::founded();
    create(&mut shard, "a");
    create(&mut shard, "t");
    let mut apply = |json: &str| {
        let command = format!(r#"{{"block":{json}}}"#);
        change(&mut shard, serde_json::from_str(&command).expect("decodes"))
    };
    let copy = r#"{"copy":{"name":"t","original":17,"schema":null,"restarts_identities":false}}"#;
    assert_eq!(id_of(apply(copy)).get(), 18);
    assert_eq!(id_of(apply(copy)).get(), 19);
    apply(r#"{"keep":{"renewed":[19],"discarded":[18]}}"#);
    let commit = r#"{"commit":{"a":{"live":16,"copy":null},"t":{"live":17,"copy":19}}}"#;
    assert!(is_refused(&apply(&commit.replace("19", "18")), &MetaRefusal::Superseded));
    assert_eq!(apply(&commit.replace("commit", "check")), MetaReply::Done);
    assert_eq!(apply(commit), MetaReply::Done);
    apply(r#"{"keep":{"renewed":[],"discarded":[19]}}"#);
    let state = shard.state();
    assert!(!state.tables.contains_key("a"));
    assert_eq!(state.tables["t"].id.get(), 19);
    assert!(state.rules.wanted.retired.contains(&TableId::new(17)));
}

#[test]
fn the_counters_of_dropped_tables_are_bounded_and_still_protect_a_restore() {
    let mut shard = Shard::founded();
    upgrade(&shard);
    // These names share one record.
    let hash = |name: &str| slot_of(Partition::WholeKey, name.as_bytes()).get() % 256;
    let names = (0..).map(|number| format!("t{number}")).filter(|name| hash(name) == 7);
    let names = Vec::from_iter(names.take(40));
    let mut schema = None;
    for (name, last) in names.iter().zip(1..) {
        let table = create(&mut shard, name);
        schema = shard.state().typed.remove(&table).map(|rule| Schema::clone(&rule.schema));
        let step = CounterChange::Raise(last);
        change(&mut shard, TypedChange::Count { name: name.clone(), table, column: 1, step });
        change(&mut shard, TypedChange::Drop { names: [name.clone()].into() });
        shard.write(&MetaWrite::FinishDrop { table });
    }
    let record = stored(shard.shard.as_ref(), b"mI\0\0\0\0\0\x07").expect("exists");
    let first = format!(r#"{{"highest":[["{}",{{"column":1,"name":"id","last":40}}],"#, names[39]);
    assert!(record.starts_with(&first) && record.ends_with(r#""last":9}]],"others_max":8}"#));

    for (name, expected) in [(&names[2], 8), (&names[19], 20)] {
        let mut apply = |change| shard.write(&MetaWrite::Rules { change });
        let staged =
            id_of(apply(RulesChange::Stage { name: name.clone(), options: None, discard: false }));
        let schema = schema.clone().expect("a schema");
        let restored = Some(Box::new(RestoredSchema { schema, counters: Vec::new() }));
        apply(RulesChange::Typed {
            typed: TypedChange::Restore { name: name.clone(), staged, restored },
        });
        apply(RulesChange::Installed { revision: u64::MAX });
        id_of(apply(RulesChange::PublishIfAbsent { name: name.clone(), staged }));
        let reply = apply(RulesChange::Typed { typed: reserve(staged) });
        assert!(
            matches!(reply, MetaReply::Reserved { after, .. } if after == expected),
            "{reply:?}"
        );
    }
}
