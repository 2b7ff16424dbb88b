//! `bitmap`: a set of `u32`. Body: nothing, or a Roaring bitmap in its portable format.
//!
//! The format (<https://github.com/RoaringBitmap/RoaringFormatSpec>) is written without run
//! containers. The choice between an array and a bitset then depends only on a container's
//! cardinality, so a set has exactly one encoding, and a few bytes of crafted runs cannot expand to
//! half a gigabyte in memory. Other Roaring libraries can read the body unchanged.

use roaring::RoaringBitmap;

use crate::operand::{OperandError, parse_u32};
use crate::presented::{Integers, Presented};
use crate::state::{State, StateError};

/// The format's first four bytes when there are no run containers, u32 LE.
const COOKIE_WITHOUT_RUNS: [u8; 4] = 12_346u32.to_le_bytes();

/// A set of integers.
#[derive(Debug, Default)]
pub(crate) struct Bitmap {
    set: RoaringBitmap,
}

impl State for Bitmap {
    fn add(&mut self, text: &[u8]) -> Result<(), OperandError> {
        let text = text.trim_ascii();
        if text.is_empty() {
            // An operand without integers is a mistake rather than an empty set.
            return parse_u32(text).map(drop);
        }
        let words = || text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        for word in words() {
            parse_u32(word)?;
        }
        for word in words() {
            self.set.insert(parse_u32(word)?);
        }
        Ok(())
    }

    fn absorb(&mut self, body: &[u8]) -> Result<(), StateError> {
        if body.is_empty() {
            return Ok(());
        }
        if !body.starts_with(&COOKIE_WITHOUT_RUNS) {
            return Err(StateError::Invalid { part: "bitmap format" });
        }
        let mut rest = body;
        let other = RoaringBitmap::deserialize_from(&mut rest)
            .map_err(|source| StateError::Bitmap { source })?;
        if !rest.is_empty() {
            return Err(StateError::Trailing { bytes: rest.len() });
        }
        self.set |= other;
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        if self.set.is_empty() {
            return;
        }
        out.reserve(self.set.serialized_size());
        // Writing to memory cannot fail.
        let written = self.set.serialize_into(&mut *out);
        debug_assert!(written.is_ok(), "writing to memory cannot fail");
    }

    fn present(&self) -> Presented {
        Presented::Bitmap(Integers {
            cardinality: self.set.len(),
            min: self.set.min(),
            max: self.set.max(),
        })
    }
}
