//! Releases that the stored schema accepts, and releases that it rejects.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::Node;
use breccia_node::backup::BackupConfig;
use breccia_node::restore::{BackupSource, Location, Repository, RestoreOptions, restore};
use breccia_testkit::cluster::single;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{
    AnyService, Caller, Calls, Down, Key, Partition, Plain, Release, Service, Services, Tables,
};
use breccia_types::{Actor, ColumnType, RequestError};
use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, skip_field};
use prost::{DecodeError, Message, Name};
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
    MethodDescriptorProto, ServiceDescriptorProto,
};

use crate::indexes::{alone, folder};
use crate::support::{Member, shut_down};

const NAME: &str = "test.Store";

/// A message `test.Row` with any content, whose fields the descriptors of a release determine.
#[derive(Debug, Default)]
struct Row(Vec<u8>);

impl Message for Row {
    fn encode_raw(&self, to: &mut impl BufMut) {
        to.put_slice(&self.0);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        skip_field(wire_type, tag, from, context)
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

impl Name for Row {
    const NAME: &'static str = "Row";
    const PACKAGE: &'static str = "test";
}

/// Parses a field such as `repeated int64 cents = 1`. A capitalized type is a message.
fn field(text: &str) -> FieldDescriptorProto {
    let label = if text.starts_with("repeated") { Label::Repeated } else { Label::Optional };
    let words: Vec<_> = text.trim_start_matches("repeated ").split(' ').collect();
    let scalar = Type::from_str_name(&format!("TYPE_{}", words[0].to_uppercase()));
    FieldDescriptorProto {
        name: Some(words[1].to_owned()),
        number: words[3].parse().ok(),
        label: Some(label.into()),
        r#type: Some(scalar.unwrap_or(Type::Message).into()),
        type_name: scalar.is_none().then(|| format!(".test.{}", words[0])),
        ..FieldDescriptorProto::default()
    }
}

/// A file in which `Row` has these fields, and is the request of `Remind` and `Notify`.
fn file(fields: &str) -> &'static [u8] {
    let message = |(name, fields): (&str, &str)| DescriptorProto {
        name: Some(name.to_owned()),
        field: fields.split_terminator("; ").map(field).collect(),
        ..DescriptorProto::default()
    };
    let messages = [
        ("Row", fields),
        ("Signed", "int64 cents = 1"),
        ("Renamed", "int64 amount = 1; Row parent = 2"),
        ("Unsigned", "uint64 cents = 1"),
    ];
    let method = |name: &str| MethodDescriptorProto {
        name: Some(name.to_owned()),
        input_type: Some(".test.Row".to_owned()),
        output_type: Some(".test.Row".to_owned()),
        ..MethodDescriptorProto::default()
    };
    let (name, method) = (Some("Store".to_owned()), ["Remind", "Notify"].map(method).to_vec());
    let file = FileDescriptorProto {
        name: Some("store.proto".to_owned()),
        package: Some("test".to_owned()),
        syntax: Some("proto3".to_owned()),
        message_type: messages.map(message).to_vec(),
        service: vec![ServiceDescriptorProto { name, method, options: None }],
        ..FileDescriptorProto::default()
    };
    FileDescriptorSet { file: vec![file] }.encode_to_vec().leak()
}

type Store = Service<Plain<String, Row>>;

fn anna<Q>(_: &Q) -> Result<Partition, breccia_toolkit::PartitionError> {
    Partition::of::<String>("name", "anna")
}

/// A release with one table, `rows`. `Put` stores its request as the row `anna`.
fn store(fields: &str) -> Store {
    let service = Service::new(NAME, file(fields), |tables: &mut Tables| tables.plain("rows"));
    service.write("Put", anna, |rows: &Plain<String, Row>, tx, value: Vec<u8>| {
        rows.put(tx, "anna", &Row(value));
        Ok(())
    })
}

/// Adds a method whose request is a `Row`, and `Schedule`, which schedules a call to it.
fn with_reminder(service: Store, name: &'static str) -> Store {
    service.write(name, anna, |_, _, _: Row| Ok(())).write(
        "Schedule",
        anna,
        move |_, tx, (): ()| {
            tx.after(Duration::from_secs(3_600)).call(NAME, name, &Row::default());
            Ok(())
        },
    )
}

/// A release with one table, `keyed`, whose keys have the type `K`.
fn keyed<K: Key + 'static>() -> Service<Plain<K, u64>> {
    Service::new(NAME, &[], |tables: &mut Tables| tables.plain("keyed"))
}

fn services(service: impl AnyService) -> Services {
    Services::new([Arc::new(service) as Arc<dyn AnyService>])
}

async fn start(service: impl AnyService) -> Member {
    alone(service, folder()).await
}

async fn call(calls: &Calls, method: &str, request: impl Message) {
    let request = request.encode_to_vec().into();
    calls.call((NAME, method), request, Caller::default()).await.expect("succeeds");
}

/// The names of a release's conflicts. The release travels as JSON, as from the command line.
async fn conflicts(member: &Member, service: impl AnyService) -> Vec<String> {
    let json = serde_json::to_string(&services(service).release()).expect("encodes");
    let release: Release = serde_json::from_str(&json).expect("decodes");
    let conflicts = member.calls.check_release(&release).await.expect("checks");
    conflicts.into_iter().map(|conflict| conflict.name).collect()
}

/// Opens a release as a starting node does.
async fn open(member: &Member, service: impl AnyService) -> Result<(), RequestError> {
    services(service).open(&member.node).await
}

async fn accept(member: &Member, service: impl AnyService, name: &str) -> Result<(), RequestError> {
    member.calls.accept_conflict(&services(service).release(), name).await.map(drop)
}

/// Adds a node, which might write rows with the old types at any time.
async fn join(member: &Member, service: impl AnyService) -> Member {
    Member::open(service, folder(), &[&member.node]).await
}

const NONE: [&str; 0] = [];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_changes_that_could_misread_a_field_are_conflicts() {
    let fields = "int32 a = 1; uint32 b = 2; int64 c = 3; string d = 4; bytes e = 5; bool f = 6; \
                  repeated sint32 g = 7; Signed h = 8; float i = 9";
    let first = Member::open(store(fields), folder(), &[]).await;
    let second = join(&first, store(fields)).await;
    let compatible = [
        "",
        "int32 renamed = 1; string added = 20",
        "string a = 21",
        "int64 a = 1; uint64 b = 2; bytes d = 4; uint32 f = 6; repeated sint64 g = 7",
        "int64 b = 2; repeated int64 c = 3; repeated string d = 4",
        "Renamed h = 8",
        "bytes h = 8",
    ];
    for fields in compatible {
        assert_eq!(conflicts(&first, store(fields)).await, NONE, "{fields}");
    }
    let conflicting = [
        ("uint64 a = 1", "rows/1"),
        ("sint32 a = 1", "rows/1"),
        ("int32 b = 2", "rows/2"),
        ("uint64 c = 3", "rows/3"),
        ("int32 c = 3", "rows/3"),
        ("sfixed64 c = 3", "rows/3"),
        ("Signed d = 4", "rows/4"),
        ("string e = 5", "rows/5"),
        ("sint32 g = 7", "rows/7"),
        ("Unsigned h = 8", "rows/8.1"),
        ("double i = 9", "rows/9"),
    ];
    for (fields, name) in conflicting {
        assert_eq!(conflicts(&first, store(fields)).await, [name], "{fields}");
    }

    // Compatible releases start, and the number of a removed field stays taken.
    for fields in ["repeated int64 c = 3; string added = 20", ""] {
        open(&first, store(fields)).await.expect("compatible");
    }
    assert_eq!(conflicts(&second, store("int64 other = 20")).await, ["rows/20"]);
    let table = first.node.catalog().table_now("rows").await.expect("the table");
    let column = table.options.columns.iter().find(|column| column.name == "c");
    assert_eq!(column.map(|column| column.column_type), Some(ColumnType::Json));
    shut_down(&[first, second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_that_would_misread_a_row_is_rejected_until_that_change_is_accepted() {
    let member = start(store("int64 cents = 1")).await;
    let unsigned = || store("uint64 cents = 1");
    assert_eq!(conflicts(&member, store("string cents = 1")).await, NONE, "there are no rows");
    call(&member.calls, "Put", 5_i64.encode_to_vec()).await;
    assert_eq!(conflicts(&member, unsigned()).await, NONE, "5 is read as 5");
    call(&member.calls, "Put", (-5_i64).encode_to_vec()).await;

    let rejected = open(&member, unsigned()).await.expect_err("conflicts");
    assert_eq!(rejected.actor(), Actor::Fix);
    let parts = ["from int64 to uint64", "\"anna\"", "unused number", "service accept rows/1"];
    assert!(parts.iter().all(|part| rejected.to_string().contains(part)), "{rejected}");

    let checked = member.calls.check_release(&services(unsigned()).release()).await;
    let problem = &checked.expect("checks")[0].problem;
    assert!(problem.ends_with("this affects a stored row"), "{problem}");

    let misspelled = accept(&member, unsigned(), "rows/2").await.expect_err("no such conflict");
    assert!(misspelled.to_string().contains("only rows/1"), "{misspelled}");
    for _ in 0..2 {
        accept(&member, unsigned(), "rows/1").await.expect("accepts");
    }
    assert_eq!(conflicts(&member, store("string cents = 1")).await, ["rows/1"]);
    open(&member, store("int64 cents = 1")).await.expect("the old release can still restart");
    open(&member, unsigned()).await.expect("accepted");
    assert_eq!(conflicts(&member, unsigned()).await, NONE);
    assert_eq!(conflicts(&member, store("int64 cents = 1")).await, ["rows/1"]);

    member.node.services().drop_service_table(NAME, "rows").await.expect("drops");
    open(&member, store("string cents = 1")).await.expect("the table is new");
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_widened_field_can_be_rolled_back_while_its_values_fit() {
    let first = Member::open(store("int32 cents = 1"), folder(), &[]).await;
    let second = join(&first, store("int64 cents = 1")).await;
    call(&second.calls, "Put", (1_i64 << 40).encode_to_vec()).await;
    assert_eq!(conflicts(&first, store("int32 cents = 1")).await, ["rows/1"]);
    call(&second.calls, "Put", (-5_i64).encode_to_vec()).await;
    open(&first, store("int32 cents = 1")).await.expect("every value fits");
    shut_down(&[first, second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_key_types_and_other_buckets_are_conflicts() {
    type Rows = Plain<(u64, u32), u64>;
    let bucketed = |table: &'static str, types: &'static [&'static str], buckets: u16| {
        let key = move |name: &String| Partition::bucket_of::<String>("name", name, buckets);
        let service = Service::new(NAME, &[], move |tables: &mut Tables| tables.plain(table));
        let service = service.write("Add", key, |rows: &Rows, tx, _: String| {
            let key = (tx.bucket(), 1_u32);
            rows.put(tx, key, &1);
            Ok(())
        });
        service.keyed("Add", types, buckets.into())
    };
    let member = start(bucketed("keyed", &["String"], 4)).await;
    assert_eq!(conflicts(&member, bucketed("keyed", &["String"], 8)).await, NONE, "no rows");
    call(&member.calls, "Add", "anna".to_owned()).await;

    let rejected = open(&member, bucketed("keyed", &["String"], 8)).await.expect_err("conflicts");
    let change = "Add changed from String keys in 4 buckets to String keys in 8 buckets";
    assert!(rejected.to_string().contains(change), "{rejected}");
    assert_eq!(conflicts(&member, bucketed("keyed", &["u64"], 4)).await, ["keyed/buckets"]);
    assert_eq!(conflicts(&member, bucketed("keyed", &["Vec<u8>"], 4)).await, NONE);

    assert_eq!(conflicts(&member, keyed::<(u64, i64)>()).await, NONE);
    assert_eq!(conflicts(&member, keyed::<(u64, i32)>()).await, ["keyed/key"]);
    assert_eq!(conflicts(&member, keyed::<(u64, Down<u32>)>()).await, ["keyed/key"]);
    assert_eq!(conflicts(&member, keyed::<((u64, u32),)>()).await, ["keyed/key"]);
    assert_eq!(conflicts(&member, keyed::<u64>()).await, ["keyed/key"]);
    let text = |tables: &mut Tables| tables.plain::<(u64, u32), String>("keyed");
    assert_eq!(conflicts(&member, Service::new(NAME, &[], text)).await, ["keyed/1"]);

    // The remedy works, and so does its rollback.
    open(&member, bucketed("fresh", &["String"], 8)).await.expect("the table is new");
    open(&member, bucketed("keyed", &["String"], 4)).await.expect("the old table is unchanged");
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_cannot_change_its_kind_or_become_an_index() {
    let member = start(keyed::<String>()).await;
    let table = member.node.table("keyed").await.expect("the table");
    let columns: Vec<_> = table.options.columns.iter().map(|c| (&*c.name, c.column_type)).collect();
    assert_eq!(columns, [("value", ColumnType::Integer)]);

    let versioned = |tables: &mut Tables| tables.versioned::<String, u64>("keyed");
    assert_eq!(conflicts(&member, Service::new(NAME, &[], versioned)).await, ["keyed/name"]);
    let as_index = || {
        Service::new(NAME, &[], |tables: &mut Tables| {
            let other = tables.plain::<String, u64>("other");
            tables.index("keyed", &other, |value| Some(*value))
        })
    };
    open(&member, as_index()).await.expect_err("its repair would delete the rows");
    let error = accept(&member, as_index(), "keyed/name").await.expect_err("never");
    assert!(error.to_string().contains("cannot be accepted"), "{error}");
    assert!(
        member.node.catalog().table_now("other").await.is_err(),
        "a rejected release creates nothing"
    );
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_method_can_change_only_while_no_call_to_it_is_scheduled() {
    let of = |fields, name| with_reminder(store(fields), name);
    let member = start(of("int64 cents = 1", "Remind")).await;
    let renamed = || of("int64 cents = 1", "Notify");
    assert_eq!(conflicts(&member, renamed()).await, NONE);
    assert_eq!(conflicts(&member, of("string cents = 1", "Remind")).await, NONE);
    call(&member.calls, "Schedule", ()).await;

    let rejected = open(&member, renamed()).await.expect_err("conflicts").to_string();
    let parts = ["1 call to it is scheduled", "formerly: \"Remind\"", "calls drop --method Remind"];
    assert!(parts.iter().all(|part| rejected.contains(part)), "{rejected}");
    let other_service = Service::new("test.Other", &[], |_: &mut Tables| ());
    assert_eq!(conflicts(&member, other_service).await, ["test.Store/Remind"]);
    let retyped = of("string cents = 1", "Notify").formerly("Notify", "Remind");
    assert_eq!(conflicts(&member, retyped).await, ["test.Store/Remind/1"]);

    open(&member, renamed().formerly("Notify", "Remind")).await.expect("has a successor");
    assert_eq!(conflicts(&member, renamed()).await, ["test.Store/Remind"], "the call remains");
    accept(&member, renamed(), "test.Store/Remind").await.expect("accepts");
    for _ in 0..2 {
        open(&member, renamed()).await.expect("accepted for every node");
    }
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_restarts_although_an_older_node_has_scheduled_a_call_that_it_lacks() {
    let old = || with_reminder(store("int64 cents = 1"), "Remind");
    let new = || store("int64 cents = 1");
    let member = start(old()).await;
    open(&member, new()).await.expect("no call is scheduled");
    call(&member.calls, "Schedule", ()).await;
    open(&member, new()).await.expect("this release has started before");

    open(&member, old()).await.expect("restores the method");
    assert_eq!(conflicts(&member, new()).await, ["test.Store/Remind"]);
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_without_services_is_neither_checked_nor_recorded() {
    let member = start(with_reminder(store("int64 cents = 1"), "Remind")).await;
    call(&member.calls, "Schedule", ()).await;
    let before = member.node.services().stored_schemas().await.expect("reads");
    Services::default().open(&member.node).await.expect("has nothing to open");
    assert_eq!(member.node.services().stored_schemas().await, Ok(before));
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_rejects_the_same_releases() {
    let release = || with_reminder(store("int64 cents = 1"), "Remind");
    let member = start(release()).await;
    call(&member.calls, "Put", (-5_i64).encode_to_vec()).await;
    call(&member.calls, "Schedule", ()).await;
    let [backups, data] = [folder(), folder()];
    let location = || Location::directory(backups.path());
    member.node.backups().enable_backups(BackupConfig::new(location(), None));
    let number = member.node.backups().start_backup().await.expect("starts");
    wait_until("the backup is complete", async || {
        let status = member.node.backups().backup_status().await.expect("a status");
        status.outcome(number).is_some_and(|outcome| outcome.is_ok())
    })
    .await;
    member.node.shutdown().await;

    let source = BackupSource::new(Repository::new(location(), None), None);
    restore(source, RestoreOptions::new(data.path())).await.expect("restores");
    // No node of this cluster ever opens its services.
    let (wrong, mut config) = (services(store("uint64 cents = 1")), single(data.path()));
    wrong.extend(&mut config);
    let node = Node::open(config).await.expect("opens");
    let rejected = wrong.open(&node).await.expect_err("conflicts").to_string();
    assert!(rejected.contains("rows/1:") && rejected.contains("test.Store/Remind:"), "{rejected}");
    node.shutdown().await;
    drop(node);
    alone(release(), data).await.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schema_in_the_first_format_is_still_understood() {
    let member = start(store("")).await;
    call(&member.calls, "Put", (-5_i64).encode_to_vec()).await;
    let id = member.node.table("rows").await.expect("the table").id.get();
    let description = r#"{"format":1,"tables":{"rows":{"id":ID,"kind":"plain","key":[["u64"]],
        "fields":{"1":{"name":"cents","type":"int64","former":["int32"]}},"index_of":null,
        "partitioning":{"Put":{"parts":["String"],"buckets":4}}}},
        "methods":{"Put":{"is_effect":false,"request":{}}},"accepted":{"rows/key":"String"}}"#;
    let mut schema =
        member.node.services().stored_schemas().await.expect("reads")[NAME].as_ref().clone();
    schema.revision += 1;
    schema.description = description.replace("ID", &id.to_string());
    assert_eq!(member.node.services().record_schema(schema.clone()).await, Ok(true));
    assert_eq!(
        member.node.services().record_schema(schema).await,
        Ok(false),
        "that revision exists"
    );
    let release = store("uint64 cents = 1").keyed("Put", &["String"], 0);
    assert_eq!(conflicts(&member, release).await, ["rows/buckets", "rows/1"]);
    member.node.shutdown().await;
}
