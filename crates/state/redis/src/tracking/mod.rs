//! CLIENT TRACKING, which tells a client when values that it has cached may have changed.
//!
//! A key can be written through any node and any protocol, so a node with tracking clients polls the
//! [journals](breccia_store::journal) of the leaders (`feed`, `shard`). It matches the changes
//! against the keys that its clients have read (`interest`), and queues invalidations for their
//! connections (`inbox`). Whenever a change may have been missed, the clients are told to flush.

pub(crate) mod feed;
pub(crate) mod inbox;
pub(crate) mod interest;
pub(crate) mod shard;

use bytes::Bytes;

use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed};
use crate::connection::ConnectionCommand;
use crate::encoder::Encoder;
use crate::error::{ReplyError, shown};
use crate::limits::{TRACKED_PREFIX_BYTES_MAX, TRACKED_PREFIXES_MAX};
use crate::number::integer;

/// A subcommand of CLIENT that concerns tracking.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TrackingCommand {
    On(Box<Options>),
    Off,
    /// Whether the keys of the next command are tracked.
    Caching(bool),
    Info,
    Redirect,
}

/// The keys about which a client is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Mode {
    /// Those that it reads.
    #[default]
    Reads,
    /// Those that it reads after CLIENT CACHING YES.
    OptIn,
    /// Those that it reads, except after CLIENT CACHING NO.
    OptOut,
    /// All that have one of its prefixes.
    Broadcast,
}

/// The options of CLIENT TRACKING ON.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Options {
    pub(crate) mode: Mode,
    /// The id of the client that receives the invalidations.
    pub(crate) redirect: Option<u64>,
    pub(crate) prefixes: Vec<Bytes>,
    /// Whether NOLOOP was given. A journal does not name writers, so the option has no effect.
    is_noloop: bool,
}

pub(crate) const fn command(command: TrackingCommand) -> Parsed {
    Ok(Command::Connection(ConnectionCommand::Tracking(command)))
}

/// `CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix]... [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`
pub(crate) fn parse_tracking(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let (mut options, mut modes, mut at) = (Options::default(), Vec::new(), 3);
    while at < arguments.len() {
        let (is, has_value) = (|name| arguments.is(at, name), at + 1 < arguments.len());
        let named = [("BCAST", Mode::Broadcast), ("OPTIN", Mode::OptIn), ("OPTOUT", Mode::OptOut)];
        if let Some((_, mode)) = named.into_iter().find(|(name, _)| is(name)) {
            modes.push(mode);
        } else if is("NOLOOP") {
            options.is_noloop = true;
        } else if is("PREFIX") && has_value {
            at += 1;
            options.prefixes.push(Bytes::copy_from_slice(arguments.get(at)));
        } else if is("REDIRECT") && has_value {
            at += 1;
            let id = u64::try_from(integer(arguments.get(at))?).unwrap_or_default();
            if options.redirect.replace(id).is_some() {
                return Err(ReplyError::Text(
                    "ERR A client can only redirect to a single other client",
                ));
            }
        } else {
            return Err(ReplyError::Syntax);
        }
        at += 1;
    }
    if arguments.is(2, "OFF") {
        return command(TrackingCommand::Off);
    }
    options.mode = modes.first().copied().unwrap_or_default();
    let is_broadcast = modes.contains(&Mode::Broadcast);
    Err(ReplyError::Text(match modes.iter().all(|mode| *mode == options.mode) {
        _ if !arguments.is(2, "ON") => return Err(ReplyError::Syntax),
        _ if !is_broadcast && !options.prefixes.is_empty() => {
            "ERR PREFIX option requires BCAST mode to be enabled"
        }
        false if is_broadcast => "ERR OPTIN and OPTOUT are not compatible with BCAST",
        false => "ERR You can't use both OPTIN and OPTOUT",
        true => return command(TrackingCommand::On(Box::new(options))),
    }))
}

/// `CLIENT CACHING YES|NO`
pub(crate) fn parse_caching(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    match arguments.is(2, "YES") || arguments.is(2, "NO") {
        true => command(TrackingCommand::Caching(arguments.is(2, "YES"))),
        false => Err(ReplyError::Syntax),
    }
}

impl Options {
    /// Combines these options with those that are already in effect, whose prefixes stay.
    pub(crate) fn following(mut self, present: Option<&Self>) -> Result<Self, ReplyError> {
        let modes = present.map(|present| [present.mode, self.mode]).filter(|[a, b]| a != b);
        if modes.is_some_and(|modes| modes.contains(&Mode::Broadcast)) {
            return Err(ReplyError::Text(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, \
                 and then re-enabling it with a different mode.",
            ));
        } else if modes.is_some_and(|modes| !modes.contains(&Mode::Reads)) {
            return Err(ReplyError::Text(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, \
                 and then re-enabling it with a different mode.",
            ));
        }
        if self.mode == Mode::Broadcast && self.prefixes.is_empty() {
            self.prefixes.push(Bytes::new());
        }
        self.prefixes.extend(present.iter().flat_map(|present| present.prefixes.clone()));
        let given = self.prefixes.clone();
        self.prefixes.sort_unstable();
        self.prefixes.dedup();
        let bytes: usize = self.prefixes.iter().map(Bytes::len).sum();
        if self.prefixes.len() > TRACKED_PREFIXES_MAX || bytes > TRACKED_PREFIX_BYTES_MAX {
            return Err(ReplyError::Text(
                "ERR a client can track 1024 prefixes of 64 KiB in total",
            ));
        }
        let mut pairs = self.prefixes.iter().zip(self.prefixes.iter().skip(1));
        let Some(pair) = pairs.find(|(shorter, longer)| longer.starts_with(shorter)) else {
            return Ok(self);
        };
        let mut pair = <[_; 2]>::from(pair);
        pair.sort_by_key(|prefix| given.iter().position(|other| other == *prefix));
        let [first, second] = pair.map(|prefix| shown(prefix));
        Err(ReplyError::Message(format!(
            "ERR Prefix '{first}' overlaps with another provided prefix '{second}'. Prefixes for a \
             single client must not overlap."
        )))
    }
}

/// The reply to CLIENT GETREDIR.
pub(crate) fn redirect_number(options: Option<&Options>) -> i64 {
    options.map_or(-1, |it| it.redirect.and_then(|id| i64::try_from(id).ok()).unwrap_or_default())
}

/// Encodes the reply to CLIENT TRACKINGINFO. `states` are flags that are not options.
pub(crate) fn encode_info(encoder: &mut Encoder, options: Option<&Options>, states: &[&str]) {
    let mut flags = vec![if options.is_some() { "on" } else { "off" }];
    flags.extend(options.and_then(|options| match options.mode {
        Mode::Reads => None,
        Mode::OptIn => Some("optin"),
        Mode::OptOut => Some("optout"),
        Mode::Broadcast => Some("bcast"),
    }));
    flags.extend(states);
    flags.extend(options.is_some_and(|options| options.is_noloop).then_some("noloop"));
    encoder.map(3);
    encoder.bulk(b"flags");
    encoder.set(flags.len());
    flags.iter().for_each(|flag| encoder.bulk(flag.as_bytes()));
    encoder.bulk(b"redirect");
    encoder.integer(redirect_number(options));
    encoder.bulk(b"prefixes");
    encoder.bulks(options.map_or(&[][..], |options| &options.prefixes).iter());
}
