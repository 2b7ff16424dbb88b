//! The keys of methods, which are paths to fields of their requests.

use heck::ToSnakeCase;
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MethodDescriptor};

use crate::Error;
use crate::methods::{WELL_KNOWN, at, identifier};

/// Far more than there are shards.
const BUCKETS_MAX: u32 = 1_024;

/// The key of a method.
pub(crate) struct Key {
    pub(crate) parts: Vec<KeyPart>,
    /// The number of buckets; 0 if each key is its own partition.
    pub(crate) buckets: u32,
    /// The repeated field by which a request is split.
    pub(crate) repeated: Option<String>,
}

/// A part of the key of a request.
pub(crate) struct KeyPart {
    /// The path of the field, as written in the option.
    pub(crate) path: String,
    /// The Rust type of this part of the key.
    pub(crate) key_type: &'static str,
    /// The fields that lead to it.
    pub(crate) fields: Vec<(String, Presence)>,
}

/// Whether a field on the path to a key is present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Always,
    Perhaps,
    /// The field is repeated, and a call uses its first element.
    Many,
}

impl Key {
    /// Reads the key of a method.
    pub(crate) fn of(method: &MethodDescriptor, key: &str, buckets: u32) -> Result<Self, Error> {
        let parts = parts_of(method, key)?;
        if buckets > BUCKETS_MAX {
            return Err(at(method, &format!("at most {BUCKETS_MAX} buckets are allowed")));
        }
        let first = parts.iter().filter_map(|part| part.fields.first());
        let mut many = first.filter(|(_, presence)| *presence == Presence::Many);
        let repeated = many.next().map(|(field, _)| field.clone());
        if many.any(|(field, _)| Some(field) != repeated.as_ref()) {
            return Err(at(method, "the key goes through two different repeated fields"));
        }
        Ok(Self { parts, buckets, repeated })
    }
}

/// The parts of a key.
fn parts_of(method: &MethodDescriptor, key: &str) -> Result<Vec<KeyPart>, Error> {
    if key.trim().is_empty() {
        let fields: Vec<_> = method.input().fields().map(|f| f.name().to_owned()).collect();
        let reason = format!(
            "the method has no key: name a field of {} (available fields: {})",
            method.input().name(),
            if fields.is_empty() { "none".to_owned() } else { fields.join(", ") }
        );
        return Err(at(method, &reason));
    }
    if method.input().package_name() == WELL_KNOWN {
        return Err(at(
            method,
            "the request is a well-known protobuf type: define a message that contains the key",
        ));
    }
    let parts: Vec<_> = key.split(',').map(str::trim).collect();
    if parts.len() > 3 {
        return Err(at(method, "the key has more than three parts"));
    }
    parts.into_iter().map(|path| part_of(method, path)).collect()
}

fn part_of(method: &MethodDescriptor, path: &str) -> Result<KeyPart, Error> {
    let mut message = Some(method.input());
    let mut fields = Vec::new();
    let mut key_type = None;
    for name in path.split('.') {
        let Some(within) = message.take() else {
            return Err(at(
                method,
                &format!("the key {path:?} goes through a field that is not a message"),
            ));
        };
        let field = within.get_field_by_name(name).ok_or_else(|| {
            let there: Vec<_> = within.fields().map(|field| field.name().to_owned()).collect();
            let (message, there) = (within.name(), there.join(", "));
            at(
                method,
                &format!("{message} has no field {name:?} for the key (available fields: {there})"),
            )
        })?;
        if field.is_map() || field.is_list() && !fields.is_empty() {
            let reason = format!(
                "the key {path:?} goes through {name:?}, which is a map or a nested repeated \
                 field: only a repeated field of the request itself can split the request"
            );
            return Err(at(method, &reason));
        }
        if field.containing_oneof().is_some_and(|oneof| !oneof.is_synthetic()) {
            return Err(at(
                method,
                &format!("the key {path:?} goes through {name:?}, which is part of a oneof"),
            ));
        }
        let presence = match field.supports_presence() {
            _ if field.is_list() => Presence::Many,
            true if field.cardinality() != Cardinality::Required => Presence::Perhaps,
            _ => Presence::Always,
        };
        fields.push((identifier(&name.to_snake_case()), presence));
        match field.kind() {
            Kind::Message(next) => message = Some(next),
            _ => key_type = Some(key_type_of(method, &field)?),
        }
    }
    let is_message =
        || at(method, &format!("the key {path:?} is a message: name one of its fields"));
    Ok(KeyPart { path: path.to_owned(), key_type: key_type.ok_or_else(is_message)?, fields })
}

fn key_type_of(method: &MethodDescriptor, field: &FieldDescriptor) -> Result<&'static str, Error> {
    Ok(match field.kind() {
        Kind::String => "String",
        Kind::Bytes => "Vec<u8>",
        Kind::Bool => "bool",
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 | Kind::Enum(_) => "i32",
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "i64",
        Kind::Uint32 | Kind::Fixed32 => "u32",
        Kind::Uint64 | Kind::Fixed64 => "u64",
        Kind::Float | Kind::Double | Kind::Message(_) => {
            let name = field.name();
            let reason = format!("{name:?} cannot be a key: use a string, bytes or an integer");
            return Err(at(method, &reason));
        }
    })
}
