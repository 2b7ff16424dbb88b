//! Converts the parameters of gRPC and REST to PostgreSQL's types and text forms.

use breccia_api::v1::QueryParameter;
use breccia_api::v1::query_parameter::Value;
use breccia_postgres::Argument;
use breccia_postgres_values::{Context, Numeric, Type, text};
use breccia_types::{ColumnType, RequestError};

/// Bytes of encoded parameters. Decoding multiplies their size, so this is checked first.
pub(super) const ENCODED_BYTES_MAX: usize = 2 << 20;

/// The types that a list of numbers can have. Each holds the values of those before it.
const NUMBER_TYPES: [Type; 4] = [Type::INT4, Type::INT8, Type::NUMERIC, Type::FLOAT8];

#[derive(Debug, PartialEq, thiserror::Error)]
enum Rejection {
    #[error("the value is missing; for a null, set the field `null`")]
    Missing,
    #[error(
        "\"{0:.60}\" is not a type of parameters; use boolean, integer, float, decimal, \
         decimal(P,S), text, date or timestamp, or write a cast in the statement"
    )]
    UnknownType(String),
    #[error("\"{value:.60}\" is not a valid {expected}")]
    Mismatch { value: String, expected: String },
    #[error("a list cannot contain another list")]
    NestedList,
}

/// A value that is not a list.
struct Item {
    text: Option<String>,
    ty: Option<Type>,
}

/// The treatment of the numbers and booleans that declare no type.
#[derive(Clone, Copy, PartialEq)]
enum Undeclared {
    /// They have the types of their literals.
    Literal,
    /// They take the types of their places, like strings.
    Inferred,
}

pub(super) fn messages(json: &str) -> Result<Vec<QueryParameter>, RequestError> {
    if json.len() > ENCODED_BYTES_MAX {
        return Err(invalid(format!("the array is longer than {ENCODED_BYTES_MAX} bytes")));
    }
    breccia_api::parameters_from_json(json)
}

pub(super) fn of_query(messages: Vec<QueryParameter>) -> Result<Vec<Argument>, RequestError> {
    arguments(messages, Undeclared::Literal)
}

/// A write infers the type of a number, so that it fails instead of rounding 1.5 to an integer.
pub(super) fn of_write(messages: Vec<QueryParameter>) -> Result<Vec<Argument>, RequestError> {
    arguments(messages, Undeclared::Inferred)
}

fn arguments(
    messages: Vec<QueryParameter>,
    undeclared: Undeclared,
) -> Result<Vec<Argument>, RequestError> {
    let convert = |(message, number): (QueryParameter, usize)| {
        argument(message, undeclared).map_err(|error| invalid(format!("${number}: {error}")))
    };
    messages.into_iter().zip(1..).map(convert).collect()
}

fn argument(message: QueryParameter, undeclared: Undeclared) -> Result<Argument, Rejection> {
    let list = match message.value {
        Some(Value::List(list)) => list,
        value => {
            let Item { text, ty } = item(value, &message.r#type, undeclared)?;
            return Ok(Argument { ty, text, is_array: false });
        }
    };
    let mut elements = Vec::new();
    let mut types = Vec::new();
    for QueryParameter { value, r#type: own } in list.items {
        let declared = if own.is_empty() { &message.r#type } else { &own };
        let Item { text, ty } = item(value, declared, undeclared)?;
        types.extend(text.is_some().then_some(ty));
        elements.push(match text {
            Some(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
            None => "NULL".to_owned(),
        });
    }
    let ty = declared_type(&message.r#type)?.or_else(|| common_type(&types));
    let text = Some(format!("{{{}}}", elements.join(",")));
    Ok(Argument { ty: ty.map(Type::array), text, is_array: true })
}

fn item(value: Option<Value>, declared: &str, undeclared: Undeclared) -> Result<Item, Rejection> {
    let Item { text, ty: own } = match value.ok_or(Rejection::Missing)? {
        Value::Null(_) => Item { text: None, ty: None },
        Value::Text(text) => Item { text: Some(text), ty: None },
        Value::Boolean(value) => Item { text: Some(value.to_string()), ty: Some(Type::BOOL) },
        Value::Integer(value) => number(value.to_string()),
        Value::Number(text) => number(text),
        Value::Float(value) => {
            // A whole number must also be a valid integer. Others could take 300 digits in that form.
            let is_whole = value.fract() == 0.0 && value.abs() < 1e19;
            let text = if is_whole { value.to_string() } else { format!("{value:?}") };
            Item { text: Some(text), ty: Some(Type::FLOAT8) }
        }
        Value::List(_) => return Err(Rejection::NestedList),
    };
    let ty = declared_type(declared)?.or(own.filter(|_| undeclared == Undeclared::Literal));
    if let (Some(text), Some(ty)) = (&text, ty)
        && !fits(text, ty, declared)
    {
        let expected = if declared.is_empty() { "number" } else { declared };
        return Err(Rejection::Mismatch { value: text.clone(), expected: expected.to_owned() });
    }
    Ok(Item { text, ty })
}

fn number(text: String) -> Item {
    let ty = match text.parse::<i64>() {
        Ok(integer) if i32::try_from(integer).is_ok() => Type::INT4,
        Ok(_) => Type::INT8,
        Err(_) => Type::NUMERIC,
    };
    Item { text: Some(text), ty: Some(ty) }
}

fn declared_type(name: &str) -> Result<Option<Type>, Rejection> {
    if name.is_empty() {
        return Ok(None);
    }
    Ok(Some(match (name, name.parse()) {
        ("decimal", _) | (_, Ok(ColumnType::Decimal(_))) => Type::NUMERIC,
        (_, Ok(ColumnType::Boolean)) => Type::BOOL,
        (_, Ok(ColumnType::Integer)) => Type::INT8,
        (_, Ok(ColumnType::Float)) => Type::FLOAT8,
        (_, Ok(ColumnType::Text)) => Type::TEXT,
        (_, Ok(ColumnType::Date)) => Type::DATE,
        (_, Ok(ColumnType::Timestamp)) => Type::TIMESTAMPTZ,
        (_, Ok(ColumnType::Json) | Err(_)) => return Err(Rejection::UnknownType(name.to_owned())),
    }))
}

/// Whether a type holds a value without rounding it or dropping its time of day.
fn fits(text: &str, ty: Type, declared: &str) -> bool {
    match (ty, declared.parse()) {
        (Type::TEXT, _) => true,
        (Type::DATE, _) if text.contains(':') => false,
        // A short exponent can stand for a very long number.
        (Type::NUMERIC, _) if text.contains(['e', 'E']) => {
            matches!(declared, "" | "decimal") && text.parse().is_ok_and(f64::is_finite)
        }
        (_, Ok(ColumnType::Decimal(decimal))) => Numeric::parse(text)
            .ok()
            .and_then(|number| number.to_mantissa(decimal.scale().into()))
            .is_some_and(|units| units.unsigned_abs() < 10_u128.pow(decimal.precision().into())),
        _ => text::parse(text, ty, &Context::default()).is_ok(),
    }
}

/// Returns the type of a list's items, or `None` if the list takes it from its place.
fn common_type(types: &[Option<Type>]) -> Option<Type> {
    let first = (*types.first()?)?;
    let rank = |ty| NUMBER_TYPES.iter().position(|number| *number == ty);
    types.iter().try_fold(first, |common, ty| match (*ty)? {
        ty if ty == common => Some(ty),
        ty => NUMBER_TYPES.get(rank(ty)?.max(rank(common)?)).copied(),
    })
}

const fn invalid(reason: String) -> RequestError {
    RequestError::InvalidArgument { argument: "parameters", reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn types(arguments: Result<Vec<Argument>, RequestError>) -> String {
        let name = |argument: &Argument| argument.ty.map_or("?", Type::name);
        Vec::from_iter(arguments.unwrap().iter().map(name)).join(" ")
    }

    #[test]
    fn a_query_gives_numbers_and_booleans_the_types_of_their_literals() {
        let json = r#"[1, 3000000000, 1.5, true, "1", null, [1, null, 2.5], [1, "2"], [],
            {"type": "date", "value": []}, {"type": "decimal(3,2)", "value": 1}]"#;
        let in_query = "int4 int8 numeric bool ? ? _numeric ? ? _date numeric";
        assert_eq!(types(of_query(messages(json).unwrap())), in_query);
        assert_eq!(types(of_write(messages(json).unwrap())), "? ? ? ? ? ? ? ? ? _date numeric");
    }

    #[test]
    fn a_value_must_fit_its_type_without_rounding() {
        for (name, valid, invalid) in [
            ("integer", "-9223372036854775808", "9223372036854775808"),
            ("integer", "1", "1.5"),
            ("boolean", "false", "maybe"),
            ("float", "-inf", ""),
            ("date", "9999-12-31", "2026-02-30"),
            ("date", "2026-01-01", "2026-01-01 10:00:00"),
            ("timestamp", "9999-12-31T23:59:59Z", "noon"),
            ("decimal", "1e-2", "1e999"),
            ("decimal(3,2)", "1.500", "1.505"),
            ("decimal(2,2)", "0", "1"),
        ] {
            let convert = |text: &str| {
                item(Some(Value::Text(text.to_owned())), name, Undeclared::Literal).map(drop)
            };
            assert_eq!(convert(valid), Ok(()), "{name}");
            let mismatch = Rejection::Mismatch { value: invalid.into(), expected: name.into() };
            assert_eq!(convert(invalid), Err(mismatch));
        }
    }
}
