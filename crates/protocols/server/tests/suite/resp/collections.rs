//! Databases, transactions, blocking commands and messages.

use anyhow::{Result, ensure};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep};

use super::{CROSS_SLOT, Client, DEADLINE, Duration, Fixture, framed};

async fn in_database_1(server: &Fixture) -> Result<Client> {
    let mut client = server.connect().await?;
    client.expect("SELECT 1\r\n", "+OK\r\n").await?;
    Ok(client)
}

async fn wait_until_blocked(client: &mut Client, count: usize) -> Result<()> {
    let deadline = Instant::now() + DEADLINE;
    loop {
        client.send("INFO clients\r\n").await?;
        if client.bulk().await?.contains(&format!("blocked_clients:{count}\r\n")) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{count} clients are never blocked");
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_transaction_may_span_slots_only_outside_database_0() -> Result<()> {
    let server = Fixture::start().await?;
    let (transaction, queued) =
        ("MULTI\r\nHSET a f 1\r\nINCR b\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    let (mut spread, mut single) = (server.connect().await?, in_database_1(&server).await?);
    spread.expect(transaction, &format!("{queued}{CROSS_SLOT}")).await?;
    single.expect(transaction, &format!("{queued}*2\r\n:1\r\n:1\r\n")).await?;
    spread.expect("EXISTS a b\r\n", ":0\r\n").await?;
    single.expect("HGET a f\r\nTYPE a\r\n", "$1\r\n1\r\n+hash\r\n").await?;
    spread.expect("FLUSHALL\r\n", "+OK\r\n").await?;
    single.expect("DBSIZE\r\n", ":0\r\n").await?;
    server.end().await
}

#[tokio::test]
async fn a_transaction_fails_if_a_watched_collection_has_changed() -> Result<()> {
    let server = Fixture::start().await?;
    let (mut watcher, mut other) = (in_database_1(&server).await?, in_database_1(&server).await?);
    watcher.expect("SADD s a\r\nWATCH s\r\n", ":1\r\n+OK\r\n").await?;
    other.expect("SADD s b\r\nSREM s b\r\n", ":1\r\n:1\r\n").await?;
    watcher.expect("MULTI\r\nDEL s\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*-1\r\n").await?;
    watcher
        .expect("WATCH s\r\nMULTI\r\nDEL s\r\nEXEC\r\n", "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:1\r\n")
        .await?;
    server.end().await
}

#[tokio::test]
async fn a_transaction_fails_if_a_watched_key_was_changed_and_changed_back() -> Result<()> {
    let server = Fixture::start().await?;
    let (mut watcher, mut other) = (in_database_1(&server).await?, in_database_1(&server).await?);
    let cases = [
        ("SET k 1\r\n", "SET k 2\r\nSET k 1\r\n", "+OK\r\n+OK\r\n", "*-1\r\n"),
        ("SET k 1\r\n", "SET k 1\r\n", "+OK\r\n", "*-1\r\n"),
        ("SET k 1\r\n", "FLUSHDB\r\nSET k 1\r\n", "+OK\r\n+OK\r\n", "*-1\r\n"),
        ("FLUSHDB\r\n", "SET k 1\r\nDEL k\r\n", "+OK\r\n:1\r\n", "*-1\r\n"),
        ("FLUSHDB\r\n", "SADD k a\r\nSREM k a\r\n", ":1\r\n:1\r\n", "*-1\r\n"),
        ("FLUSHDB\r\n", "DEL k\r\nFLUSHDB\r\n", ":0\r\n+OK\r\n", "*1\r\n+OK\r\n"),
        ("SET k 1\r\n", "SETNX k 2\r\nSET l 1\r\n", ":0\r\n+OK\r\n", "*1\r\n+OK\r\n"),
    ];
    for (before, meanwhile, replies, outcome) in cases {
        watcher.expect(&format!("{before}WATCH k\r\n"), "+OK\r\n+OK\r\n").await?;
        other.expect(meanwhile, replies).await?;
        let expected = format!("+OK\r\n+QUEUED\r\n{outcome}");
        watcher.expect("MULTI\r\nSET result 1\r\nEXEC\r\n", &expected).await?;
    }
    server.end().await
}

#[tokio::test]
async fn blocked_clients_are_served_in_order_and_one_that_left_takes_nothing() -> Result<()> {
    let server = Fixture::start().await?;
    let (mut pusher, mut waiting) = (in_database_1(&server).await?, Vec::new());
    for count in 1..=3 {
        let mut client = in_database_1(&server).await?;
        client.send("BLPOP q 0\r\n").await?;
        wait_until_blocked(&mut pusher, count).await?;
        waiting.push(client);
    }
    drop(waiting.remove(0));
    wait_until_blocked(&mut pusher, 2).await?;
    pusher.expect("RPUSH q a b c\r\n", ":3\r\n").await?;
    for (client, element) in waiting.iter_mut().zip(["a", "b"]) {
        client.receive(&format!("*2\r\n$1\r\nq\r\n$1\r\n{element}\r\n")).await?;
    }
    pusher.expect("LPOP q\r\nBLPOP q 0.01\r\n", "$1\r\nc\r\n*-1\r\n").await?;
    server.end().await
}

#[tokio::test]
async fn a_subscriber_is_notified_when_a_key_expires() -> Result<()> {
    let server = Fixture::start().await?;
    let (mut writer, mut subscriber) = (server.connect().await?, server.connect().await?);
    let channel = "$22\r\n__keyevent@0__:expired\r\n";
    let subscribed = format!("*3\r\n$9\r\nsubscribe\r\n{channel}:1\r\n");
    subscriber.expect("SUBSCRIBE __keyevent@0__:expired\r\n", &subscribed).await?;
    writer
        .expect("CONFIG SET notify-keyspace-events Ex\r\nSET k v PX 50\r\n", "+OK\r\n+OK\r\n")
        .await?;
    subscriber.receive(&format!("*3\r\n$7\r\nmessage\r\n{channel}$1\r\nk\r\n")).await?;
    server.end().await
}

#[tokio::test]
async fn a_key_sends_expired_although_its_expiry_was_set_before_that_event_was_enabled()
-> Result<()> {
    let server = Fixture::start().await?;
    let mut writer = server.connect().await?;
    let mut subscriber = server.connect().await?;
    let channel = "$22\r\n__keyevent@0__:expired\r\n";
    let subscribed = format!("*3\r\n$9\r\nsubscribe\r\n{channel}:1\r\n");
    subscriber.expect("SUBSCRIBE __keyevent@0__:expired\r\n", &subscribed).await?;
    writer.expect("SET k v EX 3\r\n", "+OK\r\n").await?;
    writer.expect("CONFIG SET notify-keyspace-events Ex\r\n", "+OK\r\n").await?;
    subscriber.receive(&format!("*3\r\n$7\r\nmessage\r\n{channel}$1\r\nk\r\n")).await?;
    server.end().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_that_never_reads_is_disconnected_without_holding_up_the_publisher()
-> Result<()> {
    let server = Fixture::start().await?;
    let (mut publisher, mut subscriber) = (server.connect().await?, server.connect().await?);
    subscriber.expect("SUBSCRIBE c\r\n", "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n").await?;
    let (message, deadline) =
        (framed(&[b"PUBLISH", b"c", &vec![0; 1 << 20]]), Instant::now() + DEADLINE);
    loop {
        publisher.send(&message).await?;
        if publisher.line().await? == ":0" {
            return server.end().await;
        }
        ensure!(Instant::now() < deadline, "the subscriber is still connected");
    }
}

#[tokio::test]
async fn a_repeated_range_read_follows_every_change_to_its_set() -> Result<()> {
    let server = Fixture::start().await?;
    let (mut spread, mut single) = (server.connect().await?, in_database_1(&server).await?);
    let members: String = (1..=200).map(|score| format!(" {score} m{score}")).collect();
    let (fill, first) = (format!("ZADD z{members}\r\n"), "ZRANGE z 1 1\r\nZRANGE z 1 1\r\n");
    let twice = |member: &str| format!("*1\r\n${}\r\n{member}\r\n", member.len()).repeat(2);
    single.expect(&fill, ":200\r\n").await?;
    single.expect(first, &twice("m2")).await?;
    spread.expect(first, "*0\r\n*0\r\n").await?;
    // Neither the number of members nor the first and the last one change.
    single
        .expect(&format!("ZADD z 1.5 m99\r\n{first}"), &format!(":0\r\n{}", twice("m99")))
        .await?;
    single
        .expect(&format!("DEL z\r\n{fill}{first}"), &format!(":1\r\n:200\r\n{}", twice("m2")))
        .await?;
    single.expect("PEXPIRE z 1\r\n", ":1\r\n").await?;
    sleep(Duration::from_millis(5)).await;
    single.expect(first, "*0\r\n*0\r\n").await?;
    server.end().await
}

#[tokio::test]
async fn a_restored_collection_wakes_a_client_in_another_database() -> Result<()> {
    let server = Fixture::start().await?;
    let (mut client, mut blocked) = (server.connect().await?, in_database_1(&server).await?);
    client.expect("GEOADD from 0 0 m\r\nDUMP from\r\n", ":1\r\n$22\r\n").await?;
    let mut payload = [0; 22];
    client.0.read_exact(&mut payload).await?;
    client.expect("SELECT 1\r\n", "\r\n+OK\r\n").await?;
    blocked.send("BZPOPMIN to 0\r\n").await?;
    wait_until_blocked(&mut client, 1).await?;
    client.expect(framed(&[b"RESTORE", b"to", b"0", &payload]), "+OK\r\n").await?;
    blocked.receive("*3\r\n$2\r\nto\r\n$1\r\nm\r\n$16\r\n3377699720527872\r\n").await?;
    server.end().await
}
