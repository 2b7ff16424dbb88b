//! SLOWLOG, which lists the slow requests that this node received over the Redis protocol.

use std::time::Duration;

use breccia_activity::{SlowLog, SlowRequest};
use bytes::Bytes;

use super::{ServerCommand, help, server};
use crate::arguments::Arguments;
use crate::command::{Now, Parsed};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::front::Front;
use crate::number::integer;
use crate::table::{Spec, commands, parse};

/// The name of this protocol in the node's log of slow requests.
pub(crate) const PROTOCOL: &str = "redis";
const THRESHOLD: &str = "slowlog-log-slower-than";
const LENGTH_MAX: &str = "slowlog-max-len";
/// The number of entries that SLOWLOG GET returns by default.
const COUNT_DEFAULT: usize = 10;

pub(super) const SUBCOMMANDS: &[Spec] = commands! { Server
    "slowlog|get" -2 [ADMIN LOADING STALE] NO_KEYS parse(get),
        "2.2.12" "O(N)" "Returns the latest slow requests.";
    "slowlog|len" 2 [ADMIN LOADING STALE] NO_KEYS
        parse(|_, _| server(ServerCommand::SlowLog(SlowLogCommand::Length))),
        "2.2.12" "O(N)" "Returns the number of slow requests.";
    "slowlog|reset" 2 [ADMIN LOADING STALE] NO_KEYS
        parse(|_, _| server(ServerCommand::SlowLog(SlowLogCommand::Reset))),
        "2.2.12" "O(N)" "Forgets the slow requests.";
    "slowlog|help" 2 [LOADING STALE] NO_KEYS parse(help),
        "6.2.0" "O(1)" "Lists the subcommands.";
};

/// A subcommand of SLOWLOG.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlowLogCommand {
    Get { count: usize },
    Length,
    Reset,
}

fn get(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let count = match (arguments.len(), integer(arguments.get(2))) {
        (2, _) => COUNT_DEFAULT,
        (3, Ok(count @ -1..)) => usize::try_from(count).unwrap_or(usize::MAX),
        (3, _) => return Err(ReplyError::Text("ERR count should be greater than or equal to -1")),
        _ => return Err(ReplyError::Arity { command: "slowlog|get" }),
    };
    server(ServerCommand::SlowLog(SlowLogCommand::Get { count }))
}

pub(super) fn execute(front: &Front, command: SlowLogCommand, encoder: &mut Encoder) {
    let log = &front.shared.activity.slow;
    let requests = || log.requests().into_iter().filter(|it| it.source.protocol == PROTOCOL);
    match command {
        SlowLogCommand::Get { count } => {
            let shows_keys = front.databases().reads_everything();
            let requests: Vec<_> = requests().take(count).collect();
            encoder.array(requests.len());
            requests.into_iter().for_each(|request| encode(encoder, request, shows_keys));
        }
        SlowLogCommand::Length => encoder.count(requests().count()),
        SlowLogCommand::Reset => {
            log.clear(PROTOCOL);
            encoder.ok();
        }
    }
}

fn encode(encoder: &mut Encoder, request: SlowRequest, shows_keys: bool) {
    let SlowRequest { id, began_at_micros, micros, source, subject, .. } = request;
    encoder.array(6);
    for number in [id, began_at_micros / 1_000_000, micros] {
        encoder.integer(i64::try_from(number).unwrap_or(i64::MAX));
    }
    let mut words = vec![source.operation.into_bytes()];
    words.extend(subject.and_then(|subject| subject.key).filter(|_| shows_keys));
    if source.commands > 1 {
        words.push(format!("... ({} commands in a pipeline)", source.commands).into_bytes());
    }
    encoder.bulks(words.iter());
    encoder.bulk(source.client.as_bytes());
    // The name of the client is not recorded.
    encoder.bulk(b"");
}

/// Returns the current value of a setting of the log; `None` for any other setting.
pub(super) fn setting(log: &SlowLog, name: &str) -> Option<String> {
    match name {
        THRESHOLD => Some(log.threshold().map_or("-1".to_owned(), |it| it.as_micros().to_string())),
        LENGTH_MAX => Some(log.length_max().to_string()),
        _ => None,
    }
}

/// Applies those of the validated changes that are settings of the log.
pub(super) fn change_settings(log: &SlowLog, changes: &[(Bytes, Bytes)]) {
    for (name, value) in changes {
        let number = integer(value).ok().and_then(|number| u64::try_from(number).ok());
        if name == THRESHOLD {
            log.set_threshold(number.map(Duration::from_micros));
        } else if name == LENGTH_MAX {
            log.set_length_max(number.and_then(|it| usize::try_from(it).ok()).unwrap_or(0));
        }
    }
}
