//! A connection's part in [tracking](crate::tracking): it registers the keys that it reads, and
//! sends the invalidations that it receives.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use breccia_ring::slot_of;
use breccia_store::Reader;
use breccia_types::redis::Database;
use breccia_types::{Right, Slot};
use bytes::Bytes;

use super::Pipeline;
use crate::arguments::{Arguments, Words};
use crate::encoder::{Encoder, Protocol};
use crate::front::socket::Socket;
use crate::reply::Reply;
use crate::table::{self, Group, Spec, flags};
use crate::tracking::feed::{self, Feed};
use crate::tracking::inbox::Invalidation;
use crate::tracking::interest::Listener;
use crate::tracking::shard::{self, Deadlines};
use crate::tracking::{self, Mode, Options, TrackingCommand};
use crate::{ReplyError, run};

/// How long the replies to writes wait for their invalidations.
const OWN_WRITES_WITHIN: Duration = Duration::from_millis(250);
/// How long a client waits for the feed of a database to start.
const START_WITHIN: Duration = Duration::from_secs(3);
/// The channel on which RESP2 clients receive invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// The state of a client that has turned tracking on.
pub(super) struct Tracker {
    id: u64,
    options: Options,
    listener: Listener,
    /// The feeds of the databases that the client has used.
    feeds: BTreeMap<Database, Arc<Feed>>,
    /// The argument of CLIENT CACHING, if that was the previous command.
    caching: Option<bool>,
    /// The keys whose invalidation could reach the client before the reply to their read.
    unconfirmed: Vec<(Database, Bytes)>,
    has_written: bool,
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.feeds.values().for_each(|feed| feed.set_listener(self.id, None));
    }
}

impl Pipeline {
    /// Executes a subcommand of CLIENT that concerns tracking.
    pub(super) async fn control_tracking(
        &mut self,
        command: &TrackingCommand,
    ) -> Result<Bytes, ReplyError> {
        let mut reply = Encoder::new(self.replies.protocol());
        match (command, self.tracker.as_deref_mut()) {
            (TrackingCommand::On(options), _) => {
                self.start_tracking(Options::clone(options)).await?
            }
            (TrackingCommand::Off, _) => self.stop_tracking(),
            (TrackingCommand::Caching(is_on), tracker) => {
                let needed = if *is_on { Mode::OptIn } else { Mode::OptOut };
                let error = match (&tracker, is_on) {
                    (None, _) => {
                        "ERR CLIENT CACHING can be called only when the client is in tracking mode \
                         with OPTIN or OPTOUT mode enabled"
                    }
                    (_, true) => {
                        "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
                    }
                    (_, false) => {
                        "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
                    }
                };
                let tracker = tracker.filter(|tracker| tracker.options.mode == needed);
                tracker.ok_or(ReplyError::Text(error))?.caching = Some(*is_on);
            }
            (TrackingCommand::Redirect, tracker) => {
                reply.integer(tracking::redirect_number(tracker.map(|it| &it.options)));
            }
            (TrackingCommand::Info, None) => tracking::encode_info(&mut reply, None, &[]),
            (TrackingCommand::Info, Some(Tracker { options, listener, caching, .. })) => {
                let caching = caching.map(|is_on| if is_on { "caching-yes" } else { "caching-no" });
                let target = listener.redirect.as_ref().filter(|(_, it)| it.strong_count() == 0);
                let states: Vec<_> =
                    caching.into_iter().chain(target.map(|_| "broken_redirect")).collect();
                tracking::encode_info(&mut reply, Some(options), &states);
            }
        }
        if reply.is_empty() {
            reply.ok();
        }
        Ok(reply.finish())
    }

    async fn start_tracking(&mut self, options: Options) -> Result<(), ReplyError> {
        let options = options.following(self.tracker.as_ref().map(|it| &it.options))?;
        for prefix in &options.prefixes {
            self.front.databases().check_key(Right::Read, self.database, Some(prefix))?;
        }
        let hub = &self.front.shared.hub;
        let target = |id| {
            let error = "ERR The client ID you want redirect to does not exist on this node. Both \
                         connections must be to the same node";
            Ok::<_, ReplyError>((
                id,
                Arc::downgrade(&hub.clients.get(id).ok_or(ReplyError::Text(error))?),
            ))
        };
        let (owner, prefixes) = (Arc::downgrade(&self.client), options.prefixes.clone());
        let listener =
            Listener { owner, redirect: options.redirect.map(target).transpose()?, prefixes };
        self.client
            .label(|labels| labels.redirect = Some(tracking::redirect_number(Some(&options))));
        if let Some(tracker) = &mut self.tracker {
            for feed in tracker.feeds.values() {
                feed.set_listener(tracker.id, Some(listener.clone()));
                feed.catch_up(START_WITHIN).await;
            }
            (tracker.options, tracker.listener) = (options, listener);
        } else {
            let (id, (feeds, caching, unconfirmed, has_written)) =
                (hub.feeds.next_listener(), Default::default());
            let tracker =
                Tracker { id, options, listener, feeds, caching, unconfirmed, has_written };
            self.tracker = Some(Box::new(tracker));
        }
        self.update_reader();
        self.join_feed().await;
        Ok(())
    }

    pub(super) fn stop_tracking(&mut self) {
        self.tracker = None;
        self.client.label(|labels| labels.redirect = None);
        self.update_reader();
    }

    /// Makes a tracking client a listener of the selected database.
    pub(super) async fn join_feed(&mut self) {
        let database = self.database;
        let Some(tracker) = self.tracker.as_mut().filter(|it| !it.feeds.contains_key(&database))
        else {
            return;
        };
        let feed = self.front.shared.hub.feeds.open(database, &self.front.node);
        tracker.feeds.insert(database, Arc::clone(&feed));
        // Earlier changes are of no interest. If the feed is late, it begins with a flush.
        feed.catch_up(START_WITHIN).await;
        feed.set_listener(tracker.id, Some(tracker.listener.clone()));
        if tracker.options.mode == Mode::Broadcast {
            feed.catch_up(START_WITHIN).await;
        }
    }

    /// Registers the keys of a command, before it reads them.
    pub(super) async fn track(&mut self, spec: &Spec, arguments: Arguments<'_>) {
        let (database, is_queued) = (self.database, self.transaction.is_open());
        let Some(tracker) = self.tracker.as_mut().filter(|_| !spec.name.starts_with("client|"))
        else {
            return;
        };
        let is_wanted = match tracker.options.mode {
            Mode::Reads => true,
            Mode::OptIn => tracker.caching == Some(true),
            Mode::OptOut => tracker.caching.is_none(),
            Mode::Broadcast => false,
        };
        if spec.name == "exec" || !is_queued && spec.name != "multi" {
            tracker.caching = None;
        }
        tracker.has_written |= !spec.is_read() || spec.name == "exec";
        let reads = spec.flags.has(flags::READ) || spec.group == Group::Scripting;
        let Some(feed) = tracker.feeds.get(&database).filter(|_| is_wanted && reads).cloned()
        else {
            return;
        };
        let databases = self.front.databases();
        let mut by_slot = BTreeMap::<Slot, Vec<Bytes>>::new();
        for key in spec.key_positions(arguments).map(|at| arguments.get(at)) {
            if databases.check_key(Right::Read, database, Some(key)).is_ok() {
                let key = Bytes::copy_from_slice(key);
                feed.interest.lock().add_reader(tracker.id, &key);
                if is_queued || tracker.options.redirect.is_some() {
                    tracker.unconfirmed.push((database, key.clone()));
                }
                by_slot.entry(slot_of(database.partition(), &key)).or_default().push(key);
            }
        }
        for (slot, keys) in by_slot {
            let found = match self.read_deadlines(slot, &keys).await {
                Some(deadlines) => deadlines.found,
                None => keys.into_iter().map(|key| (key, breccia_types::Timestamp::MIN)).collect(),
            };
            found.iter().for_each(|(key, at)| feed.interest.lock().add_deadline(key, *at));
        }
    }

    async fn read_deadlines(&mut self, slot: Slot, keys: &[Bytes]) -> Option<Deadlines> {
        let (database, spec) = (self.database, table::find_internal(b"deadlines")?);
        let words = Words::new(&[&[Bytes::from_static(b"deadlines")], keys].concat());
        let mut reply = Encoder::default();
        let mut read = |shard: &dyn Reader, now| {
            run::read_at_once((shard, now), database, spec, words.arguments(), &mut reply).is_some()
        };
        Deadlines::of(match self.front.node.databases().read_at_once(slot, &mut read) {
            true => Reply::parse(&reply.finish())?,
            false => {
                feed::read(&*self.front.node, shard::deadlines_list(database, slot, keys)).await?
            }
        })
    }

    /// Appends the invalidations that are due at the end of a batch. No write may be in flight.
    pub(super) async fn finish_tracked_batch(&mut self) {
        let Some(tracker) = &mut self.tracker else { return };
        // A client must not read a value from its cache that it has just overwritten.
        if std::mem::take(&mut tracker.has_written) {
            for feed in tracker.feeds.values() {
                if !feed.catch_up(OWN_WRITES_WITHIN).await {
                    tracker.listener.send(Invalidation::All);
                }
            }
        }
        if !self.transaction.is_open() {
            for (database, key) in std::mem::take(&mut tracker.unconfirmed) {
                let feed = tracker.feeds.get(&database);
                if !feed.is_some_and(|feed| feed.interest.lock().has_reader(tracker.id, &key)) {
                    tracker.listener.send(Invalidation::Keys(database, vec![key]));
                }
            }
        }
        self.encode_invalidations();
    }

    /// Whether the client can receive invalidations although it has no subscriptions.
    pub(crate) fn accepts_pushes(&self) -> bool {
        self.replies.protocol() == Protocol::Resp3
    }

    /// Sends the invalidations that have arrived while the client was idle.
    pub(crate) async fn relay_invalidations(&mut self, socket: &mut Socket) -> io::Result<()> {
        self.encode_invalidations();
        self.send(socket).await
    }

    fn encode_invalidations(&mut self) {
        let is_resp3 = self.accepts_pushes();
        for invalidation in self.client.invalidations.take() {
            let keys = match invalidation {
                // As in Redis, a RESP2 client receives nothing unless it is a subscriber.
                _ if !is_resp3 && self.subscriber.is_none() => continue,
                Invalidation::BrokenRedirect(_) if !is_resp3 => continue,
                Invalidation::BrokenRedirect(id) => {
                    self.replies.encode(|encoder| {
                        encoder.push(2);
                        encoder.bulk(b"tracking-redir-broken");
                        encoder.integer(id.cast_signed());
                    });
                    continue;
                }
                Invalidation::Keys(database, keys) => {
                    Some(keys).filter(|it| self.may_read(database, it))
                }
                Invalidation::All => None,
            };
            self.replies.encode(|encoder| {
                let heading: &[&[u8]] =
                    if is_resp3 { &[b"invalidate"] } else { &[b"message", CHANNEL] };
                encoder.push(heading.len() + 1);
                heading.iter().for_each(|word| encoder.bulk(word));
                match keys {
                    Some(keys) => encoder.bulks(keys.iter()),
                    None => encoder.null(),
                }
            });
        }
    }

    /// Whether the client may learn these names. It may have lost a permission, or be the target of
    /// another user's redirect.
    fn may_read(&self, database: Database, keys: &[Bytes]) -> bool {
        let databases = self.front.databases();
        keys.iter().all(|key| databases.check_key(Right::Read, database, Some(key)).is_ok())
    }
}
