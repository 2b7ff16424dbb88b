//! Loads that send their rows without transactions.

use breccia_node::Loader;
use breccia_postgres_values::SqlState;
use breccia_shard::loads::{Loaded, LoadedRow};
use breccia_testkit::cluster::split_all;
use breccia_types::RequestError;
use breccia_types::kv::Expiry;

use crate::blocks::{begin, client, copy};
use crate::cluster::Client;
use crate::ddl::script;

/// More rows than a transaction buffers for a new table.
const ROWS: usize = 12_000;

fn lines(extra: &str) -> String {
    String::from_iter((0..ROWS).map(|id| format!("{id}\tv{id}\t{}\n", id % 7))) + extra
}

async fn new_table(client: &Client) -> Client {
    begin(
        client,
        "create table big (id int primary key, v text unique, g int)\ncreate index on big (g)",
    )
    .await
}

#[tokio::test]
async fn a_load_stores_the_entries_of_its_constraints_and_finds_every_duplicate() {
    let client = client().await;
    for extra in ["5\tnew\t0\n", "-1\tv5\t0\n", "11999\tnew\t0\n", "-1\tv11999\t0\n"] {
        let block = new_table(&client).await;
        let loaded = copy(&block, "copy big from stdin", lines(extra)).await;
        assert_eq!(loaded, Err(SqlState::UNIQUE_VIOLATION), "{extra}");
    }
    let block = new_table(&client).await;
    assert_eq!(copy(&block, "copy big from stdin", lines("")).await, Ok(ROWS as u64));
    script(&block, "commit").await;
    let lines = "select id from big where v = 'v77' => 77
        select id from big where v > 'v9998' => 9999
        select count(*) from big where g = 3 => 1714
        insert into big values (-1, 'v8000', 0) => error 23505";
    script(&client, lines).await;
}

#[tokio::test]
async fn the_stale_entry_of_a_new_table_is_no_duplicate() {
    let client = client().await;
    let block = new_table(&client).await;
    script(&block, "insert into big select -i, 'v' || i from generate_series(1, 3000) i").await;
    script(&block, "insert into big values (-9999, 'other')\ndelete from big").await;
    assert_eq!(copy(&block, "copy big from stdin", lines("")).await, Ok(ROWS as u64));
}

#[tokio::test]
async fn a_part_is_stored_once_even_if_it_is_repeated_after_a_split() {
    let client = client().await;
    let node = &client.node;
    script(&client, "create table u (id text primary key)").await;
    let table = node.table("u").await.unwrap();
    let schema = node.catalog().schema_of(table.id).unwrap();
    let mut codec = breccia_shard::typed::RowCodec::new(schema.clone());
    let rows = Vec::from_iter((0..200).map(|id| LoadedRow {
        key: id.to_string().into(),
        value: codec.pack_sent(&format!(r#"{{"id":"{id}"}}"#).into()),
        expiry: Expiry::Never,
    }));
    let loader = Loader::of_rows(node, &table, schema.revision);
    let parts = loader.divide(&rows, &Vec::from_iter(0..rows.len()));
    let (sent, unsent) = parts.split_first().unwrap();
    assert_eq!(loader.send(sent).await, Ok(Loaded::Stored));

    split_all(node).await;
    assert_eq!(loader.send(sent).await, Ok(Loaded::Stored));
    for part in unsent {
        assert_eq!(loader.send(part).await, Ok(Loaded::Moved));
        for part in loader.divide(&rows, &part.positions) {
            assert_eq!(loader.send(&part).await, Ok(Loaded::Stored));
        }
    }
    assert_eq!(node.count(&table).await, Ok(200));
    let again = loader.divide(&rows, &[7]).remove(0);
    assert_eq!(loader.send(&again).await, Ok(Loaded::Duplicate(0)));
    script(&client, "alter table u add n int").await;
    assert_eq!(loader.send(&loader.divide(&rows, &[7]).remove(0)).await, Ok(Loaded::Outdated));
}

#[tokio::test]
async fn an_import_replaces_rows_and_their_entries_and_reports_each_misfit() {
    let client = client().await;
    let node = &client.node;
    script(
        &client,
        "create table u (id text primary key, n int check (n >= 0))\ncreate index on u (n)",
    )
    .await;
    let table = node.table("u").await.unwrap();
    for (n, misfits) in [(1, 0), (2, 1)] {
        let writes = Vec::from_iter((0..400).map(|id| {
            let n = if id < misfits { -1 } else { n };
            table.put(id.to_string().into(), format!(r#"{{"id":"{id}","n":{n}}}"#).into())
        }));
        let results = node.write_imported(&table, writes.iter().collect(), None).await;
        let (rejected, written) = results.split_at(misfits);
        assert!(rejected.iter().all(|it| matches!(it, Err(RequestError::Violation(_)))));
        assert!(written.iter().all(Result::is_ok));
    }
    script(&client, "select id from u where n = 1 => 0\nselect count(*) from u where n = 2 => 399")
        .await;
}
