//! Encryption, negotiation and sign-in.

use tokio::io::AsyncReadExt;

use crate::client::{Server, VERSION, startup_message};

const TLS_REQUEST: u32 = 80_877_103;
const USER: &[u8] = b"user\0postgres\0\0";

#[tokio::test]
async fn a_newer_protocol_is_negotiated_down_and_options_become_the_defaults() {
    let mut client = Server::new().open();
    let body = b"user\0postgres\0_pq_.x\0y\0timezone\0Asia/Tokyo\0\
                 options\0-c timezone=UTC --application-name=a\\ b\0\0";
    let responses = client.start(VERSION + 2, body).await;
    assert!(responses.starts_with(r"v(\0\x03\0\0\0\0\0\x01_pq_.x\0) R"), "{responses}");
    assert!(responses.contains("S(application_name,a b)"), "{responses}");
    client.exchange("Q set timezone = utc").await;
    assert_eq!(client.exchange("Q reset all").await, "C(RESET) S(TimeZone,Asia/Tokyo) Z(I)");
}

#[tokio::test]
async fn a_bad_startup_message_closes_the_connection_with_its_reason() {
    let server = Server::new();
    for (version, body, state) in [
        (2 << 16, USER, "0A000"),
        (VERSION, b"\0", "28000"),
        (VERSION, b"user\0postgres\0", "08P01"),
        (VERSION, b"user\0\xff\0\0", "22021"),
        (VERSION, b"user\0other\0\0", "3D000"),
        (VERSION, b"user\0postgres\0nope\0x\0\0", "42704"),
        (VERSION, b"user\0postgres\0options\0-c\0\0", "42601"),
        (VERSION, b"user\0postgres\0client_encoding\0latin1\0\0", "0A000"),
        (VERSION, &[1; 10_000], "08P01"),
    ] {
        let responses = server.open().start(version, body).await;
        assert!(responses.ends_with(&format!("E(FATAL,{state})")), "{state}: {responses}");
    }
}

#[tokio::test]
async fn required_tls_admits_no_plain_text_before_the_handshake() {
    let server = Server::new();
    server.node.state().requires_tls = true;
    assert_eq!(server.open().start(VERSION, b"user\0guarded\0\0").await, "E(FATAL,28000)");

    let mut client = server.open();
    client
        .write(&[startup_message(TLS_REQUEST, b""), startup_message(VERSION, USER)].concat())
        .await;
    assert_eq!(client.receive(1).await, "E(FATAL,08P01)");

    let mut client = server.open();
    for (request, response) in [(TLS_REQUEST + 1, b'N'), (TLS_REQUEST, b'S')] {
        client.write(&startup_message(request, b"")).await;
        assert_eq!(client.pipe.read_u8().await.unwrap(), response);
    }
    assert!(client.start(VERSION, USER).await.ends_with("Z(I)"));
}

#[tokio::test(start_paused = true)]
async fn only_the_right_password_in_time_admits_a_client() {
    let server = Server::new();
    for (reply, end) in
        [("p right", "Z(I)"), ("p wrong", "E(FATAL,28P01)"), ("Q select 1", "E(FATAL,08P01)")]
    {
        let mut client = server.open();
        client.write(&startup_message(VERSION, b"user\0guarded\0database\0breccia\0\0")).await;
        assert_eq!(client.next().await.unwrap(), r"R(\0\0\0\x03)");
        client.send(reply).await;
        assert!(client.receive(1).await.ends_with(end), "{reply}");
    }
    assert_eq!(server.open().receive(1).await, "E(FATAL,57014)");
}

#[test]
fn the_refusal_at_the_connection_limit_states_its_length() {
    let message = breccia_postgres::TOO_MANY_CONNECTIONS;
    assert_eq!(usize::from(message[4]), message.len() - 1);
}
