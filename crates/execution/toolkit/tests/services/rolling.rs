//! One release of a service takes the place of another, node by node and under load.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use breccia_testkit::cluster::voting;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{
    Caller, Calls, Partition, PartitionError, Plain, Result, Service, Snapshot, Tables, Transaction,
};
use breccia_types::RequestId;
use prost::{Message, Name};
use prost_reflect::prost_types::field_descriptor_proto::Type;
use prost_reflect::prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
};

use crate::support::{Member, cluster_with, shut_down};

const NAME: &str = "test.Shop";
const ARTICLES: usize = 20;

/// A row of the first release.
#[derive(Clone, PartialEq, Message)]
struct Old {
    #[prost(uint64, tag = "1")]
    free: u64,
}

/// The same of the second, which has one more field.
#[derive(Clone, PartialEq, Message)]
struct New {
    #[prost(uint64, tag = "1")]
    free: u64,
    #[prost(string, tag = "2")]
    place: String,
}

impl Name for Old {
    const NAME: &'static str = "Level";
    const PACKAGE: &'static str = "test";
}

impl Name for New {
    const NAME: &'static str = "Level";
    const PACKAGE: &'static str = "test";
}

struct First {
    levels: Plain<String, Old>,
}

struct Second {
    levels: Plain<String, New>,
    /// The articles to which a place was given, once.
    placed: Plain<String, u64>,
}

impl First {
    fn add(&self, tx: &mut Transaction<'_>, article: String) -> Result<u64> {
        let mut level = self.levels.get(tx, &article)?.unwrap_or_default();
        level.free += 1;
        self.levels.put(tx, &article, &level);
        Ok(level.free)
    }
}

impl Second {
    fn add(&self, tx: &mut Transaction<'_>, article: String) -> Result<u64> {
        let mut level = self.levels.get(tx, &article)?.unwrap_or_default();
        level.free += 1;
        if self.placed.get(tx, &article)?.is_none() {
            level.place = format!("shelf of {article}");
            self.placed.put(tx, &article, &1);
        }
        self.levels.put(tx, &article, &level);
        Ok(level.free)
    }

    fn get(&self, view: &Snapshot<'_>, article: String) -> Result<New> {
        Ok(self.levels.get(view, &article)?.unwrap_or_default())
    }
}

fn article(name: &String) -> Result<Partition, PartitionError> {
    Partition::of::<String>("article", name)
}

fn first() -> Service<First> {
    let open = |tables: &mut Tables| First { levels: tables.plain("levels") };
    Service::new(NAME, &[], open).write("Add", article, First::add)
}

fn second() -> Service<Second> {
    let open = |tables: &mut Tables| Second {
        levels: tables.plain("levels"),
        placed: tables.plain("placed"),
    };
    Service::new(NAME, &[], open).write("Add", article, Second::add).read(
        "Get",
        article,
        Second::get,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_release_adds_a_field_while_the_old_one_still_writes_and_nothing_is_lost() {
    let mut members = cluster_with(3, first).await;
    let all = |members: &[Member]| members.iter().map(|member| member.calls.clone()).collect();
    let calls: Arc<RwLock<Vec<Calls>>> = Arc::new(RwLock::new(all(&members)));
    let (stop, added) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let adding: Vec<_> = (0..8_usize)
        .map(|caller| {
            let (calls, stop, added) = (Arc::clone(&calls), Arc::clone(&stop), Arc::clone(&added));
            tokio::spawn(async move {
                for round in 0_usize.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let request = format!("article-{}", (caller + round) % ARTICLES);
                    let id = Some(RequestId::named(format!("{caller}-{round}").as_bytes()));
                    let begun = Instant::now();
                    // With its name it counts once, whoever answers.
                    for attempt in 0_usize.. {
                        let node = {
                            let calls = calls.read().expect("no panic");
                            calls[(caller + attempt) % calls.len()].clone()
                        };
                        let caller = Caller { id, ..Caller::default() };
                        let request = request.encode_to_vec().into();
                        match node.call((NAME, "Add"), request, caller).await {
                            Ok(_) => break,
                            Err(error) => {
                                assert!(begun.elapsed() < Duration::from_secs(60), "{error}");
                                tokio::time::sleep(Duration::from_millis(20)).await;
                            }
                        }
                    }
                    added.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();
    for _ in 0..3 {
        let old = members.remove(0);
        *calls.write().expect("no panic") = all(&members);
        old.node.shutdown().await;
        let Member { folder, node, calls: of_old } = old;
        drop((node, of_old));
        let known: Vec<_> = members.iter().map(|member| &member.node).collect();
        let new = Member::open(second(), folder, &known).await;
        members.push(new);
        *calls.write().expect("no panic") = all(&members);
        voting(&members[0].node, 3).await;
        // Both releases lead some shards, and then others.
        for member in &members {
            tokio::time::sleep(Duration::from_millis(300)).await;
            member.node.cluster().hand_over().await;
        }
    }
    wait_until("enough calls have succeeded", async || added.load(Ordering::Relaxed) > 500).await;
    stop.store(true, Ordering::Relaxed);
    for caller in adding {
        caller.await.expect("adds");
    }
    let mut free = 0;
    for at in 0..ARTICLES {
        let name = format!("article-{at}");
        let request = name.encode_to_vec().into();
        let level = members[0].calls.call((NAME, "Get"), request, Caller::default()).await;
        let level = New::decode(level.expect("reads")).expect("a level");
        assert_eq!(level.place, format!("shelf of {name}"), "the old release has lost it");
        free += level.free;
    }
    assert_eq!(free, added.load(Ordering::Relaxed));
    assert!(free > 500, "{free}");
    shut_down(&members).await;
}

/// The `.proto` file of a message `test.Level` whose field `free` has a type.
fn described(free: Type) -> &'static [u8] {
    let field = FieldDescriptorProto {
        name: Some("free".to_owned()),
        number: Some(1),
        r#type: Some(free.into()),
        ..FieldDescriptorProto::default()
    };
    let (name, field) = (Some("Level".to_owned()), vec![field]);
    let message = DescriptorProto { name, field, ..DescriptorProto::default() };
    let file = FileDescriptorProto {
        name: Some("level.proto".to_owned()),
        package: Some("test".to_owned()),
        syntax: Some("proto3".to_owned()),
        message_type: vec![message],
        ..FileDescriptorProto::default()
    };
    FileDescriptorSet { file: vec![file] }.encode_to_vec().leak()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_that_gives_a_stored_field_another_type_is_refused_by_name() {
    let open = |tables: &mut Tables| First { levels: tables.plain("levels") };
    let of = |free| Service::new(NAME, described(free), open).write("Add", article, First::add);
    let folder = tempfile::tempdir().expect("a folder");
    let first = Member::open(of(Type::Uint64), folder, &[]).await;
    let table = first.node.table("levels").await.expect("the table");
    assert_eq!(table.options.columns.len(), 1, "{:?}", table.options.columns);
    let folder = tempfile::tempdir().expect("a folder");
    let other = Member::try_open(of(Type::String), folder, &[&first.node]).await;
    let refused = other.err().expect("refused").to_string();
    let expected = "the field \"free\" of table \"levels\" changed type from uint64 to string";
    assert!(refused.contains(expected), "{refused}");
    first.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_with_another_field_keeps_the_key_template() {
    let open = |tables: &mut Tables| First { levels: tables.plain("levels") };
    let of = |file| Service::new(NAME, file, open).write("Add", article, First::add);
    let folder = || tempfile::tempdir().expect("a folder");
    let first = Member::open(of(&[]), folder(), &[]).await;
    let template = Some("{article}".to_owned());
    first
        .node
        .catalog()
        .describe_columns("levels", Vec::new(), template.clone())
        .await
        .expect("set");
    let second = Member::open(of(described(Type::Uint64)), folder(), &[&first.node]).await;
    let table = second.node.catalog().table_now("levels").await.expect("the table");
    assert_eq!((table.options.columns.len(), &table.options.key_template), (1, &template));
    shut_down(&[first, second]).await;
}
