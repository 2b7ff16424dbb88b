//! The parameters of SQL queries.

use breccia_api::v1::query_parameter::Value;
use breccia_api::v1::{QueryParameter, QueryParameterList};

/// The value of a placeholder in an SQL query, for [`Request::bind`](crate::Request::bind).
///
/// Strings, integers, floats and booleans convert into parameters. So does an `Option`, whose `None`
/// is null, and a vector or an array, which supplies the alternatives of `in ($1)`. Pass decimals,
/// dates and timestamps as strings, or with [`Parameter::typed`].
#[derive(Debug, Clone, PartialEq)]
pub struct Parameter(pub(crate) QueryParameter);

impl Parameter {
    /// A value with a declared type: `boolean`, `integer`, `float`, `decimal`, `decimal(P,S)`,
    /// `text`, `date` or `timestamp`. The query fails if the value does not fit the type.
    pub fn typed(type_name: impl Into<String>, value: impl Into<Self>) -> Self {
        Self(QueryParameter { r#type: type_name.into(), ..value.into().0 })
    }

    const fn of(value: Value) -> Self {
        Self(QueryParameter { value: Some(value), r#type: String::new() })
    }
}

macro_rules! conversions {
    ($($variant:ident by $convert:ident: $($from:ty),+;)+) => {$($(
        impl From<$from> for Parameter {
            fn from(value: $from) -> Self {
                Self::of(Value::$variant(value.$convert()))
            }
        }
    )+)+};
}

conversions! {
    Boolean by into: bool;
    // Without `u8`, so that bytes are not mistaken for a list of numbers.
    Integer by into: i8, i16, i32, i64, u16, u32;
    Number by to_string: u64, usize, i128, u128;
    Float by into: f32, f64;
    Text by into: &str, &String, String;
}

impl<T: Into<Self>> From<Option<T>> for Parameter {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::of(Value::Null(true)), Into::into)
    }
}

impl<T: Into<Self>> From<Vec<T>> for Parameter {
    fn from(items: Vec<T>) -> Self {
        let items = items.into_iter().map(|item| item.into().0).collect();
        Self::of(Value::List(QueryParameterList { items }))
    }
}

impl<T: Into<Self>, const N: usize> From<[T; N]> for Parameter {
    fn from(items: [T; N]) -> Self {
        Vec::from(items).into()
    }
}

impl From<QueryParameter> for Parameter {
    fn from(message: QueryParameter) -> Self {
        Self(message)
    }
}
