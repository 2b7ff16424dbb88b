//! Writes and `copy … from stdin`.

use breccia_postgres::limits::MESSAGE_BYTES_MAX;
use breccia_postgres_values::{Error, SqlState, Type};
use futures::future::{FutureExt, pending, ready};

use crate::client::Server;
use crate::node::{canceled, catalog};

const DELETE: &str = "delete from stock where id = 1";
const COPY_IN: &str = r"G(\0\0\x02\0\0\0\0)";

#[tokio::test]
async fn responses_agree_with_the_number_of_commits() {
    let server = Server::new();
    for (messages, expected, commits) in [
        ("Q WRITE", "C(DELETE 3) Z(I)", 1),
        ("P - truncate stock | D S - | B - - | E - | S", "1 t() n 2 C(TRUNCATE TABLE) Z(I)", 1),
        (
            "Q with gone as (WRITE returning n) table gone",
            "T(n:20) D(1) D(2) D(3) C(SELECT 3) Z(I)",
            1,
        ),
        ("P - update stock set n = $1 returning id | D S - | S", "1 t(20) T(id:23) Z(I)", 0),
        (
            "P - WRITE returning n | B - - | E - 2 | E - 2 | E - | S",
            "1 2 D(1) D(2) s D(3) C(DELETE 1) C(DELETE 0) Z(I)",
            1,
        ),
        ("Q prepare a as WRITE; execute a", "C(PREPARE) C(DELETE 3) Z(I)", 1),
        ("Q begin read only; copy stock from stdin", "C(BEGIN) E(25006) Z(E)", 0),
        ("Q set transaction read only; WRITE", "C(SET) E(25006) Z(I)", 0),
        ("Q set lock_timeout = '1s'; WRITE", "C(SET) C(DELETE 3) Z(I)", 1),
        ("Q WRITE; WRITE", "C(DELETE 3) C(DELETE 3) Z(I)", 2),
        ("Q begin; WRITE | Q commit", "C(BEGIN) C(DELETE 3) Z(T) C(COMMIT) Z(I)", 1),
        ("Q WRITE; begin; rollback", "C(DELETE 3) C(BEGIN) C(ROLLBACK) Z(I)", 0),
        ("Q WRITE; commit; table none", "C(DELETE 3) N(25P01) C(COMMIT) E(42P01) Z(I)", 1),
        (
            "Q begin; WRITE; savepoint a; WRITE; rollback to a; end",
            "C(BEGIN) C(DELETE 3) C(SAVEPOINT) C(DELETE 3) C(ROLLBACK) C(COMMIT) Z(I)",
            1,
        ),
        (
            "Q begin; WRITE; table none | Q end",
            "C(BEGIN) C(DELETE 3) E(42P01) Z(E) C(ROLLBACK) Z(I)",
            0,
        ),
        // materialize#37932 and cockroach#44803: an error undoes its pipeline or its message.
        ("P - WRITE | B - - | E - | P - table none | S", "1 2 C(DELETE 3) E(42P01) Z(I)", 0),
        ("Q WRITE; table none", "C(DELETE 3) E(42P01) Z(I)", 0),
        ("Q set breccia.non_atomic = on; WRITE; table none", "C(SET) C(DELETE 3) E(40003) Z(I)", 1),
        ("Q copy stock from stdin | d 0x01 | H | d 0x0203 | c", "G C(COPY 3) Z(I)", 1),
        ("Q copy stock from stdin | d 0x01 | f 0x00", "G E(57014) Z(I)", 0),
    ] {
        let mut client = server.connect().await;
        let responses = client.exchange(&messages.replace("WRITE", DELETE)).await;
        assert_eq!(responses.replace(COPY_IN, "G"), expected, "{messages}");
        assert_eq!(std::mem::take(&mut server.node.state().commits), commits, "{messages}");
    }
}

#[tokio::test]
async fn a_prepared_write_is_planned_again_if_its_shard_has_a_newer_schema() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.exchange("P a delete from stock where id = $1 returning n | S").await;
    let done = "2 D(1) D(2) D(3) C(DELETE 3) Z(I)";
    let changed = "2 E(0A000,RevalidateCachedQuery) Z(I)";
    for (newer, expected) in [(None, done), (Some(Type::INT8), done), (Some(Type::TEXT), changed)] {
        server.node.state().newer_catalog = newer.map(catalog);
        assert_eq!(client.exchange("B - a 7 | E - | S").await, expected);
    }
    assert_eq!(server.node.state().commits, 2);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_reports_what_the_write_has_really_done() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.exchange("Q set statement_timeout = '2s'").await;
    for (end, expected) in [
        (ready(Err(canceled())).boxed(), "E(57014) Z(I)"),
        (ready(Err(Error::new(SqlState::SERIALIZATION_FAILURE, ""))).boxed(), "E(57014) Z(I)"),
        (ready(Ok(())).boxed(), "C(DELETE 3) Z(I)"),
        (pending().boxed(), "E(40003) Z(I)"),
    ] {
        server.node.state().on_cancel = Some(end);
        let started = tokio::time::Instant::now();
        client.send(&format!("Q {DELETE}")).await;
        assert_eq!(client.next().await.unwrap(), "N(00000)");
        assert!(started.elapsed().is_zero(), "the notice arrives while the write runs");
        assert_eq!(client.receive(1).await, expected);
    }
}

#[tokio::test]
async fn a_copy_takes_messages_of_any_size_and_needs_its_end() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.send("P - copy stock from stdin | B - - | E - | S").await;
    client.write(b"d").await;
    client.write(&u32::try_from(MESSAGE_BYTES_MAX + 4).unwrap().to_be_bytes()).await;
    client.write(&vec![0; MESSAGE_BYTES_MAX]).await;
    assert!(server.pool.usage().reserved_bytes < 2 << 20);
    let expected = format!("1 2 {COPY_IN} C(COPY {MESSAGE_BYTES_MAX}) Z(I)");
    assert_eq!(client.exchange("c | S").await, expected);

    client.send("Q copy stock from stdin | d 0x01").await;
    assert_eq!(client.next().await.unwrap(), COPY_IN);
    drop(client.pipe);
    client.task.await.unwrap();
    assert_eq!(server.node.state().commits, 1);
}

#[tokio::test]
async fn a_copy_commits_at_the_sync_that_follows_its_data() {
    let server = Server::new();
    for (rest, expected, commits) in
        [("c | S", "C(COPY 1) Z(I)", 1), ("c | P - table none | S", "C(COPY 1) E(42P01) Z(I)", 0)]
    {
        let mut client = server.connect().await;
        client.send("P - copy stock from stdin | B - - | E - | S | d 0x01").await;
        assert_eq!(client.exchange(rest).await, format!("1 2 {COPY_IN} {expected}"));
        assert_eq!(std::mem::take(&mut server.node.state().commits), commits, "{rest}");
    }
}

#[tokio::test]
async fn a_copy_whose_commit_fails_is_not_reported_as_complete() {
    let server = Server::new();
    server.node.state().commit_error = Some(SqlState::SERIALIZATION_FAILURE);
    let mut client = server.connect().await;
    client.send("P - copy stock from stdin | B - - | E - | S | d 0x01").await;
    assert_eq!(client.exchange("c | S").await, format!("1 2 {COPY_IN} E(40001) Z(I)"));
}

#[tokio::test]
async fn a_bad_row_is_reported_before_the_end_of_the_data() {
    let server = Server::new();
    let mut client = server.connect().await;
    let responses = client.exchange("Q copy stock from stdin | d 0x21").await;
    assert_eq!(responses, format!("{COPY_IN} E(22P04) Z(I)"));
    assert_eq!(
        client.exchange("d 0x01 | c | Q select 1").await,
        "T(?column?:23) D(1) C(SELECT 1) Z(I)"
    );
}

#[tokio::test]
async fn a_table_cannot_be_dropped_or_truncated_under_a_portal_of_the_transaction() {
    let server = Server::new();
    for (messages, end) in [
        ("Q DECLARE; truncate stock, three", "E(55006) Z(E)"),
        ("Q DECLARE; move all c; drop table public.three", "E(55006) Z(E)"),
        ("P - table three | B p - | E p 1 | S | Q truncate three", "E(55006) Z(E)"),
        ("Q DECLARE; drop table if exists stock, other.three", "C(DROP TABLE) Z(T)"),
        ("Q DECLARE; close c; drop table three", "C(DROP TABLE) Z(T)"),
        ("Q DECLARE; commit; begin; drop table three", "C(DROP TABLE) Z(T)"),
        ("P - table three | B - - | E - | S | Q drop table three", "C(DROP TABLE) Z(T)"),
    ] {
        let mut client = server.connect().await;
        client.exchange("Q begin").await;
        let messages = messages.replace("DECLARE", "declare c cursor with hold for table three");
        let responses = client.exchange(&messages).await;
        assert!(responses.ends_with(end), "{messages}: {responses}");
    }
}
