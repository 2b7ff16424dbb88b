//! A value of any type.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Date, Error, Interval, Numeric, Result, Time, Timestamp, Type};

/// A value, which is cheap to clone and which Serde preserves exactly.
///
/// `==` tests whether two values are interchangeable, so `1.0` differs from `1.00`. For SQL's
/// equality, use [`crate::order::compare`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub enum Value {
    /// The null of every type.
    #[default]
    Null,
    /// A `boolean`.
    Bool(bool),
    /// A `smallint`, `integer`, `bigint` or `oid`.
    Int(i64),
    /// A `double precision`, or a `real`, which an `f32` can hold exactly.
    Float(#[serde(with = "float_bits")] f64),
    /// A `numeric`.
    Numeric(Numeric),
    /// A string, a `json`, a `jsonb` in its canonical text, a `void` (empty), or a value of a type
    /// that only the catalog has.
    Text(Arc<str>),
    /// A `bytea`.
    Bytes(Arc<[u8]>),
    /// A `date`.
    Date(Date),
    /// A `time`.
    Time(Time),
    /// A timestamp with or without time zone.
    Timestamp(Timestamp),
    /// An `interval`.
    Interval(Interval),
    /// A `uuid`.
    Uuid([u8; 16]),
    /// A `regclass`, `regtype` or similar reference.
    Object(Arc<Object>),
    /// An array, whose subscripts start at 1, or a vector, whose subscripts start at 0.
    Array(Arc<[Value]>),
    /// A `record`.
    Record(Arc<[Field]>),
}

/// A reference to an object of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// The OID, by which references are compared.
    pub oid: u32,
    /// The text form.
    pub name: String,
}

/// A field of a record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Field {
    /// The field's name.
    pub name: Arc<str>,
    /// The field's type.
    pub ty: Type,
    /// The field's value.
    pub value: Value,
}

impl Value {
    /// Creates a reference to an object of the catalog.
    pub fn object(oid: u32, name: impl Into<String>) -> Self {
        Self::Object(Arc::new(Object { oid, name: name.into() }))
    }

    /// Whether the value itself is null. A record of nulls is not.
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// The approximate size in memory, as if nothing were shared.
    pub fn size_bytes(&self) -> usize {
        let field_bytes = |field: &Field| size_of::<Arc<str>>() + field.value.size_bytes();
        let heap_bytes = match self {
            Self::Numeric(number) => number.size_bytes(),
            Self::Text(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::Object(object) => size_of::<Object>() + object.name.len(),
            Self::Array(items) => items.iter().map(Self::size_bytes).sum(),
            Self::Record(fields) => fields.iter().map(field_bytes).sum(),
            _ => 0,
        };
        size_of::<Self>() + heap_bytes
    }
}

/// Defines each accessor for a value, and for an argument of a call.
macro_rules! accessors {
    ($life:lifetime; $($name:ident -> $result:ty { $($pattern:pat => $content:expr),+ })*) => {
        impl<$life> Value {
            $(#[doc = concat!("The ", stringify!($name), " in the value, or an internal error.")]
            pub fn $name(&$life self) -> Result<$result> {
                match self {
                    $($pattern => Ok($content),)+
                    _ => Err(Error::internal(concat!(
                        "expected a value of kind ",
                        stringify!($name)
                    ))),
                }
            })*
        }

        impl<$life> crate::Call<$life> {
            $(#[doc = concat!("The ", stringify!($name), " at `index`, or an internal error.")]
            pub fn $name(&self, index: usize) -> Result<$result> {
                self.value(index)?.$name()
            })*
        }
    };
}

accessors! {
    'a;
    bool -> bool { Self::Bool(truth) => *truth }
    int -> i64 { Self::Int(number) => *number, Self::Object(object) => object.oid.into() }
    float -> f64 { Self::Float(number) => *number }
    numeric -> &'a Numeric { Self::Numeric(number) => number }
    text -> &'a str { Self::Text(text) => text }
    bytes -> &'a [u8] { Self::Bytes(bytes) => bytes }
    date -> Date { Self::Date(date) => *date }
    time -> Time { Self::Time(time) => *time }
    timestamp -> Timestamp { Self::Timestamp(timestamp) => *timestamp }
    interval -> Interval { Self::Interval(interval) => *interval }
    array -> &'a [Value] { Self::Array(items) => items }
    record -> &'a [Field] { Self::Record(fields) => fields }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::Bool(a), Self::Bool(b)) => a == b,
            (Self::Int(a), Self::Int(b)) => a == b,
            (Self::Float(a), Self::Float(b)) => {
                a.to_bits() == b.to_bits() || (a.is_nan() && b.is_nan())
            }
            (Self::Numeric(a), Self::Numeric(b)) => a.scale() == b.scale() && a == b,
            (Self::Text(a), Self::Text(b)) => a == b,
            (Self::Bytes(a), Self::Bytes(b)) => a == b,
            (Self::Date(a), Self::Date(b)) => a == b,
            (Self::Time(a), Self::Time(b)) => a == b,
            (Self::Timestamp(a), Self::Timestamp(b)) => a == b,
            (Self::Interval(a), Self::Interval(b)) => {
                a.months == b.months && a.days == b.days && a.micros == b.micros
            }
            (Self::Uuid(a), Self::Uuid(b)) => a == b,
            (Self::Object(a), Self::Object(b)) => a == b,
            (Self::Array(a), Self::Array(b)) => a == b,
            (Self::Record(a), Self::Record(b)) => a == b,
            _ => false,
        }
    }
}

macro_rules! conversions {
    ($($variant:ident: $($source:ty),+;)*) => {
        $($(impl From<$source> for Value {
            fn from(source: $source) -> Self {
                Self::$variant(source.into())
            }
        })+)*
    };
}

conversions! {
    Bool: bool;
    Int: i16, i32, i64, u32;
    Float: f64;
    Numeric: Numeric;
    Text: &str, String, Arc<str>;
    Date: Date;
    Time: Time;
    Timestamp: Timestamp;
    Interval: Interval;
    Array: Vec<Value>;
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(option: Option<T>) -> Self {
        option.map_or(Self::Null, Into::into)
    }
}

/// JSON has no NaN or infinities, so a float is serialized as its bits.
pub(crate) mod float_bits {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(number: &f64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(number.to_bits())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
        u64::deserialize(from).map(f64::from_bits)
    }
}
