//! The result of PUBLISH in a script.
//!
//! A script runs on every replica, and its messages are sent afterward by the client's node. Its
//! reply therefore has the placeholder `?N` for the receivers of the signal at position N, which
//! that node replaces.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::{Hub, Peers, signal};
use crate::encoder::Encoder;
use crate::reply::{length, take_line, take_value};

const PLACEHOLDER: u8 = b'?';

/// Encodes the placeholder for the receivers of the signal at a position.
pub(crate) fn encode_placeholder(reply: &mut Encoder, position: usize) {
    reply.raw(format!("{}{position}\r\n", char::from(PLACEHOLDER)).as_bytes());
}

/// Whether [`fill_in`] may have anything to do.
pub(crate) fn may_be_missing(reply: &[u8], signals: &[u8]) -> bool {
    !signals.is_empty() && reply.contains(&PLACEHOLDER)
}

/// Handles the signals up to the last one whose receivers the reply needs, and replaces the
/// placeholders. The remaining signals are left for the caller.
pub(crate) async fn fill_in(hub: &Hub, peers: &dyn Peers, reply: &mut Bytes, signals: &mut Bytes) {
    let placeholders = find_placeholders(reply);
    if placeholders.is_empty() {
        return;
    }
    let mut counts: BTreeMap<_, _> = placeholders.iter().map(|(_, of)| (*of, 0)).collect();
    let mut uncounted = Vec::new();
    for (position, signal) in signal::decode(signals.clone()).enumerate() {
        if let Some(count) = counts.get_mut(&position) {
            hub.signal(signal::encode(&std::mem::take(&mut uncounted)), peers);
            *count = hub.publish(signal, peers).await;
        } else {
            uncounted.push(signal);
        }
    }
    *signals = signal::encode(&uncounted);
    let mut filled = Encoder::default();
    let mut copied = 0;
    for (bytes, position) in placeholders {
        filled.raw(&reply.slice(copied..bytes.start));
        filled.count(counts.get(&position).copied().unwrap_or_default());
        copied = bytes.end;
    }
    filled.raw(&reply.slice(copied..));
    *reply = filled.finish();
}

/// The bytes of each placeholder in a reply, and the position of its signal.
fn find_placeholders(reply: &Bytes) -> Vec<(Range<usize>, usize)> {
    let mut rest = reply.clone();
    let mut found = Vec::new();
    loop {
        let start = reply.len() - rest.len();
        match take_line(&mut rest).map(|(kind, line)| (kind, length(&line))) {
            Some((b'$' | b'=', Some(bytes))) => drop(take_value(&mut rest, bytes)),
            Some((PLACEHOLDER, Some(of))) => found.push((start..reply.len() - rest.len(), of)),
            Some(_) => {}
            None => return found,
        }
    }
}
