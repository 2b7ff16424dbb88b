//! Imports into a service's tables, and the exports that they restore.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use breccia_toolkit::{
    Caller, Combine, Exact, Index, Merged, Partition, Plain, Result, Service, Snapshot, Tables,
    Transaction, Versioned, monoids,
};
use breccia_types::kv::{Expiry, KvWrite, Scan};
use breccia_types::{Actor, RequestError, Table, TableKind, Timestamp};
use bytes::Bytes;
use prost::Message;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet, MessageOptions,
};

use crate::support::{Member, cluster_with, shut_down};

const SHOP: &str = "test.Shop";

#[derive(Clone, PartialEq, Message)]
struct Item {
    #[prost(uint64, tag = "1")]
    cents: u64,
    #[prost(map = "string, string", tag = "2")]
    labels: HashMap<String, String>,
    #[prost(double, tag = "3")]
    weight: f64,
    #[prost(uint32, tag = "7")]
    stock: u32,
}

impl prost::Name for Item {
    const NAME: &'static str = "Item";
    const PACKAGE: &'static str = "test";
}

static DESCRIPTORS: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let field = |name: &str, number, of: Type| FieldDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        label: Some(Label::Optional.into()),
        r#type: Some(of.into()),
        ..Default::default()
    };
    let entry = DescriptorProto {
        name: Some("LabelsEntry".to_owned()),
        field: vec![field("key", 1, Type::String), field("value", 2, Type::String)],
        options: Some(MessageOptions { map_entry: Some(true), ..Default::default() }),
        ..Default::default()
    };
    let labels = FieldDescriptorProto {
        label: Some(Label::Repeated.into()),
        type_name: Some(".test.Item.LabelsEntry".to_owned()),
        ..field("labels", 2, Type::Message)
    };
    let item = DescriptorProto {
        name: Some("Item".to_owned()),
        field: vec![
            field("cents", 1, Type::Uint64),
            labels,
            field("weight", 3, Type::Double),
            field("stock", 7, Type::Uint32),
        ],
        nested_type: vec![entry],
        ..Default::default()
    };
    let file = FileDescriptorProto {
        name: Some("shop.proto".to_owned()),
        package: Some("test".to_owned()),
        syntax: Some("proto3".to_owned()),
        message_type: vec![item],
        ..Default::default()
    };
    FileDescriptorSet { file: vec![file] }.encode_to_vec()
});

/// Index entries, each as `cents shelf|name`.
#[derive(Clone, PartialEq, Message)]
struct Entries {
    #[prost(string, repeated, tag = "1")]
    entries: Vec<String>,
}

impl Combine for Entries {
    fn combine(mut self, other: Self) -> Self {
        self.entries.extend(other.entries);
        self
    }
}

struct Shop {
    items: Plain<(String, String), Item>,
    by_price: Index<u64, (String, String)>,
    notes: Plain<Vec<u8>, String>,
    prices: Versioned<String, i64>,
    visits: Merged<(String, u32), monoids::Count>,
}

impl Shop {
    fn open(tables: &mut Tables) -> Self {
        let items = tables.plain("items");
        let by_price = tables.index("by_price", &items, |item: &Item| {
            assert_ne!(item.cents, 13, "an unlucky price");
            (item.cents > 0).then_some(item.cents)
        });
        let (notes, prices) = (tables.plain("notes"), tables.versioned("prices"));
        Self { items, by_price, notes, prices, visits: tables.merged("visits", monoids::Count) }
    }

    /// Writes rows of every kind, including some whose text is ambiguous.
    fn fill(&self, tx: &mut Transaction<'_>, shelf: String) -> Result<()> {
        let labels = (0..8).map(|n| (format!("label {n}"), format!("\"{n}\"\n"))).collect();
        let items = [
            ("labeled", Item { cents: u64::MAX, labels, weight: 0.1 + 0.2, stock: 1 }),
            ("with/slash", Item { cents: 5, weight: f64::NAN, ..Item::default() }),
            ("zero\0", Item::default()),
            // The encoding of this item is the text `85`, which is also JSON.
            ("", Item { stock: 53, ..Item::default() }),
        ];
        items.iter().for_each(|(name, item)| self.items.put(tx, (&shelf, *name), item));
        let perishable = Item { cents: 7, ..Item::default() };
        self.items.put_for(tx, (&shelf, "milk"), &perishable, Duration::from_secs(3_600));
        // With its length in front, this note is encoded as a line break and a JSON string.
        self.notes.put(tx, shelf.as_bytes(), &format!("{}\"", "n".repeat(33)));
        self.prices.put_at(tx, &shelf, 10, &-5);
        self.prices.put_at(tx, &shelf, 20, &0);
        self.prices.remove(tx, &shelf);
        self.visits.merge_all(tx, (&shelf, 2026), [1, 2]);
        Ok(())
    }

    fn entries(&self, shard: &Snapshot<'_>, (): ()) -> Result<Entries> {
        let entries = self.by_price.scan(shard);
        let entries = entries
            .map(|entry| entry.map(|(cents, (shelf, name))| format!("{cents} {shelf}|{name}")));
        Ok(Entries { entries: entries.collect::<Result<_>>()? })
    }
}

fn service() -> Service<Shop> {
    Service::new(SHOP, &DESCRIPTORS, Shop::open)
        .write("Fill", |shelf: &String| Partition::of::<String>("shelf", shelf), Shop::fill)
        .reduce("Entries", Shop::entries, |entries: Entries| entries)
}

async fn open_shop() -> Member {
    Member::open(service(), tempfile::tempdir().expect("a folder"), &[]).await
}

/// A row or a version: its key, its value unless it is a deletion, its version and its expiry.
type Exported = (Bytes, Option<Bytes>, Option<Timestamp>, Option<Timestamp>);

/// Exports a table. Without `exact`, the rows are stored bytes, as in an export from a backup.
async fn export(member: &Member, name: &str, exact: Option<Exact>) -> Vec<Exported> {
    let table = member.node.table(name).await.expect("a table");
    let scan = Scan { limit: 10_000, ..Scan::default() };
    let rows: Vec<Exported> = if table.options.kind == TableKind::Versioned {
        let page = member.node.scan_versions(&table, scan).await.expect("versions");
        page.rows.into_iter().map(|it| (it.key, it.value, Some(it.version), None)).collect()
    } else {
        let page = member.node.scan(&table, scan).await.expect("rows");
        page.rows.into_iter().map(|it| (it.key, Some(it.value), None, it.expires_at)).collect()
    };
    let Some(exact) = exact else { return rows };
    let formats = member.calls.exact_formats(&table, exact).await.expect("formats");
    let show = |(key, value, version, expiry): Exported| {
        let value = value.map(|value| formats.show_value(&table, value));
        (formats.show_key(&table, key), value, version, expiry)
    };
    rows.into_iter().map(show).collect()
}

fn write_of(table: &Table, (key, value, version, expires_at): Exported) -> KvWrite {
    let write = match (value, expires_at) {
        (Some(value), Some(at)) => table.put(key, value).expiring(Expiry::At(at)),
        (Some(value), None) => table.put(key, value),
        (None, _) => table.delete(key),
    };
    version.into_iter().fold(write, KvWrite::at_version)
}

fn row(key: &str, value: &str) -> Exported {
    (key.to_owned().into(), Some(value.to_owned().into()), None, None)
}

/// Imports rows, and returns the errors of those that are rejected.
async fn import(member: &Member, name: &str, rows: &[Exported]) -> Vec<String> {
    let table = member.node.table(name).await.expect("a table");
    let import = member.calls.import(Arc::clone(&table), true).await.expect("starts");
    let (mut prepared, mut errors) = (Vec::new(), Vec::new());
    for row in rows {
        match import.prepare(write_of(&table, row.clone())) {
            Ok(row) => prepared.push(row),
            Err(error) => errors.push(error),
        }
    }
    errors.extend(import.write(prepared).await.into_iter().filter_map(Result::err));
    assert!(errors.iter().all(|error| error.actor() == Actor::Fix), "{errors:?}");
    errors.iter().map(RequestError::to_string).collect()
}

async fn entries(member: &Member) -> Vec<String> {
    let reply = member.calls.call((SHOP, "Entries"), Bytes::new(), Caller::default()).await;
    let mut entries = Entries::decode(reply.expect("entries")).expect("a reply").entries;
    entries.sort();
    entries
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_table_is_restored_from_an_export_and_from_its_stored_bytes() {
    let (source, from_text, from_stored) = tokio::join!(open_shop(), open_shop(), open_shop());
    for shelf in ["top", "a/b", "tab\t"] {
        let request = shelf.to_owned().encode_to_vec().into();
        source.calls.call((SHOP, "Fill"), request, Caller::default()).await.expect("fills");
    }
    // Field 9 is unknown to this release, so the JSON form would lose it.
    let of_newer_release = row("top/new", "\x08\x02\x48\x01");
    assert_eq!(import(&source, "items", std::slice::from_ref(&of_newer_release)).await, [""; 0]);

    for (table, count) in [("items", 16), ("notes", 3), ("prices", 9), ("visits", 3)] {
        let text = export(&source, table, Some(Exact::Rows)).await;
        let stored = export(&source, table, None).await;
        assert_eq!(text.len(), count, "{table}");
        for (target, rows) in [(&from_text, &text), (&from_stored, &stored)] {
            assert_eq!(import(target, table, rows).await, [""; 0], "{table}");
            assert_eq!(export(target, table, Some(Exact::Rows)).await, text, "{table}");
        }
        assert_eq!(export(&from_stored, table, None).await, stored, "{table}");
        let keys = |rows: Vec<Exported>| rows.into_iter().map(|row| row.0).collect::<Vec<_>>();
        assert_eq!(keys(export(&from_text, table, None).await), keys(stored), "{table}");
    }
    let text = export(&source, "items", Some(Exact::Rows)).await;
    let readable = row("top/", r#"{"cents":0,"labels":{},"stock":53,"weight":0.0}"#);
    assert!(text.contains(&readable) && text.contains(&of_newer_release), "{text:?}");
    assert!(text.iter().any(|row| row.0 == "a/b\0milk\0"), "an ambiguous key: {text:?}");

    let (index, stored_index) = (entries(&source).await, export(&source, "by_price", None).await);
    assert_eq!(index.len(), 10);
    for target in [&from_text, &from_stored] {
        assert_eq!(entries(target).await, index);
        assert_eq!(export(target, "by_price", None).await, stored_index, "with expiry times");
    }
    shut_down(&[source, from_text, from_stored]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_do_not_match_the_table_are_rejected_and_the_others_are_indexed() {
    let shop = open_shop().await;
    let start = async |name: &str, may_overwrite| {
        let table = shop.node.table(name).await.expect("a table");
        shop.calls.import(table, may_overwrite).await.map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(start("items", false).await, Ok(()));
    for (table, rejected, reason) in [
        ("items", row("a/b", r#"{"cent":1}"#), "not a valid test.Item"),
        ("items", row("a/b", r#"{"cents":-1}"#), "not a valid test.Item"),
        ("items", row("a/b", r#"{"cents":1} {}"#), "not a valid test.Item"),
        ("items", row("a/b", "hi"), "not a test.Item"),
        ("items", row("a/b", "\x0a\x01x"), "not a test.Item"),
        ("items", row("a/b", r#"{"cents":13}"#), "index"),
        ("items", row("a", "{}"), "key type"),
        ("items", row("/b", "{}"), "first component is empty"),
        ("items", (Bytes::from("a/b"), None, Some(Timestamp::from_micros(1)), None), "versioned"),
        ("prices", row("a", r#""cheap""#), "not a valid google.protobuf.Int64Value"),
        ("visits", row("a/soon", ""), "key type"),
        ("visits", row("a/1", "not a state"), "state"),
    ] {
        let errors = import(&shop, table, std::slice::from_ref(&rejected)).await;
        assert!(matches!(&errors[..], [only] if only.contains(reason)), "{rejected:?}: {errors:?}");
        assert_eq!(export(&shop, table, None).await, []);
    }

    let priced = |key, cents| row(key, &format!(r#"{{"cents":{cents}}}"#));
    let rows = [priced("a/x", 1), priced("a/y", 13), priced("a/x", 2), priced("b/x", 3)];
    assert_eq!(import(&shop, "items", &rows).await.len(), 1);
    assert_eq!(entries(&shop).await, ["2 a|x", "3 b|x"]);
    let rows = [priced("a/x", 4), (Bytes::from("b/x"), None, None, None)];
    assert_eq!(import(&shop, "items", &rows).await, [""; 0]);
    assert_eq!(entries(&shop).await, ["4 a|x"]);

    // Rows without a version become successive versions, the last of which is a deletion.
    let rows = [row("a", "1"), row("a", r#"{"value":2}"#), (Bytes::from("a"), None, None, None)];
    assert_eq!(import(&shop, "prices", &rows).await, [""; 0]);
    let versions = export(&shop, "prices", Some(Exact::Rows)).await;
    let values: Vec<_> = versions.into_iter().map(|version| version.1).collect();
    assert_eq!(values, [None, Some(Bytes::from("2")), Some(Bytes::from("1"))]);

    for table in ["items", "prices"] {
        assert!(start(table, false).await.expect_err("has rows").contains("--overwrite"));
    }
    assert!(start("by_price", true).await.expect_err("an index").contains("into \"items\""));
    shut_down(&[shop]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_are_sent_again_while_leaders_change_are_applied_once() {
    const ROWS: usize = 1_500;
    let members = cluster_with(3, service).await;
    let table = members[1].node.table("prices").await.expect("a table");
    let import = members[1].calls.import(Arc::clone(&table), false).await.expect("starts");
    // Each application of a row without a version would add a version.
    let prepare =
        |n| import.prepare(write_of(&table, row(&format!("k{}", n % 100), &format!("{n}"))));
    let rows: Vec<_> = (0..ROWS).map(|n| prepare(n).expect("valid")).collect();
    for (member, batch) in members.iter().zip(rows.chunks(ROWS / 3)) {
        tokio::join!(import.write(batch.to_vec()), member.node.cluster().hand_over());
        breccia_testkit::waiting::wait_until("the batch is written", async || {
            import.write(batch.to_vec()).await.iter().all(Result::is_ok)
        })
        .await;
    }
    let versions = export(&members[2], "prices", Some(Exact::Rows)).await;
    assert_eq!(versions.len(), ROWS);
    let of_first_key = versions.into_iter().filter(|version| version.0 == "k0");
    let newest_first = (0..ROWS).step_by(100).rev().map(|n| Some(Bytes::from(n.to_string())));
    assert!(of_first_key.map(|version| version.1).eq(newest_first));
    shut_down(&members).await;
}
