//! CLIENT, which inspects and manages connections.

use bytes::Bytes;

use super::access::DEFAULT_USER;
use super::clients::Client;
use super::filter::Filter;
use super::{ConnectionCommand, Next, connection};
use crate::arguments::Arguments;
use crate::command::{Now, Parsed, answer};
use crate::encoder::Encoder;
use crate::error::{ReplyError, shown};
use crate::front::{Endpoint, Front};
use crate::limits::CLIENT_NAME_BYTES_MAX;
use crate::messages::Hub;
use crate::number::integer;
use crate::server::help;
use crate::table::{Spec, commands, contain, parse};
use crate::tracking::{self, TrackingCommand};

pub(crate) const COMMANDS: &[Spec] = commands! { Connection
    "client" -2 [] NO_KEYS contain(SUBCOMMANDS.split_at(SUBCOMMANDS.len() - 2).0),
        "2.4.0" "O(N)" "Lists, names and closes connections.";
};

/// The definition without TRACKING, for [`find_at`](crate::table::find_at).
pub(crate) const WITHOUT_TRACKING: &[Spec] = commands! { Connection
    "client" -2 [] NO_KEYS contain(SUBCOMMANDS.split_at(5).1),
        "2.4.0" "O(N)" "Lists, names and closes connections.";
};

/// The definition without PAUSE either, for [`find_at`](crate::table::find_at).
pub(crate) const LEGACY: &[Spec] = commands! { Connection
    "client" -2 [] NO_KEYS contain(SUBCOMMANDS.split_at(6).1),
        "2.4.0" "O(N)" "Lists, names and closes connections.";
};

const NO_PAUSE: &str = "ERR CLIENT PAUSE is not supported, because other nodes and protocols would \
    keep writing. Use `breccia step-down` before maintenance, or ACL SETUSER <name> off to stop a \
    user on all nodes";

/// Newer subcommands come first. The last two belong only to the earlier definitions.
const SUBCOMMANDS: &[Spec] = commands! { Connection
    "client|help" 2 [LOADING STALE] NO_KEYS parse(help), "5.0.0" "O(1)" "Lists the subcommands.";
    "client|tracking" -3 [NO_SCRIPT LOADING STALE] NO_KEYS parse(tracking::parse_tracking),
        "6.0.0" "O(1)" "Turns invalidations of cached values on or off.";
    "client|caching" 3 [NO_SCRIPT LOADING STALE] NO_KEYS parse(tracking::parse_caching),
        "6.0.0" "O(1)" "Decides whether the keys of the next command are tracked.";
    "client|trackinginfo" 2 [NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|_, _| tracking::command(TrackingCommand::Info)),
        "6.2.0" "O(1)" "Returns the connection's tracking options.";
    "client|getredir" 2 [NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|_, _| tracking::command(TrackingCommand::Redirect)),
        "6.0.0" "O(1)" "Returns the id of the client that receives the invalidations.";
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

/// The arguments of CLIENT KILL.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Kill {
    pub(crate) filter: Filter,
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
    let mut filter = Filter::default();
    if arguments.len() == 4 && arguments.is(2, "TYPE") {
        restrict_to_type(&mut filter, arguments.get(3))?;
    } else if arguments.len() > 3 && arguments.is(2, "ID") {
        let id = |text| {
            let id = integer(text).map_err(|_| ReplyError::InvalidClientId)?;
            Ok(u64::try_from(id).unwrap_or(0))
        };
        let ids = arguments.from(3).map(id).collect::<Result<_, ReplyError>>()?;
        filter.ids.insert(ids).sort_unstable();
    } else if arguments.len() != 2 {
        return Err(ReplyError::Syntax);
    }
    connection(ConnectionCommand::List(Box::new(filter)))
}

fn restrict_to_type(filter: &mut Filter, name: &[u8]) -> Result<(), ReplyError> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => filter.subscribers = Some(false),
        b"pubsub" => filter.subscribers = Some(true),
        // No client has these types.
        b"slave" | b"replica" | b"master" => filter.ids = Some(Vec::new()),
        _ => return Err(ReplyError::UnknownClientType { name: shown(name) }),
    }
    Ok(())
}

fn kill(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    if arguments.len() == 3 {
        let filter = Filter { address: Some(arguments.bytes(2)), ..Filter::default() };
        let kill = Kill { filter, skip_me: false, old_style: true };
        return connection(ConnectionCommand::Kill(Box::new(kill)));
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
            let id = id.filter(|id| *id > 0).ok_or(ReplyError::ClientIdRange)?;
            if !kill.filter.ids.as_ref().is_some_and(Vec::is_empty) {
                kill.filter.ids = Some(vec![id]);
            }
        } else if arguments.is(at, "TYPE") {
            restrict_to_type(&mut kill.filter, value)?;
        } else if arguments.is(at, "ADDR") {
            kill.filter.address = Some(arguments.bytes(value_at));
        } else if arguments.is(at, "LADDR") {
            kill.filter.local_address = Some(arguments.bytes(value_at));
        } else if arguments.is(at, "USER") {
            kill.filter.user = Some(arguments.bytes(value_at));
        } else if arguments.is(at, "SKIPME") {
            kill.skip_me = arguments.is(value_at, "YES");
            if !kill.skip_me && !arguments.is(value_at, "NO") {
                return Err(ReplyError::Syntax);
            }
        } else {
            return Err(ReplyError::Syntax);
        }
    }
    connection(ConnectionCommand::Kill(Box::new(kill)))
}

/// The reply to CLIENT LIST. The standalone endpoints of all nodes count as one server.
pub(super) async fn lines(front: &Front, filter: &Filter) -> Result<String, ReplyError> {
    let now = front.node.clock().now();
    let clients = front.shared.hub.clients.matching(filter);
    let mut lines: String = clients.iter().map(|client| client.line(now)).collect();
    if front.endpoint == Endpoint::Standalone {
        lines += &Hub::list_elsewhere(filter, now, front.databases().peers()).await;
    }
    Ok(lines)
}

pub(super) async fn kill_clients(
    front: &Front,
    client: &Client,
    kill: &Kill,
    encoder: &mut Encoder,
) -> Result<Next, ReplyError> {
    let mut chosen = front.shared.hub.clients.matching(&kill.filter);
    chosen.retain(|other| !kill.skip_me || other.id != client.id);
    let mut killed = chosen.iter().map(|other| other.stop.cancel()).count();
    if front.endpoint == Endpoint::Standalone {
        killed += Hub::kill_elsewhere(&kill.filter, front.databases().peers()).await;
    }
    if killed == 0
        && let Some(name) = kill.filter.user.as_ref().filter(|name| *name != DEFAULT_USER)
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
