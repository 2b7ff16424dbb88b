//! The text of UUIDs, and the functions that generate and inspect them (RFC 9562).

use std::sync::{Mutex, PoisonError};

use crate::text::bytes::{hex_pair, write_hex};
use crate::{Call, Error, Pattern as P, Result, Routine, Timestamp, Value};

/// Microseconds from 1582-10-15, where the clock of version 1 starts, to 1970-01-01.
const GREGORIAN_MICROS: i64 = 12_219_292_800_000_000;

pub(crate) const ROUTINES: &[Routine] = &[
    Routine::scalar("gen_random_uuid", &[], P::UUID, |_| Ok(generate(4, rand::random())))
        .volatile(),
    Routine::scalar("uuidv4", &[], P::UUID, |_| Ok(generate(4, rand::random()))).volatile(),
    Routine::scalar("uuidv7", &[], P::UUID, |_| Ok(generate(7, next_tick()))).volatile(),
    Routine::scalar("uuid_extract_version", &[P::UUID], P::INT2, |call| {
        Ok(version(argument(call)?).into())
    }),
    Routine::scalar("uuid_extract_timestamp", &[P::UUID], P::TIMESTAMPTZ, timestamp),
];

/// Parses 32 digits in optional braces. A hyphen may follow any group of four except the last.
pub(crate) fn parse(text: &str) -> Option<[u8; 16]> {
    let unbraced = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
    let mut digits = unbraced.unwrap_or(text).chars().peekable();
    let mut bytes = [0; 16];
    for (index, byte) in bytes.iter_mut().enumerate() {
        if index > 0 && index % 2 == 0 {
            digits.next_if_eq(&'-');
        }
        *byte = hex_pair(digits.next()?, digits.next()?)?;
    }
    digits.next().is_none().then_some(bytes)
}

pub(crate) fn write(bytes: &[u8; 16], out: &mut String) {
    for (index, pair) in bytes.chunks(2).enumerate() {
        if (2..=5).contains(&index) {
            out.push('-');
        }
        write_hex(pair, out);
    }
}

/// Makes a UUID that starts with the low 60 bits of `prefix`, and ends with random bits.
fn generate(version: u64, prefix: u64) -> Value {
    let high = ((prefix >> 12) << 16) | (version << 12) | (prefix & 0xfff);
    let low = (1 << 63) | (rand::random::<u64>() >> 2);
    Value::Uuid(((u128::from(high) << 64) | u128::from(low)).to_be_bytes())
}

/// The Unix time in 4,096ths of a millisecond. It increases with every call in this process.
fn next_tick() -> u64 {
    static LAST: Mutex<u64> = Mutex::new(0);
    let micros = Timestamp::now().to_unix().unwrap_or(0).unsigned_abs();
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    *last = (*last + 1).max(micros / 1000 * 4096 + micros % 1000 * 4096 / 1000);
    *last
}

fn argument(call: &Call<'_>) -> Result<[u8; 16]> {
    match call.value(0)? {
        Value::Uuid(bytes) => Ok(*bytes),
        _ => Err(Error::internal("expected a value of kind uuid")),
    }
}

fn version(bytes: [u8; 16]) -> Option<i16> {
    (bytes[8] >> 6 == 0b10).then_some((bytes[6] >> 4).into())
}

fn timestamp(call: &Call<'_>) -> Result<Value> {
    let bytes = argument(call)?;
    let [a, b, c, d, e, f, g, h, ..] = bytes;
    let micros = match version(bytes) {
        Some(1) => i64::from_be_bytes([g & 15, h, e, f, a, b, c, d]) / 10 - GREGORIAN_MICROS,
        Some(7) => i64::from_be_bytes([0, 0, a, b, c, d, e, f]) * 1000,
        _ => return Ok(Value::Null),
    };
    Timestamp::from_unix(micros).map(Value::Timestamp)
}
