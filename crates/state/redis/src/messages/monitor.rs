//! MONITOR, which shows a client the commands that all nodes receive.
//!
//! A node reports its commands only while it has a lease, which the node of each monitoring client
//! renews. Reporting therefore ends by itself, even if that node fails.

use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use breccia_types::Timestamp;
use breccia_types::redis::Database;
use bytes::Bytes;
use parking_lot::Mutex;

use super::MessageCommand;
use super::signal::{Audience, Signal};
use crate::arguments::Arguments;
use crate::command::Command;
use crate::limits::{MONITORED_ARGUMENT_BYTES_MAX, MONITORED_ARGUMENTS_MAX};
use crate::table::{Spec, commands, flags, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Server
    "monitor" 1 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|_, _| Ok(Command::Messages(MessageCommand::Monitor))),
        "1.0.0" "O(1)" "Shows the commands that all nodes receive.";
};

/// The interval at which the leases of all nodes are renewed.
pub(crate) const RENEWED_EVERY: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(5);

/// The period during which a node reports its commands.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    /// Whether `until` is set. Commands read only this while no client is monitoring.
    is_granted: AtomicBool,
    until: Mutex<Option<Instant>>,
}

impl Lease {
    pub(super) fn renew(&self, now: Instant) {
        let mut until = self.until.lock();
        *until = Some(now + LEASE);
        self.is_granted.store(true, Ordering::Relaxed);
    }

    /// Whether commands must be reported. `now` is called only if the lease was recently active.
    pub(crate) fn is_active(&self, now: impl FnOnce() -> Instant) -> bool {
        self.is_granted.load(Ordering::Relaxed) && {
            let mut until = self.until.lock();
            *until = until.filter(|until| now() < *until);
            self.is_granted.store(until.is_some(), Ordering::Relaxed);
            until.is_some()
        }
    }
}

/// The report of a command, unless it is administrative: those can contain passwords too.
pub(crate) fn report(
    spec: &Spec,
    arguments: Arguments<'_>,
    (database, client): (Database, SocketAddr),
    now: Timestamp,
) -> Option<Signal> {
    if spec.flags.has(flags::ADMIN) || spec.name.starts_with("acl|") {
        return None;
    }
    let (seconds, micros) = (now.as_micros() / 1_000_000, now.as_micros() % 1_000_000);
    let mut line = format!("{seconds}.{micros:06} [{} {client}]", database.number());
    let public = match spec.name {
        "auth" => 1,
        "hello" => 2,
        _ => usize::MAX,
    };
    for (at, argument) in arguments.from(0).enumerate().take(MONITORED_ARGUMENTS_MAX) {
        push_quoted(&mut line, if at < public { argument } else { b"(redacted)" });
    }
    if let Some(more @ 1..) = arguments.len().checked_sub(MONITORED_ARGUMENTS_MAX) {
        push_quoted(&mut line, format!("... ({more} more arguments)").as_bytes());
    }
    let channel = Bytes::from_static(database.name().as_bytes());
    Some(Signal::Message { audience: Audience::Monitors, channel, payload: line.into() })
}

/// Appends a space and an argument in quotes, with Redis's escapes.
fn push_quoted(line: &mut String, argument: &[u8]) {
    let (shown, rest) = argument.split_at(argument.len().min(MONITORED_ARGUMENT_BYTES_MAX));
    line.push_str(" \"");
    // Writing to memory does not fail.
    for byte in shown {
        let _ = match byte {
            b'\'' => line.write_char('\''),
            0x07 => line.write_str("\\a"),
            0x08 => line.write_str("\\b"),
            _ => write!(line, "{}", byte.escape_ascii()),
        };
    }
    if !rest.is_empty() {
        let _ = write!(line, "... ({} more bytes)", rest.len());
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_unless_it_is_renewed() {
        let (lease, start) = (Lease::default(), Instant::now());
        assert!(!lease.is_active(|| start));
        lease.renew(start);
        assert!(lease.is_active(|| start + LEASE / 2));
        assert!(!lease.is_active(|| start + LEASE));
        assert!(!lease.is_active(|| panic!("an ended lease needs no clock")));
    }

    #[test]
    fn an_argument_cannot_end_its_line_or_its_quotes() {
        let mut line = String::new();
        push_quoted(&mut line, b"it's \"a\"\\\r\n\x07\xff");
        assert_eq!(line, r#" "it's \"a\"\\\r\n\a\xff""#);
    }
}
