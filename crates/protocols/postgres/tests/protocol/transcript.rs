//! Compares sequences of messages with those that PostgreSQL 18 has sent.

use tokio::net::TcpStream;

use crate::client::{Client, Server, VERSION};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/protocol/transcript.txt");

#[tokio::test]
async fn responses_equal_those_recorded_from_postgresql() {
    if let Ok(address) = std::env::var("RECORD_FROM_POSTGRES") {
        let recorded = replay(async || connect_to_postgresql(&address).await).await;
        std::fs::write(PATH, recorded).unwrap();
    }
    let server = Server::new();
    let actual = replay(async || server.connect().await).await;
    let expected = std::fs::read_to_string(PATH).unwrap();
    for (actual, expected) in actual.split("\n> ").zip(expected.split("\n> ")) {
        if actual != expected {
            println!("> {expected}\nbut got\n{}", actual.lines().nth(1).unwrap_or_default());
        }
    }
    assert!(actual == expected, "the responses above differ");
}

/// Returns the transcript with the responses of a server.
async fn replay(connect: impl AsyncFn() -> Client) -> String {
    let mut sections = Vec::new();
    for section in std::fs::read_to_string(PATH).unwrap().split("\n\n") {
        let mut client = connect().await;
        let mut lines = String::new();
        for line in section.lines().filter(|line| !line.starts_with('<')) {
            lines += &format!("{line}\n");
            if let Some(messages) = line.strip_prefix("> ") {
                lines += &format!("< {}\n", client.exchange(messages).await);
            }
        }
        sections.push(lines);
    }
    sections.join("\n")
}

async fn connect_to_postgresql(address: &str) -> Client {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let (pipe, mut far) = tokio::io::duplex(64 << 10);
    let task = tokio::spawn(async move {
        let _closed = tokio::io::copy_bidirectional(&mut socket, &mut far).await;
    });
    let mut client = Client { pipe, task, cancel_key: Vec::new() };
    client.start(VERSION, b"user\0postgres\0timezone\0UTC\0\0").await;
    client
}
