//! The service that the simulation runs. Each key keeps a journal of what has happened to it.

use std::collections::BTreeMap;

use breccia_shard::commit::envelope::{Address, Envelope, Target};
use breccia_store::Transaction;
use breccia_types::TableId;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::table::{RowKind, TableRef};
use bytes::Bytes;

const JOURNALS: TableRef = TableRef::new(TableId::new(20), RowKind::Plain);

/// The entries of a journal, each of which concerns one call.
pub(crate) const SENT: u8 = b's';
pub(crate) const SENT_UNORDERED: u8 = b'u';
pub(crate) const RAN: u8 = b'r';
pub(crate) const COMPENSATED: u8 = b'c';
pub(crate) const CANCELED: u8 = b'x';

/// A call that adds an entry to the journal of the key `to`.
pub(crate) fn target(to: &Bytes, entry: u8, id: u32) -> Target {
    let (service, method) = ("a.B".to_owned(), "C".to_owned());
    Target { service, method, request: entry_of(entry, id), address: Address::Key(to.clone()) }
}

/// A call that runs at the key `to`, or else is compensated at the key `from`.
pub(crate) fn envelope(from: &Bytes, to: &Bytes, id: u32) -> Envelope {
    let or_else = vec![target(from, COMPENSATED, id)];
    Envelope { or_else, ..Envelope::new(from.clone(), target(to, RAN, id)) }
}

pub(crate) fn entry_of(entry: u8, id: u32) -> Bytes {
    [&[entry][..], &id.to_be_bytes()].concat().into()
}

/// The write that appends entries to the journal of a key.
pub(crate) fn append(view: &Transaction<'_>, key: &Bytes, entries: &[u8]) -> KvWrite {
    let value = [&journal(view, key)[..], entries].concat().into();
    KvWrite::Put { table: JOURNALS, key: key.clone(), value, expiry: Expiry::Never, version: None }
}

pub(crate) fn journal(view: &Transaction<'_>, key: &[u8]) -> Bytes {
    view.get(JOURNALS, key).expect("reads").map(|row| row.value).unwrap_or_default()
}

/// Checks that every call has ended in exactly one way, and that each pair's sends ran in order.
/// Returns the number of entries of each kind.
pub(crate) fn check(journals: &[Bytes]) -> Result<BTreeMap<u8, usize>, String> {
    let entries = journals.iter().enumerate().flat_map(|(key, journal)| {
        journal.chunks(5).enumerate().map(move |(at, entry)| {
            (key, at, entry[0], u32::from_be_bytes(entry[1..].try_into().expect("an id")))
        })
    });
    let (sent, ends): (Vec<_>, Vec<_>) =
        entries.partition(|(_, _, entry, _)| [SENT, SENT_UNORDERED].contains(entry));
    let mut open: BTreeMap<_, _> =
        sent.iter().map(|(key, at, entry, id)| (*id, Some((*key, *at, *entry)))).collect();
    let (mut last, mut counts, mut disorder) = (BTreeMap::new(), BTreeMap::new(), None);
    for (to, _, entry, id) in ends {
        let sent = open.get_mut(&id).ok_or(format!("call {id} ran but was never committed"))?;
        let (from, at, kind) = sent.take().ok_or(format!("call {id} ended twice"))?;
        if (kind, entry) == (SENT, RAN) && last.insert((from, to), at) > Some(at) {
            disorder = Some(format!("call {id} ran out of order"));
        }
        *counts.entry(entry).or_default() += 1;
    }
    let lost = open.iter().find(|(_, sent)| sent.is_some());
    disorder.or(lost.map(|(id, _)| format!("call {id} was lost"))).map_or(Ok(counts), Err)
}
