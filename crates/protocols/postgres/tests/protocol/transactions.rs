//! When a connection buffers its writes, and how it reports their commit.

use breccia_postgres_dialect::write::Isolation::{ReadCommitted, RepeatableRead, Serializable};
use breccia_postgres_values::SqlState;
use futures::future::{FutureExt, pending, ready};

use crate::client::Server;
use crate::node::catalog_with_unique;

const DELETE: &str = "delete from stock where id = 1";

#[tokio::test]
async fn a_buffer_is_opened_only_where_it_is_needed_and_has_the_chosen_level() {
    for (messages, isolation) in [
        ("Q WRITE", None),
        ("P - WRITE | B - - | E - | H | S", None),
        ("Q begin; table three", None),
        ("Q create table u as select 1", None),
        (
            "Q set default_transaction_isolation = serializable | Q create table u as select 1",
            Some(Serializable),
        ),
        ("Q begin; select n from stock for update", Some(ReadCommitted)),
        ("Q begin isolation level repeatable read; WRITE", Some(RepeatableRead)),
        ("Q set default_transaction_isolation = serializable | Q table three", None),
        ("Q begin isolation level serializable; select 1", Some(Serializable)),
        (
            "Q begin isolation level serializable; table none | Q abort and chain; WRITE",
            Some(Serializable),
        ),
    ] {
        let server = Server::new();
        server.connect().await.exchange(&messages.replace("WRITE", DELETE)).await;
        assert_eq!(server.node.state().isolation, isolation, "{messages}");
    }
    let server = Server::new();
    let late = "Q begin; table three; set transaction isolation level serializable";
    assert!(server.connect().await.exchange(late).await.ends_with("E(25001) Z(E)"));
}

#[tokio::test]
async fn a_portal_starts_its_query_before_the_client_learns_that_it_is_bound() {
    for (messages, queries) in [
        ("Q begin | P - table three | B a - | S", 1),
        ("Q begin | P - table three | B a - | B b - | E a | S", 2),
        ("P - table three | B a - | S", 0),
        ("Q begin | P - select random() from three | B a - | S", 0),
    ] {
        let server = Server::new();
        let mut client = server.connect().await;
        client.exchange(messages).await;
        let started = server.node.state().calls.iter().filter(|call| **call == "query").count();
        assert_eq!(started, queries, "{messages}");
    }
}

#[tokio::test]
async fn a_snapshot_is_imported_only_at_the_start_of_a_transaction_that_has_one() {
    for (start, state) in
        [("begin", "0A000"), ("begin isolation level serializable; select 1", "25001")]
    {
        let messages = format!("Q {start}; set transaction snapshot '1-1-1'");
        let responses = Server::new().connect().await.exchange(&messages).await;
        assert!(responses.ends_with(&format!("E({state}) Z(E)")), "{responses}");
    }
}

#[tokio::test]
async fn a_serializable_upsert_that_may_skip_a_row_is_buffered() {
    let skip = "on conflict (id) do update set n = excluded.n where stock.n < excluded.n";
    for (rows, conflict, short_writes, isolation) in [
        ("(1, 5)", skip, "on", None),
        ("(1, 5), (2, 7)", "", "on", None),
        ("(1, 5), (2, 7)", "on conflict (id) do update set n = excluded.n", "on", None),
        ("(1, 5), (1, 6), (2, 7)", skip, "on", Some(Serializable)),
        ("(1, 5), (2, 7)", "on conflict do nothing", "on", None),
        ("(1, 5), (2, 7)", "on conflict do nothing", "off", Some(Serializable)),
    ] {
        let server = Server::new();
        let mut client = server.connect().await;
        client.exchange("Q set default_transaction_isolation = serializable").await;
        client.exchange(&format!("Q set breccia.short_writes = {short_writes}")).await;
        let insert = format!("Q insert into stock (id, n) values {rows} {conflict}");
        let responses = client.exchange(&insert).await;
        assert!(responses.starts_with("C(INSERT"), "{insert}: {responses}");
        assert_eq!(server.node.state().isolation, isolation, "{insert}");
    }
}

#[tokio::test]
async fn a_serializable_write_is_rejected_if_a_new_constraint_requires_a_buffer() {
    const RUN: &str = "B - a | E - | S";
    const DONE: &str = "2 C(INSERT 0 3) Z(I)";
    for (level, first, isolation) in
        [("read committed", DONE, None), ("serializable", "2 E(40001) Z(I)", Some(Serializable))]
    {
        let server = Server::new();
        let mut client = server.connect().await;
        client.exchange(&format!("Q set default_transaction_isolation = '{level}'")).await;
        let insert = "insert into stock (id, n) values (1, 5), (2, 7) on conflict do nothing";
        client.exchange(&format!("P a {insert} | S")).await;
        server.node.state().newer_catalog = Some(catalog_with_unique());
        assert_eq!(client.exchange(RUN).await, first, "{level}");
        assert_eq!(client.exchange(RUN).await, DONE, "{level}");
        assert_eq!(server.node.state().isolation, isolation, "{level}");
    }
}

#[tokio::test]
async fn a_new_constraint_does_not_abort_a_serializable_write_that_is_already_buffered() {
    let server = Server::new();
    let mut client = server.connect().await;
    let insert = "insert into stock (id, n) values (1, 5), (2, 7) on conflict do nothing";
    client.exchange(&format!("P a {insert} | S")).await;
    client.exchange("Q begin isolation level serializable").await;
    server.node.state().newer_catalog = Some(catalog_with_unique());
    assert_eq!(client.exchange("B - a | E - | S").await, "2 C(INSERT 0 3) Z(T)");
    assert!(server.node.state().newer_catalog.is_none(), "the write was planned again");
    assert_eq!(server.node.state().isolation, Some(Serializable));
}

#[tokio::test]
async fn no_statement_changes_the_modes_after_a_query() {
    for change in [
        "set transaction read write",
        "set transaction isolation level read committed",
        "reset transaction_read_only",
        "reset transaction_isolation",
        "select set_config('transaction_isolation', 'read committed', true)",
    ] {
        let server = Server::new();
        let mut client = server.connect().await;
        client.exchange("Q begin isolation level serializable read only; table three").await;
        let responses = client.exchange(&format!("Q {change}")).await;
        assert!(responses.ends_with("E(25001) Z(E)"), "{change}: {responses}");
        client.exchange("Q rollback and chain").await;
        let level = client.exchange("Q show transaction_isolation").await;
        assert!(level.contains("D(serializable)"), "{change}: {level}");
        let mode = client.exchange("Q show transaction_read_only").await;
        assert!(mode.contains("D(on)"), "{change}: {mode}");
    }
}

/// cockroach#74283
#[tokio::test(start_paused = true)]
async fn nothing_commits_before_the_sync() {
    for end in ["", " | H"] {
        let server = Server::new();
        let mut client = server.connect().await;
        client.send(&format!("P - {DELETE} | B - - | E -{end}")).await;
        while client.next().await.unwrap() != "C(DELETE 3)" {}
        assert_eq!(server.node.state().commits, 0);
        assert_eq!(client.exchange("S").await, "Z(I)");
        assert_eq!(server.node.state().commits, 1);
    }
}

#[tokio::test]
async fn a_failed_commit_ends_the_transaction() {
    let server = Server::new();
    let mut client = server.connect().await;
    for (messages, expected) in [
        ("Q begin; WRITE; commit and chain", "C(BEGIN) C(DELETE 3)"),
        ("Q WRITE; WRITE", "C(DELETE 3)"),
        ("P - WRITE | B - - | E - | B - - | E - | S", "1 2 C(DELETE 3) 2 C(DELETE 3)"),
    ] {
        server.node.state().commit_error = Some(SqlState::SERIALIZATION_FAILURE);
        let responses = client.exchange(&messages.replace("WRITE", DELETE)).await;
        assert_eq!(responses, format!("{expected} E(40001) Z(I)"));
        assert_eq!(server.node.state().buffered, None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_discards_the_buffer_but_never_denies_a_commit() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.exchange("Q set transaction_timeout = '2s'").await;
    for (end, expected) in [(ready(Ok(())).boxed(), "C(COMMIT)"), (pending().boxed(), "E(40003)")] {
        client.exchange(&format!("Q begin; {DELETE}")).await;
        server.node.state().on_cancel = Some(end);
        assert_eq!(client.exchange("Q commit").await, format!("N(00000) {expected} Z(I)"));
    }
    client.exchange(&format!("Q begin; {DELETE}")).await;
    assert!(client.receive(1).await.contains("25P04"));
    assert_eq!(server.node.state().buffered, None);
    assert_eq!(server.node.state().commits, 1);
}

#[tokio::test(start_paused = true)]
async fn a_commit_runs_to_its_end_after_the_connection_dies() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.exchange(&format!("Q begin; {DELETE}; {DELETE}")).await;
    server.node.state().on_cancel = Some(ready(Ok(())).boxed());
    client.send("Q commit").await;
    assert_eq!(client.next().await.unwrap(), "N(00000)");
    drop(client.pipe);
    client.task.await.unwrap();
    assert_eq!(server.node.state().commits, 2);
}
