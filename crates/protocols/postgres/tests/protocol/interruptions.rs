//! Cancellation, timeouts and the node's shutdown.

use std::time::Duration;

use breccia_postgres::limits::STOP_GRACE;
use breccia_types::connection::{ConnectionState, Signal};
use tokio::time::Instant;

use crate::client::{Server, until};

const CANCEL_REQUEST: u32 = 80_877_102;

#[tokio::test]
async fn only_the_right_key_cancels_and_only_a_running_statement() {
    let server = Server::new();
    let mut client = server.connect().await;
    assert_eq!(server.open().start(CANCEL_REQUEST, &client.cancel_key).await, "");
    client.send("Q table stuck").await;
    server.wait_for_queries(1).await;

    let mut wrong = client.cancel_key.clone();
    wrong[7] ^= 1;
    server.open().start(CANCEL_REQUEST, &wrong).await;
    assert_eq!(server.node.state().forwarded.len(), 1);
    server.wait_for_queries(1).await;

    server.open().start(CANCEL_REQUEST, &client.cancel_key).await;
    assert!(client.receive(1).await.ends_with("E(57014) Z(I)"));
    server.wait_for_queries(0).await;
}

#[tokio::test]
async fn a_terminated_connection_ends_in_any_state_and_commits_nothing() {
    let server = Server::new();
    for (messages, state) in [
        ("Q select 1", ConnectionState::Idle),
        ("Q begin; delete from stock where id = 1", ConnectionState::InTransaction),
        ("Q begin; table none", ConnectionState::InFailedTransaction),
        ("Q table stuck", ConnectionState::Active),
        ("Q select pg_sleep(1000)", ConnectionState::Active),
        ("Q copy stock from stdin", ConnectionState::Active),
    ] {
        let mut client = server.connect().await;
        client.send(messages).await;
        let only = || server.front.connections(None).pop().expect("a connection");
        until(|| (only().state, only().statement.as_deref()) == (state, messages.get(2..))).await;
        assert_eq!(only().transaction_started_at.is_none(), state == ConnectionState::Idle);
        server.front.signal(only().process_id, Signal::Terminate);
        let mut last = String::new();
        while let Some(response) = client.next().await {
            last = response;
        }
        assert_eq!(last, "E(FATAL,57P01)", "{messages}");
        client.task.await.unwrap();
        assert_eq!((server.front.connections(None), server.node.state().commits), (Vec::new(), 0));
    }
}

#[tokio::test]
async fn the_statement_timeout_stops_every_kind_of_work() {
    let server = Server::new();
    let mut client = server.connect().await;
    for sql in [
        "table stuck",
        "table endless",
        "declare c cursor for table endless; move all c",
        "select pg_sleep(1000)",
        "select count(*) from generate_series(1, 100000) a, generate_series(1, 100000) b",
    ] {
        let responses =
            client.exchange(&format!("Q set local statement_timeout = 30; {sql}")).await;
        assert!(responses.ends_with("E(57014) Z(I)"), "{sql}: {responses}");
    }
    server.wait_for_queries(0).await;
    until(|| server.pool.usage().reserved_bytes == 0).await;
}

#[tokio::test(start_paused = true)]
async fn each_timeout_of_a_connection_closes_it_on_time() {
    for (sql, state) in [
        ("set idle_session_timeout = '7s'; set transaction_timeout = 1", "57P05"),
        (
            "begin; set idle_session_timeout = 1; set idle_in_transaction_session_timeout = '7s'",
            "25P03",
        ),
        ("begin; set transaction_timeout = '7s'; table stuck", "25P04"),
    ] {
        let mut client = Server::new().connect().await;
        let start = Instant::now();
        client.send(&format!("Q {sql}")).await;
        assert!(client.receive(2).await.ends_with(&format!("E(FATAL,{state})")), "{sql}");
        assert_eq!(start.elapsed(), Duration::from_secs(7));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_lets_transactions_finish_within_the_grace_period() {
    let server = Server::new();
    let mut idle = server.connect().await;
    let mut quick = server.connect().await;
    let mut slow = server.connect().await;
    quick.exchange("Q begin").await;
    slow.exchange("Q begin").await;
    let start = Instant::now();
    server.stop.cancel();
    assert_eq!(idle.receive(1).await, "E(FATAL,57P01)");
    assert_eq!(quick.exchange("Q commit | Q begin").await, "C(COMMIT) Z(I) E(FATAL,57P01)");
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert_eq!(slow.receive(1).await, "E(FATAL,57P01)");
    assert_eq!(start.elapsed(), STOP_GRACE);
}

#[tokio::test(start_paused = true)]
async fn a_query_stops_when_its_client_disconnects() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.send("Q table stuck | X").await;
    server.wait_for_queries(1).await;
    drop(client);
    server.wait_for_queries(0).await;
}
