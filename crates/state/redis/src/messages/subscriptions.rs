//! The subscriptions of a node's clients.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;

use super::Hub;
use super::mailbox::{Backlog, Mailbox, Message};
use super::signal::Audience;
use crate::error::ReplyError;
use crate::glob;
use crate::limits::{BACKLOG_BYTES_MAX, SUBSCRIPTION_BYTES_MAX, SUBSCRIPTIONS_MAX};

/// What a client subscribes to. The numbers are sent between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Topic {
    Channel = 0,
    Pattern = 1,
    ShardChannel = 2,
    /// The commands of all clients, under the empty name.
    Monitor = 3,
}

impl Topic {
    /// The topics that have commands to subscribe and unsubscribe.
    pub(crate) const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];

    /// The letter that precedes `subscribe` in the names of commands and replies.
    pub(crate) const fn prefix(self) -> &'static str {
        match self {
            Self::Channel | Self::Monitor => "",
            Self::Pattern => "p",
            Self::ShardChannel => "s",
        }
    }
}

/// The mailboxes of the subscribers of each name, by the ids of their clients.
type Subscribers = HashMap<Bytes, BTreeMap<u64, Arc<Mailbox>>>;

/// All subscriptions of a node.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    state: RwLock<State>,
    backlog: Backlog,
}

#[derive(Debug, Default)]
struct State {
    topics: BTreeMap<Topic, Subscribers>,
    mailboxes: HashMap<u64, Arc<Mailbox>>,
    count: usize,
    bytes: usize,
    last_subscriber: u64,
}

impl Subscriptions {
    /// Puts a message into the mailboxes of its receivers, and returns their number.
    pub(super) fn deliver(&self, audience: Audience, channel: &[u8], payload: &[u8]) -> usize {
        let state = self.state.read();
        if self.backlog.bytes() > BACKLOG_BYTES_MAX {
            self.close_slowest(&state);
        }
        let (topic, name) = match audience {
            Audience::Shard => (Topic::ShardChannel, channel),
            Audience::Monitors => (Topic::Monitor, &[][..]),
            _ => (Topic::Channel, channel),
        };
        let exact = state.topics.get(&topic).and_then(|names| names.get(name));
        let patterns = state.topics.get(&Topic::Pattern).filter(|_| topic == Topic::Channel);
        let matching = patterns.into_iter().flatten().filter(|(it, _)| glob::matches(it, channel));
        let groups = exact.map(|it| (None, it)).into_iter();
        let (mut message, mut receivers) = (None, 0);
        for (pattern, mailboxes) in groups.chain(matching.map(|(name, it)| (Some(name), it))) {
            let new = || Arc::new(Message::new(audience, channel, payload, &self.backlog));
            let message = message.get_or_insert_with(new);
            mailboxes.values().for_each(|mailbox| mailbox.push(message, pattern));
            receivers += mailboxes.len();
        }
        receivers
    }

    /// The number of names of a topic that have subscribers.
    pub(crate) fn name_count(&self, topic: Topic) -> usize {
        self.state.read().topics.get(&topic).map_or(0, HashMap::len)
    }

    /// Closes the subscribers that are furthest behind, until a quarter of the backlog is free.
    fn close_slowest(&self, state: &State) {
        let sized = state.mailboxes.values().map(|mailbox| (mailbox.bytes(), mailbox));
        let mut behind: Vec<_> = sized.filter(|(bytes, _)| *bytes > 0).collect();
        behind.sort_unstable_by_key(|(bytes, _)| *bytes);
        while self.backlog.bytes() > BACKLOG_BYTES_MAX / 4 * 3
            && let Some((_, mailbox)) = behind.pop()
        {
            mailbox.close();
        }
    }

    /// The names that match a pattern or are among `names`, and their numbers of subscribers.
    pub(super) fn census(
        &self,
        topic: Topic,
        pattern: Option<&[u8]>,
        names: &[Bytes],
    ) -> Vec<(Bytes, usize)> {
        let state = self.state.read();
        let Some(all) = state.topics.get(&topic) else { return Vec::new() };
        let named = names.iter().filter_map(|name| all.get_key_value(name));
        let matching = pattern
            .into_iter()
            .flat_map(|pattern| all.iter().filter(move |(name, _)| glob::matches(pattern, name)));
        named.chain(matching).map(|(name, mailboxes)| (name.clone(), mailboxes.len())).collect()
    }
}

/// The subscriptions of one connection, which end when this is dropped.
#[derive(Debug)]
pub(crate) struct Subscriber {
    hub: Arc<Hub>,
    id: u64,
    pub(crate) mailbox: Arc<Mailbox>,
    names: BTreeMap<Topic, BTreeSet<Bytes>>,
}

impl Subscriber {
    /// Creates a subscriber without subscriptions. `stop` closes its connection.
    pub(crate) fn new(hub: Arc<Hub>, stop: CancellationToken) -> Self {
        let mut state = hub.subscriptions.state.write();
        state.last_subscriber += 1;
        let (id, mailbox) = (state.last_subscriber, Arc::new(Mailbox::new(stop)));
        state.mailboxes.insert(id, Arc::clone(&mailbox));
        drop(state);
        Self { hub, id, mailbox, names: BTreeMap::new() }
    }

    /// The names of the subscriptions to a topic.
    pub(crate) fn names(&self, topic: Topic) -> impl Iterator<Item = &Bytes> {
        self.names.get(&topic).into_iter().flatten()
    }

    /// The number of subscriptions to a topic.
    pub(crate) fn count(&self, topic: Topic) -> usize {
        self.names.get(&topic).map_or(0, BTreeSet::len)
    }

    /// Adds a subscription, unless it exists.
    pub(crate) fn add(&mut self, topic: Topic, name: &Bytes) -> Result<(), ReplyError> {
        let names = self.names.entry(topic).or_default();
        if names.contains(name) {
            return Ok(());
        }
        let mut state = self.hub.subscriptions.state.write();
        if state.count >= SUBSCRIPTIONS_MAX || state.bytes + name.len() > SUBSCRIPTION_BYTES_MAX {
            return Err(ReplyError::Text(
                "ERR this node has too many subscriptions; unsubscribe, or use another node",
            ));
        }
        (state.count, state.bytes) = (state.count + 1, state.bytes + name.len());
        let mailboxes = state.topics.entry(topic).or_default().entry(name.clone()).or_default();
        mailboxes.insert(self.id, Arc::clone(&self.mailbox));
        names.insert(name.clone());
        Ok(())
    }

    /// Ends a subscription, if it exists.
    pub(crate) fn remove(&mut self, topic: Topic, name: &[u8]) {
        if !self.names.get_mut(&topic).is_some_and(|names| names.remove(name)) {
            return;
        }
        let mut state = self.hub.subscriptions.state.write();
        (state.count, state.bytes) = (state.count - 1, state.bytes - name.len());
        let all = state.topics.entry(topic).or_default();
        if let Some(mailboxes) = all.get_mut(name) {
            mailboxes.remove(&self.id);
            if mailboxes.is_empty() {
                all.remove(name);
            }
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        for (topic, names) in self.names.clone() {
            names.iter().for_each(|name| self.remove(topic, name));
        }
        self.hub.subscriptions.state.write().mailboxes.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_backlog_closes_the_subscribers_that_caused_it_and_not_the_next_receiver() {
        let hub = Arc::new(Hub::default());
        let subscribe = |channel: String| {
            let stop = CancellationToken::new();
            let mut subscriber = Subscriber::new(Arc::clone(&hub), stop.clone());
            subscriber.add(Topic::Channel, &channel.into()).unwrap();
            (subscriber, stop)
        };
        let (healthy, stop) = subscribe("healthy".into());
        let stalled: Vec<_> = (0..16).map(|number| subscribe(number.to_string())).collect();
        let payload = vec![0; 15 << 20];
        for number in 0..stalled.len() {
            hub.subscriptions.deliver(Audience::All, number.to_string().as_bytes(), &payload);
            hub.subscriptions.deliver(Audience::All, b"healthy", &payload[..100_000]);
            assert!(hub.subscriptions.backlog.bytes() <= BACKLOG_BYTES_MAX);
        }
        assert_eq!((healthy.mailbox.len(), stop.is_cancelled()), (16, false));
        assert!(stalled.iter().any(|(_, stop)| stop.is_cancelled()));
    }
}
