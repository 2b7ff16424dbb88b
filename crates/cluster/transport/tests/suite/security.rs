//! Who may talk to whom once nodes have keys, and what happens while they get them.

use std::time::Duration;

use breccia_tls::{Keyring, PeerTls};
use breccia_transport::tcp::{Rejection, Security, Timing};
use breccia_transport::{TcpTransport, Transport, TransportError};
use breccia_types::{Authorities, AuthorityId, NodeId};

use crate::support::service::{ECHO, SECRET, SLOW};
use crate::support::tcp::{CLUSTER, TcpNode, config, pair, start};
use crate::support::{A, B, bytes, call, eventually, soon, until};

fn keyring() -> Keyring {
    Keyring::new(CLUSTER).expect("keys")
}

fn secure(node: &TcpNode, id: NodeId, keyring: &Keyring, is_required: bool, without: Duration) {
    let tls = Some(PeerTls::of_member(keyring, id).expect("keys"));
    node.transport.secure(Security { tls, is_required }, without);
}

async fn echoes(transport: &TcpTransport, to: NodeId) -> Result<(), TransportError> {
    let said = bytes(100_000);
    let reply = soon(transport.call(to, call(ECHO, said.clone()))).await?;
    assert_eq!(reply, said);
    Ok(())
}

#[tokio::test]
async fn nodes_with_keys_speak_and_those_without_are_refused_by_name() {
    let (a, b) = pair(Timing::default()).await;
    let keyring = keyring();
    secure(&a, A, &keyring, true, Duration::ZERO);
    secure(&b, B, &keyring, true, Duration::ZERO);
    echoes(&a.transport, B).await.unwrap();
    echoes(&b.transport, A).await.unwrap();

    let plain = start(config(NodeId::new(3), 1)).await;
    plain.transport.peers().set(B, b.address.clone());
    let refused = echoes(&plain.transport, B).await.unwrap_err().to_string();
    assert!(refused.contains("breccia join-token"), "{refused}");
    let rejection = b.transport.status().rejected[0].rejection.clone();
    assert_eq!(rejection, Rejection::Unproved { node: NodeId::new(3) });

    // Its certificate is of the cluster, and of another node.
    let posing = start(config(NodeId::new(4), 1)).await;
    posing.transport.peers().set(B, b.address.clone());
    secure(&posing, NodeId::new(5), &keyring, true, Duration::ZERO);
    let refused = echoes(&posing.transport, B).await.unwrap_err().to_string();
    assert!(refused.contains("did not prove"), "{refused}");

    let foreign = start(config(NodeId::new(6), 1)).await;
    foreign.transport.peers().set(B, b.address.clone());
    secure(&foreign, NodeId::new(6), &self::keyring(), true, Duration::ZERO);
    let refused = echoes(&foreign.transport, B).await.unwrap_err().to_string();
    assert!(refused.contains("another cluster"), "{refused}");
}

#[tokio::test]
async fn a_guest_may_ask_for_secrets_by_tls_and_for_nothing_else() {
    let b = start(config(B, 1)).await;
    let keyring = keyring();
    secure(&b, B, &keyring, true, Duration::ZERO);
    let guest = start(breccia_transport::tcp::Config { cluster: None, ..config(A, 1) }).await;
    let tls = Some(PeerTls::of_guest(keyring.signing()).expect("a guest"));
    guest.transport.secure(Security { tls, is_required: true }, Duration::ZERO);
    let found = soon(guest.transport.dial(&b.address)).await.unwrap();
    assert_eq!(found.peer.node, B);
    guest.transport.peers().set(B, b.address.clone());
    assert!(soon(guest.transport.call(B, call(SECRET, "token"))).await.is_ok());
    assert!(echoes(&guest.transport, B).await.is_err());

    let (a, b) = pair(Timing::default()).await;
    assert!(soon(a.transport.call(B, call(SECRET, "token"))).await.is_err(), "in plain text");
    drop(b);
}

fn on(trusted: Vec<AuthorityId>) -> Authorities {
    Authorities { signing: trusted[0], trusted, is_required: true }
}

#[tokio::test]
async fn nodes_get_and_replace_their_keys_without_losing_a_call() {
    let (a, b) = pair(Timing::default()).await;
    let old = keyring();
    let new = old.with_successor().expect("keys");
    let signed_by_new = Authorities { signing: new.ids()[1], ..on(new.ids()) };
    let signed_by_new = new.agreed(None, &signed_by_new).expect("it is there");
    let only_new = new.agreed(None, &on(vec![new.ids()[1]])).expect("it is there");
    let grace = breccia_transport::tcp::RENEWED_WITHIN;
    echoes(&a.transport, B).await.unwrap();
    let steps =
        [(&old, false), (&old, true), (&new, true), (&signed_by_new, true), (&only_new, true)];
    for (keyring, is_required) in steps {
        for (node, id) in [(&a, A), (&b, B)] {
            // Begun before, and answered after.
            let slow = tokio::spawn(a.transport.call(B, call(SLOW, vec![250])));
            until("it has begun", || b.service.running() > 0).await;
            secure(node, id, keyring, is_required, grace);
            for _ in 0..20 {
                echoes(&a.transport, B).await.unwrap();
                echoes(&b.transport, A).await.unwrap();
            }
            assert_eq!(soon(slow).await.unwrap().unwrap(), vec![250]);
        }
    }
    let plain = start(config(NodeId::new(3), 1)).await;
    plain.transport.peers().set(B, b.address.clone());
    eventually(async || echoes(&plain.transport, B).await.err()).await;
}

#[tokio::test]
async fn a_node_that_was_away_when_proofs_were_agreed_on_gives_one_when_it_is_asked() {
    let (a, b) = pair(Timing::default()).await;
    let keyring = keyring();
    secure(&a, A, &keyring, false, Duration::ZERO);
    secure(&b, B, &keyring, true, Duration::ZERO);
    eventually(async || echoes(&a.transport, B).await.ok()).await;
}

#[tokio::test]
async fn a_connection_that_was_proved_by_a_replaced_key_is_closed() {
    let (a, b) = pair(Timing::default()).await;
    let old = keyring();
    secure(&a, A, &old, true, Duration::ZERO);
    secure(&b, B, &old, true, Duration::ZERO);
    echoes(&a.transport, B).await.unwrap();
    let new = old.with_successor().expect("keys");
    let new = new.agreed(None, &on(vec![new.ids()[1]])).expect("it is there");
    secure(&b, B, &new, true, Duration::ZERO);
    let refused = async {
        while echoes(&a.transport, B).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let within = 4 * breccia_transport::tcp::RENEWED_WITHIN;
    tokio::time::timeout(within, refused).await.expect("it is closed");
}

#[tokio::test]
async fn a_stranger_cannot_make_a_node_believe_that_it_has_taken_the_place_of_another() {
    let b = start(config(B, 1)).await;
    secure(&b, B, &keyring(), true, Duration::ZERO);
    for speaks_tls in [false, true] {
        let stranger = start(config(A, 1)).await;
        secure(&stranger, A, &keyring(), speaks_tls, Duration::ZERO);
        stranger.transport.peers().set(NodeId::new(9), b.address.clone());
        echoes(&stranger.transport, NodeId::new(9)).await.unwrap_err();
        assert!(b.transport.misdirected().is_none());
    }
}
