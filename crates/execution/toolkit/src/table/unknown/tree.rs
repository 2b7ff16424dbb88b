//! An encoded message, divided into its unknown fields, its scalars and its nested messages.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use prost::encoding::{encode_varint, key_len};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::Loss;
use crate::maps::{DEPTH_MAX, Field, take_field};

/// Stands for a message type, or for a type and the values of its known fields at every depth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Symbol(usize);

/// Parses messages, and gives equal ones the same [`Symbol`].
#[derive(Default)]
pub(super) struct Parser(HashMap<Vec<u8>, Symbol>);

/// A field that a message neither declares nor reserves.
#[derive(Debug, Clone)]
pub(super) struct UnknownField {
    message: MessageDescriptor,
    pub(super) number: u32,
}

/// A message or a map entry.
pub(super) struct Tree<'e> {
    pub(super) message: MessageDescriptor,
    pub(super) encoded: &'e [u8],
    pub(super) type_symbol: Symbol,
    pub(super) content: Symbol,
    /// The fields that are not declared, including reserved ones.
    pub(super) undeclared: Vec<Field<'e>>,
    /// The scalars, without default values that an encoder may omit.
    pub(super) scalars: Vec<Field<'e>>,
    pub(super) nested: BTreeMap<u32, Vec<Tree<'e>>>,
    /// One of the unknown fields at any depth.
    pub(super) unknown: Option<UnknownField>,
}

impl Parser {
    pub(super) fn parse<'e>(
        &mut self,
        message: &MessageDescriptor,
        encoded: &'e [u8],
    ) -> Result<Tree<'e>, Loss> {
        self.parse_at(message.clone(), encoded, 0)
    }

    fn parse_at<'e>(
        &mut self,
        message: MessageDescriptor,
        encoded: &'e [u8],
        depth: usize,
    ) -> Result<Tree<'e>, Loss> {
        // An omitted map value can be one level deeper than the deepest encoded message.
        if depth > DEPTH_MAX + 1 {
            return Err(Loss::Malformed);
        }
        let mut by_number = fields_by_number(encoded)?;
        if message.is_map_entry() {
            by_number.entry(message.map_entry_value_field().number()).or_default();
        }
        let (mut undeclared, mut scalars, mut nested) = (Vec::new(), Vec::new(), BTreeMap::new());
        let mut content = [message.full_name().as_bytes(), b"\0"].concat();
        for (number, values) in by_number {
            let Some(field) = message.get_field(number) else {
                undeclared.extend(values);
                continue;
            };
            let values = significant(&field, values)?;
            let canonical = if let Kind::Message(inner) = field.kind() {
                let parse = |body| self.parse_at(inner.clone(), body, depth + 1);
                let trees =
                    bodies(&values).into_iter().map(parse).collect::<Result<Vec<_>, _>>()?;
                canonical_messages(&field, nested.entry(number).or_insert(trees))
            } else {
                scalars.extend_from_slice(&values);
                canonical_scalars(&field, &values)
            };
            if !canonical.is_empty() {
                encode_varint(number.into(), &mut content);
                encode_varint(canonical.len() as u64, &mut content);
                content.extend(canonical);
            }
        }
        let is_reserved = |number: &u32| message.reserved_ranges().any(|it| it.contains(number));
        let own = undeclared.iter().map(|field| field.number).find(|number| !is_reserved(number));
        let own = own.map(|number| UnknownField { message: message.clone(), number });
        let unknown = own.or_else(|| nested.values().flatten().find_map(|it| it.unknown.clone()));
        let (type_symbol, content) =
            (self.symbol(message.full_name().into()), self.symbol(content));
        Ok(Tree { message, encoded, type_symbol, content, undeclared, scalars, nested, unknown })
    }

    fn symbol(&mut self, canonical: Vec<u8>) -> Symbol {
        let next = Symbol(self.0.len());
        *self.0.entry(canonical).or_insert(next)
    }
}

pub(super) fn fields_by_number(mut encoded: &[u8]) -> Result<BTreeMap<u32, Vec<Field<'_>>>, Loss> {
    let mut fields = BTreeMap::<_, Vec<_>>::new();
    while !encoded.is_empty() {
        let field = take_field(&mut encoded).ok_or(Loss::Malformed)?;
        fields.entry(field.number).or_default().push(field);
    }
    Ok(fields)
}

/// Drops the default values that some encoders write and others omit.
fn significant<'e>(
    field: &FieldDescriptor,
    mut values: Vec<Field<'e>>,
) -> Result<Vec<Field<'e>>, Loss> {
    if field.is_list() || field.is_map() {
        return Ok(values);
    }
    let is_default = |value: &Field<'_>| match value.has_length {
        true => value.body.is_empty(),
        false => value.body.iter().all(|byte| *byte == 0),
    };
    // A decoder keeps the last value.
    let last = values.pop();
    if !values.iter().all(is_default) {
        return Err(Loss::Widened { field: field.full_name().to_owned() });
    }
    let has_presence = field.supports_presence() && !field.parent_message().is_map_entry();
    Ok(last.into_iter().filter(|value| has_presence || !is_default(value)).collect())
}

/// The encoded messages of a field. A map entry without a value has the empty message.
fn bodies<'e>(values: &[Field<'e>]) -> Vec<&'e [u8]> {
    let body = |value: &Field<'e>| {
        // A group ends with a tag.
        let end = if value.has_length { 0 } else { key_len(value.number) };
        value.body.get(..value.body.len().saturating_sub(end)).unwrap_or_default()
    };
    if values.is_empty() { vec![&[]] } else { values.iter().map(body).collect() }
}

fn canonical_messages(field: &FieldDescriptor, trees: &[Tree<'_>]) -> Vec<u8> {
    let mut symbols: Vec<_> = trees.iter().map(|tree| tree.content).collect();
    if field.is_map() {
        symbols.sort_unstable();
    }
    symbols.iter().flat_map(|symbol| symbol.0.to_le_bytes()).collect()
}

/// Numbers have the same canonical form whether or not they are packed.
fn canonical_scalars(field: &FieldDescriptor, values: &[Field<'_>]) -> Vec<u8> {
    let mut canonical = Vec::new();
    for value in values {
        if matches!(field.kind(), Kind::String | Kind::Bytes) {
            encode_varint(value.body.len() as u64, &mut canonical);
        }
        canonical.extend_from_slice(value.body);
    }
    canonical
}

impl<'e> Tree<'e> {
    /// The encoded key if this is a map entry, and otherwise nothing.
    pub(super) fn map_key(&self) -> &'e [u8] {
        let key = self.scalars.first().filter(|it| it.number == 1 && self.message.is_map_entry());
        key.map(|key| key.body).unwrap_or_default()
    }
}

impl fmt::Display for UnknownField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "field {} of {}", self.number, self.message.full_name())
    }
}
