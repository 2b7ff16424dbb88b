//! The commands that query or change a connection.

pub(crate) mod access;
pub(crate) mod client;
pub(crate) mod clients;
pub(crate) mod filter;
pub(crate) mod rules;
pub(crate) mod transaction;

use std::sync::Arc;

use breccia_types::redis::Database;
use bytes::Bytes;

use self::access::{Credentials, DEFAULT_USER};
use self::client::{Kill, LibraryAttribute, ReplyMode, checked_name, kill_clients, lines};
use self::clients::{Client, Labels};
use self::filter::Filter;
use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed, answer};
use crate::encoder::{Encoder, Protocol};
use crate::error::{ReplyError, shown};
use crate::front::Front;
use crate::number::integer;
use crate::server::info::REDIS_VERSION;
use crate::table::{Spec, commands, parse};
use crate::tracking::TrackingCommand;

pub(crate) const COMMANDS: &[Spec] = commands! { Connection
    "ping" -1 [FAST] NO_KEYS parse(ping), "1.0.0" "O(1)" "Returns PONG, or the argument.";
    "echo" 2 [LOADING STALE FAST] NO_KEYS parse(echo), "1.0.0" "O(1)" "Returns the argument.";
    "hello" -1 [NO_SCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY] NO_KEYS parse(hello),
        "6.0.0" "O(1)" "Selects the protocol version and describes the server.";
    "select" 2 [LOADING STALE FAST] NO_KEYS parse(select),
        "1.0.0" "O(1)" "Selects a database.";
    "quit" -1 [NO_SCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY] NO_KEYS parse(|_, _| connection(ConnectionCommand::Quit)),
        "1.0.0" "O(1)" "Closes the connection.";
    "reset" 1 [NO_SCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY] NO_KEYS parse(|_, _| connection(ConnectionCommand::Reset)),
        "6.2.0" "O(1)" "Resets the state of the connection.";
};

/// Those that Redis counts among the commands of the cluster.
pub(crate) const OF_CLUSTER: &[Spec] = commands! { Cluster
    "asking" 1 [FAST] NO_KEYS parse(|_, _| answer(Encoder::ok)),
        "3.0.0" "O(1)" "Does nothing: no slot is being moved.";
    "readonly" 1 [LOADING STALE FAST] NO_KEYS parse(|_, _| connection(ConnectionCommand::ReadFrom(ReadFrom::Replicas))),
        "3.0.0" "O(1)" "Allows reads from replicas, which can be up to ten seconds stale.";
    "readwrite" 1 [LOADING STALE FAST] NO_KEYS parse(|_, _| connection(ConnectionCommand::ReadFrom(ReadFrom::Leaders))),
        "3.0.0" "O(1)" "Sends all reads to leaders, which is the default.";
};

/// A command that queries or changes the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConnectionCommand {
    /// HELLO.
    Hello {
        /// The version of the protocol from now on, if it changes.
        protocol: Option<Protocol>,
        /// What the client signs in with, if it does.
        credentials: Option<Credentials>,
        /// The connection's name from now on, if it changes.
        name: Option<Bytes>,
    },
    /// Selects a database.
    Select(Database),
    /// Ends the wait of the client with this id, with an error or as if it had timed out.
    Unblock {
        /// The id of the client.
        id: u64,
        /// Whether the client receives an error.
        is_error: bool,
    },
    /// Signs in.
    Auth(Credentials),
    /// The user that is signed in.
    WhoAmI,
    /// Resets the connection.
    Reset,
    /// Closes the connection.
    Quit,
    /// Its id.
    Id,
    /// Describes this connection.
    Info,
    /// Describes several connections.
    List(Box<Filter>),
    /// Closes other connections.
    Kill(Box<Kill>),
    /// Its name.
    GetName,
    /// Names it.
    SetName(Bytes),
    /// Stores an attribute of the client library.
    SetLibrary {
        /// The attribute to set.
        attribute: LibraryAttribute,
        /// Its value.
        value: Bytes,
    },
    /// Which commands are replied to.
    Reply(ReplyMode),
    /// Which replicas answer its reads.
    ReadFrom(ReadFrom),
    /// Concerns the invalidation of cached values.
    Tracking(TrackingCommand),
}

/// Which replicas may answer the reads of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadFrom {
    /// The leader of each shard, which has seen everything acknowledged.
    Leaders,
    /// Any replica that is missing only recently acknowledged writes.
    Replicas,
}

const fn connection(command: ConnectionCommand) -> Parsed {
    Ok(Command::Connection(command))
}

fn ping(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    match arguments.len() {
        1 => answer(|reply| reply.simple("PONG")),
        2 => echo(arguments, clock),
        _ => Err(ReplyError::Arity { command: "ping" }),
    }
}

fn echo(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let text = arguments.bytes(1);
    answer(move |reply| reply.bulk(&text))
}

fn hello(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let protocol = match arguments.len() {
        1 => None,
        _ => match integer(arguments.get(1)) {
            Ok(2) => Some(Protocol::Resp2),
            Ok(3) => Some(Protocol::Resp3),
            Ok(_) => return Err(ReplyError::UnsupportedProtocol),
            Err(_) => return Err(ReplyError::ProtocolNotAnInteger),
        },
    };
    let (mut name, mut credentials) = (None, None);
    let mut at = 2;
    while at < arguments.len() {
        let more = arguments.len() - 1 - at;
        if arguments.is(at, "AUTH") && more >= 2 {
            let (user, secret) = (Some(arguments.bytes(at + 1)), arguments.bytes(at + 2));
            credentials = Some(Credentials { user, secret });
            at += 2;
        } else if arguments.is(at, "SETNAME") && more >= 1 {
            name = Some(checked_name(arguments.bytes(at + 1))?);
            at += 1;
        } else {
            return Err(ReplyError::HelloOption { option: shown(arguments.get(at)) });
        }
        at += 1;
    }
    connection(ConnectionCommand::Hello { protocol, credentials, name })
}

fn select(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let database = u8::try_from(integer(arguments.get(1))?).ok().and_then(Database::new);
    let database = database.ok_or(ReplyError::Text("ERR DB index is out of range"))?;
    connection(ConnectionCommand::Select(database))
}

/// What becomes of the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// It goes on.
    GoesOn,
    /// It goes on, with its replies in this mode.
    Replies(ReplyMode),
    /// It ends after the reply.
    Ends,
}

/// Executes a connection command.
///
/// # Errors
/// [`ReplyError::NoSuchClient`] or [`ReplyError::NoSuchUser`].
pub(crate) async fn execute(
    front: &Front,
    client: &Arc<Client>,
    command: &ConnectionCommand,
    encoder: &mut Encoder,
) -> Result<Next, ReplyError> {
    match command {
        ConnectionCommand::Hello { protocol, name, .. } => {
            if let Some(name) = name {
                client.label(|labels| labels.name = name.clone());
            }
            if let Some(protocol) = *protocol {
                speak(protocol, client, encoder);
            }
            encode_hello(client, encoder);
        }
        ConnectionCommand::Reset => {
            client.label(|labels| labels.name = Bytes::new());
            speak(Protocol::default(), client, encoder);
            encoder.simple("RESET");
            return Ok(Next::Replies(ReplyMode::On));
        }
        ConnectionCommand::ReadFrom(_)
        | ConnectionCommand::Auth(_)
        | ConnectionCommand::Select(_) => encoder.ok(),
        ConnectionCommand::Unblock { id, is_error } => {
            let other = front.shared.hub.clients.get(*id);
            encoder.count(other.is_some_and(|other| other.unblock(*is_error)).into());
        }
        // The pipeline executes these itself.
        ConnectionCommand::Tracking(_) => {}
        ConnectionCommand::WhoAmI => {
            encoder.bulk(front.node.user().unwrap_or(DEFAULT_USER).as_bytes());
        }
        ConnectionCommand::Quit => {
            encoder.ok();
            return Ok(Next::Ends);
        }
        ConnectionCommand::Id => encoder.integer(i64::try_from(client.id).unwrap_or(i64::MAX)),
        ConnectionCommand::Info => encoder.verbatim(&client.line(front.node.clock().now())),
        ConnectionCommand::List(filter) => encoder.verbatim(&lines(front, filter).await?),
        ConnectionCommand::Kill(kill) => return kill_clients(front, client, kill, encoder).await,
        ConnectionCommand::GetName => match client.labels() {
            Labels { name, .. } if name.is_empty() => encoder.null(),
            Labels { name, .. } => encoder.bulk(&name),
        },
        ConnectionCommand::SetName(name) => {
            client.label(|labels| labels.name = name.clone());
            encoder.ok();
        }
        ConnectionCommand::SetLibrary { attribute, value } => {
            client.label(|labels| match attribute {
                LibraryAttribute::Name => labels.library = value.clone(),
                LibraryAttribute::Version => labels.library_version = value.clone(),
            });
            encoder.ok();
        }
        ConnectionCommand::Reply(mode) => {
            if *mode == ReplyMode::On {
                encoder.ok();
            }
            return Ok(Next::Replies(*mode));
        }
    }
    Ok(Next::GoesOn)
}

fn speak(protocol: Protocol, client: &Client, encoder: &mut Encoder) {
    encoder.protocol = protocol;
    client.on_protocol(protocol);
}

/// Encodes the reply to HELLO. `server` is `redis`, as the protocol expects, and clients compare
/// `version` with Redis's versions. INFO reports Breccia's own version.
fn encode_hello(client: &Client, encoder: &mut Encoder) {
    encoder.map(7);
    for (name, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        encoder.bulk(name.as_bytes());
        encoder.bulk(value.as_bytes());
    }
    encoder.bulk(b"proto");
    encoder.integer(encoder.protocol.number());
    encoder.bulk(b"id");
    encoder.integer(i64::try_from(client.id).unwrap_or(i64::MAX));
    for (name, value) in [("mode", client.mode()), ("role", "master")] {
        encoder.bulk(name.as_bytes());
        encoder.bulk(value.as_bytes());
    }
    encoder.bulk(b"modules");
    encoder.array(0);
}
