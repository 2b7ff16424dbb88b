//! SCAN, KEYS, DBSIZE and the other commands on the whole keyspace.

use breccia_resources::memory::retain_reads;
use breccia_store::collection::Kind;
use breccia_store::{key, row};
use breccia_types::kv::{Cursor, Direction, Scan};
use breccia_types::limits::PAGE_ROWS_MAX;
use breccia_types::redis::Database;
use breccia_types::strings::StringWrite;
use breccia_types::table::RowKind;
use breccia_types::{Level, Slot};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::collection::continue_if;
use crate::command::{Command, Now, Parsed, WriteReply, type_name};
use crate::connection::clients::Client;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::front::read::in_time;
use crate::front::{Front, emptied};
use crate::limits::{KEYS_PAGE_ROWS, KEYS_REPLY_BYTES_MAX};
use crate::number::integer;
use crate::rows::{Outcome, Rows, reject};
use crate::run::NOT_IN_SCRIPT;
use crate::table::{Spec, commands, parse};
use crate::{glob, slots};

pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "keys" 2 [READ KEYSPACE DANGEROUS] NO_KEYS parse(keys),
        "1.0.0" "O(N)" "Returns all keys that match a pattern.";
    "scan" -2 [READ KEYSPACE] NO_KEYS parse(scan), "2.8.0" "O(1)" "Returns a page of keys.";
    "randomkey" 1 [READ KEYSPACE] NO_KEYS parse(randomkey),
        "1.0.0" "O(1)" "Returns a random key.";
};

/// Those that Redis counts among the commands of the server.
pub(crate) const OF_SERVER: &[Spec] = commands! { Server
    "dbsize" 1 [READ FAST KEYSPACE] NO_KEYS parse(dbsize), "1.0.0" "O(1)" "Counts the keys.";
    "flushdb" -1 [WRITE KEYSPACE DANGEROUS] NO_KEYS parse(flush),
        "1.0.0" "O(N)" "Deletes all keys of the database.";
    "flushall" -1 [WRITE KEYSPACE DANGEROUS] NO_KEYS
        parse(|arguments, clock| flush(arguments, clock).map(|_| Command::FlushAll)),
        "1.0.0" "O(N)" "Deletes all keys of all databases.";
};

/// A query on the whole keyspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyspaceQuery {
    /// A page of keys.
    Scan(ScanPage),
    /// Every key that fits a pattern.
    Keys {
        /// The pattern.
        pattern: Bytes,
    },
    /// How many keys there are.
    Size,
    /// Some key.
    RandomKey,
    /// How many keys a slot has.
    CountInSlot {
        /// The slot.
        slot: u16,
    },
    /// Some keys of a slot.
    KeysInSlot {
        /// The slot.
        slot: u16,
        /// How many at most.
        most: usize,
    },
}

/// Which page of keys SCAN shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScanPage {
    /// Where the page before ended; 0 for the first.
    pub(crate) cursor: u64,
    /// The pattern that keys must match; `None` matches every key.
    pub(crate) pattern: Option<Bytes>,
    /// How many keys are visited.
    pub(crate) count: usize,
    /// The name of the type that keys must have; `None` matches every type.
    pub(crate) kind: Option<Bytes>,
}

/// Keys visited if the client does not say.
const COUNT_DEFAULT: usize = 10;

fn scan(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let page = ScanPage::parse(cursor(arguments.get(1))?, arguments, 2)?;
    Ok(Command::Keyspace(KeyspaceQuery::Scan(page)))
}

impl ScanPage {
    /// Parses the options of a scan, starting at the argument `first`.
    pub(crate) fn parse(
        cursor: u64,
        arguments: Arguments<'_>,
        first: usize,
    ) -> Result<Self, ReplyError> {
        let mut page = Self { cursor, pattern: None, count: COUNT_DEFAULT, kind: None };
        for at in (first..arguments.len()).step_by(2) {
            if at + 1 == arguments.len() {
                return Err(ReplyError::Syntax);
            }
            if arguments.is(at, "COUNT") {
                let count = usize::try_from(integer(arguments.get(at + 1))?).ok();
                page.count = count.filter(|count| *count > 0).ok_or(ReplyError::Syntax)?;
            } else if arguments.is(at, "MATCH") {
                let pattern = arguments.bytes(at + 1);
                page.pattern = Some(pattern).filter(|pattern| pattern.as_ref() != b"*");
            } else if arguments.is(at, "TYPE") {
                page.kind = Some(arguments.bytes(at + 1));
            } else {
                return Err(ReplyError::Syntax);
            }
        }
        Ok(page)
    }

    /// Whether a key, whose type has this name, belongs on the page.
    fn selects(&self, key: &[u8], type_name: &str) -> bool {
        self.kind.as_ref().is_none_or(|kind| kind.eq_ignore_ascii_case(type_name.as_bytes()))
            && self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key))
    }
}

/// Parses a cursor, in the syntax that C's `strtoul` accepts for an integer.
pub(crate) fn cursor(text: &[u8]) -> Result<u64, ReplyError> {
    let digits = text.strip_prefix(b"+").unwrap_or(text);
    let digits = std::str::from_utf8(digits).map_err(|_| ReplyError::InvalidCursor)?;
    match digits.bytes().all(|byte| byte.is_ascii_digit()) {
        // The empty text is 0 there too.
        true if digits.is_empty() => Ok(0),
        true => digits.parse().map_err(|_| ReplyError::InvalidCursor),
        false => Err(ReplyError::InvalidCursor),
    }
}

fn keys(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    Ok(Command::Keyspace(KeyspaceQuery::Keys { pattern: arguments.bytes(1) }))
}

fn randomkey(_: Arguments<'_>, _: &dyn Now) -> Parsed {
    Ok(Command::Keyspace(KeyspaceQuery::RandomKey))
}

fn dbsize(_: Arguments<'_>, _: &dyn Now) -> Parsed {
    Ok(Command::Keyspace(KeyspaceQuery::Size))
}

fn flush(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    match arguments.len() {
        1 => {}
        2 if arguments.is(1, "SYNC") || arguments.is(1, "ASYNC") => {}
        _ => return Err(ReplyError::Syntax),
    }
    Ok(Command::Write(StringWrite::Flush, WriteReply::Ok))
}

/// Executes a query on the whole keyspace.
///
/// # Errors
/// Any error from the node. Nothing is encoded in that case.
pub(crate) async fn execute(
    front: &Front,
    client: &Client,
    database: Database,
    query: &KeyspaceQuery,
    encoder: &mut Encoder,
) -> Result<(), ReplyError> {
    match query {
        KeyspaceQuery::Scan(page) => return scan_page(front, page, encoder).await,
        KeyspaceQuery::Keys { pattern } => {
            let keys =
                fitting(front, pattern, usize::MAX, |key| glob::matches(pattern, key)).await?;
            encode_keys(encoder, &keys);
        }
        KeyspaceQuery::Size => {
            let count = in_time(front.node.count(front.counted_for(client))).await?;
            encoder.integer(i64::try_from(count).unwrap_or(i64::MAX));
        }
        KeyspaceQuery::RandomKey => {
            match in_time(Box::pin(emptied::random_key(front, database))).await? {
                Some(key) => encoder.bulk(&key),
                None => encoder.null(),
            }
        }
        KeyspaceQuery::CountInSlot { slot } => {
            let slot = Slot::new(*slot).ok_or(ReplyError::InvalidSlot)?;
            let count = in_time(front.node.count_slot(slot)).await?;
            encoder.integer(i64::try_from(count).unwrap_or(i64::MAX));
        }
        KeyspaceQuery::KeysInSlot { slot, most } => {
            let keys = fitting(front, b"", *most, |key| slots::of(key).get() == *slot).await?;
            encode_keys(encoder, &keys);
        }
    }
    Ok(())
}

async fn scan_page(
    front: &Front,
    page: &ScanPage,
    encoder: &mut Encoder,
) -> Result<(), ReplyError> {
    let after = match page.cursor {
        0 => None,
        cursor => Some(front.shared.cursors.look_up(cursor).ok_or(ReplyError::ForgottenCursor)?),
    };
    let scan = Scan {
        prefix: page.pattern.as_ref().map(prefix_of).unwrap_or_default(),
        limit: page.count.min(PAGE_ROWS_MAX),
        cursor: after.map(Cursor::behind),
        ..Scan::default()
    };
    let found = in_time(front.node.scan(scan, front.shared.options.keys_of)).await?;
    let selected = found.rows.into_iter().filter(|row| page.selects(&row.key, type_name(row)));
    let keys: Vec<_> = selected.map(|row| row.key).collect();
    // A key can be a slice of its whole page, which a remembered cursor must not keep alive.
    let after = found.cursor.map(|cursor| Bytes::copy_from_slice(&cursor.after));
    let next = after.map_or(0, |after| front.shared.cursors.give_out(after));
    encoder.array(2);
    encoder.bulk(next.to_string().as_bytes());
    encode_keys(encoder, &keys);
    Ok(())
}

/// Executes a query on a database whose keys are all in one shard, for a transaction or a script. A
/// shard keeps no cursors, so a scan returns all keys at once.
pub(crate) fn execute_in_shard(
    rows: &Rows<'_, '_>,
    query: &KeyspaceQuery,
    encoder: &mut Encoder,
) -> Outcome {
    let everything = ScanPage { cursor: 0, pattern: None, count: 0, kind: None };
    let (page, most) = match query {
        KeyspaceQuery::Scan(page) => (page.clone(), usize::MAX),
        KeyspaceQuery::Keys { pattern } => {
            (ScanPage { pattern: Some(pattern.clone()), ..everything }, usize::MAX)
        }
        KeyspaceQuery::Size => (everything, usize::MAX),
        KeyspaceQuery::RandomKey => (everything, KEYS_PAGE_ROWS),
        _ => return reject(NOT_IN_SCRIPT),
    };
    let prefix = page.pattern.as_ref().map(prefix_of).unwrap_or_default();
    let bounds = key::bounds_of_prefix(rows.table().id, RowKind::Plain, &prefix);
    let mut keys = Vec::new();
    rows.transaction.scan_raw(&bounds, Direction::Forward, |raw, stored| -> Outcome<_> {
        let (head, key) = (row::decode_head(stored)?, key::key_of_row(raw).unwrap_or_default());
        if !head.is_expired(rows.now()) {
            rows.charge(key.len() * page.pattern.as_ref().map_or(1, |it| 1 + it.len() / 16))?;
            let tag = stored.get(head.bytes).filter(|_| row::is_collection(stored));
            let kind = Kind::ALL.into_iter().find(|kind| Some(&(*kind as u8)) == tag);
            let is_selected = page.selects(key, kind.map_or("string", Kind::name));
            keys.extend(is_selected.then(|| Bytes::copy_from_slice(key)));
        }
        Ok(continue_if(keys.len() < most))
    })?;
    match query {
        KeyspaceQuery::Size => encoder.count(keys.len()),
        KeyspaceQuery::RandomKey => {
            let mut index = rows.random_below(keys.len());
            while rows.scope.level >= Level::GUARDED_LOADS
                && let Some(key) = keys.get(index)
                && !rows.exists(key)?
            {
                keys.swap_remove(index);
                index = rows.random_below(keys.len());
            }
            encoder.optional(keys.get(index).map(AsRef::as_ref));
        }
        KeyspaceQuery::Scan(_) => {
            encoder.array(2);
            encoder.bulk(b"0");
            encode_keys(encoder, &keys);
        }
        _ => encode_keys(encoder, &keys),
    }
    Ok(())
}

fn prefix_of(pattern: &Bytes) -> Bytes {
    pattern.slice(..glob::literal_prefix(pattern).len())
}

/// The first keys that fit, visited page by page from the pattern's literal start.
async fn fitting(
    front: &Front,
    pattern: &[u8],
    most: usize,
    fits: impl Fn(&[u8]) -> bool,
) -> Result<Vec<Bytes>, ReplyError> {
    let prefix = Bytes::copy_from_slice(glob::literal_prefix(pattern));
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut cursor = None;
    loop {
        let scan =
            Scan { prefix: prefix.clone(), limit: KEYS_PAGE_ROWS, cursor, ..Scan::default() };
        let page = in_time(front.node.scan(scan, front.shared.options.keys_of)).await?;
        for row in page.rows {
            if keys.len() < most && fits(&row.key) {
                bytes += row.key.len() + size_of::<Bytes>();
                keys.push(Bytes::copy_from_slice(&row.key));
            }
        }
        retain_reads(bytes);
        if bytes > KEYS_REPLY_BYTES_MAX {
            return Err(ReplyError::TooManyKeys);
        }
        if page.cursor.is_none() || keys.len() == most {
            return Ok(keys);
        }
        cursor = page.cursor;
    }
}

fn encode_keys(encoder: &mut Encoder, keys: &[Bytes]) {
    encoder.array(keys.len());
    keys.iter().for_each(|key| encoder.bulk(key));
}
