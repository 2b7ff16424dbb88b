//! The wire format of the key-value service's reads and their replies.

use breccia_types::kv::{Cursor, Direction, History, Page, Row, RowVersion, Scan, Version};
use breccia_types::read::{KvRead, KvReadReply, ReadOperation};
use breccia_types::table::TableView;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Partition, Slot, Timestamp};
use bytes::Bytes;

use super::{VERSION, put_version, take_version};

const GET: u8 = 1;
const MULTI_GET: u8 = 2;
const HISTORY: u8 = 3;
const SCAN: u8 = 4;
const COUNT: u8 = 5;
const COUNT_SLOT: u8 = 6;
const RANDOM_KEY: u8 = 7;
const SCAN_VERSIONS: u8 = 8;
/// The bit of an operation that asks for stored rows, from feature level 32.
const STORED: u8 = 0x80;

const ROW: u8 = 1;
const ROWS: u8 = 2;
const VERSIONS: u8 = 3;
const PAGE: u8 = 4;
const NUMBER: u8 = 5;
const KEY: u8 = 6;
const VERSION_PAGE: u8 = 7;

/// Encodes a read.
#[must_use]
pub fn encode_read(read: &KvRead) -> Bytes {
    let mut out = Vec::with_capacity(64);
    let mut to = Writer::new(&mut out);
    to.put_u8(VERSION);
    to.put_u8(operation(&read.operation) | if read.is_stored { STORED } else { 0 });
    read.table.put(&mut to);
    put_operation(&mut to, &read.operation);
    out.into()
}

/// Decodes a read.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a read in a version that this build supports.
pub fn decode_read(bytes: Bytes) -> Result<KvRead, DecodeError> {
    let mut from = Reader::versioned(bytes, VERSION)?;
    let operation = from.take_u8()?;
    let table = TableView::take(&mut from)?;
    let is_stored = operation & STORED != 0;
    let operation = take_operation(&mut from, operation & !STORED)?;
    from.finish()?;
    Ok(KvRead { table, operation, is_stored })
}

/// Encodes the reply to a read.
#[must_use]
pub fn encode_read_reply(reply: &KvReadReply) -> Bytes {
    let mut out = Vec::with_capacity(64);
    let mut to = Writer::new(&mut out);
    to.put_u8(VERSION);
    match reply {
        KvReadReply::Row(row) => {
            to.put_u8(ROW);
            to.put_option(row.as_ref(), put_row);
        }
        KvReadReply::Rows(rows) => {
            to.put_u8(ROWS);
            to.put_many(rows, |to, row| to.put_option(row.as_ref(), put_row));
        }
        KvReadReply::Versions(versions) => {
            to.put_u8(VERSIONS);
            to.put_many(versions, |to, version| {
                to.put_zigzag(version.version.as_micros());
                to.put_option(version.value.as_ref(), |to, value| to.put_bytes(value));
            });
        }
        KvReadReply::Page(page) => {
            to.put_u8(PAGE);
            to.put_many(&page.rows, put_row);
            to.put_option(page.cursor.as_ref(), |to, cursor| to.put_bytes(&cursor.after));
        }
        KvReadReply::VersionPage(page) => {
            to.put_u8(VERSION_PAGE);
            to.put_many(&page.rows, |to, row| {
                to.put_bytes(&row.key);
                to.put_zigzag(row.version.as_micros());
                to.put_option(row.value.as_ref(), |to, value| to.put_bytes(value));
            });
            put_place(&mut to, page.cursor.as_ref());
        }
        KvReadReply::Count(count) => {
            to.put_u8(NUMBER);
            to.put_varint(*count);
        }
        KvReadReply::Key(key) => {
            to.put_u8(KEY);
            to.put_option(key.as_ref(), |to, key| to.put_bytes(key));
        }
    }
    out.into()
}

/// Decodes the reply to a read.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a reply in a version that this build supports.
pub fn decode_read_reply(bytes: Bytes) -> Result<KvReadReply, DecodeError> {
    let mut from = Reader::versioned(bytes, VERSION)?;
    let reply = match from.take_u8()? {
        ROW => KvReadReply::Row(from.take_option(take_row)?),
        ROWS => KvReadReply::Rows(from.take_many(1, |from| from.take_option(take_row))?),
        VERSIONS => KvReadReply::Versions(from.take_many(2, |from| {
            let version = Timestamp::from_micros(from.take_zigzag()?);
            Ok(Version { version, value: from.take_option(Reader::take_bytes)? })
        })?),
        PAGE => KvReadReply::Page(Page {
            rows: from.take_many(4, take_row)?,
            cursor: take_cursor(&mut from)?,
        }),
        VERSION_PAGE => KvReadReply::VersionPage(Page {
            rows: from.take_many(3, |from| {
                let key = from.take_bytes()?;
                let version = Timestamp::from_micros(from.take_zigzag()?);
                Ok(RowVersion { key, version, value: from.take_option(Reader::take_bytes)? })
            })?,
            cursor: take_place(&mut from)?,
        }),
        NUMBER => KvReadReply::Count(from.take_varint()?),
        KEY => KvReadReply::Key(from.take_option(Reader::take_bytes)?),
        kind => return Err(from.unknown("reply to a read", kind)),
    };
    from.finish()?;
    Ok(reply)
}

const fn operation(operation: &ReadOperation) -> u8 {
    match operation {
        ReadOperation::Get { .. } => GET,
        ReadOperation::MultiGet { .. } => MULTI_GET,
        ReadOperation::History(_) => HISTORY,
        ReadOperation::Scan { .. } => SCAN,
        ReadOperation::ScanVersions { .. } => SCAN_VERSIONS,
        ReadOperation::Count => COUNT,
        ReadOperation::CountSlot { .. } => COUNT_SLOT,
        ReadOperation::RandomKey { .. } => RANDOM_KEY,
    }
}

fn put_operation(to: &mut Writer<'_>, operation: &ReadOperation) {
    match operation {
        ReadOperation::Get { key, as_of } => {
            to.put_bytes(key);
            put_version(to, *as_of);
        }
        ReadOperation::MultiGet { keys } => to.put_many(keys, |to, key| to.put_bytes(key)),
        ReadOperation::History(History { key, from, to: end, limit }) => {
            to.put_bytes(key);
            to.put_zigzag(from.as_micros());
            to.put_zigzag(end.as_micros());
            to.put_count(*limit);
        }
        ReadOperation::Scan { scan, bytes_max } => {
            put_scan(to, scan);
            to.put_varint(u64::from(*bytes_max));
        }
        ReadOperation::ScanVersions { scan, bytes_max } => {
            put_scan(to, scan);
            put_version(to, scan.cursor.as_ref().and_then(|cursor| cursor.version));
            to.put_varint(u64::from(*bytes_max));
        }
        ReadOperation::Count => {}
        ReadOperation::CountSlot { partition, slot } => {
            put_partition(to, *partition);
            to.put_varint(u64::from(slot.get()));
        }
        ReadOperation::RandomKey { seed } => to.put_varint(*seed),
    }
}

fn take_operation(from: &mut Reader, operation: u8) -> Result<ReadOperation, DecodeError> {
    Ok(match operation {
        GET => ReadOperation::Get { key: from.take_bytes()?, as_of: take_version(from)? },
        MULTI_GET => ReadOperation::MultiGet { keys: from.take_many(1, Reader::take_bytes)? },
        HISTORY => ReadOperation::History(History {
            key: from.take_bytes()?,
            from: Timestamp::from_micros(from.take_zigzag()?),
            to: Timestamp::from_micros(from.take_zigzag()?),
            limit: from.take_number()?,
        }),
        SCAN => ReadOperation::Scan { scan: take_scan(from)?, bytes_max: from.take_number()? },
        SCAN_VERSIONS => {
            let mut scan = take_scan(from)?;
            let version = take_version(from)?;
            scan.cursor = scan.cursor.map(|cursor| Cursor { version, ..cursor });
            ReadOperation::ScanVersions { scan, bytes_max: from.take_number()? }
        }
        COUNT => ReadOperation::Count,
        COUNT_SLOT => ReadOperation::CountSlot {
            partition: take_partition(from)?,
            slot: Slot::new(from.take_number()?)
                .ok_or(DecodeError::OutOfRange { at: from.position() })?,
        },
        RANDOM_KEY => ReadOperation::RandomKey { seed: from.take_varint()? },
        operation => return Err(from.unknown("read", operation)),
    })
}

fn put_scan(to: &mut Writer<'_>, scan: &Scan) {
    to.put_bytes(&scan.prefix);
    to.put_option(scan.from.as_ref(), |to, key| to.put_bytes(key));
    to.put_option(scan.to.as_ref(), |to, key| to.put_bytes(key));
    to.put_bool(scan.direction == Direction::Reverse);
    put_version(to, scan.as_of);
    to.put_count(scan.limit);
    to.put_option(scan.cursor.as_ref(), |to, cursor| to.put_bytes(&cursor.after));
}

fn take_scan(from: &mut Reader) -> Result<Scan, DecodeError> {
    Ok(Scan {
        prefix: from.take_bytes()?,
        from: from.take_option(Reader::take_bytes)?,
        to: from.take_option(Reader::take_bytes)?,
        direction: if from.take_bool()? { Direction::Reverse } else { Direction::Forward },
        as_of: take_version(from)?,
        limit: from.take_number()?,
        cursor: take_cursor(from)?,
        goes_on_in: None,
    })
}

fn take_cursor(from: &mut Reader) -> Result<Option<Cursor>, DecodeError> {
    Ok(from.take_option(Reader::take_bytes)?.map(Cursor::behind))
}

/// Encodes a cursor together with its version.
fn put_place(to: &mut Writer<'_>, cursor: Option<&Cursor>) {
    to.put_option(cursor, |to, cursor| {
        to.put_bytes(&cursor.after);
        put_version(to, cursor.version);
    });
}

fn take_place(from: &mut Reader) -> Result<Option<Cursor>, DecodeError> {
    from.take_option(|from| Ok(Cursor { after: from.take_bytes()?, version: take_version(from)? }))
}

fn put_partition(to: &mut Writer<'_>, partition: Partition) {
    match partition {
        Partition::WholeKey => to.put_u8(0),
        Partition::Before(byte) => {
            to.put_u8(1);
            to.put_u8(byte);
        }
        Partition::SECOND_COMPONENT => to.put_u8(4),
        Partition::FirstBytes(bytes) => {
            to.put_u8(2);
            to.put_varint(u64::from(bytes));
        }
        Partition::HashTag => to.put_u8(3),
        Partition::Integer => to.put_u8(6),
        Partition::Columns(count) => {
            to.put_u8(7);
            to.put_u8(count);
        }
        Partition::Slot(slot) => {
            to.put_u8(5);
            to.put_varint(u64::from(slot.get()));
        }
    }
}

fn take_partition(from: &mut Reader) -> Result<Partition, DecodeError> {
    match from.take_u8()? {
        0 => Ok(Partition::WholeKey),
        1 => Ok(Partition::Before(from.take_u8()?)),
        2 => Ok(Partition::FirstBytes(from.take_number()?)),
        3 => Ok(Partition::HashTag),
        4 => Ok(Partition::SECOND_COMPONENT),
        5 => Ok(Partition::Slot(Slot::from_crc(from.take_number()?))),
        6 => Ok(Partition::Integer),
        7 => Ok(Partition::Columns(from.take_u8()?)),
        rule => Err(from.unknown("partition rule", rule)),
    }
}

pub(crate) fn put_row(to: &mut Writer<'_>, row: &Row) {
    to.put_bytes(&row.key);
    to.put_bytes(&row.value);
    put_version(to, row.expires_at);
    put_version(to, row.version);
}

pub(crate) fn take_row(from: &mut Reader) -> Result<Row, DecodeError> {
    Ok(Row {
        key: from.take_bytes()?,
        value: from.take_bytes()?,
        expires_at: take_version(from)?,
        version: take_version(from)?,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use breccia_types::TableId;
    use breccia_types::table::Retention;
    use breccia_types::table::RowKind;

    use super::*;

    fn view() -> TableView {
        let retention =
            Retention { keep_versions: Some(3), keep_for: Some(Duration::from_secs(9)) };
        TableView { id: TableId::new(300), kind: RowKind::Versioned, renames: 0, retention }
    }

    fn key() -> Bytes {
        Bytes::from_static(b"k\0\xff")
    }

    fn row() -> Row {
        let at = Some(Timestamp::from_micros(-1));
        Row { key: key(), value: Bytes::new(), expires_at: None, version: at }
    }

    fn place() -> Cursor {
        Cursor { after: key(), version: Some(Timestamp::MIN) }
    }

    fn operations() -> Vec<ReadOperation> {
        let at = Timestamp::from_micros(77);
        let scan = Scan {
            prefix: key(),
            from: Some(Bytes::new()),
            direction: Direction::Reverse,
            as_of: Some(at),
            limit: 12,
            cursor: Some(Cursor::behind(key())),
            ..Scan::default()
        };
        let slot = Slot::new(16_383).expect("a slot");
        let mut operations = vec![
            ReadOperation::Get { key: key(), as_of: None },
            ReadOperation::Get { key: Bytes::new(), as_of: Some(at) },
            ReadOperation::MultiGet { keys: vec![key(), Bytes::new()] },
            ReadOperation::History(History { key: key(), from: Timestamp::MIN, to: at, limit: 0 }),
            ReadOperation::ScanVersions {
                scan: Scan { cursor: Some(place()), ..scan.clone() },
                bytes_max: 7,
            },
            ReadOperation::ScanVersions { scan: scan.clone(), bytes_max: 7 },
            ReadOperation::Scan { scan, bytes_max: 1 << 20 },
            ReadOperation::Scan { scan: Scan::default(), bytes_max: 0 },
            ReadOperation::Count,
            ReadOperation::RandomKey { seed: u64::MAX },
        ];
        for partition in [
            Partition::WholeKey,
            Partition::Before(b'/'),
            Partition::FirstBytes(u16::MAX),
            Partition::Integer,
            Partition::Columns(2),
            Partition::HashTag,
            Partition::SECOND_COMPONENT,
        ] {
            operations.push(ReadOperation::CountSlot { partition, slot });
        }
        operations
    }

    #[test]
    fn every_read_comes_back_and_no_prefix_of_it_does() {
        for operation in operations() {
            let read = KvRead::new(view(), operation);
            let encoded = encode_read(&read);
            for end in 0..encoded.len() {
                assert!(decode_read(encoded.slice(..end)).is_err(), "{read:?} cut at {end}");
            }
            assert_eq!(decode_read(encoded), Ok(read));
        }
    }

    #[test]
    fn every_reply_comes_back_and_no_prefix_of_it_does() {
        let version = |value| Version { version: Timestamp::MAX, value };
        for reply in [
            KvReadReply::Row(None),
            KvReadReply::Row(Some(row())),
            KvReadReply::Rows(vec![None, Some(row())]),
            KvReadReply::Versions(vec![version(None), version(Some(Bytes::new()))]),
            KvReadReply::Page(Page { rows: vec![row()], cursor: Some(Cursor::behind(key())) }),
            KvReadReply::VersionPage(Page {
                rows: [None, Some(Bytes::new())]
                    .map(|value| RowVersion { key: key(), version: Timestamp::MIN, value })
                    .into(),
                cursor: Some(place()),
            }),
            KvReadReply::Count(u64::MAX),
            KvReadReply::Key(Some(key())),
            KvReadReply::Key(None),
        ] {
            let encoded = encode_read_reply(&reply);
            for end in 0..encoded.len() {
                assert!(decode_read_reply(encoded.slice(..end)).is_err(), "{reply:?} at {end}");
            }
            assert_eq!(decode_read_reply(encoded), Ok(reply));
        }
    }
}
