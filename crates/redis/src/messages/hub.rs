//! The subscribers and blocked clients of a node, and the requests by which nodes reach each
//! other's.
//!
//! ```text
//! 01 | signals                                    -> the number of receivers
//! 02 | topic u8 | optional pattern | names        -> (name | number of subscribers)*
//! ```

use std::collections::BTreeMap;

use breccia_types::redis::Database;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::signal::{self, Signal};
use super::subscriptions::{Subscriptions, Topic};
use super::waiters::{Baton, Waiters};

const DELIVER: u8 = 1;
const CENSUS: u8 = 2;

/// The rest of the cluster, as a hub sees it.
pub trait Peers: Send + Sync {
    /// Passes a request to [`Hub::answer`] on every other node, after all earlier requests. The
    /// request is sent even if the future is dropped. The future yields the responses that arrive
    /// within about a second.
    fn ask(&self, request: Bytes) -> BoxFuture<'static, Vec<Bytes>>;

    /// Builds the rank index of a sorted set in the background.
    fn build_ranks(&self, database: Database, key: Bytes);
}

/// The subscribers and the blocked clients of a node.
#[derive(Debug, Default)]
pub struct Hub {
    pub(super) subscriptions: Subscriptions,
    pub(crate) waiters: Waiters,
}

impl Hub {
    /// Handles the signals in the reply to a command list, on this node and on all others.
    pub fn signal(&self, signals: Bytes, peers: &dyn Peers) {
        self.signal_with(signals, peers, Vec::new());
    }

    /// Like [`Hub::signal`], and gives these batons to the clients that it wakes. Without any, it
    /// creates a baton if it wakes a client, and returns that baton's token.
    pub(crate) fn signal_with(
        &self,
        signals: Bytes,
        peers: &dyn Peers,
        mut batons: Vec<Baton>,
    ) -> Option<CancellationToken> {
        let (mut shared, mut served) = (Vec::new(), None);
        for signal in signal::decode(signals) {
            match signal {
                Signal::Ranks { database, key } => peers.build_ranks(database, key),
                Signal::Blocked { .. } => {}
                Signal::Ready { .. } | Signal::Message { .. } => {
                    self.deliver(&signal, |last_ticket| {
                        if batons.is_empty() {
                            let (baton, token) = Baton::new(last_ticket);
                            (batons, served) = (vec![baton], Some(token));
                        }
                        batons.clone()
                    });
                    shared.push(signal);
                }
            }
        }
        if !shared.is_empty() {
            drop(peers.ask(delivery_of(&shared)));
        }
        served
    }

    /// Delivers a message on all nodes, and returns the number of its receivers.
    pub(crate) async fn publish(&self, message: Signal, peers: &dyn Peers) -> usize {
        let here = self.deliver(&message, |_| Vec::new());
        let responses = peers.ask(delivery_of(&[message])).await;
        let count = |response| Reader::new(response).take_number::<usize>().unwrap_or_default();
        here + responses.into_iter().map(count).sum::<usize>()
    }

    /// The names that match a pattern or are among `names`, and their numbers of subscribers on all
    /// nodes.
    pub(crate) async fn census(
        &self,
        topic: Topic,
        pattern: Option<&[u8]>,
        names: &[Bytes],
        peers: &dyn Peers,
    ) -> BTreeMap<Bytes, usize> {
        let mut request = vec![CENSUS, topic as u8];
        let mut to = Writer::new(&mut request);
        to.put_option(pattern, Writer::put_bytes);
        to.put_many(names, |to, name| to.put_bytes(name));
        let request = Bytes::from(request);
        let mut counts = BTreeMap::new();
        for response in [self.answer(request.clone())].into_iter().chain(peers.ask(request).await) {
            let take = |from: &mut Reader| Ok((from.take_bytes()?, from.take_number::<usize>()?));
            let of_node = Reader::new(response).take_many(2, take).unwrap_or_default();
            // A name that was given twice is in the response twice.
            for (name, count) in BTreeMap::from_iter(of_node) {
                *counts.entry(name).or_default() += count;
            }
        }
        counts
    }

    /// Serves a request from the hub of another node. An unknown request gets an empty response.
    #[must_use]
    pub fn answer(&self, request: Bytes) -> Bytes {
        let mut response = Vec::new();
        let mut to = Writer::new(&mut response);
        match request.first() {
            Some(&DELIVER) => {
                let signals = signal::decode(request.slice(1..));
                to.put_count(signals.map(|signal| self.deliver(&signal, |_| Vec::new())).sum());
            }
            Some(&CENSUS) => {
                let counts = self.answer_census(Reader::new(request.slice(1..)));
                to.put_many(&counts.unwrap_or_default(), |to, (name, count)| {
                    to.put_bytes(name);
                    to.put_count(*count);
                });
            }
            _ => {}
        }
        response.into()
    }

    fn answer_census(&self, mut from: Reader) -> Result<Vec<(Bytes, usize)>, DecodeError> {
        let number = from.take_u8()?;
        let topic = Topic::ALL.into_iter().find(|topic| *topic as u8 == number);
        let topic = topic.ok_or_else(|| from.unknown("topic", number))?;
        let pattern = from.take_option(Reader::take_bytes)?;
        let names = from.take_many(1, Reader::take_bytes)?;
        Ok(self.subscriptions.census(topic, pattern.as_deref(), &names))
    }

    /// Passes a signal to the clients of this node, and returns the number of message receivers.
    fn deliver(&self, signal: &Signal, batons: impl FnMut(u64) -> Vec<Baton>) -> usize {
        match signal {
            Signal::Message { audience, channel, payload } => {
                return self.subscriptions.deliver(*audience, channel, payload);
            }
            Signal::Ready { database, kind, key } => {
                self.waiters.wake(&(*database, *kind, key.clone()), batons);
            }
            Signal::Ranks { .. } | Signal::Blocked { .. } => {}
        }
        0
    }
}

fn delivery_of(signals: &[Signal]) -> Bytes {
    [&[DELIVER][..], &signal::encode(signals)].concat().into()
}
