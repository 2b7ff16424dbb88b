//! LATENCY, which reports the requests of SLOWLOG as the event `command`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::slow_log::PROTOCOL;
use super::{ServerCommand, help, server};
use crate::arguments::Arguments;
use crate::command::{Now, Parsed};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::front::Front;
use crate::table::{Spec, commands, contain, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Server
    "latency" -2 [] NO_KEYS contain(SUBCOMMANDS), "2.8.13" "O(N)" "Reports latency spikes.";
};

const SUBCOMMANDS: &[Spec] = commands! { Server
    "latency|latest" 2 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(latest),
        "2.8.13" "O(N)" "Returns the latest and the highest spike.";
    "latency|history" 3 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(history),
        "2.8.13" "O(N)" "Returns the highest spike of each second that had one.";
    "latency|reset" -2 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(reset),
        "2.8.13" "O(N)" "Forgets the spikes.";
    "latency|doctor" 2 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(unsupported),
        "2.8.13" "O(1)" "Not supported: use `breccia slow`.";
    "latency|graph" 3 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(unsupported),
        "2.8.13" "O(1)" "Not supported: use LATENCY HISTORY.";
    "latency|histogram" -2 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(unsupported),
        "7.0.0" "O(1)" "Not supported: use INFO commandstats.";
    "latency|help" 2 [LOADING STALE] NO_KEYS parse(help), "2.8.13" "O(1)" "Lists the subcommands.";
};

const EVENT: &str = "command";

/// A subcommand of LATENCY. `has_event` is unset if the client names only other events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LatencyCommand {
    Latest,
    History { has_event: bool },
    Reset { has_event: bool },
}

fn latest(_: Arguments<'_>, _: &dyn Now) -> Parsed {
    server(ServerCommand::Latency(LatencyCommand::Latest))
}

fn history(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    server(ServerCommand::Latency(LatencyCommand::History { has_event: arguments.is(2, EVENT) }))
}

fn reset(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let has_event = arguments.len() == 2 || (2..arguments.len()).any(|at| arguments.is(at, EVENT));
    server(ServerCommand::Latency(LatencyCommand::Reset { has_event }))
}

fn unsupported(_: Arguments<'_>, _: &dyn Now) -> Parsed {
    Err(ReplyError::Text(
        "ERR this report is not supported. Use LATENCY HISTORY command, INFO commandstats, or \
         `breccia slow`, which shows what slow requests waited for",
    ))
}

pub(super) fn execute(front: &Front, command: LatencyCommand, encoder: &mut Encoder) {
    let first_id = &front.shared.latency_first_id;
    let mut requests = front.shared.activity.slow.requests();
    requests
        .retain(|it| it.source.protocol == PROTOCOL && it.id >= first_id.load(Ordering::Relaxed));
    // The highest latency in milliseconds, by the Unix time in seconds.
    let mut spikes = BTreeMap::<u64, u64>::new();
    for request in &requests {
        let highest =
            spikes.entry((request.began_at_micros + request.micros) / 1_000_000).or_default();
        *highest = (request.micros / 1_000).max(*highest);
    }
    match command {
        LatencyCommand::Latest => {
            encoder.array(spikes.len().min(1));
            if let Some(((second, latest), highest)) =
                spikes.last_key_value().zip(spikes.values().max())
            {
                encoder.array(4);
                encoder.bulk(EVENT.as_bytes());
                [second, latest, highest].iter().for_each(|it| encoder.integer(it.cast_signed()));
            }
        }
        LatencyCommand::History { has_event: false } => encoder.array(0),
        LatencyCommand::History { has_event: true } => {
            encoder.array(spikes.len());
            for (second, millis) in spikes {
                encoder.array(2);
                [second, millis].iter().for_each(|it| encoder.integer(it.cast_signed()));
            }
        }
        LatencyCommand::Reset { has_event } => {
            let newest = requests.first().filter(|_| has_event);
            first_id.fetch_max(newest.map_or(0, |request| request.id + 1), Ordering::Relaxed);
            encoder.count(usize::from(newest.is_some()));
        }
    }
}
