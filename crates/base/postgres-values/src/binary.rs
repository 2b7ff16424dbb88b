//! The binary form of every type.

use std::net::IpAddr;

use postgres_protocol::types as wire;

use crate::limits::{NAME_BYTES_MAX, check_size};
use crate::numbers::narrow;
use crate::text::bytes::{char_code, char_value};
use crate::{Context, Error, Field, Numeric, Result, Scalar, SqlState, Type, Value};
use crate::{arrays, datetime, text};

/// The byte that precedes the text of a `jsonb`.
const JSONB_VERSION: u8 = 1;

/// Parses a value that occupies all of `bytes`. A wrong length fails with `22P03`.
pub fn parse(bytes: &[u8], ty: Type, context: &Context) -> Result<Value> {
    if ty.element().is_some() {
        return arrays::parse_binary(bytes, ty, context);
    }
    let value = match ty.scalar {
        Scalar::Bool => wire::bool_from_sql(bytes).map(Value::Bool),
        Scalar::Char => wire::char_from_sql(bytes).map(|code| char_value(code.cast_unsigned())),
        Scalar::Int2 => wire::int2_from_sql(bytes).map(Value::from),
        Scalar::Int4 => wire::int4_from_sql(bytes).map(Value::from),
        Scalar::Int8 => wire::int8_from_sql(bytes).map(Value::Int),
        Scalar::Oid => wire::oid_from_sql(bytes).map(Value::from),
        Scalar::Xid => wire::oid_from_sql(bytes).map(|id| id.to_string().into()),
        Scalar::Float4 => wire::float4_from_sql(bytes).map(|number| Value::Float(number.into())),
        Scalar::Float8 => wire::float8_from_sql(bytes).map(Value::Float),
        Scalar::Uuid => wire::uuid_from_sql(bytes).map(Value::Uuid),
        Scalar::Bytea => Ok(Value::Bytes(bytes.into())),
        Scalar::Numeric => return Numeric::parse_binary(bytes).map(Value::Numeric),
        Scalar::Name if bytes.len() > NAME_BYTES_MAX => {
            return Err(Error::new(SqlState::NAME_TOO_LONG, "identifier too long"));
        }
        Scalar::Text
        | Scalar::Varchar
        | Scalar::Bpchar
        | Scalar::Name
        | Scalar::Unknown
        | Scalar::Enum(_)
        | Scalar::Json => return text::parse(text::utf8(bytes)?, ty, context),
        Scalar::Jsonb => {
            let json = bytes.strip_prefix(&[JSONB_VERSION]).ok_or_else(|| invalid(ty))?;
            return text::parse(text::utf8(json)?, ty, context);
        }
        _ if ty.is_datetime() => return datetime::parse_binary(bytes, ty),
        _ if ty.is_object() => wire::oid_from_sql(bytes).map(text::unnamed_object),
        _ => return Err(Error::unsupported(format_args!("binary input of type {ty}"))),
    };
    value.map_err(|_| invalid(ty))
}

/// Appends a value without its length, or nothing for null.
pub fn write(value: &Value, ty: Type, context: &Context, out: &mut Vec<u8>) -> Result<()> {
    match value {
        Value::Null => {}
        Value::Bool(truth) => out.push(u8::from(*truth)),
        Value::Int(number) => {
            let bytes = number.to_be_bytes();
            out.extend_from_slice(match ty.length() {
                2 => &bytes[6..],
                4 => &bytes[4..],
                _ => &bytes,
            });
        }
        Value::Float(number) if ty == Type::FLOAT4 => {
            out.extend_from_slice(&narrow(*number).to_be_bytes())
        }
        Value::Float(number) => out.extend_from_slice(&number.to_be_bytes()),
        Value::Numeric(number) => number.write_binary(out)?,
        Value::Text(text) => write_text(text, ty, out)?,
        Value::Bytes(bytes) => out.extend_from_slice(bytes),
        Value::Date(_) | Value::Time(_) | Value::Timestamp(_) | Value::Interval(_) => {
            datetime::write_binary(value, out)?
        }
        Value::Uuid(bytes) => out.extend_from_slice(bytes),
        Value::Object(object) => out.extend_from_slice(&object.oid.to_be_bytes()),
        Value::Array(items) => arrays::write_binary(items, ty, context, out)?,
        Value::Record(fields) => write_record(fields, context, out)?,
    }
    Ok(())
}

fn write_text(text: &str, ty: Type, out: &mut Vec<u8>) -> Result<()> {
    match ty.scalar {
        Scalar::Char => out.push(char_code(text)),
        Scalar::Xid => out.extend(text.parse::<u32>().map_err(Error::internal)?.to_be_bytes()),
        Scalar::Jsonb => {
            out.push(JSONB_VERSION);
            out.extend_from_slice(text.as_bytes());
        }
        // The family, the bits of the mask, a flag for `cidr`, and the length.
        Scalar::Inet if let Ok(address) = text.parse() => match address {
            IpAddr::V4(address) => out.extend([2, 32, 0, 4].into_iter().chain(address.octets())),
            IpAddr::V6(address) => out.extend([3, 128, 0, 16].into_iter().chain(address.octets())),
        },
        Scalar::AclItem | Scalar::Lsn | Scalar::Inet | Scalar::AnyArray => {
            return Err(Error::unsupported(format_args!("binary output of type {ty}")));
        }
        _ => out.extend_from_slice(text.as_bytes()),
    }
    Ok(())
}

fn write_record(fields: &[Field], context: &Context, out: &mut Vec<u8>) -> Result<()> {
    let start = out.len();
    out.extend(i32::try_from(fields.len()).map_err(Error::internal)?.to_be_bytes());
    let mut content = Vec::new();
    for field in fields {
        write(&field.value, field.ty, context, &mut content)?;
        check_size(out.len() - start + content.len())?;
        let length = i32::try_from(content.len()).map_err(Error::internal)?;
        out.extend(field.ty.oid().to_be_bytes());
        out.extend(if field.value.is_null() { -1 } else { length }.to_be_bytes());
        out.append(&mut content);
    }
    Ok(())
}

pub(crate) fn invalid(ty: Type) -> Error {
    let message = format!("incorrect binary data format for type {ty}");
    Error::new(SqlState::INVALID_BINARY_REPRESENTATION, message)
}
