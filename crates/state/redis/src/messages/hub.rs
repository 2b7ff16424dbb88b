//! The clients of a node, and the requests by which nodes reach each other's clients.
//!
//! ```text
//! 01 | signals                                    -> the number of receivers
//! 02 | topic u8 | optional pattern | names        -> (name | number of subscribers)*
//! 03                                              -> nothing; renews the lease of MONITOR
//! 04                                              -> the address of the standalone endpoint
//! 05 | time | filters                             -> lines of CLIENT LIST
//! 06 | filters                                    -> the number of closed connections
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use breccia_types::redis::{CommandList, Database};
use breccia_types::strings::StringReply;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{RequestError, Timestamp};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::monitor::Lease;
use super::signal::{self, Signal};
use super::subscriptions::{Subscriptions, Topic};
use super::waiters::{Baton, Waiters};
use crate::connection::clients::Clients;
use crate::connection::filter::Filter;
use crate::tracking::feed::Feeds;

const DELIVER: u8 = 1;
const CENSUS: u8 = 2;
const MONITOR: u8 = 3;
const ADDRESS: u8 = 4;
const LIST_CLIENTS: u8 = 5;
const KILL_CLIENTS: u8 = 6;

/// The rest of the cluster, as a hub sees it.
pub trait Peers: Send + Sync {
    /// Passes a request to [`Hub::answer`] on every other node, after all earlier requests. The
    /// request is sent even if the future is dropped. The future yields the responses that arrive
    /// within about a second.
    fn ask(&self, request: Bytes) -> BoxFuture<'static, Vec<Bytes>>;

    /// Builds the rank index of a sorted set in the background.
    fn build_ranks(&self, database: Database, key: Bytes);

    /// Runs an internal read on the leader of its shard, without checking permissions.
    fn read(&self, list: CommandList) -> BoxFuture<'static, Result<StringReply, RequestError>>;
}

/// The clients of a node, including its subscribers and its blocked clients.
#[derive(Debug, Default)]
pub struct Hub {
    pub(crate) clients: Arc<Clients>,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) waiters: Waiters,
    pub(crate) monitor: Lease,
    pub(crate) feeds: Feeds,
    /// The advertised address of the node's standalone endpoint, or empty if it has none.
    pub(crate) standalone_address: Mutex<String>,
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
                Signal::Blocked { .. } | Signal::Lookups(_) => {}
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
        here + sum_of(peers.ask(delivery_of(&[message])).await)
    }

    /// Delivers a message on all nodes, without waiting for them.
    pub(crate) fn broadcast(&self, message: Signal, peers: &dyn Peers) {
        self.deliver(&message, |_| Vec::new());
        drop(peers.ask(delivery_of(&[message])));
    }

    /// Has all nodes report their commands for the next few seconds.
    pub(crate) async fn renew_monitoring(&self, peers: &dyn Peers) {
        self.monitor.renew(Instant::now());
        peers.ask(Bytes::from_static(&[MONITOR])).await;
    }

    /// The addresses of the standalone endpoints of the other nodes that respond.
    pub(crate) async fn other_standalone_addresses(peers: &dyn Peers) -> Vec<String> {
        let responses = peers.ask(Bytes::from_static(&[ADDRESS])).await;
        responses.iter().filter(|it| !it.is_empty()).map(text_of).collect()
    }

    /// The lines of CLIENT LIST for the standalone endpoints of the other nodes.
    pub(crate) async fn list_elsewhere(
        filter: &Filter,
        now: Timestamp,
        peers: &dyn Peers,
    ) -> String {
        let mut request = vec![LIST_CLIENTS];
        let mut to = Writer::new(&mut request);
        to.put_varint(now.as_micros().cast_unsigned());
        filter.put(&mut to);
        peers.ask(request.into()).await.iter().map(text_of).collect()
    }

    /// Closes connections to the standalone endpoints of the other nodes, and returns their number.
    pub(crate) async fn kill_elsewhere(filter: &Filter, peers: &dyn Peers) -> usize {
        let mut request = vec![KILL_CLIENTS];
        filter.put(&mut Writer::new(&mut request));
        sum_of(peers.ask(request.into()).await)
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
            Some(&MONITOR) => self.monitor.renew(Instant::now()),
            Some(&ADDRESS) => to.put_array(self.standalone_address.lock().as_bytes()),
            Some(&LIST_CLIENTS) => {
                let lines = self.answer_list(Reader::new(request.slice(1..)));
                to.put_array(lines.unwrap_or_default().as_bytes());
            }
            Some(&KILL_CLIENTS) => {
                if let Ok(filter) = Filter::take(&mut Reader::new(request.slice(1..))) {
                    let chosen = self.clients.standalone(&filter);
                    to.put_count(chosen.iter().map(|client| client.stop.cancel()).count());
                }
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

    fn answer_list(&self, mut from: Reader) -> Result<String, DecodeError> {
        let now = Timestamp::from_micros(from.take_varint()?.cast_signed());
        let chosen = self.clients.standalone(&Filter::take(&mut from)?);
        Ok(chosen.iter().map(|client| client.line(now)).collect())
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
            Signal::Ranks { .. } | Signal::Blocked { .. } | Signal::Lookups(_) => {}
        }
        0
    }
}

fn delivery_of(signals: &[Signal]) -> Bytes {
    [&[DELIVER][..], &signal::encode(signals)].concat().into()
}

fn sum_of(responses: Vec<Bytes>) -> usize {
    let count = |response| Reader::new(response).take_number::<usize>().unwrap_or_default();
    responses.into_iter().map(count).sum()
}

fn text_of(response: &Bytes) -> String {
    String::from_utf8_lossy(response).into_owned()
}
