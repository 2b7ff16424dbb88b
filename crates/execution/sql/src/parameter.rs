//! The values of a query's placeholders.

mod bind;

use breccia_types::{ColumnType, DecimalType};
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;
use thiserror::Error;

pub(crate) use bind::bind;

/// Characters of a rejected value that an error repeats.
const SHOWN_CHARACTERS_MAX: usize = 60;

/// The value of a placeholder such as `$1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameter(Kind);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Null,
    Boolean(bool),
    /// A numeric literal, with an optional minus sign.
    Number(String),
    /// Text, which is a number where only a number is valid.
    Untyped(String),
    Text(String),
    /// Text or null, which is cast to a type.
    Cast(Option<String>, ColumnType),
    List(Vec<Parameter>),
}

/// The reason why a value cannot be a parameter. The caller must correct it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ParameterError {
    /// The declared type does not exist.
    #[error(
        "{name:?} is not a type of parameters; use boolean, integer, float, decimal, decimal(P,S), \
         text, date or timestamp"
    )]
    UnknownType {
        /// The start of the declared name.
        name: String,
    },
    /// The value does not fit its type.
    #[error("{value:?} is not a valid {expected}")]
    Mismatch {
        /// The start of the value.
        value: String,
        /// The name of the type.
        expected: String,
    },
    /// A list contains a list.
    #[error("a list cannot contain another list")]
    NestedList,
}

impl Parameter {
    /// A null without a type.
    pub const NULL: Self = Self(Kind::Null);

    /// Text without a type, which can also stand for a number, a date or a timestamp.
    pub fn untyped(text: impl Into<String>) -> Self {
        Self(Kind::Untyped(text.into()))
    }

    /// A number, which has the same type as a literal that is written in the same way.
    ///
    /// # Errors
    /// [`ParameterError::Mismatch`] if the text is not a number.
    pub fn number(text: &str) -> Result<Self, ParameterError> {
        match is_number(text) {
            true => Ok(Self(Kind::Number(text.to_owned()))),
            false => Err(mismatch(text, "number")),
        }
    }

    /// A value of a declared type, from its text, or a null of that type.
    ///
    /// # Errors
    /// If the type is unknown, or the value does not fit it. Decimals are never rounded.
    pub fn typed(text: Option<&str>, type_name: &str) -> Result<Self, ParameterError> {
        let invalid = || mismatch(text.unwrap_or_default(), type_name);
        let column_type = match type_name {
            "decimal" => {
                decimal_type(text.unwrap_or("0")).map(ColumnType::Decimal).ok_or_else(invalid)?
            }
            name => (name.parse().ok().filter(|it| *it != ColumnType::Json))
                .ok_or_else(|| ParameterError::UnknownType { name: start_of(name) })?,
        };
        let Some(text) = text else { return Ok(Self(Kind::Cast(None, column_type))) };
        let cast_if = |fits: bool| fits.then(|| Kind::Cast(Some(text.to_owned()), column_type));
        let parses = |to: DataType| ScalarValue::try_from_string(text.to_owned(), &to).is_ok();
        let kind = match column_type {
            ColumnType::Boolean => text.parse().ok().map(Kind::Boolean),
            ColumnType::Integer => text.parse::<i64>().ok().map(|it| Kind::Number(it.to_string())),
            ColumnType::Text | ColumnType::Json => Some(Kind::Text(text.to_owned())),
            ColumnType::Float => cast_if(parses(DataType::Float64)),
            // A cast would drop the time of day.
            ColumnType::Date => cast_if(!text.contains(':') && parses(DataType::Date32)),
            ColumnType::Timestamp => {
                cast_if(parses(DataType::Timestamp(TimeUnit::Microsecond, None)))
            }
            ColumnType::Decimal(declared) => {
                cast_if(digits_of(text).is_some_and(|(whole, fraction)| {
                    whole.len() <= usize::from(declared.precision() - declared.scale())
                        && fraction.trim_end_matches('0').len() <= usize::from(declared.scale())
                }))
            }
        };
        kind.map(Self).ok_or_else(invalid)
    }

    /// A list: the alternatives of `in ($1)`, or else an array.
    ///
    /// # Errors
    /// [`ParameterError::NestedList`].
    pub fn list(items: Vec<Self>) -> Result<Self, ParameterError> {
        match items.iter().any(|item| matches!(item.0, Kind::List(_))) {
            true => Err(ParameterError::NestedList),
            false => Ok(Self(Kind::List(items))),
        }
    }

    pub(crate) const fn kind(&self) -> &Kind {
        &self.0
    }

    /// About the length that the value would have in the text of a query.
    pub(crate) fn bytes(&self) -> usize {
        "'', ".len()
            + match &self.0 {
                Kind::Null | Kind::Boolean(_) => 0,
                Kind::Number(text) | Kind::Untyped(text) | Kind::Text(text) => text.len(),
                Kind::Cast(text, _) => "::date".len() + text.as_ref().map_or(0, String::len),
                Kind::List(items) => items.iter().map(Self::bytes).sum(),
            }
    }
}

pub(crate) fn is_number(text: &str) -> bool {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.')
        && unsigned.parse().is_ok_and(f64::is_finite)
}

/// The digits before and after the point, without leading zeros, of a number without an exponent.
fn digits_of(text: &str) -> Option<(&str, &str)> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_plain = is_number(text) && !text.contains(['e', 'E']);
    is_plain.then(|| (whole.trim_start_matches(['-', '0']), fraction))
}

/// The smallest type with all the digits of a number.
fn decimal_type(text: &str) -> Option<DecimalType> {
    let (whole, fraction) = digits_of(text)?;
    let precision = whole.len() + fraction.len();
    DecimalType::new(precision.max(1).try_into().ok()?, fraction.len().try_into().ok()?)
}

fn mismatch(value: &str, expected: &str) -> ParameterError {
    ParameterError::Mismatch { value: start_of(value), expected: start_of(expected) }
}

fn start_of(text: &str) -> String {
    text.chars().take(SHOWN_CHARACTERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declared_type_selects_the_kind_of_a_value() {
        let typed = |text, name| Parameter::typed(text, name).expect("valid");
        let all = [
            Parameter::untyped("a"),
            typed(Some("b"), "text"),
            typed(Some("true"), "boolean"),
            typed(Some("-07"), "integer"),
            typed(Some("-01.50"), "decimal"),
            typed(None, "date"),
            Parameter::list(vec![Parameter::NULL]).expect("flat"),
        ];
        let kinds = [
            Kind::Untyped("a".into()),
            Kind::Text("b".into()),
            Kind::Boolean(true),
            Kind::Number("-7".into()),
            Kind::Cast(Some("-01.50".into()), "decimal(3,2)".parse().expect("a type")),
            Kind::Cast(None, ColumnType::Date),
            Kind::List(vec![Parameter(Kind::Null)]),
        ];
        assert_eq!(all, kinds.map(Parameter));
    }

    #[test]
    fn a_value_must_fit_its_type_without_rounding() {
        for (name, valid, invalid) in [
            ("integer", "-9223372036854775808", "9223372036854775808"),
            ("integer", "1", "1.5"),
            ("boolean", "false", "no"),
            ("float", "-inf", ""),
            ("date", "9999-12-31", "2026-02-30"),
            ("date", "2026-01-01", "2026-01-01 10:00:00"),
            ("timestamp", "9999-12-31T23:59:59Z", "noon"),
            ("decimal", "9".repeat(38).as_str(), "9".repeat(39).as_str()),
            ("decimal", "0.00", "1e-2"),
            ("decimal(3,2)", "1.500", "1.505"),
            ("decimal(2,2)", "0", "1"),
        ] {
            assert!(Parameter::typed(Some(valid), name).is_ok(), "{name} {valid}");
            assert_eq!(Parameter::typed(Some(invalid), name), Err(mismatch(invalid, name)));
        }
        for text in ["", "-", "--1", "nan", "1 or true", "1e999"] {
            assert_eq!(Parameter::number(text), Err(mismatch(text, "number")));
        }
    }
}
