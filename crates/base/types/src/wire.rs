//! The primitives of Breccia's binary formats: bytes, varints, lengths and options.
//!
//! Commands and replies are written to replicated logs, so the formats built from these primitives
//! are persistent. Every value has exactly one encoding: a varint is as short as possible, a flag
//! is 0 or 1, and nothing may follow the last field. Malformed input results in an error, never in
//! a panic, and cannot cause an allocation that is out of proportion to its size.

use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;

/// The longest varint, in bytes: 64 bits, seven to a byte.
const VARINT_BYTES_MAX: u32 = 10;

/// The reason why bytes cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The input ends within a field.
    #[error("the data is truncated in the field at offset {at} (bytes missing: {needed})")]
    Truncated {
        /// The offset of the field, or of its unread part.
        at: usize,
        /// The number of missing bytes.
        needed: usize,
    },
    /// Bytes follow the last field.
    #[error("{bytes} unexpected bytes follow the last field")]
    Trailing {
        /// The number of extra bytes.
        bytes: usize,
    },
    /// A varint exceeds 64 bits, or is not in its shortest form.
    #[error("the varint at offset {at} exceeds 64 bits or is not in its shortest form")]
    Varint {
        /// The offset of the varint.
        at: usize,
    },
    /// A number is larger than its field allows.
    #[error("the number at offset {at} is out of range for its field")]
    OutOfRange {
        /// The offset of the number.
        at: usize,
    },
    /// The tag of an operation, variant or flag has an unknown value.
    #[error("unknown {field} {tag} at offset {at}")]
    UnknownTag {
        /// The offset of the tag.
        at: usize,
        /// A description of the field.
        field: &'static str,
        /// The value of the tag.
        tag: u8,
    },
    /// This build does not support the version of the format.
    #[error("unknown format version {version}")]
    UnknownVersion {
        /// The version.
        version: u8,
    },
}

/// Appends fields to a buffer.
#[derive(Debug)]
pub struct Writer<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> Writer<'a> {
    /// Creates a writer that appends to `out`.
    #[inline]
    #[must_use]
    pub const fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out }
    }

    /// Writes one byte.
    #[inline]
    pub fn put_u8(&mut self, value: u8) {
        self.out.push(value);
    }

    /// Writes a flag as one byte, 0 or 1.
    #[inline]
    pub fn put_bool(&mut self, value: bool) {
        self.out.push(u8::from(value));
    }

    /// Writes a number in LEB128: seven bits per byte, lowest first, in 1 to 10 bytes.
    #[inline]
    pub fn put_varint(&mut self, value: u64) {
        let mut left = value;
        while left >= 0x80 {
            let [low, ..] = left.to_le_bytes();
            self.out.push(low | 0x80);
            left >>= 7;
        }
        let [low, ..] = left.to_le_bytes();
        self.out.push(low);
    }

    /// Writes a signed number as a varint, small magnitudes first: 0, -1, 1, -2, 2 ...
    #[inline]
    pub fn put_zigzag(&mut self, value: i64) {
        self.put_varint(((value << 1) ^ (value >> 63)).cast_unsigned());
    }

    /// Writes a duration as a varint of microseconds, saturating at `u64::MAX`.
    #[inline]
    pub fn put_duration(&mut self, duration: Duration) {
        self.put_varint(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }

    /// Writes the number of items or bytes that follow.
    #[inline]
    pub fn put_count(&mut self, count: usize) {
        // usize has at most 64 bits on every target that Rust has.
        self.put_varint(u64::try_from(count).unwrap_or(u64::MAX));
    }

    /// Writes a byte string, prefixed with its length.
    #[inline]
    pub fn put_bytes(&mut self, bytes: &[u8]) {
        self.put_count(bytes.len());
        self.out.extend_from_slice(bytes);
    }

    /// Writes bytes without a length, which the reader must know.
    #[inline]
    pub fn put_array(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Writes a flag that indicates whether there is a value, and then the value, using `put`.
    #[inline]
    pub fn put_option<T>(&mut self, value: Option<T>, put: impl FnOnce(&mut Self, T)) {
        self.put_bool(value.is_some());
        if let Some(value) = value {
            put(self, value);
        }
    }

    /// Writes the number of items, and then each item, using `put`.
    #[inline]
    pub fn put_many<T>(&mut self, items: &[T], mut put: impl FnMut(&mut Self, &T)) {
        self.put_count(items.len());
        for item in items {
            put(self, item);
        }
    }
}

/// Takes fields from the front of a buffer; byte fields share the buffer's memory.
#[derive(Debug, Clone)]
pub struct Reader {
    bytes: Bytes,
    at: usize,
}

impl Reader {
    /// Creates a reader at the start of `bytes`.
    #[inline]
    #[must_use]
    pub const fn new(bytes: Bytes) -> Self {
        Self { bytes, at: 0 }
    }

    /// Checks that the first byte is the `known` format version, and creates a reader after it.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] or [`DecodeError::UnknownVersion`].
    #[inline]
    pub fn versioned(bytes: Bytes, known: u8) -> Result<Self, DecodeError> {
        let mut from = Self::new(bytes);
        let version = from.take_u8()?;
        if version == known { Ok(from) } else { Err(DecodeError::UnknownVersion { version }) }
    }

    /// Returns the number of unread bytes.
    #[inline]
    #[must_use]
    pub const fn remaining(&self) -> usize {
        self.bytes.len().saturating_sub(self.at)
    }

    /// Returns the offset of the next field.
    #[inline]
    #[must_use]
    pub const fn position(&self) -> usize {
        self.at
    }

    /// Reads a byte written by [`Writer::put_u8`].
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    #[inline]
    pub fn take_u8(&mut self) -> Result<u8, DecodeError> {
        match self.bytes.get(self.at) {
            Some(byte) => {
                self.at += 1;
                Ok(*byte)
            }
            None => Err(DecodeError::Truncated { at: self.at, needed: 1 }),
        }
    }

    /// Reads a flag written by [`Writer::put_bool`].
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] or [`DecodeError::UnknownTag`].
    #[inline]
    pub fn take_bool(&mut self) -> Result<bool, DecodeError> {
        match self.take_u8()? {
            0 => Ok(false),
            1 => Ok(true),
            tag => Err(self.unknown("flag", tag)),
        }
    }

    /// Reads a number written by [`Writer::put_varint`].
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] or [`DecodeError::Varint`].
    #[inline]
    pub fn take_varint(&mut self) -> Result<u64, DecodeError> {
        let start = self.at;
        let first = self.take_u8()?;
        if first < 0x80 {
            return Ok(u64::from(first));
        }
        let mut value = u64::from(first & 0x7f);
        for index in 1..VARINT_BYTES_MAX {
            let byte = self.take_u8()?;
            let shift = 7 * index;
            let bits = u64::from(byte & 0x7f);
            if (bits << shift) >> shift != bits {
                break;
            }
            value |= bits << shift;
            match byte {
                0 => break,
                1..=0x7f => return Ok(value),
                _ => {}
            }
        }
        Err(DecodeError::Varint { at: start })
    }

    /// Reads a varint that must fit a narrower type.
    ///
    /// # Errors
    /// Those of [`Reader::take_varint`], or [`DecodeError::OutOfRange`].
    #[inline]
    pub fn take_number<T: TryFrom<u64>>(&mut self) -> Result<T, DecodeError> {
        let at = self.at;
        T::try_from(self.take_varint()?).map_err(|_| DecodeError::OutOfRange { at })
    }

    /// Reads a duration written by [`Writer::put_duration`].
    ///
    /// # Errors
    /// Those of [`Reader::take_varint`].
    #[inline]
    pub fn take_duration(&mut self) -> Result<Duration, DecodeError> {
        self.take_varint().map(Duration::from_micros)
    }

    /// Reads a signed number written by [`Writer::put_zigzag`].
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] or [`DecodeError::Varint`].
    #[inline]
    pub fn take_zigzag(&mut self) -> Result<i64, DecodeError> {
        let raw = self.take_varint()?;
        Ok((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
    }

    /// Reads the number of items that follow, each of which takes at least `item_bytes_min` bytes.
    /// A count that cannot fit in the remaining input is an error, so the caller can safely reserve
    /// a `Vec` for it.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] or [`DecodeError::Varint`].
    #[inline]
    pub fn take_count(&mut self, item_bytes_min: usize) -> Result<usize, DecodeError> {
        let count = self.take_varint()?;
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let needed = count.saturating_mul(item_bytes_min.max(1));
        self.require(needed)?;
        Ok(count)
    }

    /// Reads a byte string written by [`Writer::put_bytes`], as a slice of the input.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] or [`DecodeError::Varint`].
    #[inline]
    pub fn take_bytes(&mut self) -> Result<Bytes, DecodeError> {
        let length = self.take_count(1)?;
        let start = self.at;
        self.at += length;
        Ok(self.bytes.slice(start..self.at))
    }

    /// Skips what [`Reader::take_bytes`] would return.
    ///
    /// # Errors
    /// As [`Reader::take_bytes`].
    #[inline]
    pub fn skip_bytes(&mut self) -> Result<(), DecodeError> {
        let length = self.take_count(1)?;
        self.at += length;
        Ok(())
    }

    /// Reads a byte string as text. Invalid UTF-8 is replaced rather than rejected, so that an
    /// error message always gets through.
    ///
    /// # Errors
    /// Those of [`Reader::take_bytes`].
    pub fn take_text(&mut self) -> Result<String, DecodeError> {
        Ok(String::from_utf8_lossy(&self.take_bytes()?).into_owned())
    }

    /// Reads bytes written by [`Writer::put_array`].
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    #[inline]
    pub fn take_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        match self.bytes.get(self.at..).and_then(|rest| rest.first_chunk::<N>()) {
            Some(array) => {
                self.at += N;
                Ok(*array)
            }
            None => Err(DecodeError::Truncated {
                at: self.at,
                needed: N.saturating_sub(self.remaining()),
            }),
        }
    }

    /// Reads an option written by [`Writer::put_option`], using `take` for the value.
    ///
    /// # Errors
    /// Those of [`Reader::take_bool`] and of `take`.
    #[inline]
    pub fn take_option<T>(
        &mut self,
        take: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.take_bool()? { take(self).map(Some) } else { Ok(None) }
    }

    /// Reads a list written by [`Writer::put_many`], using `take` for each item. See
    /// [`Reader::take_count`] for `item_bytes_min`.
    ///
    /// # Errors
    /// Those of [`Reader::take_count`] and of `take`.
    #[inline]
    pub fn take_many<T>(
        &mut self,
        item_bytes_min: usize,
        mut take: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.take_count(item_bytes_min)?;
        // Items may be larger in memory than on the wire, so do not trust a large count up front.
        let mut items = Vec::with_capacity(count.min(1_024));
        for _ in 0..count {
            items.push(take(self)?);
        }
        Ok(items)
    }

    /// Finishes reading, and checks that no bytes remain.
    ///
    /// # Errors
    /// [`DecodeError::Trailing`].
    #[inline]
    pub fn finish(self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            bytes => Err(DecodeError::Trailing { bytes }),
        }
    }

    /// Creates the error for a `tag` that was just read and is not a known value of `field`.
    #[must_use]
    pub const fn unknown(&self, field: &'static str, tag: u8) -> DecodeError {
        DecodeError::UnknownTag { at: self.at.saturating_sub(1), field, tag }
    }

    #[inline]
    const fn require(&self, needed: usize) -> Result<(), DecodeError> {
        match needed.checked_sub(self.remaining()) {
            None | Some(0) => Ok(()),
            Some(missing) => Err(DecodeError::Truncated { at: self.at, needed: missing }),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(put: impl FnOnce(&mut Writer<'_>)) -> Bytes {
        let mut out = Vec::new();
        put(&mut Writer::new(&mut out));
        out.into()
    }

    #[test]
    fn varints_have_one_encoding_each() {
        for (value, bytes) in [
            (0, &[0][..]),
            (127, &[0x7f]),
            (128, &[0x80, 1]),
            (300, &[0xac, 2]),
            (u64::MAX, &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1]),
        ] {
            assert_eq!(written(|to| to.put_varint(value)), bytes);
            assert_eq!(Reader::new(Bytes::copy_from_slice(bytes)).take_varint(), Ok(value));
        }
        let too_long = [0x80, 0];
        let too_large = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2];
        let endless = [0x80; 11];
        for bytes in [&too_long[..], &too_large, &endless] {
            let read = Reader::new(Bytes::copy_from_slice(bytes)).take_varint();
            assert_eq!(read, Err(DecodeError::Varint { at: 0 }));
        }
        let cut = Reader::new(Bytes::from_static(&[0x80])).take_varint();
        assert_eq!(cut, Err(DecodeError::Truncated { at: 1, needed: 1 }));
    }

    #[test]
    fn a_count_beyond_the_input_is_refused_before_anything_is_reserved() {
        let bytes = written(|to| to.put_varint(u64::MAX));
        assert!(matches!(
            Reader::new(bytes.clone()).take_bytes(),
            Err(DecodeError::Truncated { .. })
        ));
        assert!(Reader::new(bytes).take_many(2, Reader::take_u8).is_err());
        let three = written(|to| to.put_many(&[1u8, 2, 3], |to, item| to.put_u8(*item)));
        assert_eq!(Reader::new(three.clone()).take_many(1, Reader::take_u8), Ok(vec![1, 2, 3]));
        assert!(Reader::new(three).take_many(2, Reader::take_u8).is_err());
    }

    #[test]
    fn flags_are_zero_or_one_and_nothing_may_follow() {
        let mut reader = Reader::new(Bytes::from_static(&[2, 9]));
        let error = DecodeError::UnknownTag { at: 0, field: "flag", tag: 2 };
        assert_eq!(reader.take_bool(), Err(error));
        assert_eq!(reader.finish(), Err(DecodeError::Trailing { bytes: 1 }));
    }

    proptest! {
        #[test]
        fn fields_come_back_in_their_order(
            number in any::<u64>(),
            signed in any::<i64>(),
            bytes in proptest::collection::vec(any::<u8>(), 0..300),
            maybe in any::<Option<i64>>(),
            array in any::<[u8; 8]>(),
        ) {
            let encoded = written(|to| {
                to.put_varint(number);
                to.put_zigzag(signed);
                to.put_bytes(&bytes);
                to.put_option(maybe, Writer::put_zigzag);
                to.put_array(&array);
            });
            let mut reader = Reader::new(encoded);
            prop_assert_eq!(reader.take_varint(), Ok(number));
            prop_assert_eq!(reader.take_zigzag(), Ok(signed));
            prop_assert_eq!(reader.take_bytes(), Ok(Bytes::from(bytes)));
            prop_assert_eq!(reader.take_option(Reader::take_zigzag), Ok(maybe));
            prop_assert_eq!(reader.take_array::<8>(), Ok(array));
            prop_assert_eq!(reader.finish(), Ok(()));
        }
    }
}
