//! Conversions between the messages of `breccia.v1` and the request types of `breccia-types`.

use std::time::Duration;

use breccia_api::v1;
use breccia_node::Reduction;
use breccia_shard::RowFormats;
use breccia_types::kv::{self, Direction, Expiry, History, KvReply, Scan, Scanned};
use breccia_types::reduce::{Gaps, Input, KeyRange, Misfits, MissingShard, Progress, Scope};
use breccia_types::{RequestError, RequestId, Table, TableId, Timestamp};
use bytes::Bytes;

use crate::http::command::{Content, RowCommand, SwapOutcome, deleted, done, swapped};
use crate::http::limits::SCAN_MESSAGE_BYTES;
use crate::http::reduction::{Event, ReductionRequest, by, field};
use crate::http::transactions::{NamedStep, RowStep};

/// Generates the conversion of one `oneof content` with a value and a state.
macro_rules! content {
    ($name:ident, $type:ty, $value:ident, $state:ident) => {
        pub(super) fn $name(content: Option<$type>) -> Result<Content, RequestError> {
            type Wire = $type;
            match content {
                Some(Wire::$value(value)) => Ok(Content::Value(value)),
                Some(Wire::$state(state)) => Ok(Content::EncodedState(state)),
                None => Err(missing("content")),
            }
        }
    };
}

content!(put_content, v1::put_request::Content, Value, EncodedState);
content!(merge_content, v1::merge_request::Content, Operand, EncodedOperand);
content!(batch_put_content, v1::command::put::Content, Value, EncodedState);
content!(batch_merge_content, v1::command::merge::Content, Operand, EncodedOperand);

/// Returns the error for a missing argument.
pub(super) fn missing(argument: &'static str) -> RequestError {
    invalid(argument, "it is missing")
}

/// Returns the error for an invalid argument.
pub(super) fn invalid(argument: &'static str, reason: &str) -> RequestError {
    RequestError::InvalidArgument { argument, reason: reason.to_owned() }
}

/// Parses a request id. Exactly 16 bytes are used as they are; any other input is a name.
pub(super) fn request_id(name: &[u8]) -> Option<RequestId> {
    match name.first_chunk() {
        None if name.is_empty() => None,
        Some(bytes) if name.len() == bytes.len() => Some(RequestId::new(*bytes)),
        _ => Some(RequestId::named(name)),
    }
}

pub(super) fn expiry(expiry: Option<v1::Expiry>) -> Result<Option<Expiry>, RequestError> {
    expiry.map(Expiry::try_from).transpose()
}

/// Converts one command of a batch.
pub(super) fn command(command: v1::Command) -> Result<RowCommand, RequestError> {
    use v1::command::Command as Wire;
    match command.command {
        Some(Wire::Put(put)) => Ok(RowCommand::Put {
            key: put.key,
            content: batch_put_content(put.content)?,
            expiry: expiry(put.expiry)?,
            version: put.version_micros.map(Timestamp::from_micros),
        }),
        Some(Wire::Delete(delete)) => Ok(RowCommand::Delete {
            key: delete.key,
            version: delete.version_micros.map(Timestamp::from_micros),
        }),
        Some(Wire::CompareAndSet(swap)) => Ok(RowCommand::CompareAndSet {
            key: swap.key,
            expected: swap.expected,
            new: swap.new,
            expiry: expiry(swap.expiry)?,
        }),
        Some(Wire::Merge(merge)) => {
            Ok(RowCommand::Merge { key: merge.key, content: batch_merge_content(merge.content)? })
        }
        None => Err(missing("command")),
    }
}

pub(super) fn step(given: v1::TransactionCommand) -> Result<NamedStep, RequestError> {
    use v1::transaction_command::{Check, Step};
    let step = match given.step {
        Some(Step::Check(Check { key, expected })) => RowStep::Check { key, expected },
        Some(Step::Write(write)) => RowStep::Write(command(write)?),
        None => return Err(missing("step")),
    };
    Ok(NamedStep { table: given.table, step })
}

/// Converts the reply to one command of a batch, according to the type of the command.
pub(super) fn command_reply(
    command: &v1::Command,
    reply: KvReply,
    table: &Table,
) -> Result<v1::CommandReply, RequestError> {
    use v1::command::Command as Wire;
    use v1::command_reply::Reply;
    let reply = match command.command {
        Some(Wire::Put(_)) => Reply::Put(put_response(done(reply, table)?)),
        Some(Wire::Delete(_)) => {
            Reply::Delete(v1::DeleteResponse { existed: deleted(reply, table)? })
        }
        Some(Wire::CompareAndSet(_)) => Reply::CompareAndSet(swap_response(swapped(reply, table)?)),
        Some(Wire::Merge(_)) => Reply::Merge(merge_response(done(reply, table)?)),
        None => return Err(missing("command")),
    };
    Ok(v1::CommandReply { reply: Some(reply) })
}

pub(super) const fn put_response(version: Timestamp) -> v1::PutResponse {
    v1::PutResponse { version_micros: version.as_micros() }
}

pub(super) const fn merge_response(version: Timestamp) -> v1::MergeResponse {
    v1::MergeResponse { version_micros: version.as_micros() }
}

pub(super) fn swap_response(swap: SwapOutcome) -> v1::CompareAndSetResponse {
    v1::CompareAndSetResponse { swapped: swap.swapped, actual: swap.actual }
}

pub(super) fn row(
    (forms, table): (&RowFormats, &Table),
    row: kv::Row,
) -> Result<v1::Row, RequestError> {
    let row = forms.show(table, row);
    let presented = table.options.kind.presented(&row.value)?.map(|value| value.to_string());
    Ok(v1::Row {
        key: row.key,
        value: row.value,
        version_micros: row.version.map(Timestamp::as_micros),
        expires_at_micros: row.expires_at.map(Timestamp::as_micros),
        presented,
    })
}

/// Splits a page into messages that fit the default limit of gRPC clients (4 MiB).
pub(super) fn scan_pages(
    (forms, table): (&RowFormats, &Table),
    part: kv::ScanPart,
    page: kv::Page,
) -> Result<Vec<v1::ScanPage>, RequestError> {
    let messages = in_messages((table.id, part), page, |found| {
        let row = row((forms, table), found)?;
        let bytes = row.key.len() + row.value.len() + row.presented.as_ref().map_or(0, String::len);
        Ok((row, bytes))
    })?;
    Ok(messages.into_iter().map(|(rows, cursor)| v1::ScanPage { rows, cursor }).collect())
}

/// Splits a page of versions into messages, like [`scan_pages`].
pub(super) fn version_pages(
    (forms, table): (&RowFormats, &Table),
    part: kv::ScanPart,
    page: kv::Page<kv::RowVersion>,
) -> Result<Vec<v1::ScanVersionsPage>, RequestError> {
    let messages = in_messages((table.id, part), page, |found| {
        let bytes = found.bytes();
        let kv::RowVersion { key, version, value } = found;
        let key = forms.show_key(table, key);
        let value = value.map(|value| forms.show_value(table, value));
        Ok((v1::RowVersion { key, version_micros: version.as_micros(), value }, bytes))
    })?;
    let messages = messages.into_iter();
    Ok(messages.map(|(versions, cursor)| v1::ScanVersionsPage { versions, cursor }).collect())
}

/// Splits a page into parts, each with its own cursor. `to_wire` converts a row and returns its
/// size in bytes.
fn in_messages<R: Scanned, W>(
    (table, part): (TableId, kv::ScanPart),
    page: kv::Page<R>,
    to_wire: impl Fn(R) -> Result<(W, usize), RequestError>,
) -> Result<Vec<(Vec<W>, Bytes)>, RequestError> {
    let mut messages = Vec::new();
    let (mut rows, mut bytes) = (Vec::new(), 0);
    let mut last: Option<kv::Cursor> = None;
    for found in page.rows {
        let place = found.place();
        let (next, next_bytes) = to_wire(found)?;
        if bytes + next_bytes > SCAN_MESSAGE_BYTES
            && let Some(last) = &last
            && !rows.is_empty()
        {
            messages.push((std::mem::take(&mut rows), part.encode(table, last).into()));
            bytes = 0;
        }
        bytes += next_bytes;
        rows.push(next);
        last = Some(place);
    }
    let cursor = page.cursor.map_or_else(Bytes::new, |cursor| part.encode(table, &cursor).into());
    messages.push((rows, cursor));
    Ok(messages)
}

/// Converts a request to the scan for its first page. The total row limit is not included.
pub(super) fn scan(request: v1::ScanRequest) -> Result<Scan, RequestError> {
    let direction = match request.direction() {
        v1::Direction::Unspecified | v1::Direction::Forward => Direction::Forward,
        v1::Direction::Reverse => Direction::Reverse,
    };
    let (goes_on_in, cursor) = cursor(&request.cursor)?;
    Ok(Scan {
        prefix: request.prefix,
        from: request.from,
        to: request.to,
        direction,
        as_of: request.as_of_micros.map(Timestamp::from_micros),
        limit: usize::try_from(request.page_rows).unwrap_or(usize::MAX),
        cursor,
        goes_on_in,
    })
}

/// Converts a request to the version scan for its first page.
pub(super) fn version_scan(request: v1::ScanVersionsRequest) -> Result<Scan, RequestError> {
    let (goes_on_in, cursor) = cursor(&request.cursor)?;
    Ok(Scan {
        prefix: request.prefix,
        from: request.from,
        to: request.to,
        limit: usize::try_from(request.page_rows).unwrap_or(usize::MAX),
        cursor,
        goes_on_in,
        ..Scan::default()
    })
}

fn cursor(bytes: &[u8]) -> Result<(Option<TableId>, Option<kv::Cursor>), RequestError> {
    let (_, bytes) = kv::ScanPart::of_cursor(bytes);
    let cursor = if bytes.is_empty() { None } else { Some(kv::Cursor::decode(bytes)?) };
    Ok(cursor.unzip())
}

pub(super) fn history(request: v1::HistoryRequest) -> History {
    let instant = |micros: Option<i64>, open| micros.map_or(open, Timestamp::from_micros);
    History {
        key: request.key,
        from: instant(request.from_micros, Timestamp::MIN),
        to: instant(request.to_micros, Timestamp::MAX),
        limit: usize::try_from(request.limit).unwrap_or(usize::MAX),
    }
}

pub(super) fn version(version: kv::Version) -> v1::Version {
    v1::Version { version_micros: version.version.as_micros(), value: version.value }
}

/// Converts a request to a reduction that must finish in the time `within`.
pub(super) fn reduction(
    request: v1::ReduceRequest,
    within: Duration,
) -> Result<ReductionRequest, RequestError> {
    use v1::reduce_request::Input as Wire;
    let input = match request.input {
        None => None,
        Some(Wire::Key(true)) => Some(Input::Key),
        Some(Wire::Value(true)) => Some(Input::Value),
        Some(Wire::Key(false) | Wire::Value(false)) => {
            return Err(invalid("input", "key or value must be true if it is set"));
        }
        Some(Wire::Field(path)) => Some(field(&path)?),
    };
    let scope = Scope {
        keys: KeyRange { prefix: request.prefix, from: request.from, to: request.to },
        misfits: Misfits::skipped_if(request.skip_unfit_rows),
        gaps: if request.allow_partial { Gaps::Allow } else { Gaps::Refuse },
        within,
        ..Scope::default()
    };
    let by = by(&request.reduction, input, request.argument)?;
    Ok(ReductionRequest { table: request.table, by, scope })
}

/// Converts an event of a reduction to a message. `shards` is the total number of shards.
pub(super) fn reduce_response(event: Event, shards: usize) -> v1::ReduceResponse {
    use v1::reduce_response::Event as Wire;
    let count = |shards: usize| u64::try_from(shards).unwrap_or(u64::MAX);
    let event = match event {
        Event::Progress(Progress { shards: shards_done, rows, bytes }) => {
            let shards = count(shards);
            Wire::Progress(v1::ReduceProgress { shards_done, shards, rows, bytes })
        }
        Event::End(Reduction { presented, coverage, .. }) => {
            let shards_answered = count(coverage.shards_answered());
            Wire::Result(v1::ReduceResult {
                presented,
                shards_asked: count(coverage.shards_asked),
                shards_answered,
                missing: missing_shards(coverage.missing),
                rows: coverage.read.rows,
                bytes: coverage.read.bytes,
                skipped: coverage.read.skipped,
            })
        }
    };
    v1::ReduceResponse { event: Some(event) }
}

/// Converts the list of shards that are missing from a result.
pub(super) fn missing_shards(missing: Vec<MissingShard>) -> Vec<v1::MissingShard> {
    let missing = missing.into_iter();
    missing
        .map(|MissingShard { shard, reason }| v1::MissingShard { shard: shard.get(), reason })
        .collect()
}

#[cfg(test)]
mod tests {
    use breccia_types::TableOptions;

    use super::*;

    #[test]
    fn a_request_id_has_16_bytes_or_none() {
        assert_eq!(request_id(b""), None);
        assert_eq!(request_id(b"0123456789abcdef"), Some(RequestId::new(*b"0123456789abcdef")));
        assert_eq!(request_id(b"0123"), Some(RequestId::named(b"0123")));
    }

    #[test]
    fn a_large_page_is_told_in_several_messages_that_each_have_a_cursor() {
        let options = TableOptions::default();
        let table = Table::new(Default::default(), "t".into(), options);
        let row = |key: &'static str, bytes| kv::Row {
            key: key.into(),
            value: vec![0; bytes].into(),
            expires_at: None,
            version: None,
        };
        let most = SCAN_MESSAGE_BYTES;
        let rows = vec![row("a", 1), row("b", 1), row("c", 2 * most), row("d", 1)];
        let cursor = Some(kv::Cursor::behind("d".into()));
        let pages = scan_pages(
            (&RowFormats::default(), &table),
            kv::ScanPart::ALL,
            kv::Page { rows, cursor },
        )
        .expect("pages");
        let lengths: Vec<_> = pages.iter().map(|page| page.rows.len()).collect();
        assert_eq!(lengths, [2, 1, 1]);
        for page in &pages {
            let (_, cursor) = kv::Cursor::decode(&page.cursor).expect("a cursor");
            assert_eq!(Some(cursor.after), page.rows.last().map(|row| row.key.clone()));
        }
    }
}
