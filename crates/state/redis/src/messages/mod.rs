//! Publish and subscribe, and everything else that reaches a client without its request.

pub mod events;
mod hub;
pub(crate) mod mailbox;
pub(crate) mod monitor;
pub(crate) mod receivers;
pub(crate) mod signal;
pub(crate) mod subscriptions;
pub(crate) mod waiters;

use breccia_types::RequestError;
use bytes::Bytes;

use self::signal::Audience;
use self::subscriptions::Topic;
use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed};
use crate::error::ReplyError;
use crate::limits::MESSAGE_BYTES_MAX;
use crate::server::help;
use crate::table::{Spec, commands, contain, parse};

pub use self::hub::{Hub, Peers};

pub(crate) const COMMANDS: &[Spec] = commands! { Pubsub
    "publish" 3 [PUBSUB LOADING STALE FAST] NO_KEYS parse(|words, _| publish(words, Audience::All)),
        "2.0.0" "O(N+M)" "Sends a message to the subscribers of a channel, on all nodes.";
    "spublish" 3 [PUBSUB LOADING STALE FAST] NO_KEYS
        parse(|words, _| publish(words, Audience::Shard)),
        "7.0.0" "O(N)" "Sends a message to the subscribers of a shard channel, on all nodes.";
    "subscribe" -2 [PUBSUB NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|words, _| subscribe(words, Topic::Channel)),
        "2.0.0" "O(N)" "Subscribes to channels.";
    "psubscribe" -2 [PUBSUB NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|words, _| subscribe(words, Topic::Pattern)),
        "2.0.0" "O(N)" "Subscribes to the channels that match patterns.";
    "ssubscribe" -2 [PUBSUB NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|words, _| subscribe(words, Topic::ShardChannel)),
        "7.0.0" "O(N)" "Subscribes to shard channels.";
    "unsubscribe" -1 [PUBSUB NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|words, _| unsubscribe(words, Topic::Channel)),
        "2.0.0" "O(N)" "Unsubscribes from some or all channels.";
    "punsubscribe" -1 [PUBSUB NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|words, _| unsubscribe(words, Topic::Pattern)),
        "2.0.0" "O(N)" "Unsubscribes from some or all patterns.";
    "sunsubscribe" -1 [PUBSUB NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|words, _| unsubscribe(words, Topic::ShardChannel)),
        "7.0.0" "O(N)" "Unsubscribes from some or all shard channels.";
    "pubsub" -2 [] NO_KEYS contain(SUBCOMMANDS), "2.8.0" "O(N)" "Describes the subscriptions.";
};

const SUBCOMMANDS: &[Spec] = commands! { Pubsub
    "pubsub|channels" -2 [PUBSUB LOADING STALE] NO_KEYS
        parse(|words, _| list(words, Topic::Channel)),
        "2.8.0" "O(N)" "Lists the channels that have subscribers.";
    "pubsub|shardchannels" -2 [PUBSUB LOADING STALE] NO_KEYS
        parse(|words, _| list(words, Topic::ShardChannel)),
        "7.0.0" "O(N)" "Lists the shard channels that have subscribers.";
    "pubsub|numsub" -2 [PUBSUB LOADING STALE] NO_KEYS parse(|words, _| count(words, Topic::Channel)),
        "2.8.0" "O(N)" "Counts the subscribers of channels.";
    "pubsub|shardnumsub" -2 [PUBSUB LOADING STALE] NO_KEYS
        parse(|words, _| count(words, Topic::ShardChannel)),
        "7.0.0" "O(N)" "Counts the subscribers of shard channels.";
    "pubsub|numpat" 2 [PUBSUB LOADING STALE] NO_KEYS parse(count_patterns),
        "2.8.0" "O(N)" "Counts the patterns that have subscribers.";
    "pubsub|help" 2 [LOADING STALE] NO_KEYS parse(help), "6.2.0" "O(1)" "Lists the subcommands.";
};

/// A command that sends messages or concerns subscriptions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MessageCommand {
    Publish {
        audience: Audience,
        channel: Bytes,
        payload: Bytes,
    },
    Subscribe(Topic, Vec<Bytes>),
    /// Ends the subscriptions with these names, or all if there are none.
    Unsubscribe(Topic, Vec<Bytes>),
    /// Lists the names that match a pattern.
    List(Topic, Bytes),
    /// Counts the subscribers of each name.
    Count(Topic, Vec<Bytes>),
    CountPatterns,
    /// Subscribes to the commands of all clients.
    Monitor,
}

fn publish(arguments: Arguments<'_>, audience: Audience) -> Parsed {
    if arguments.size() > MESSAGE_BYTES_MAX {
        let reason = format!("it exceeds {MESSAGE_BYTES_MAX} bytes");
        return Err(RequestError::InvalidArgument { argument: "the message", reason }.into());
    }
    let (channel, payload) = (arguments.bytes(1), arguments.bytes(2));
    Ok(Command::Messages(MessageCommand::Publish { audience, channel, payload }))
}

fn subscribe(arguments: Arguments<'_>, topic: Topic) -> Parsed {
    // A subscription must not keep the buffer of its connection alive.
    let names = arguments.from(1).map(Bytes::copy_from_slice).collect();
    Ok(Command::Messages(MessageCommand::Subscribe(topic, names)))
}

fn unsubscribe(arguments: Arguments<'_>, topic: Topic) -> Parsed {
    Ok(Command::Messages(MessageCommand::Unsubscribe(topic, arguments.bytes_from(1).collect())))
}

fn list(arguments: Arguments<'_>, topic: Topic) -> Parsed {
    let pattern = match arguments.len() {
        2 => Bytes::from_static(b"*"),
        3 => arguments.bytes(2),
        _ => return Err(ReplyError::Syntax),
    };
    Ok(Command::Messages(MessageCommand::List(topic, pattern)))
}

fn count(arguments: Arguments<'_>, topic: Topic) -> Parsed {
    Ok(Command::Messages(MessageCommand::Count(topic, arguments.bytes_from(2).collect())))
}

fn count_patterns(_: Arguments<'_>, _: &dyn Now) -> Parsed {
    Ok(Command::Messages(MessageCommand::CountPatterns))
}
