//! CLIENT, which inspects and manages connections.

use bytes::Bytes;

use super::access::DEFAULT_USER;
use super::clients::Client;
use super::{ConnectionCommand, Next, connection};
use crate::arguments::Arguments;
use crate::command::{Now, Parsed, answer};
use crate::encoder::Encoder;
use crate::error::{ReplyError, shown};
use crate::front::Front;
use crate::limits::CLIENT_NAME_BYTES_MAX;
use crate::number::integer;
use crate::server::help;
use crate::table::{Spec, commands, contain, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Connection
    "client" -2 [] NO_KEYS contain(SUBCOMMANDS),
        "2.4.0" "O(N)" "Lists, names and closes connections.";
};

/// The definition without PAUSE, for [`find_at`](crate::table::find_at).
pub(crate) const LEGACY: &[Spec] = commands! { Connection
    "client" -2 [] NO_KEYS contain(SUBCOMMANDS.split_at(1).1),
        "2.4.0" "O(N)" "Lists, names and closes connections.";
};

const NO_PAUSE: &str = "ERR CLIENT PAUSE is not supported, because other nodes and protocols would \
    keep writing. Use `breccia step-down` before maintenance, or ACL SETUSER <name> off to stop a \
    user on all nodes";

const SUBCOMMANDS: &[Spec] = commands! { Connection
    "client|pause" -3 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|_, _| Err(ReplyError::Text(NO_PAUSE))),
        "3.0.0" "O(1)" "Not supported: use `breccia step-down` or ACL SETUSER.";
    "client|id" 2 [NO_SCRIPT LOADING STALE] NO_KEYS parse(|_, _| connection(ConnectionCommand::Id)),
        "5.0.0" "O(1)" "Returns the connection's id.";
    "client|info" 2 [NO_SCRIPT LOADING STALE] NO_KEYS parse(|_, _| connection(ConnectionCommand::Info)),
        "6.2.0" "O(1)" "Describes the connection.";
    "client|list" -2 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(list),
        "2.4.0" "O(N)" "Describes connections.";
    "client|kill" -3 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(kill),
        "2.4.0" "O(N)" "Closes connections.";
    "client|getname" 2 [NO_SCRIPT LOADING STALE] NO_KEYS parse(|_, _| connection(ConnectionCommand::GetName)),
        "2.6.9" "O(1)" "Returns the connection's name.";
    "client|setname" 3 [NO_SCRIPT LOADING STALE] NO_KEYS parse(setname),
        "2.6.9" "O(1)" "Names the connection.";
    "client|setinfo" 4 [NO_SCRIPT LOADING STALE] NO_KEYS parse(setinfo),
        "7.2.0" "O(1)" "Stores the name and version of the client library.";
    "client|reply" 3 [NO_SCRIPT LOADING STALE] NO_KEYS parse(reply),
        "3.2.0" "O(1)" "Controls which commands receive replies.";
    "client|no-evict" 3 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(on_or_off),
        "7.0.0" "O(1)" "Does nothing: connections are not evicted.";
    "client|no-touch" 3 [NO_SCRIPT LOADING STALE] NO_KEYS parse(on_or_off),
        "7.2.0" "O(1)" "Does nothing: access times are not tracked.";
    "client|unblock" -3 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(unblock),
        "5.0.0" "O(N)" "Ends the wait of a client that is blocked on this node.";
    "client|unpause" 2 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(|_, _| answer(Encoder::ok)),
        "6.2.0" "O(N)" "Does nothing: connections are never paused.";
    "client|getredir" 2 [NO_SCRIPT LOADING STALE] NO_KEYS parse(|_, _| answer(|reply| reply.integer(-1))),
        "6.0.0" "O(1)" "Returns -1: nothing is redirected.";
    "client|help" 2 [LOADING STALE] NO_KEYS parse(help),
        "5.0.0" "O(1)" "Lists the subcommands.";
};

/// Which clients CLIENT LIST shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientList {
    /// All.
    All,
    /// No clients, because none has the requested type.
    Nobody,
    /// The clients that have subscriptions, or those that have none.
    Subscribers(bool),
    /// Those with these ids.
    Ids(Vec<u64>),
}

/// The filters of CLIENT KILL. A client is disconnected if it matches all of them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Kill {
    /// The one with this id.
    pub(crate) id: Option<u64>,
    /// Those that connected from here.
    pub(crate) address: Option<Bytes>,
    /// Those that connected to here.
    pub(crate) local_address: Option<Bytes>,
    /// Those that are signed in as this user.
    pub(crate) user: Option<Bytes>,
    /// Those that have subscriptions, or those that have none.
    pub(crate) subscribers: Option<bool>,
    /// No client is of the type asked for.
    pub(crate) nobody: bool,
    /// The client that asks is spared.
    pub(crate) skip_me: bool,
    /// CLIENT KILL with just an address: it answers OK or an error instead of a count.
    pub(crate) old_style: bool,
}

/// An attribute that a client library reports about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LibraryAttribute {
    /// Its name.
    Name,
    /// Its version.
    Version,
}

/// Which commands are replied to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum ReplyMode {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// All but the next.
    SkipNext,
}

fn setname(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    connection(ConnectionCommand::SetName(checked_name(arguments.bytes(2))?))
}

/// Validates a client name, in which spaces would break CLIENT LIST. Returns a copy, because the
/// name outlives the buffer that it arrived in.
pub(super) fn checked_name(name: Bytes) -> Result<Bytes, ReplyError> {
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(ReplyError::ClientName);
    }
    match name.len() <= CLIENT_NAME_BYTES_MAX {
        true => Ok(Bytes::copy_from_slice(&name)),
        false => Err(ReplyError::ClientNameTooLong),
    }
}

fn setinfo(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let (attribute, name) = if arguments.is(2, "LIB-NAME") {
        (LibraryAttribute::Name, "lib-name")
    } else if arguments.is(2, "LIB-VER") {
        (LibraryAttribute::Version, "lib-ver")
    } else {
        return Err(ReplyError::ClientInfoOption { option: shown(arguments.get(2)) });
    };
    let value = checked_name(arguments.bytes(3));
    let value = value.map_err(|_| ReplyError::ClientInfoValue { attribute: name })?;
    connection(ConnectionCommand::SetLibrary { attribute, value })
}

fn reply(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let mode = if arguments.is(2, "ON") {
        ReplyMode::On
    } else if arguments.is(2, "OFF") {
        ReplyMode::Off
    } else if arguments.is(2, "SKIP") {
        ReplyMode::SkipNext
    } else {
        return Err(ReplyError::Syntax);
    };
    connection(ConnectionCommand::Reply(mode))
}

/// NO-EVICT and NO-TOUCH: clients are not evicted here, and reads leave no traces.
fn on_or_off(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    match arguments.is(2, "ON") || arguments.is(2, "OFF") {
        true => answer(Encoder::ok),
        false => Err(ReplyError::Syntax),
    }
}

fn unblock(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    match arguments.len() {
        3 => {}
        4 if arguments.is(3, "TIMEOUT") || arguments.is(3, "ERROR") => {}
        4 => return Err(ReplyError::UnblockReason),
        _ => return Err(ReplyError::Syntax),
    }
    let id = u64::try_from(integer(arguments.get(2))?).unwrap_or(0);
    connection(ConnectionCommand::Unblock { id, is_error: arguments.is(3, "ERROR") })
}

fn list(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let list = if arguments.len() == 2 {
        ClientList::All
    } else if arguments.len() == 4 && arguments.is(2, "TYPE") {
        are_subscribers(arguments.get(3))?.map_or(ClientList::Nobody, ClientList::Subscribers)
    } else if arguments.len() > 3 && arguments.is(2, "ID") {
        let id = |text| {
            let id = integer(text).map_err(|_| ReplyError::InvalidClientId)?;
            Ok(u64::try_from(id).unwrap_or(0))
        };
        ClientList::Ids(arguments.from(3).map(id).collect::<Result<_, ReplyError>>()?)
    } else {
        return Err(ReplyError::Syntax);
    };
    connection(ConnectionCommand::List(list))
}

/// Whether the clients of a type are the subscribers or the others; `None` if no client has it.
fn are_subscribers(name: &[u8]) -> Result<Option<bool>, ReplyError> {
    let lower = name.to_ascii_lowercase();
    match lower.as_slice() {
        b"normal" => Ok(Some(false)),
        b"pubsub" => Ok(Some(true)),
        b"slave" | b"replica" | b"master" => Ok(None),
        _ => Err(ReplyError::UnknownClientType { name: shown(name) }),
    }
}

fn kill(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    if arguments.len() == 3 {
        let address = Some(arguments.bytes(2));
        let kill = Kill { address, old_style: true, ..Kill::default() };
        return connection(ConnectionCommand::Kill(kill));
    }
    let mut kill = Kill { skip_me: true, ..Kill::default() };
    for at in (2..arguments.len()).step_by(2) {
        let value_at = at + 1;
        if value_at == arguments.len() {
            return Err(ReplyError::Syntax);
        }
        let value = arguments.get(value_at);
        if arguments.is(at, "ID") {
            let id = integer(value).ok().and_then(|id| u64::try_from(id).ok());
            let id = id.filter(|id| *id > 0);
            kill.id = Some(id.ok_or(ReplyError::ClientIdRange)?);
        } else if arguments.is(at, "TYPE") {
            kill.subscribers = are_subscribers(value)?;
            kill.nobody |= kill.subscribers.is_none();
        } else if arguments.is(at, "ADDR") {
            kill.address = Some(arguments.bytes(value_at));
        } else if arguments.is(at, "LADDR") {
            kill.local_address = Some(arguments.bytes(value_at));
        } else if arguments.is(at, "USER") {
            kill.user = Some(arguments.bytes(value_at));
        } else if arguments.is(at, "SKIPME") {
            kill.skip_me = arguments.is(value_at, "YES");
            if !kill.skip_me && !arguments.is(value_at, "NO") {
                return Err(ReplyError::Syntax);
            }
        } else {
            return Err(ReplyError::Syntax);
        }
    }
    connection(ConnectionCommand::Kill(kill))
}

pub(super) fn lines(front: &Front, list: &ClientList) -> String {
    let clients = match list {
        ClientList::All => front.shared.clients.all(),
        ClientList::Nobody => Vec::new(),
        ClientList::Subscribers(wanted) => {
            let all = front.shared.clients.all().into_iter();
            all.filter(|client| client.is_subscriber() == *wanted).collect()
        }
        ClientList::Ids(ids) => ids.iter().filter_map(|id| front.shared.clients.get(*id)).collect(),
    };
    let now = front.node.clock().now();
    clients.iter().map(|client| client.line(now)).collect()
}

pub(super) async fn kill_clients(
    front: &Front,
    client: &Client,
    kill: &Kill,
    encoder: &mut Encoder,
) -> Result<Next, ReplyError> {
    let killed = front.shared.clients.kill(kill, client.id);
    if killed == 0
        && let Some(name) = kill.user.as_ref().filter(|name| *name != DEFAULT_USER)
        && !front.node.has_user(name).await?
    {
        return Err(ReplyError::NoSuchUser { name: shown(name) });
    }
    match (kill.old_style, killed) {
        (true, 0) => return Err(ReplyError::NoSuchClient),
        (true, _) => encoder.ok(),
        (false, killed) => encoder.count(killed),
    }
    match client.stop.is_cancelled() {
        true => Ok(Next::Ends),
        false => Ok(Next::GoesOn),
    }
}
