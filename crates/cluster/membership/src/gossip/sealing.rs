//! Seals gossip once nodes have the cluster's keys, so that only they can send and read it.
//!
//! Sealing makes a message longer, and chitchat fills whole datagrams, so a message that no longer
//! fits is split in two.
//!
//! ```text
//! 0 | message
//! 1 | message id, u64 BE | first half
//! 2 | message id, u64 BE | second half
//! ```

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use breccia_tls::gossip::{SEAL_BYTES, is_sealed};
use breccia_tls::{GossipSeal, KeyError};
use tokio::time::Instant;

/// The largest payload of a UDP datagram over IPv4, in bytes.
pub(super) const DATAGRAM_BYTES_MAX: usize = 65_507;
/// Maximum number of message halves that may wait for their other half.
const HALVES_MAX: usize = 64;

const WHOLE: u8 = 0;
const FIRST: u8 = 1;
const SECOND: u8 = 2;

/// A node's settings for sealing gossip.
#[derive(Debug, Clone, Default)]
pub struct Sealing {
    /// The seal, if the node has the cluster's keys.
    pub seal: Option<Arc<GossipSeal>>,
    /// Time from which unsealed messages are rejected; `None` while some nodes may not have the
    /// keys.
    pub asked_from: Option<Instant>,
}

/// Incomplete messages, by sender.
#[derive(Default)]
pub(super) struct Halves(HashMap<SocketAddr, (u64, u8, Vec<u8>)>);

impl Sealing {
    /// The datagrams that carry a message.
    pub(super) fn pack(&self, message: Vec<u8>) -> Result<Vec<Vec<u8>>, KeyError> {
        let (Some(seal), Some(_)) = (&self.seal, self.asked_from) else { return Ok(vec![message]) };
        if message.len() + 1 + SEAL_BYTES <= DATAGRAM_BYTES_MAX {
            return Ok(vec![seal.seal(&[&[WHOLE], &message[..]].concat())?]);
        }
        let (first, second) = message.split_at(message.len() / 2);
        let number = rand::random::<[u8; 8]>();
        let halves = [(FIRST, first), (SECOND, second)];
        halves
            .iter()
            .map(|(part, half)| seal.seal(&[&[*part], &number[..], half].concat()))
            .collect()
    }

    /// Returns the message that a datagram completes, or `None` if the other half is missing or the
    /// datagram is not accepted.
    pub(super) fn unpack(
        &self,
        datagram: &[u8],
        from: SocketAddr,
        halves: &mut Halves,
    ) -> Option<Vec<u8>> {
        if !is_sealed(datagram) {
            let takes_plain = self.asked_from.is_none_or(|from| Instant::now() < from);
            return takes_plain.then(|| datagram.to_vec());
        }
        let opened = self.seal.as_ref()?.open(datagram)?;
        let (part, rest) = opened.split_first()?;
        match *part {
            WHOLE => Some(rest.to_vec()),
            FIRST | SECOND => {
                let (number, half) = rest.split_first_chunk()?;
                halves.complete(from, (u64::from_be_bytes(*number), *part, half.to_vec()))
            }
            _ => None,
        }
    }
}

impl Halves {
    fn complete(&mut self, from: SocketAddr, half: (u64, u8, Vec<u8>)) -> Option<Vec<u8>> {
        let (number, part, bytes) = half;
        match self.0.remove(&from) {
            Some((of, other, known)) if of == number && other != part => {
                let (first, second) = if part == FIRST { (bytes, known) } else { (known, bytes) };
                Some([first, second].concat())
            }
            _ => {
                if self.0.len() >= HALVES_MAX {
                    self.0.clear();
                }
                self.0.insert(from, (number, part, bytes));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use breccia_tls::Keyring;
    use breccia_types::ClusterId;

    use super::*;

    fn sealing(keyring: &Keyring, asked_from: Option<Instant>) -> Sealing {
        let seal = GossipSeal::new(keyring.clone()).expect("a seal");
        Sealing { seal: Some(Arc::new(seal)), asked_from }
    }

    #[test]
    fn messages_of_any_length_arrive_sealed() {
        let keyring = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let now = Some(Instant::now());
        let (here, there) = (sealing(&keyring, now), sealing(&keyring, now));
        let from = SocketAddr::from(([127, 0, 0, 1], 1));
        let most = DATAGRAM_BYTES_MAX - SEAL_BYTES - 1;
        for (length, datagrams) in [(0, 1), (100, 1), (most, 1), (most + 1, 2), (65_507, 2)] {
            let message: Vec<u8> = (0..251).cycle().take(length).collect();
            let mut halves = Halves::default();
            let packed = here.pack(message.clone()).expect("seals");
            assert_eq!(packed.len(), datagrams);
            assert!(packed.iter().all(|datagram| datagram.len() <= DATAGRAM_BYTES_MAX));
            for in_order in [packed.clone(), packed.into_iter().rev().collect()] {
                let mut opened = in_order.iter().map(|part| there.unpack(part, from, &mut halves));
                assert_eq!(opened.next_back().flatten(), (datagrams == 1).then(|| message.clone()));
                let whole = opened.next().flatten();
                assert_eq!(whole, (datagrams == 2).then(|| message.clone()));
            }
        }
    }

    #[test]
    fn plain_gossip_is_heard_until_it_must_be_sealed() {
        let keyring = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let from = SocketAddr::from(([127, 0, 0, 1], 1));
        let hears = |sealing: &Sealing, datagram: &[u8]| {
            sealing.unpack(datagram, from, &mut Halves::default()).is_some()
        };
        let plain = &Sealing::default().pack(b"\xb0plain".to_vec()).expect("as it is")[0];
        let sealed =
            &sealing(&keyring, Some(Instant::now())).pack(b"said".to_vec()).expect("seals")[0];
        let soon = Instant::now() + Duration::from_secs(60);
        let (ready, asked) = (sealing(&keyring, None), sealing(&keyring, Some(Instant::now())));
        assert!(hears(&Sealing::default(), plain) && !hears(&Sealing::default(), sealed));
        assert!(hears(&ready, plain) && hears(&ready, sealed));
        assert!(hears(&sealing(&keyring, Some(soon)), plain));
        assert!(!hears(&asked, plain) && hears(&asked, sealed));
        let other = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        assert!(!hears(&sealing(&other, Some(Instant::now())), sealed));
    }
}
