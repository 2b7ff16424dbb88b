//! Functions of `bytea`, hashes and encodings.

use std::fmt::Write;

use base64::Engine;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

use super::functions::{position_in, substring_range};
use super::{BYTEA, INT4, TEXT, count};
use crate::limits::check_size;
use crate::{Call, Error, Pattern, Result, Routine, SqlState, Type, Value, text};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// The input that fills a line of 76 characters.
const BASE64_LINE_BYTES: usize = 57;

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("||", &[BYTEA, BYTEA], BYTEA, concatenate),
    Routine::scalar("length", &[BYTEA], INT4, |call| Ok(count(call.bytes(0)?.len()))),
    Routine::scalar("octet_length", &[BYTEA], INT4, |call| Ok(count(call.bytes(0)?.len()))),
    Routine::scalar("bit_length", &[BYTEA], INT4, |call| Ok(count(call.bytes(0)?.len() * 8))),
    Routine::scalar("substring", &[BYTEA, INT4], BYTEA, substring),
    Routine::scalar("substring", &[BYTEA, INT4, INT4], BYTEA, substring),
    Routine::scalar("substr", &[BYTEA, INT4], BYTEA, substring),
    Routine::scalar("substr", &[BYTEA, INT4, INT4], BYTEA, substring),
    Routine::scalar("position", &[BYTEA, BYTEA], INT4, |call| {
        Ok(position_in(&latin1(call.bytes(0)?), &latin1(call.bytes(1)?)))
    }),
    Routine::scalar("get_byte", &[BYTEA, INT4], INT4, get_byte),
    Routine::scalar("md5", &[TEXT], TEXT, |call| md5(call.text(0)?.as_bytes())),
    Routine::scalar("md5", &[BYTEA], TEXT, |call| md5(call.bytes(0)?)),
    Routine::scalar("sha224", &[BYTEA], BYTEA, |call| Ok(bytea(&Sha224::digest(call.bytes(0)?)))),
    Routine::scalar("sha256", &[BYTEA], BYTEA, |call| Ok(bytea(&Sha256::digest(call.bytes(0)?)))),
    Routine::scalar("sha384", &[BYTEA], BYTEA, |call| Ok(bytea(&Sha384::digest(call.bytes(0)?)))),
    Routine::scalar("sha512", &[BYTEA], BYTEA, |call| Ok(bytea(&Sha512::digest(call.bytes(0)?)))),
    Routine::scalar("encode", &[BYTEA, TEXT], TEXT, |call| encode(call.bytes(0)?, call.text(1)?)),
    Routine::scalar("decode", &[TEXT, TEXT], BYTEA, decode),
    Routine::scalar("convert_from", &[BYTEA, Pattern::NAME], TEXT, |call| {
        require_utf8(call.text(1)?)?;
        Ok(text::utf8(call.bytes(0)?)?.into())
    }),
    Routine::scalar("convert_to", &[TEXT, Pattern::NAME], BYTEA, |call| {
        require_utf8(call.text(1)?)?;
        Ok(bytea(call.text(0)?.as_bytes()))
    }),
    Routine::scalar("to_hex", &[INT4], TEXT, |call| {
        Ok(format!("{:x}", call.int(0)? & 0xffff_ffff).into())
    }),
    Routine::scalar("to_hex", &[Pattern::INT8], TEXT, |call| {
        Ok(format!("{:x}", call.int(0)?).into())
    }),
];

fn bytea(bytes: &[u8]) -> Value {
    Value::Bytes(bytes.into())
}

/// Maps each byte to one character, so that the algorithms for text apply.
pub(super) fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

fn concatenate(call: &Call<'_>) -> Result<Value> {
    check_size(call.bytes(0)?.len() + call.bytes(1)?.len())?;
    Ok(bytea(&[call.bytes(0)?, call.bytes(1)?].concat()))
}

fn substring(call: &Call<'_>) -> Result<Value> {
    let bytes = call.bytes(0)?;
    let range = substring_range(call)?;
    Ok(bytea(bytes.get(range.start..range.end.min(bytes.len())).unwrap_or_default()))
}

fn get_byte(call: &Call<'_>) -> Result<Value> {
    let index = call.int(1)?;
    match call.bytes(0)?.get(usize::try_from(index).unwrap_or(usize::MAX)) {
        Some(&byte) => Ok(Value::Int(byte.into())),
        None => Err(Error::new(
            SqlState::ARRAY_SUBSCRIPT_ERROR,
            format!("index {index} is out of range"),
        )),
    }
}

fn md5(bytes: &[u8]) -> Result<Value> {
    encode(&<md5::Md5 as md5::Digest>::digest(bytes), "hex")
}

fn encode(bytes: &[u8], encoding: &str) -> Result<Value> {
    let write: fn(&[u8], &mut String) -> std::fmt::Result =
        match encoding.to_ascii_lowercase().as_str() {
            "hex" => |chunk, text| chunk.iter().try_for_each(|byte| write!(text, "{byte:02x}")),
            "base64" => |chunk, text| {
                BASE64.encode_string(chunk, text);
                text.write_str(if chunk.len() == BASE64_LINE_BYTES { "\n" } else { "" })
            },
            "escape" => |chunk, text| {
                chunk.iter().try_for_each(|&byte| match byte {
                    0 | 128.. => write!(text, "\\{byte:03o}"),
                    b'\\' => text.write_str(r"\\"),
                    _ => text.write_char(byte.into()),
                })
            },
            _ => return Err(unknown_encoding(encoding)),
        };
    let mut text = String::new();
    for chunk in bytes.chunks(BASE64_LINE_BYTES) {
        write(chunk, &mut text)?;
        check_size(text.len())?;
    }
    Ok(text.into())
}

fn decode(call: &Call<'_>) -> Result<Value> {
    let input = call.text(0)?;
    match call.text(1)?.to_ascii_lowercase().as_str() {
        "hex" => text::parse(&format!("\\x{input}"), Type::BYTEA, call.context),
        "escape" if input.starts_with("\\x") => Err(Error::invalid_text(Type::BYTEA, input)),
        "escape" => text::parse(input, Type::BYTEA, call.context),
        "base64" => {
            match BASE64.decode(input.replace([' ', '\t', '\n', '\r'], "")) {
                Ok(bytes) => Ok(bytea(&bytes)),
                Err(error) => Err(Error::invalid_parameter("invalid base64 sequence")
                    .with_detail(error.to_string())),
            }
        }
        encoding => Err(unknown_encoding(encoding)),
    }
}

fn unknown_encoding(name: &str) -> Error {
    Error::invalid_parameter(format!("unrecognized encoding: \"{name:.63}\""))
}

fn require_utf8(name: &str) -> Result<()> {
    match name.to_ascii_lowercase().as_str() {
        "utf8" | "utf-8" | "unicode" => Ok(()),
        _ => Err(Error::unsupported(format_args!("the encoding \"{name}\""))),
    }
}
