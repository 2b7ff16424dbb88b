//! A client's subscriptions, the messages that it receives, and those that it publishes.
//!
//! For a user without channel rules, a channel counts as a key of database 0, and a pattern as its
//! literal prefix.

use std::io;
use std::sync::Arc;

use breccia_types::access::Keys;
use breccia_types::redis::Database;
use breccia_types::{RequestError, Right, User};
use bytes::{Bytes, BytesMut};

use super::Pipeline;
use crate::arguments::Arguments;
use crate::connection::rules;
use crate::encoder::{Encoder, Protocol};
use crate::front::socket::Socket;
use crate::messages::mailbox::{Delivery, Message};
use crate::messages::signal::{Audience, Signal};
use crate::messages::subscriptions::{Subscriber, Topic};
use crate::messages::{MessageCommand, events};
use crate::table::Spec;
use crate::{ReplyError, glob};

impl Pipeline {
    /// Whether the client has subscriptions.
    pub(crate) const fn is_subscribed(&self) -> bool {
        self.subscriber.is_some()
    }

    /// Sends messages to the client until it sends something, and then reads like [`Socket::read`].
    pub(crate) async fn relay_messages(
        &mut self,
        socket: &mut Socket,
        buffer: &mut BytesMut,
    ) -> io::Result<usize> {
        while let Some(subscriber) = &self.subscriber {
            let mailbox = Arc::clone(&subscriber.mailbox);
            tokio::select! {
                received = socket.read(buffer) => return received,
                () = mailbox.filled() => {}
                () = self.client.invalidations.filled() => {}
            }
            self.encode_messages(socket).await?;
            self.relay_invalidations(socket).await?;
        }
        socket.read(buffer).await
    }

    /// Appends the messages that have arrived to the replies. No write may be in flight.
    ///
    /// # Errors
    /// If writing to the client fails, or it has lost the permission to read a channel.
    async fn encode_messages(&mut self, socket: &mut Socket) -> io::Result<()> {
        let Some(mailbox) = self.subscriber.as_ref().map(|it| Arc::clone(&it.mailbox)) else {
            return Ok(());
        };
        if mailbox.len() == 0 {
            return Ok(());
        }
        let user = self.front.node.caller().map_err(io::Error::other)?;
        for Delivery { message, pattern, .. } in (0..mailbox.len()).map_while(|_| mailbox.pop()) {
            if !message.database_zero().is_none_or(|it| self.front.endpoint.has(it)) {
                continue;
            }
            if !self
                .may_receive(user.as_deref(), &message, pattern.as_ref())
                .map_err(io::Error::other)?
            {
                continue;
            }
            self.replies.encode(|encoder| encode_message(encoder, &message, pattern.as_ref()));
            if self.must_send() {
                self.send(socket).await?;
            }
        }
        Ok(())
    }

    /// Whether a message is for this client: a notification is only for the readers of its key.
    ///
    /// # Errors
    /// If the client has lost the permission for its subscription.
    fn may_receive(
        &self,
        user: Option<&User>,
        message: &Message,
        pattern: Option<&Bytes>,
    ) -> Result<bool, ReplyError> {
        if message.audience == Audience::Monitors {
            return self.check_monitoring().map(|()| true);
        }
        let Some(user) = user else { return Ok(true) };
        let may_read = |(database, key): (Database, &[u8])| {
            user.may(Right::Read, database.name(), Keys::One(key))
        };
        if matches!(message.audience, Audience::Readers | Audience::StandaloneReaders)
            && !events::key_of(message).is_some_and(may_read)
        {
            return Ok(false);
        }
        let topic = if pattern.is_some() { Topic::Pattern } else { Topic::Channel };
        let name = pattern.unwrap_or(&message.channel);
        self.check_channel(Some(user), Right::Read, topic, name).map(|()| true)
    }

    /// Replies to a command that has another meaning, or none, while a RESP2 client has
    /// subscriptions or a client is monitoring. Returns whether it did.
    pub(super) fn intercept(&mut self, spec: &Spec, arguments: Arguments<'_>) -> bool {
        if self.monitoring.is_some() {
            let is_rejected = !matches!(spec.name, "ping" | "quit" | "reset");
            if is_rejected {
                let text = "ERR only PING, QUIT and RESET are allowed after MONITOR";
                self.reply(Err(ReplyError::Text(text)));
            }
            return is_rejected;
        }
        let is_allowed = spec.name.ends_with("subscribe") || matches!(spec.name, "quit" | "reset");
        if is_allowed || self.replies.protocol() == Protocol::Resp3 {
            return false;
        }
        let mut pong = Encoder::default();
        pong.bulks([b"pong", arguments.get(1)].into_iter());
        self.reply(match spec.name {
            "ping" if arguments.len() <= 2 => Ok(pong.bytes()),
            "ping" => Err(ReplyError::Arity { command: "ping" }),
            name => Err(ReplyError::Message(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context"
            ))),
        });
        true
    }

    /// Executes a command on messages, after all earlier writes have completed.
    pub(super) async fn messages(
        &mut self,
        command: MessageCommand,
        socket: &mut Socket,
    ) -> io::Result<()> {
        self.settle().await;
        match command {
            MessageCommand::Subscribe(topic, names) => {
                if let Err(error) = self.subscribe(topic, &names) {
                    self.reply(Err(error));
                }
            }
            MessageCommand::Unsubscribe(topic, names) => {
                self.unsubscribe(topic, names, socket).await?
            }
            MessageCommand::Monitor => {
                let started = self.start_monitoring().await;
                self.reply(started.map(|()| b"+OK\r\n".as_slice()));
            }
            command => {
                let mut encoder = Encoder::new(self.replies.protocol());
                let result = self.ask_hub(command, &mut encoder).await;
                self.reply(result.map(|()| encoder.bytes().as_ref()));
                return Ok(());
            }
        }
        let counts = Topic::ALL.map(|topic| self.subscriptions(topic));
        self.client.label(|labels| labels.subscriptions = counts);
        if counts == [0; 3] && self.monitoring.is_none() {
            self.subscriber = None;
        }
        Ok(())
    }

    fn subscribe(&mut self, topic: Topic, names: &[Bytes]) -> Result<(), ReplyError> {
        let user = self.front.node.caller()?;
        for name in names {
            self.check_channel(user.as_deref(), Right::Read, topic, name)?;
        }
        for name in names {
            self.subscriber().add(topic, name)?;
            self.confirm(topic, "subscribe", Some(name));
        }
        Ok(())
    }

    /// The client's subscriptions, which are created when they are first needed.
    pub(super) fn subscriber(&mut self) -> &mut Subscriber {
        let new = || Subscriber::new(Arc::clone(&self.front.shared.hub), self.client.stop.clone());
        self.subscriber.get_or_insert_with(new)
    }

    async fn unsubscribe(
        &mut self,
        topic: Topic,
        mut names: Vec<Bytes>,
        socket: &mut Socket,
    ) -> io::Result<()> {
        if names.is_empty() {
            names.extend(self.subscriber.iter().flat_map(|it| it.names(topic)).cloned());
        }
        if names.is_empty() {
            self.confirm(topic, "unsubscribe", None);
        }
        for name in names {
            if let Some(subscriber) = &mut self.subscriber {
                subscriber.remove(topic, &name);
            }
            // No message of a channel may follow the confirmation.
            self.encode_messages(socket).await?;
            self.confirm(topic, "unsubscribe", Some(&name));
        }
        Ok(())
    }

    fn subscriptions(&self, topic: Topic) -> usize {
        self.subscriber.as_ref().map_or(0, |subscriber| subscriber.count(topic))
    }

    /// Confirms a change of the subscriptions. This is a message, so it is never suppressed.
    fn confirm(&mut self, topic: Topic, change: &str, name: Option<&[u8]>) {
        let count = match topic {
            Topic::ShardChannel => self.subscriptions(topic),
            _ => self.subscriptions(Topic::Channel) + self.subscriptions(Topic::Pattern),
        };
        self.replies.encode(|encoder| {
            encoder.push(3);
            encoder.bulk([topic.prefix(), change].concat().as_bytes());
            encoder.optional(name);
            encoder.count(count);
        });
    }

    /// Executes PUBLISH or PUBSUB, on all nodes.
    async fn ask_hub(
        &mut self,
        command: MessageCommand,
        encoder: &mut Encoder,
    ) -> Result<(), ReplyError> {
        let (hub, peers) = (&self.front.shared.hub, self.front.databases().peers());
        match command {
            MessageCommand::Publish { audience, channel, payload } => {
                self.check_publishing(&channel)?;
                encoder.count(
                    hub.publish(Signal::Message { audience, channel, payload }, peers).await,
                );
            }
            MessageCommand::List(topic, pattern) => {
                self.check_census(glob::literal_prefix(&pattern))?;
                encoder.bulks(hub.census(topic, Some(&pattern), &[], peers).await.into_keys());
            }
            MessageCommand::Count(topic, names) => {
                names.iter().try_for_each(|name| self.check_census(name))?;
                let counts = hub.census(topic, None, &names, peers).await;
                encoder.array(2 * names.len());
                for name in &names {
                    encoder.bulk(name);
                    encoder.count(counts.get(name).copied().unwrap_or_default());
                }
            }
            _ => encoder.count(hub.census(Topic::Pattern, Some(b"*"), &[], peers).await.len()),
        }
        Ok(())
    }

    /// Rejects a client that may not publish on a channel.
    pub(super) fn check_publishing(&self, channel: &[u8]) -> Result<(), ReplyError> {
        let user = self.front.node.caller()?;
        self.check_channel(user.as_deref(), Right::Write, Topic::Channel, channel)
    }

    /// Rejects PUBSUB for a channel. As in Redis, channel rules do not restrict that command.
    fn check_census(&self, channel: &[u8]) -> Result<(), ReplyError> {
        match self.front.node.caller()? {
            Some(user) if user.redis.channels.is_none() => self.check_as_key(Right::Read, channel),
            _ => Ok(()),
        }
    }

    fn check_channel(
        &self,
        user: Option<&User>,
        right: Right,
        topic: Topic,
        name: &[u8],
    ) -> Result<(), ReplyError> {
        let Some(user) = user else { return Ok(()) };
        match &user.redis.channels {
            Some(patterns) if rules::allow_channel(patterns, topic, name) => Ok(()),
            Some(_) => {
                self.front.node.record_refusal(format!("{right} Redis channel"));
                Err(ReplyError::ChannelNotPermitted)
            }
            None if topic == Topic::Pattern => self.check_as_key(right, glob::literal_prefix(name)),
            None => self.check_as_key(right, name),
        }
    }

    fn check_as_key(&self, right: Right, channel: &[u8]) -> Result<(), ReplyError> {
        let checked = self.front.databases().check_key(right, Database::SPREAD, Some(channel));
        checked.map_err(|error| match error {
            RequestError::NotPermitted { .. } | RequestError::KeysNotPermitted(_) => {
                ReplyError::ChannelNotPermitted
            }
            error => error.into(),
        })
    }
}

fn encode_message(encoder: &mut Encoder, message: &Message, pattern: Option<&Bytes>) {
    let name: &[u8] = match (message.audience, pattern) {
        (Audience::Monitors, _) => {
            return encoder.simple(&String::from_utf8_lossy(&message.payload));
        }
        (Audience::Shard, _) => b"smessage",
        (_, Some(_)) => b"pmessage",
        (_, None) => b"message",
    };
    encoder.push(3 + usize::from(pattern.is_some()));
    encoder.bulk(name);
    let parts = pattern.into_iter().chain([&message.channel, &message.payload]);
    parts.for_each(|part| encoder.bulk(part));
}
