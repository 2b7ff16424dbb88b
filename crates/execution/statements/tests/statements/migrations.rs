//! Transactions that alter existing tables.

use std::time::Duration;

use breccia_postgres_dialect::write::Isolation;
use breccia_types::RequestError;
use tokio::time::timeout;

use crate::blocks::{begin, client};
use crate::cluster::{Client, cluster};
use crate::ddl::script;

/// How long a test watches a request that must not end.
const BLOCKED_FOR: Duration = Duration::from_millis(200);

async fn stored(client: &Client, key: &str) -> String {
    let table = client.node.table("t").await.unwrap();
    let row = client.node.get(&table, key.as_bytes()).await.unwrap().unwrap();
    String::from_utf8(row.value.to_vec()).unwrap()
}

async fn put(client: &Client, key: &str, row: &str) -> Result<(), RequestError> {
    let table = client.node.table("t").await?;
    let write = table.put(key.to_owned().into(), row.to_owned().into());
    client.node.write(&table, write, None).await.map(drop)
}

#[tokio::test]
async fn a_rollback_undoes_every_definition() {
    let client = client().await;
    let lines = "create table p (id int primary key, price numeric(6,2), e text unique)
        create index by_price on p (price)
        insert into p values (1, 19.99, 'a')";
    script(&client, lines).await;
    for lines in [
        "alter table p alter price type int\nselect price from p => 20",
        "insert into p values (2, 2, 'b')\nalter table p add c int default 1",
        "alter table p drop constraint p_e_key\ninsert into p values (2, 2, 'a')",
        "alter table p rename price to cost\nupdate p set cost = 0\ndrop index by_price",
        "alter table p drop constraint p_pkey\ninsert into p values (1, 2, 'b')",
        "alter table p drop price\nalter table p add price text\nselect * from p => 1|a|null",
        "alter index by_price rename to other\ncreate index by_price on p (e, price)",
        "alter table p add check (price > 5)\nalter table p add unique (price)",
    ] {
        begin(&client, lines).await.roll_back_to(0).await;
        let lines = "select * from p => 1|19.99|a
            insert into p values (2, 1, 'a') => error 23505
            insert into p values (2, 19.99, 'b'), (3, 1, 'c')
            delete from p where id > 1
            select indexname from pg_indexes where tablename = 'p' order by 1 => by_price; p_e_key; p_pkey";
        script(&client, lines).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn others_see_the_old_table_until_the_commit_and_then_all_of_the_new_one() {
    let cluster = cluster().await;
    let client = Client::new(&cluster.nodes[0]);
    let other = Client::new(&cluster.nodes[1]);
    let lines = "create table t (id serial primary key, n int, old text not null)
        create index on t (n)
        create table version (v int)
        insert into version values (1)
        insert into t (n, old) values (10, 'a'), (20, 'b'), (20, 'c')";
    script(&client, lines).await;
    let lines = "update t set n = n + 1 where id = 1
        alter table t add m bigint
        update t set m = 2 * n
        alter table t alter m set not null
        alter table t rename n to k
        alter table t drop old
        insert into t (k, m) values (40, 80) returning * => 4|40|80; INSERT 0 1
        alter table t rename k to units
        alter table t add unit text not null default 'kg'
        delete from t where id = 3
        alter table t add unique (m)
        create index on t (unit)
        insert into t (units, m) values (7, 80) on conflict (m) do update set unit = 'g'
        select id from t where units = 20 => 2
        select * from t order by id => 1|11|22|kg; 2|20|40|kg; 4|40|80|g
        update version set v = 2";
    let block = begin(&client, lines).await;
    script(&other, "select * from t order by id => 1|10|a; 2|20|b; 3|20|c").await;
    assert_eq!(stored(&other, "1").await, r#"{"id":1,"n":10,"old":"a"}"#);
    script(&block, "commit").await;
    let lines = "select * from t order by id => 1|11|22|kg; 2|20|40|kg; 4|40|80|g
        select v from version => 2
        select id from t where units = 40 => 4
        select id from t where units = 11 => 1
        select id from t where unit = 'kg' order by id => 1; 2
        insert into t (units, m) values (0, 22) => error 23505
        insert into t (units, m) values (0, 80) => error 23505
        insert into t (units) values (0) => error 23502";
    script(&other, lines).await;
    assert_eq!(stored(&other, "2").await, r#"{"id":2,"units":20,"m":40,"unit":"kg"}"#);
    assert!(client.notices.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_constraint_is_checked_against_the_rows_that_the_transaction_sees() {
    let client = client().await;
    let block = begin(&client, "insert into t values (3, 20), (4, null)").await;
    let mark = block.transaction.as_ref().unwrap().savepoint();
    for line in [
        "alter table t add unique (n) => error 23505",
        "alter table t alter n set not null => error 23502",
        "alter table t add check (id < 3) => error 23514",
        "alter table t add m int not null => error 23502",
        "alter table t alter n type smallint using n::smallint, add primary key (n) => error 42P16",
    ] {
        script(&block, line).await;
        block.roll_back_to(mark).await;
    }
    let lines = "delete from t where id in (2, 4)
        alter table t add unique (n), alter n set not null
        insert into t values (5, 10) => error 23505";
    script(&block, lines).await;
    block.roll_back_to(mark).await;
    script(&block, "commit").await;
    script(&client, "select n from t order by id => 10; 20; 20; null").await;

    let lines = "create table v (id int primary key, n int) with (versioned)
        insert into v values (1, null)
        update v set n = 1";
    script(&client, lines).await;
    begin(&client, "alter table v alter n set not null => error 23502").await;
}

#[tokio::test]
async fn a_rollback_forgets_the_counter_of_a_new_identity() {
    let client = client().await;
    script(&client, "create table u (id int not null, n int)").await;
    let lines = "alter table u alter id add generated by default as identity
        insert into u (n) values (0) returning id => 1; INSERT 0 1";
    begin(&client, lines).await.roll_back_to(0).await;
    let lines = "alter table u alter id add generated by default as identity (start with 5000)
        insert into u (n) values (0) returning id => 5000; INSERT 0 1";
    script(&client, lines).await;
    let lines = "alter table u alter id drop identity
        alter table u alter id add generated by default as identity => error 25001";
    begin(&client, lines).await;
}

#[tokio::test]
async fn an_index_finds_the_rows_that_were_written_under_another_name() {
    let client = client().await;
    let lines = "create index on t (n)\ncommit";
    begin(&client, lines).await;
    for start in ["select 1", "truncate t"] {
        let lines = format!(
            "{start}
            alter table t rename n to a
            insert into t (a) values (30)
            alter table t rename a to n
            delete from t where n = 30 => DELETE 1
            commit"
        );
        begin(&client, &lines).await;
    }
}

#[tokio::test]
async fn a_savepoint_brings_back_a_draft_and_the_rows_in_its_form() {
    let client = client().await;
    let block = begin(&client, "alter table t rename n to a\ninsert into t values (3, 30)").await;
    let mark = block.transaction.as_ref().unwrap().savepoint();
    for lines in [
        "alter table t rename a to b\nupdate t set b = 0",
        "alter table t alter a type text\nupdate t set a = 'x'",
        "alter table t drop a\ntruncate t\ninsert into t values (9)",
    ] {
        script(&block, lines).await;
        block.roll_back_to(mark).await;
        script(&block, "select sum(a) from t => 60").await;
    }
    script(&block, "commit").await;
    script(&client, "select * from t order by id => 1|10; 2|20; 3|30").await;
    assert_eq!(stored(&client, "3").await, r#"{"id":3,"a":30}"#);
}

#[tokio::test]
async fn a_column_is_converted_or_swapped_by_a_copy_that_keeps_indexes_and_identities() {
    let client = client().await;
    let lines = "create index by_n on t (n)
        alter table t add unique (n)
        alter table t add m int default 5
        alter table t rename n to x
        alter table t rename m to n
        alter table t alter x type text
        insert into t (x) values ('30') returning id => 3; INSERT 0 1
        commit";
    begin(&client, lines).await;
    let lines = "select * from t where x >= '20' order by id => 2|20|5; 3|30|5
        insert into t (x) values ('10') => error 23505
        select indexdef from pg_indexes where indexname = 'by_n' => CREATE INDEX by_n ON public.t USING btree (x)";
    script(&client, lines).await;
}

#[tokio::test]
async fn a_primary_key_is_dropped_replaced_or_converted() {
    let client = client().await;
    let lines = "create index by_n on t (n)
        alter table t drop constraint t_pkey, add primary key (n, id)
        insert into t values (1, 30)
        insert into t values (1, 10) => error 23505
        alter table t drop constraint t_pkey, add primary key (id) => error 23505
        alter table t alter n type text
        select id from t where n = '20' => 2
        alter table t drop id
        insert into t values ('10')
        select count(*) from t where n = '10' => 2
        alter index by_n rename to by_text
        drop index by_text";
    script(&client, lines).await;
}

#[tokio::test]
async fn what_no_rollback_could_undo_is_rejected() {
    let client = client().await;
    script(&client, "create table fed (n int) with (changes = '1h')").await;
    for line in [
        "alter table t set (changes = '1h')",
        "alter sequence t_id_seq restart with 7",
        "alter table fed alter n type text",
    ] {
        begin(&client, &format!("{line} => error 25001")).await;
    }
    script(&client, "insert into t (n) values (0) returning id => 3; INSERT 0 1").await;
}

#[tokio::test]
async fn a_migration_waits_for_writers_and_blocks_them_but_no_reader() {
    let client = client().await;
    for (definition, rows) in [
        ("alter table t add m int default 1", "1|16|1; 2|20|1; 3|30|1"),
        ("alter table t alter m type text", "1|22|1; 2|20|1; 3|30|1"),
        ("truncate t", "3|30|1"),
    ] {
        script(&client, "delete from t where id = 3").await;
        let earlier = begin(&client, "update t set n = n + 1 where id = 1").await;
        let migration = client.begin(Isolation::ReadCommitted);
        let defining = migration.start(definition).await;
        script(&client, "select n from t where id = 2 => 20").await;
        assert!(!defining.is_finished(), "{definition}");
        script(&earlier, "commit").await;
        assert!(!defining.await.unwrap().starts_with("error"), "{definition}");

        let later = client.begin(Isolation::ReadCommitted);
        let updating = later.start("update t set n = n + 5 where id = 1").await;
        let inserting = client.start("insert into t (id, n) values (3, 30)").await;
        script(&client, "select n from t where id = 2 => 20").await;
        script(&migration, "commit").await;
        assert!(updating.await.unwrap().starts_with("UPDATE"), "{definition}");
        script(&later, "commit").await;
        assert_eq!(inserting.await.unwrap(), "INSERT 0 1", "{definition}");
        assert_eq!(client.answer("select * from t order by id").await, rows);
    }
}

#[tokio::test]
async fn a_lone_truncate_or_drop_waits_for_writers_and_can_give_up() {
    let mut client = client().await;
    let writer = begin(&client, "insert into t values (3, 30)").await;
    client.options.lock_timeout = Some(Duration::from_millis(50));
    script(&client, "truncate t => error 55P03\ndrop table t => error 55P03").await;
    client.options.lock_timeout = None;
    let dropping = client.start("drop table t").await;
    script(&writer, "insert into t values (4, 40)\ncommit").await;
    assert_eq!(dropping.await.unwrap(), "DROP TABLE");
}

#[tokio::test]
async fn two_migrations_of_a_table_run_one_after_the_other() {
    let client = client().await;
    let first = begin(&client, "alter table t add a int default 0").await;
    let second = client.begin(Isolation::ReadCommitted);
    let waiting = second.start("alter table t add b int").await;
    script(&first, "commit").await;
    assert_eq!(waiting.await.unwrap(), "ALTER TABLE");
    let alone = client.clone();
    let online = tokio::spawn(async move { alone.answer("alter table t add c int").await });
    script(&second, "update t set a = 1, b = 2\ncommit").await;
    assert_eq!(online.await.unwrap(), "ALTER TABLE");
    script(&client, "select * from t where id = 1 => 1|10|1|2|null").await;
}

#[tokio::test]
async fn a_draft_holds_back_puts_even_after_its_lock_is_lost() {
    let client = client().await;
    let block = begin(&client, "alter table t add check (n > 0)").await;
    client.node.transactions().lose_row_locks();
    let mut writing = Box::pin(put(&client, "3", r#"{"id":3,"n":-1}"#));
    assert!(timeout(BLOCKED_FOR, &mut writing).await.is_err());
    script(&block, "commit => error 40001").await;
    block.roll_back_to(0).await;
    assert_eq!(writing.await, Ok(()));
}

#[tokio::test]
async fn a_snapshot_reads_its_own_drafts() {
    let client = client().await;
    for (isolation, name) in [(Isolation::RepeatableRead, "a"), (Isolation::Serializable, "b")] {
        let lines = format!(
            "select count(*) from t => 2
            alter table t add {name} int default 1
            update t set {name} = {name} + n where id = 1
            alter table t add check ({name} > 0)
            select sum({name}) from t => 12
            select {name} from t where id = 2 => 1
            commit"
        );
        script(&client.begin(isolation), &lines).await;
    }
    script(&client, "select * from t order by id => 1|10|11|11; 2|20|1|1").await;
}

#[tokio::test]
async fn a_lone_alter_table_waits_for_open_writers_instead_of_failing_them() {
    let client = client().await;
    for sql in ["alter table t add m int default 1", "alter table t add check (n > 0)"] {
        let writer = begin(&client, "update t set n = n + 1").await;
        let altering = client.start(sql).await;
        script(&client, "select count(*) from t => 2").await;
        script(&writer, "commit").await;
        assert_eq!(altering.await.unwrap(), "ALTER TABLE");
    }
    script(&client, "select * from t order by id => 1|12|1; 2|22|1").await;
}

#[tokio::test]
async fn an_unvalidated_check_holds_for_new_rows_and_spares_the_old_ones() {
    let client = client().await;
    let shown =
        "select convalidated, pg_get_constraintdef(oid) from pg_constraint where conname = 'big'";
    let lines = format!(
        "alter table t add constraint big check (n > 15) not valid
        {shown} => f|CHECK ((n > 15)) NOT VALID
        insert into t values (3, 5) => error 23514
        update t set n = n + 1 => error 23514
        alter table t alter n set not null, alter n type smallint
        alter table t add m serial
        alter table t validate constraint big => error 23514
        alter table t validate constraint t_pkey => error 42809
        alter table t validate constraint other => error 42704"
    );
    script(&client, &lines).await;
    begin(&client, "alter table t validate constraint big => error 23514")
        .await
        .roll_back_to(0)
        .await;
    assert!(matches!(
        put(&client, "3", r#"{"id":3,"n":1,"m":0}"#).await,
        Err(RequestError::Violation(_))
    ));

    script(&client, "delete from t where id = 1").await;
    let writer = begin(&client, "update t set n = 30").await;
    let block = begin(&client, "select 1").await;
    let validating = block.start("alter table t validate constraint big").await;
    script(&writer, "commit").await;
    assert_eq!(validating.await.unwrap(), "ALTER TABLE");
    script(&block, "commit").await;
    script(&client, &format!("{shown} => t|CHECK ((n > 15))")).await;
}

#[tokio::test]
async fn a_copy_computes_the_values_that_no_rewrite_can() {
    let client = client().await;
    let lines = "alter table t add u uuid not null default gen_random_uuid(), add s serial unique
        select count(distinct u), sum(s) from t => 2|3
        insert into t (n) values (30) returning id, s => 3|3; INSERT 0 1
        alter table t alter n type text using 'no. ' || n + id, drop u
        alter table t alter n type varchar(5) using n::varchar(5)
        select n from t order by id => no. 1; no. 2; no. 3
        alter table t alter n type int using n::int + 1 => error 22P02
        alter table t alter n type int using nullif(id, 2), alter n set not null => error 23502
        create table keyless as select n from t
        alter table keyless add id bigint generated always as identity primary key
        select max(id) from keyless => 3
        create unique index by_n on keyless (n)
        alter table keyless add constraint one_n unique using index by_n
        select conname from pg_constraint where contype = 'u' order by 1 => one_n; t_s_key";
    script(&client, lines).await;
}

#[tokio::test]
async fn an_identity_that_was_rolled_back_leaves_no_counter() {
    let client = client().await;
    begin(&client, "alter table t add m serial").await.roll_back_to(0).await;
    let lines = "alter table t add m int generated always as identity (start with 5000000)
        select min(m) from t => 5000000";
    script(&client, lines).await;
}
