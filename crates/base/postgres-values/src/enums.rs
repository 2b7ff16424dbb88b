//! The enumerated types that users define. A value is its label, and sorts by its position.

use std::collections::HashMap;
use std::fmt;
use std::sync::{LazyLock, PoisonError, RwLock};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Call, Error, Pattern as P, Result, Routine, Scalar, SqlState, Type, Value};

/// Every definition that the process has seen. None is ever removed, so that a [`Type`] can be
/// copied freely.
static KNOWN: LazyLock<RwLock<Known>> = LazyLock::new(RwLock::default);

pub(crate) const ROUTINES: &[Routine] = &[
    Routine::scalar("enum_position", &[P::AnyEnum], P::INT4, |call| {
        let position = definition(call)?.position(call.text(0)?);
        Ok(position.and_then(|it| i32::try_from(it).ok()).into())
    }),
    Routine::scalar("enum_first", &[P::AnyEnum], P::AnyEnum, |call| {
        Ok(definition(call)?.labels.first().map(String::as_str).into())
    })
    .accepting_nulls(),
    Routine::scalar("enum_last", &[P::AnyEnum], P::AnyEnum, |call| {
        Ok(definition(call)?.labels.last().map(String::as_str).into())
    })
    .accepting_nulls(),
    Routine::scalar("enum_range", &[P::AnyEnum], P::AnyArray, range).accepting_nulls(),
    Routine::scalar("enum_range", &[P::AnyEnum; 2], P::AnyArray, range).accepting_nulls(),
];

/// The definition of an enumerated type at one time.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Enum {
    /// The OID, which survives changes. That of the array type is the next one.
    pub oid: u32,
    /// The schema.
    pub schema: String,
    /// The name within the schema.
    pub name: String,
    /// The labels, in ascending order.
    pub labels: Vec<String>,
}

/// Refers to an [`Enum`] within one process, and is serialized as that.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct EnumRef([u8; 4]);

#[derive(Default)]
struct Known {
    all: Vec<&'static Enum>,
    references: HashMap<&'static Enum, EnumRef>,
}

impl Enum {
    /// Returns the type, which equals that of any equal definition.
    pub fn into_type(self) -> Type {
        Type::of(Scalar::Enum(self.into()))
    }

    /// Returns the position of a label, if the type has it.
    pub fn position(&self, label: &str) -> Option<usize> {
        self.labels.iter().position(|own| own == label)
    }

    pub(crate) fn parse(&self, label: &str) -> Result<Value> {
        self.position(label).map(|_| label.into()).ok_or_else(|| {
            let message = format!("invalid input value for enum {}: \"{label:.200}\"", self.name);
            Error::new(SqlState::INVALID_TEXT_REPRESENTATION, message)
        })
    }
}

impl From<Enum> for EnumRef {
    fn from(definition: Enum) -> Self {
        let mut known = KNOWN.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(reference) = known.references.get(&definition) {
            return *reference;
        }
        let reference = Self(u32::try_from(known.all.len()).unwrap_or(u32::MAX).to_le_bytes());
        let definition = Box::leak(Box::new(definition));
        known.all.push(definition);
        known.references.insert(definition, reference);
        reference
    }
}

impl EnumRef {
    /// Returns the definition.
    pub fn get(self) -> &'static Enum {
        static EMPTY: Enum =
            Enum { oid: 0, schema: String::new(), name: String::new(), labels: Vec::new() };
        let known = KNOWN.read().unwrap_or_else(PoisonError::into_inner);
        known.all.get(u32::from_le_bytes(self.0) as usize).copied().unwrap_or(&EMPTY)
    }
}

impl fmt::Debug for EnumRef {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.get().name)
    }
}

impl Serialize for EnumRef {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.get().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for EnumRef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Enum::deserialize(deserializer).map(Self::from)
    }
}

fn definition(call: &Call<'_>) -> Result<&'static Enum> {
    call.ty(0)?.enumeration().ok_or_else(|| Error::internal("the argument is not an enum"))
}

/// A null bound stands for the first or the last label, and so does a single argument.
fn range(call: &Call<'_>) -> Result<Value> {
    let own = definition(call)?;
    let bound = |index| own.position(call.text(index).ok().filter(|_| call.values.len() == 2)?);
    let end = bound(1).map_or(own.labels.len(), |last| last + 1);
    let labels = own.labels.get(bound(0).unwrap_or(0)..end).unwrap_or_default();
    Ok(Value::Array(labels.iter().map(|label| label.as_str().into()).collect()))
}
