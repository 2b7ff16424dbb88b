//! The fields of a message, and the rules by which one type reads the values of another.
//!
//! Only the numbers and types of fields are encoded, so the names of fields and messages never
//! matter. A nested field is identified by the path of numbers that leads to it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::ops::RangeInclusive;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::{Deserialize, Serialize};

use crate::limits::SCHEMA_FIELDS_MAX;

/// The fields of a message and of the messages within it, by paths such as `2` and `2.1`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Fields(BTreeMap<String, Field>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Field {
    /// The path of names, for error messages.
    name: String,
    #[serde(rename = "type")]
    field_type: FieldType,
    /// The types that the field had before it was widened.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    former: BTreeSet<FieldType>,
}

/// The type of a field as a `.proto` file spells it, except that all messages are `message` and all
/// enums are `enum`. A map is a `repeated message`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct FieldType(String);

/// A field whose new type cannot read every value of its stored type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Retyped {
    pub(super) path: String,
    pub(super) name: String,
    pub(super) old: FieldType,
    pub(super) new: FieldType,
    /// Whether the field returns to a type from which it was widened.
    pub(super) is_rollback: bool,
}

impl Fields {
    /// Lists up to [`SCHEMA_FIELDS_MAX`] fields, starting with the outermost. A message that
    /// contains itself is listed at two levels.
    pub(super) fn of(message: &MessageDescriptor) -> Self {
        let mut fields = BTreeMap::new();
        let mut waiting = VecDeque::from([(String::new(), String::new(), vec![message.clone()])]);
        while let Some((path, name, enclosing)) = waiting.pop_front() {
            for field in enclosing.last().into_iter().flat_map(MessageDescriptor::fields) {
                if fields.len() >= SCHEMA_FIELDS_MAX {
                    return Self(fields);
                }
                let path = format!("{path}{}", field.number());
                let name = format!("{name}{}", field.name());
                if let Kind::Message(inner) = field.kind()
                    && enclosing.iter().filter(|outer| **outer == inner).count() < 2
                {
                    let enclosing = enclosing.iter().cloned().chain([inner]).collect();
                    waiting.push_back((format!("{path}."), format!("{name}."), enclosing));
                }
                let (field_type, former) = (FieldType::of(&field), BTreeSet::new());
                fields.insert(path, Field { name, field_type, former });
            }
        }
        Self(fields)
    }

    /// The stored fields that the fields `new` could misread.
    pub(super) fn retyped_in(&self, new: &Self) -> Vec<Retyped> {
        let retyped = new.0.iter().filter_map(|(path, new)| {
            let old = self.0.get(path).filter(|old| !new.field_type.reads(&old.field_type))?;
            Some(Retyped {
                path: path.clone(),
                name: old.name.clone(),
                old: old.field_type.clone(),
                new: new.field_type.clone(),
                is_rollback: old.former.contains(&new.field_type),
            })
        });
        retyped.collect()
    }

    /// Adopts the fields of a release. The fields that it lacks remain, because rows may still
    /// contain them.
    pub(super) fn merge(&mut self, new: &Self) {
        for (path, new) in &new.0 {
            let mut field = new.clone();
            if let Some(old) = self.0.remove(path) {
                if new.field_type.reads(&old.field_type) {
                    field.former = old.former;
                    field.former.insert(old.field_type.clone());
                    field.former.remove(&new.field_type);
                } else {
                    field.former = old.former;
                    field.former.retain(|it| *it != new.field_type && new.field_type.reads(it));
                }
                if old.field_type.element() == "message" && new.field_type.element() != "message" {
                    let inner = format!("{path}.");
                    self.0.retain(|path, _| !path.starts_with(&inner));
                }
            }
            self.0.insert(path.clone(), field);
        }
    }
}

impl FieldType {
    fn of(field: &FieldDescriptor) -> Self {
        let element = match field.kind() {
            Kind::Message(_) if field.is_group() => "group",
            Kind::Message(_) => "message",
            Kind::Enum(_) => "enum",
            Kind::Double => "double",
            Kind::Float => "float",
            Kind::Int32 => "int32",
            Kind::Int64 => "int64",
            Kind::Uint32 => "uint32",
            Kind::Uint64 => "uint64",
            Kind::Sint32 => "sint32",
            Kind::Sint64 => "sint64",
            Kind::Fixed32 => "fixed32",
            Kind::Fixed64 => "fixed64",
            Kind::Sfixed32 => "sfixed32",
            Kind::Sfixed64 => "sfixed64",
            Kind::Bool => "bool",
            Kind::String => "string",
            Kind::Bytes => "bytes",
        };
        let is_repeated = field.is_list() || field.is_map();
        Self(if is_repeated { format!("repeated {element}") } else { element.to_owned() })
    }

    fn element(&self) -> &str {
        self.0.strip_prefix("repeated ").unwrap_or(&self.0)
    }

    fn is_repeated(&self) -> bool {
        self.0.starts_with("repeated ")
    }

    /// Whether this type decodes every value of the type `stored` as the same value.
    fn reads(&self, stored: &Self) -> bool {
        (self.is_repeated() || !stored.is_repeated()) && self.reads_elements(stored)
    }

    fn reads_elements(&self, stored: &Self) -> bool {
        match (self.integer(), stored.integer()) {
            (Some((encoding, new)), Some((same, old))) => {
                encoding == same && new.contains(old.start()) && new.contains(old.end())
            }
            _ => {
                let types = (stored.element(), self.element());
                types.0 == types.1 || matches!(types, ("string" | "message", "bytes"))
            }
        }
    }

    /// The encoding and the range of a type that is encoded as a varint.
    fn integer(&self) -> Option<(Varint, RangeInclusive<i128>)> {
        Some(match self.element() {
            "bool" => (Varint::Plain, 0..=1),
            "int32" | "enum" => (Varint::Plain, i32::MIN.into()..=i32::MAX.into()),
            "int64" => (Varint::Plain, i64::MIN.into()..=i64::MAX.into()),
            "uint32" => (Varint::Plain, 0..=u32::MAX.into()),
            "uint64" => (Varint::Plain, 0..=u64::MAX.into()),
            "sint32" => (Varint::Zigzag, i32::MIN.into()..=i32::MAX.into()),
            "sint64" => (Varint::Zigzag, i64::MIN.into()..=i64::MAX.into()),
            _ => return None,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Varint {
    Plain,
    Zigzag,
}

impl Retyped {
    /// Whether the new type would misread this encoded message. Invalid bytes count as misread.
    pub(super) fn misreads(&self, message: &[u8]) -> bool {
        let path: Vec<u32> = self.path.split('.').filter_map(|it| it.parse().ok()).collect();
        self.reads_at(&path, message) != Some(true)
    }

    fn reads_at(&self, path: &[u32], message: &[u8]) -> Option<bool> {
        let (number, inner) = path.split_first()?;
        let values = values_of(*number, message)?;
        if !inner.is_empty() {
            return Some(values.iter().all(|(_, value)| self.reads_at(inner, value) == Some(true)));
        }
        let is_packed = |(wire_type, _): &(WireType, _)| {
            *wire_type == WireType::LengthDelimited
                && !matches!(self.old.element(), "string" | "bytes" | "message")
        };
        let loses_elements = self.old.is_repeated()
            && !self.new.is_repeated()
            && (values.len() > 1 || values.iter().any(is_packed));
        Some(!loses_elements && values.iter().all(|(_, value)| self.reads_value(value)))
    }

    /// Whether the new type reads one value, or a packed list of values, correctly.
    fn reads_value(&self, mut value: &[u8]) -> bool {
        if self.new.reads_elements(&self.old) {
            return true;
        }
        let (Some((encoding, new)), Some((same, old))) = (self.new.integer(), self.old.integer())
        else {
            let is_text = (self.old.element(), self.new.element()) == ("bytes", "string");
            return is_text && std::str::from_utf8(value).is_ok();
        };
        while !value.is_empty() {
            let Ok(raw) = decode_varint(&mut value) else { return false };
            let number = match same {
                Varint::Zigzag => i128::from(raw >> 1) ^ -i128::from(raw & 1),
                Varint::Plain if *old.start() < 0 => raw.cast_signed().into(),
                Varint::Plain => raw.into(),
            };
            if encoding != same || !new.contains(&number) {
                return false;
            }
        }
        true
    }
}

/// The occurrences of a field in an encoded message, without their tags and lengths.
fn values_of(number: u32, mut message: &[u8]) -> Option<Vec<(WireType, &[u8])>> {
    let mut values = Vec::new();
    while !message.is_empty() {
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        let start = message;
        skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
        let mut value = start.get(..start.len() - message.len())?;
        if wire_type == WireType::LengthDelimited {
            decode_varint(&mut value).ok()?;
        }
        values.extend((tag == number).then_some((wire_type, value)));
    }
    Some(values)
}

impl fmt::Display for FieldType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
