//! DUMP and RESTORE, and the payload in which they move a value between servers, including Redis: a
//! type, the value in Redis's RDB encoding, a version and a checksum.

use breccia_types::kv::Expiry;
use breccia_types::limits::VALUE_BYTES_MAX;
use breccia_types::strings::{ExpiryChange, SetCondition, StringRefusal, StringWrite};
use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};

use super::expire::Moment;
use crate::arguments::Arguments;
use crate::command::{self, Command, Now, Parsed, WriteReply};
use crate::error::ReplyError;
use crate::number::integer;
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "dump" 2 [READ KEYSPACE] FIRST parse(dump),
        "2.6.0" "O(N)" "Serializes a value for RESTORE, in a format compatible with Redis.";
    "restore" -4 [WRITE DENY_OOM KEYSPACE DANGEROUS] FIRST parse(restore),
        "2.6.0" "O(N)" "Writes a value that DUMP serialized, in Breccia or in Redis.";
};

fn dump(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    command::read_any(arguments.bytes(1), |row, _, reply| match row {
        Some(row) if command::kind_of(row).is_some() => {
            reply.error(&"ERR only strings can be dumped; use `breccia export` for other types");
        }
        Some(row) => reply.bulk(&write(&row.value)),
        None => reply.null(),
    })
}

fn restore(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let (mut replaces, mut is_instant) = (false, false);
    let mut at = 4;
    while at < arguments.len() {
        if arguments.is(at, "REPLACE") {
            replaces = true;
        } else if arguments.is(at, "ABSTTL") {
            is_instant = true;
        } else if (arguments.is(at, "IDLETIME") || arguments.is(at, "FREQ"))
            && at + 1 < arguments.len()
        {
            // Access frequencies and times are not tracked.
            at += 1;
            integer(arguments.get(at))?;
        } else {
            return Err(ReplyError::Syntax);
        }
        at += 1;
    }
    let expiry = match integer(arguments.get(2))? {
        ..0 => return Err(ReplyError::RestoredExpiry),
        0 => Expiry::Never,
        millis if is_instant => Moment::Milliseconds(millis).resolve("restore", clock)?,
        millis => Moment::MillisecondsFromNow(millis).resolve("restore", clock)?,
    };
    let write = StringWrite::Set {
        key: arguments.bytes(1),
        value: read(arguments.get(3))?,
        condition: if replaces { SetCondition::Always } else { SetCondition::IfAbsent },
        expiry: ExpiryChange::To(expiry),
        return_previous: false,
    };
    Ok(Command::Write(write, WriteReply::Restored))
}

/// A constant would be copied to each place that uses it.
static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
/// The type of strings.
const STRING: u8 = 0;
/// The version that Redis 7.0 writes. Strings are the same in all.
const VERSION: u16 = 10;

/// The payload of a value.
fn write(value: &[u8]) -> Vec<u8> {
    let mut payload = Vec::with_capacity(value.len() + 20);
    payload.push(STRING);
    match u32::try_from(value.len()) {
        Ok(length) => {
            payload.push(0x80);
            payload.extend_from_slice(&length.to_be_bytes());
        }
        Err(_) => {
            payload.push(0x81);
            payload.extend_from_slice(&value.len().to_be_bytes());
        }
    }
    payload.extend_from_slice(value);
    payload.extend_from_slice(&VERSION.to_le_bytes());
    payload.extend_from_slice(&CHECKSUM.checksum(&payload).to_le_bytes());
    payload
}

/// The value in a payload.
///
/// # Errors
/// If the payload is damaged, or holds no string.
fn read(payload: &[u8]) -> Result<Bytes, ReplyError> {
    let (body, checksum) = payload.split_last_chunk().ok_or(ReplyError::DumpChecksum)?;
    if CHECKSUM.checksum(body) != u64::from_le_bytes(*checksum) {
        return Err(ReplyError::DumpChecksum);
    }
    match body.split_last_chunk::<2>() {
        Some(([STRING, encoded @ ..], _)) => {
            let mut reader = Reader(encoded);
            let value = reader.value()?;
            if reader.0.is_empty() { Ok(value) } else { Err(ReplyError::DumpFormat) }
        }
        Some(([_, ..], _)) => Err(ReplyError::DumpType),
        _ => Err(ReplyError::DumpFormat),
    }
}

/// Reads what is left of a payload.
struct Reader<'p>(&'p [u8]);

impl<'p> Reader<'p> {
    fn value(&mut self) -> Result<Bytes, ReplyError> {
        let [first] = self.chunk()?;
        let number = match first {
            0xc0 => i64::from(i8::from_le_bytes(self.chunk()?)),
            0xc1 => i64::from(i16::from_le_bytes(self.chunk()?)),
            0xc2 => i64::from(i32::from_le_bytes(self.chunk()?)),
            0xc3 => {
                let (compressed, length) = (self.length()?, self.length()?);
                return decompress(self.take(compressed)?, length).map(Bytes::from);
            }
            first => {
                let length = self.length_from(first)?;
                return Ok(Bytes::copy_from_slice(self.take(length)?));
            }
        };
        Ok(number.to_string().into())
    }

    fn length(&mut self) -> Result<usize, ReplyError> {
        let [first] = self.chunk()?;
        self.length_from(first)
    }

    fn length_from(&mut self, first: u8) -> Result<usize, ReplyError> {
        let length = match first {
            0..0x40 => u64::from(first),
            0x40..0x80 => u64::from(u16::from_be_bytes([first & 0x3f, self.chunk::<1>()?[0]])),
            0x80 => u64::from(u32::from_be_bytes(self.chunk()?)),
            0x81 => u64::from_be_bytes(self.chunk()?),
            _ => return Err(ReplyError::DumpFormat),
        };
        let length = usize::try_from(length).ok().filter(|length| *length <= VALUE_BYTES_MAX);
        length.ok_or(ReplyError::Refused(StringRefusal::TooLong))
    }

    fn chunk<const N: usize>(&mut self) -> Result<[u8; N], ReplyError> {
        let (chunk, rest) = self.0.split_first_chunk().ok_or(ReplyError::DumpFormat)?;
        self.0 = rest;
        Ok(*chunk)
    }

    fn take(&mut self, length: usize) -> Result<&'p [u8], ReplyError> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(ReplyError::DumpFormat)?;
        self.0 = rest;
        Ok(taken)
    }
}

/// Decompresses LZF, which consists of literal runs and references to earlier output.
fn decompress(compressed: &[u8], length: usize) -> Result<Vec<u8>, ReplyError> {
    let mut value = Vec::new();
    let mut rest = Reader(compressed);
    while !rest.0.is_empty() && value.len() <= length {
        let [control] = rest.chunk()?;
        if control < 32 {
            value.extend_from_slice(rest.take(usize::from(control) + 1)?);
            continue;
        }
        let mut count = usize::from(control >> 5) + 2;
        if control >> 5 == 7 {
            count += usize::from(u8::from_le_bytes(rest.chunk()?));
        }
        let back = usize::from(u16::from_be_bytes([control & 0x1f, rest.chunk::<1>()?[0]])) + 1;
        let start = value.len().checked_sub(back).ok_or(ReplyError::DumpFormat)?;
        // The copy may go on into itself.
        for at in start..start + count {
            let byte = value.get(at).copied().ok_or(ReplyError::DumpFormat)?;
            value.push(byte);
        }
    }
    if value.len() == length { Ok(value) } else { Err(ReplyError::DumpFormat) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(body: &[u8]) -> Vec<u8> {
        let mut payload = [body, &VERSION.to_le_bytes()].concat();
        payload.extend_from_slice(&CHECKSUM.checksum(&payload).to_le_bytes());
        payload
    }

    #[test]
    fn every_value_comes_back_from_its_payload() {
        for length in [0, 1, 63, 64, 20_000, 70_000] {
            let value: Vec<u8> = (0..length).map(|n: u32| n.to_le_bytes()[0]).collect();
            assert_eq!(read(&write(&value)).expect("a value"), value);
        }
    }

    #[test]
    fn what_redis_writes_is_read() {
        // The answer to DUMP in Redis's own documentation, of a key that was set to 10.
        let told = b"\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbb";
        assert_eq!(read(told).expect("a value"), "10");
        for (body, value) in [
            (&b"\x00\x05hello"[..], "hello".to_owned()),
            (b"\x00\x40\x05hello", "hello".to_owned()),
            (b"\x00\xc1\x18\xfc", "-1000".to_owned()),
            (b"\x00\xc2\x00\x00\x00\x80", i32::MIN.to_string()),
            (b"\x00\xc3\x06\x1e\x01ab\xe0\x13\x01", "ab".repeat(15)),
        ] {
            assert_eq!(read(&payload(body)), Ok(value.into()), "{body:?}");
        }
    }

    #[test]
    fn damaged_payloads_and_other_types_are_refused() {
        let mut flipped = write(b"hello");
        flipped[7] ^= 1;
        for (payload, error) in [
            (Vec::new(), ReplyError::DumpChecksum),
            (flipped, ReplyError::DumpChecksum),
            (payload(b""), ReplyError::DumpFormat),
            (payload(b"\x00"), ReplyError::DumpFormat),
            (payload(b"\x00\x05hell"), ReplyError::DumpFormat),
            (payload(b"\x00\x05hello!"), ReplyError::DumpFormat),
            (payload(b"\x00\xc3\x02\x05\x20\x00"), ReplyError::DumpFormat),
            (payload(b"\x00\xc3\x03\x40\xc8\x00a\xff"), ReplyError::DumpFormat),
            (
                payload(b"\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff"),
                ReplyError::Refused(StringRefusal::TooLong),
            ),
            (payload(b"\x01\x01\x01a"), ReplyError::DumpType),
        ] {
            assert_eq!(read(&payload), Err(error), "{payload:?}");
        }
    }
}
