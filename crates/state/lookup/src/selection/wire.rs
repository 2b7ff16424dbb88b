//! The wire format of a [`Request`] and its [`Reply`]. Numbers are varints, and values have the
//! form of the constants in a program.
//!
//! ```text
//! request     01 | count, (shard | flag [stamp] ...) | count, (selection ...)
//! validity    applied | horizon; both zigzag, in microseconds | lease | flag: pending writes
//! stamp       applied index | its timestamp | time; both zigzag, in microseconds
//! selection   id | shape | search | filter | flag [limit] | flag [table | owner | row mode]
//! shape       table view | owner | flag [revision] | flag [schema with rewrites, as JSON]
//!             | count, (field ...)
//!             | count, (field's position | flag: descending | flag: nulls first ...)
//! search      0 | count, (shard | key bytes ...)
//!             1 | count, (shard | range ...) | flag [flag: descending] | flag: expected to be small
//!             2 | choice | range | count, (shard ...)
//! range       prefix bytes | flag [from bytes] | flag [to bytes]
//! filter      0 all, 1 any | count, (filter ...); 2 | position | 3 flags | values, one
//!             3 in | position | values; 4 like | position | pattern; 5 | position | flag: null
//!
//! reply       01 | 0 | count, (shard | stamp ...)
//!                    | count, (id | count, (key bytes | values ...) | rows read ...) | validity
//!             01 | 1 too large; 01 | 2 not small | table; 01 | 3 unsupported
//! ```

use std::sync::Arc;

use breccia_schema::{Schema, put_values, take_values};
use breccia_types::kv::Direction;
use breccia_types::lock::RowMode;
use breccia_types::reduce::KeyRange;
use breccia_types::validity::Validity;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{LogIndex, ShardId, TableId, TableView, Timestamp};
use bytes::Bytes;

use super::{
    Answer, FieldOrder, Filter, Refusal, Reply, Request, Row, Search, Selected, Selection, Shape,
    Skipper, Stamp,
};
use crate::{Choice, Field};

const VERSION: u8 = 1;
/// Enough for most messages, so that they need one allocation.
const USUAL_BYTES: usize = 256;

impl Request {
    /// Encodes the parts of the selections that concern the request's shards.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(USUAL_BYTES);
        let mut to = Writer::new(&mut out);
        to.put_u8(VERSION);
        to.put_many(&self.shards, |to, (shard, stamp)| {
            put_shard(to, *shard);
            to.put_option(*stamp, put_stamp);
        });
        let selections = self.selections.iter();
        let selections = selections.filter(|it| it.search.shards().any(|shard| self.has(shard)));
        put_each(&mut to, selections, |to, selection| {
            to.put_count(selection.id);
            put_shape(to, &selection.shape);
            self.put_search(to, &selection.search);
            put_filter(to, &selection.filter);
            to.put_option(selection.limit, Writer::put_count);
            to.put_option(selection.skipper, put_skipper);
        });
        out.into()
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let shards =
            from.take_many(1, |from| Ok((ShardId::take(from)?, from.take_option(take_stamp)?)))?;
        let selections = from.take_many(1, |from| {
            Ok(Selection {
                id: from.take_number()?,
                shape: Arc::new(take_shape(from)?),
                search: take_search(from)?,
                filter: take_filter(from)?,
                limit: from.take_option(Reader::take_number)?,
                skipper: from.take_option(take_skipper)?,
            })
        })?;
        from.finish()?;
        Ok(Self { shards, selections: selections.into() })
    }

    fn has(&self, shard: ShardId) -> bool {
        self.shards.binary_search_by_key(&shard, |(shard, _)| *shard).is_ok()
    }

    fn put_search(&self, to: &mut Writer<'_>, search: &Search) {
        match search {
            Search::Keys(keys) => {
                to.put_u8(0);
                put_each(to, keys.iter().filter(|it| self.has(it.0)), |to, (shard, key)| {
                    put_shard(to, *shard);
                    to.put_bytes(key);
                });
            }
            Search::Ranges { ranges, direction, expects_small } => {
                to.put_u8(1);
                put_each(to, ranges.iter().filter(|it| self.has(it.0)), |to, (shard, range)| {
                    put_shard(to, *shard);
                    range.put(to);
                });
                to.put_option(direction.map(|it| it == Direction::Reverse), Writer::put_bool);
                to.put_bool(*expects_small);
            }
            Search::Index { choice, keys, shards } => {
                to.put_u8(2);
                choice.put(to);
                keys.put(to);
                put_each(to, shards.iter().copied().filter(|shard| self.has(*shard)), put_shard);
            }
        }
    }
}

/// Encodes a reply.
pub fn encode_reply(reply: &Reply) -> Bytes {
    let mut out = Vec::with_capacity(USUAL_BYTES);
    let mut to = Writer::new(&mut out);
    to.put_u8(VERSION);
    match reply {
        Ok(Selected { stamps, answers, validity }) => {
            to.put_u8(0);
            to.put_many(stamps, |to, (shard, stamp)| {
                put_shard(to, *shard);
                put_stamp(to, *stamp);
            });
            to.put_many(answers, |to, answer| {
                to.put_count(answer.id);
                to.put_many(&answer.rows, |to, row| {
                    to.put_bytes(&row.key);
                    put_values(to, &row.values);
                });
                to.put_count(answer.rows_read);
            });
            validity.put(&mut to);
        }
        Err(Refusal::TooLarge) => to.put_u8(1),
        Err(Refusal::NotSmall(table)) => {
            to.put_u8(2);
            to.put_varint(table.get().into());
        }
        Err(Refusal::Unsupported) => to.put_u8(3),
    }
    out.into()
}

/// Decodes a reply.
///
/// # Errors
/// [`DecodeError`].
pub fn decode_reply(bytes: Bytes) -> Result<Reply, DecodeError> {
    let mut from = Reader::versioned(bytes, VERSION)?;
    let reply = match from.take_u8()? {
        0 => Ok(Selected {
            stamps: from.take_many(1, |from| Ok((ShardId::take(from)?, take_stamp(from)?)))?,
            answers: from.take_many(1, take_answer)?,
            validity: Validity::take(&mut from)?,
        }),
        1 => Err(Refusal::TooLarge),
        2 => Err(Refusal::NotSmall(TableId::new(from.take_number()?))),
        3 => Err(Refusal::Unsupported),
        tag => return Err(from.unknown("kind of reply", tag)),
    };
    from.finish()?;
    Ok(reply)
}

fn take_answer(from: &mut Reader) -> Result<Answer, DecodeError> {
    let id = from.take_number()?;
    let rows =
        from.take_many(1, |from| Ok(Row { key: from.take_bytes()?, values: take_values(from)? }))?;
    Ok(Answer { id, rows, rows_read: from.take_number()? })
}

fn put_each<T>(
    to: &mut Writer<'_>,
    items: impl Iterator<Item = T> + Clone,
    put: impl Fn(&mut Writer<'_>, T),
) {
    to.put_count(items.clone().count());
    items.for_each(|item| put(to, item));
}

fn put_shard(to: &mut Writer<'_>, shard: ShardId) {
    to.put_varint(shard.get().into());
}

fn put_stamp(to: &mut Writer<'_>, stamp: Stamp) {
    to.put_varint(stamp.applied.get());
    to.put_zigzag(stamp.applied_at.as_micros());
    to.put_zigzag(stamp.now.as_micros());
}

fn take_stamp(from: &mut Reader) -> Result<Stamp, DecodeError> {
    let applied = LogIndex::new(from.take_varint()?);
    let applied_at = Timestamp::from_micros(from.take_zigzag()?);
    Ok(Stamp { applied, applied_at, now: Timestamp::from_micros(from.take_zigzag()?) })
}

fn put_skipper(to: &mut Writer<'_>, Skipper { table, owner, mode }: Skipper) {
    to.put_varint(table.get().into());
    to.put_varint(owner);
    to.put_u8(mode as u8);
}

fn take_skipper(from: &mut Reader) -> Result<Skipper, DecodeError> {
    let table = TableId::new(from.take_number()?);
    let owner = from.take_varint()?;
    let tag = from.take_u8()?;
    let mode = RowMode::ALL.get(usize::from(tag)).ok_or_else(|| from.unknown("mode", tag))?;
    Ok(Skipper { table, owner, mode: *mode })
}

fn put_shape(to: &mut Writer<'_>, shape: &Shape) {
    shape.table.put(to);
    to.put_varint(shape.owner.get().into());
    to.put_option(shape.revision, Writer::put_varint);
    to.put_option(shape.rewritten.as_deref(), |to, schema| {
        // Serialization fails only for map keys that are neither strings nor numbers.
        to.put_bytes(&serde_json::to_vec(schema).unwrap_or_default());
    });
    to.put_many(&shape.fields, |to, field| field.put(to));
    to.put_many(&shape.order, |to, key| {
        to.put_count(key.field);
        to.put_bool(key.is_descending);
        to.put_bool(key.nulls_first);
    });
}

fn take_schema(from: &mut Reader) -> Result<Arc<Schema>, DecodeError> {
    let json = from.take_bytes()?;
    serde_json::from_slice(&json).map(Arc::new).map_err(|_| from.unknown("schema", 0))
}

fn take_shape(from: &mut Reader) -> Result<Shape, DecodeError> {
    Ok(Shape {
        table: TableView::take(from)?,
        owner: TableId::new(from.take_number()?),
        revision: from.take_option(Reader::take_varint)?,
        rewritten: from.take_option(take_schema)?,
        fields: from.take_many(1, Field::take)?.into(),
        order: from.take_many(1, |from| {
            Ok(FieldOrder {
                field: from.take_number()?,
                is_descending: from.take_bool()?,
                nulls_first: from.take_bool()?,
            })
        })?,
    })
}

fn take_search(from: &mut Reader) -> Result<Search, DecodeError> {
    let direction = |is_reverse| if is_reverse { Direction::Reverse } else { Direction::Forward };
    Ok(match from.take_u8()? {
        0 => {
            Search::Keys(from.take_many(1, |from| Ok((ShardId::take(from)?, from.take_bytes()?)))?)
        }
        1 => Search::Ranges {
            ranges: from.take_many(1, |from| Ok((ShardId::take(from)?, KeyRange::take(from)?)))?,
            direction: from.take_option(Reader::take_bool)?.map(direction),
            expects_small: from.take_bool()?,
        },
        2 => Search::Index {
            choice: Choice::take(from)?,
            keys: KeyRange::take(from)?,
            shards: from.take_many(1, ShardId::take)?,
        },
        tag => return Err(from.unknown("kind of search", tag)),
    })
}

fn put_filter(to: &mut Writer<'_>, filter: &Filter) {
    match filter {
        Filter::All(parts) | Filter::Any(parts) => {
            to.put_bool(matches!(filter, Filter::Any(_)));
            to.put_many(parts, put_filter);
        }
        Filter::Compare(field, passing, value) => {
            to.put_u8(2);
            to.put_count(*field);
            to.put_array(&passing.map(u8::from));
            put_values(to, std::slice::from_ref(value));
        }
        Filter::In(field, values) => {
            to.put_u8(3);
            to.put_count(*field);
            put_values(to, values);
        }
        Filter::Like(field, pattern) => {
            to.put_u8(4);
            to.put_count(*field);
            to.put_bytes(pattern.as_bytes());
        }
        Filter::IsNull(field, is_null) => {
            to.put_u8(5);
            to.put_count(*field);
            to.put_bool(*is_null);
        }
    }
}

fn take_filter(from: &mut Reader) -> Result<Filter, DecodeError> {
    Ok(match from.take_u8()? {
        0 => Filter::All(from.take_many(1, take_filter)?),
        1 => Filter::Any(from.take_many(1, take_filter)?),
        2 => Filter::Compare(
            from.take_number()?,
            [from.take_bool()?, from.take_bool()?, from.take_bool()?],
            take_values(from)?.pop().unwrap_or_default(),
        ),
        3 => Filter::In(from.take_number()?, take_values(from)?),
        4 => Filter::Like(from.take_number()?, from.take_text()?),
        5 => Filter::IsNull(from.take_number()?, from.take_bool()?),
        tag => return Err(from.unknown("kind of filter", tag)),
    })
}

#[cfg(test)]
mod tests {
    use breccia_postgres_values::{Type, Value};

    use super::*;

    const STAMP: Stamp = Stamp {
        applied: LogIndex::new(9),
        applied_at: Timestamp::from_micros(6),
        now: Timestamp::from_micros(7),
    };

    /// A selection by key, by range and by index, for the shards 3 and 5.
    const REQUEST: &[u8] = b"\x01\x02\x03\x01\x09\x0c\x0e\x05\x00\x03\
        \x00\x10\x00\x00\x00\x10\x01\x02\x00\x02\x00\x05\x01n\x17\x01\x02\x00\x00\
            \x00\x02\x03\x01a\x05\x01b\
            \x00\x00\x00\x00\
        \x01\x11\x01\x00\x00\x11\x00\x00\x04\x01\x02\x04\x06\x01d\x07\x04\x01\x01\x03\x01\x00\
            \x01\x01\x05\x01p\x01\x02pa\x00\x01\x01\x00\
            \x01\x03\x04\x01\x02x%\x05\x03\x01\x03\x00\x02\x02\x02\x02\x04\x01\x14\x01\x11\x07\x03\
        \x02\x12\x02\x00\x00\x12\x00\x01\x5a{\"revision\":2,\"columns\":[],\"checks\":[],\
            \"key\":\"generated\",\"last_column_id\":0,\"change\":null}\
            \x02\x03\x07\x05count\x01\x07_number\x00\x01\x00\
            \x02\x01\x06\x01\x01n\x01\x00\x00\x01\x01\x01p\x01\x01l\x01u\x01\x14\x01\x00\x01\x01\x00\
            \x00\x00\x00\x02\x03\x05\
            \x02\x01\x01\x01\x00\x01\x02\x0e\x00\x00";

    #[test]
    fn a_request_has_a_stable_format_and_carries_only_the_parts_for_its_shards() {
        let request = Request::decode(Bytes::from_static(REQUEST)).expect("decodes");
        assert_eq!(request.encode(), REQUEST);
        assert_eq!(request.shards, [(ShardId::new(3), Some(STAMP)), (ShardId::new(5), None)]);
        let [by_key, by_range, _] = &*request.selections else { panic!("three selections") };
        assert_eq!((by_key.shape.revision, by_key.shape.fields[1].ty()), (Some(2), Type::INT4));
        assert!(matches!(
            by_range.search,
            Search::Ranges { direction: Some(Direction::Reverse), .. }
        ));
        assert_eq!(by_range.limit, Some(20));
        let skipper = Skipper { table: TableId::new(17), owner: 7, mode: RowMode::Update };
        assert_eq!(by_range.skipper, Some(skipper));

        let part = Request { shards: vec![(ShardId::new(3), None)], ..request };
        let part = Request::decode(part.encode()).expect("decodes");
        let sent = part.selections.iter().map(|it| (it.id, it.search.shards().count()));
        assert_eq!(Vec::from_iter(sent), [(0, 1), (2, 1)]);
    }

    #[test]
    fn a_reply_has_a_stable_format() {
        let rows = vec![Row { key: "k".into(), values: vec![Value::Int(1), Value::Null] }];
        let answers = vec![Answer { id: 2, rows, rows_read: 4 }];
        let (applied, horizon, lease) = (STAMP.applied_at, STAMP.now, std::time::Duration::ZERO);
        let validity = Validity { applied, horizon, lease, has_pending: true };
        let selected = Selected { stamps: vec![(ShardId::new(3), STAMP)], answers, validity };
        for (reply, bytes) in [
            (
                Ok(selected),
                b"\x01\x00\x01\x03\x09\x0c\x0e\x01\x02\x01\x01k\x02\x02\x02\x00\x04\x0c\x0e\x00\x01".as_slice(),
            ),
            (Err(Refusal::TooLarge), b"\x01\x01"),
            (Err(Refusal::NotSmall(TableId::new(16))), b"\x01\x02\x10"),
            (Err(Refusal::Unsupported), b"\x01\x03"),
        ] {
            assert_eq!(encode_reply(&reply), bytes);
            assert_eq!(decode_reply(Bytes::from_static(bytes)), Ok(reply));
        }
    }
}
