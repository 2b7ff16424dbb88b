//! Puts the map entries of encoded messages in order. Protobuf encoders write them in arbitrary
//! order, so two encodings of the same message can differ.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

/// The maximum nesting depth of messages, which is the same as in `prost`.
pub(crate) const DEPTH_MAX: usize = 100;

/// The request and response types of a service's methods that can contain maps, by method.
#[derive(Default)]
pub(crate) struct Maps {
    requests: BTreeMap<String, MessageDescriptor>,
    replies: BTreeMap<String, MessageDescriptor>,
}

/// An encoded field of a message.
#[derive(Clone, Copy)]
pub(crate) struct Field<'e> {
    pub(crate) number: u32,
    /// The tag and, if the field has one, the length.
    pub(crate) head: &'e [u8],
    pub(crate) body: &'e [u8],
    pub(crate) has_length: bool,
}

impl Field<'_> {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.head);
        out.extend_from_slice(self.body);
    }
}

impl Maps {
    pub(crate) fn of(pool: &DescriptorPool, service: &str) -> Self {
        let mut maps = Self::default();
        let Some(service) = pool.get_service_by_name(service) else { return maps };
        for method in service.methods() {
            let named = |message| {
                has_map(&message, &mut BTreeSet::new()).then(|| (method.name().to_owned(), message))
            };
            maps.requests.extend(named(method.input()));
            maps.replies.extend(named(method.output()));
        }
        maps
    }

    /// Returns a request with its map entries in order, or `None` if that changes nothing.
    pub(crate) fn sorted_request(&self, method: &str, request: &[u8]) -> Option<Bytes> {
        sorted_if_different(self.requests.get(method)?, request)
    }

    /// Returns a response with its map entries in order, or `None` if that changes nothing.
    pub(crate) fn sorted_reply(&self, method: &str, reply: &[u8]) -> Option<Bytes> {
        sorted_if_different(self.replies.get(method)?, reply)
    }
}

fn has_map(message: &MessageDescriptor, seen: &mut BTreeSet<String>) -> bool {
    seen.insert(message.full_name().to_owned())
        && message.fields().any(|field| {
            field.is_map() || field.kind().as_message().is_some_and(|inner| has_map(inner, seen))
        })
}

fn sorted_if_different(message: &MessageDescriptor, encoded: &[u8]) -> Option<Bytes> {
    let mut sorted = Vec::with_capacity(encoded.len());
    put_sorted(message, encoded, DEPTH_MAX, &mut sorted)?;
    (sorted != encoded).then(|| sorted.into())
}

/// Appends a message with its map entries in order; `None` if it is malformed. Lengths do not
/// change, and neither does the order of other fields.
fn put_sorted(
    message: &MessageDescriptor,
    mut encoded: &[u8],
    depth_left: usize,
    out: &mut Vec<u8>,
) -> Option<()> {
    let mut fields = Vec::new();
    while !encoded.is_empty() {
        fields.push(take_field(&mut encoded)?);
    }
    for run in fields.chunk_by_mut(|left, right| left.number == right.number) {
        let described = message.get_field(run.first()?.number);
        if described.as_ref().is_some_and(|described| described.is_map()) {
            // The sort is stable, because the last of several entries with one key wins.
            run.sort_by_key(|entry| key_of(entry.body));
        }
        for field in &*run {
            out.extend_from_slice(field.head);
            match described.as_ref().map(|described| described.kind()) {
                Some(Kind::Message(inner)) if field.has_length => {
                    put_sorted(&inner, field.body, depth_left.checked_sub(1)?, out)?;
                }
                _ => out.extend_from_slice(field.body),
            }
        }
    }
    Some(())
}

/// The encoded key of a map entry, which is empty if the encoder omitted a default key.
fn key_of(mut entry: &[u8]) -> &[u8] {
    const KEY: u32 = 1;
    let mut fields = std::iter::from_fn(|| take_field(&mut entry));
    fields.find(|field| field.number == KEY).map(|field| field.body).unwrap_or_default()
}

/// Splits off the first field of an encoded message.
pub(crate) fn take_field<'e>(from: &mut &'e [u8]) -> Option<Field<'e>> {
    let whole = *from;
    let (number, wire_type) = decode_key(from).ok()?;
    let mut body = *from;
    skip_field(wire_type, number, from, DecodeContext::default()).ok()?;
    let has_length = wire_type == WireType::LengthDelimited;
    if has_length {
        decode_varint(&mut body).ok()?;
    }
    let field = whole.get(..whole.len() - from.len())?;
    let (head, body) = field.split_at_checked(whole.len() - body.len())?;
    Some(Field { number, head, body, has_length })
}
