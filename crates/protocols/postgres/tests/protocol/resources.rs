//! Clients that send too much, read too little, or keep too much open.

use breccia_postgres::limits::{PORTALS_MAX, UNREAD_TIMEOUT};
use breccia_resources::memory::Account;
use tokio::time::{sleep, timeout};

use crate::client::Server;

#[tokio::test(start_paused = true)]
async fn an_announced_length_is_checked_and_reserves_nothing() {
    let server = Server::new();
    for header in [b"Q\0\0\0\x03", b"Q\x01\0\0\x01", b"B\xff\xff\xff\xff", b"S\0\x01\0\0"] {
        let mut client = server.connect().await;
        client.write(header).await;
        assert_eq!(client.receive(1).await, "E(FATAL,08P01)");
    }
    let mut client = server.connect().await;
    client.write(b"Q\x01\0\0\0select").await;
    sleep(UNREAD_TIMEOUT).await;
    assert!(!client.task.is_finished());
    assert_eq!(server.pool.usage().reserved_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_reads_holds_little_memory_and_is_closed() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.send("Q table endless").await;
    sleep(UNREAD_TIMEOUT / 2).await;
    assert!((1..64 << 10).contains(&server.pool.usage().reserved_bytes));
    assert!(server.connect().await.exchange("Q table three").await.ends_with("C(SELECT 3) Z(I)"));
    timeout(UNREAD_TIMEOUT, client.task).await.unwrap().unwrap();
    server.wait_for_queries(0).await;
}

#[tokio::test]
async fn an_abandoned_cursor_yields_its_memory_to_another_client() {
    let server = Server::new();
    let mut idle = server.connect().await;
    let declare = "Q declare c cursor with hold for select repeat('x', 2000000)";
    assert_eq!(idle.exchange(declare).await, "C(DECLARE CURSOR) Z(I)");
    assert_eq!(server.connect().await.exchange(declare).await, "C(DECLARE CURSOR) Z(I)");
    assert_eq!(idle.receive(1).await, "E(FATAL,08006)");
}

#[tokio::test]
async fn limits_give_errors_after_which_the_memory_is_free() {
    let server = Server::new();
    let mut client = server.connect().await;
    let portals: String =
        (0..=PORTALS_MAX).map(|name| format!("B {name} - | E {name} 1 | ")).collect();
    let large = "repeat('x', 16000000)";
    let list = [large; 12].join(",");
    for messages in [
        format!("P - table endless | {portals}S"),
        format!("Q set app.a = '{}'", "x".repeat(64 << 10)),
        "Q select x from repeat('x', 1000000) x, generate_series(1, 300)".to_owned(),
        format!("Q select 1 in ({}1)", "1,".repeat(2 << 20)),
        format!("Q select {list} from three"),
        format!("Q select {list} from three where _key = 'a'"),
        format!("Q select {}''{}", format!("left({large}, length(").repeat(12), "))".repeat(12)),
    ] {
        let responses = client.exchange(&messages).await;
        assert!(responses.ends_with("E(54000) Z(I)"), "{messages:.40}: {responses:.80}");
        assert_eq!(client.exchange("Q").await, "I Z(I)");
        assert_eq!(server.pool.usage().reserved_bytes, 0);
    }
    server.wait_for_queries(0).await;
}

#[tokio::test]
async fn statements_of_several_megabytes_run_and_then_free_their_memory() {
    let server = Server::new();
    let mut client = server.connect().await;
    let rows = Vec::from_iter((0..50_000).map(|n| format!("({n}, 'the name of row {n}')")));
    let list = Vec::from_iter((0..100_000).map(|n| (1_000_000 + n).to_string())).join(", ");
    for (query, expected) in [
        (format!("select length('{}')", "1, ".repeat(3 << 20)), "9437184"),
        (format!("select count(*) from (values {}) v", rows.join(", ")), "50000"),
        (format!("select 1099999 in ({list})"), "t"),
    ] {
        let responses = client.exchange(&format!("Q {query}")).await;
        assert!(responses.contains(&format!("D({expected})")), "{query:.40}: {responses:.200}");
        assert_eq!(client.exchange("Q").await, "I Z(I)");
        assert_eq!(server.pool.usage().reserved_bytes, 0);
    }
}

#[tokio::test]
async fn a_long_script_runs_in_parts_but_only_if_all_of_its_syntax_is_right() {
    let mut client = Server::new().connect().await;
    // Each statement is large enough to end its part.
    let statement = |n| format!("select {n} where '{}' <> ''; ;", "é".repeat(2 << 20));
    let script: String = (1..=3).map(statement).collect();
    let responses = client.exchange(&format!("Q {script}")).await;
    let rows = responses.split(' ').filter(|it| it.starts_with("D("));
    assert_eq!(Vec::from_iter(rows), ["D(1)", "D(2)", "D(3)"], "{responses:.200}");
    assert_eq!(client.exchange(&format!("Q {script} select (")).await, "E(42601) Z(I)");
    assert_eq!(client.exchange(&format!("P - {script} | S")).await, "E(42601) Z(I)");
}

#[tokio::test]
async fn deep_statements_do_not_overflow_the_stack() {
    let mut client = Server::new().connect().await;
    for (prefix, suffix) in [
        ("(", ")"),
        ("+", ""),
        ("", "+n"),
        ("", "::text::int8"),
        ("", "||''"),
        ("coalesce(", ",n)"),
    ] {
        for depth in [30, 95, 190, 1_000] {
            let sql =
                format!("Q select {}n{} from three", prefix.repeat(depth), suffix.repeat(depth));
            let responses = client.exchange(&sql).await;
            assert!(
                responses.contains("D(") || responses.contains("E(54001)"),
                "{sql}: {responses}"
            );
        }
    }
}

#[tokio::test]
async fn long_numbers_are_encoded_on_a_worker_with_the_same_result() {
    let mut client = Server::new().connect().await;
    let query = "values (1e20000, null), (2, 'x')";
    let long = format!("1{}", "0".repeat(20_000));
    let responses =
        client.exchange(&format!("P - {query} | B - - | E - | B - - binary | E - 1 | S")).await;
    assert_eq!(
        responses.replace(&long, "long"),
        r"1 2 D(long,null) D(2,x) C(SELECT 2) 2 D(\0\x01\x13\x88\0\0\0\0\0\x01,null) s Z(I)"
    );
    let responses = client.exchange(&format!("Q copy ({query}) to stdout csv")).await;
    assert!(responses.contains(&format!(r"d({long},\n) d(2,x\n)")));
}

#[tokio::test]
async fn a_short_statement_that_expands_waits_for_memory() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.exchange("Q set statement_timeout = 200").await;
    let taken = Account::new(&server.pool, 0).reservation();
    taken.set(2 << 20);
    let parse = format!(
        "P - select {}a from (select *,*,*,*,*,*,*,* from pg_class) a | S",
        "a,".repeat(60)
    );
    assert_eq!(client.exchange(&parse).await, "E(57014) Z(I)");
    drop(taken);
    assert_eq!(server.connect().await.exchange(&parse).await, "1 Z(I)");
}

#[tokio::test]
async fn only_the_length_minus_one_makes_a_parameter_null() {
    let mut client = Server::new().connect().await;
    for (length, expected) in [("ffffffff", "1 2 Z(I)"), ("fffffffe", "1 E(08P01) Z(I)")] {
        let messages = format!("P - select $1 | B 0x0000_0000_0001_{length}_0000 | S");
        assert_eq!(client.exchange(&messages).await, expected);
    }
}
