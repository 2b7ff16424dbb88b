//! Writes the numbers and strings of a payload.

use super::{CHECKSUM, VERSION};

/// A payload that is being written.
#[derive(Default)]
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn new(value_type: u8) -> Self {
        Self(vec![value_type])
    }

    pub(crate) fn string(&mut self, string: &[u8]) {
        self.count(string.len());
        self.raw(string);
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    /// Writes a number in the variable-length encoding of lengths and counts.
    pub(crate) fn number(&mut self, number: u64) {
        let [.., high, low] = number.to_be_bytes();
        match number {
            0..0x40 => self.raw(&[low]),
            0x40..0x4000 => self.raw(&[0x40 | high, low]),
            _ => self.wide_number(number),
        }
    }

    /// Writes a number with at least four bytes.
    pub(super) fn wide_number(&mut self, number: u64) {
        if let Ok(number) = u32::try_from(number) {
            self.raw(&[0x80]);
            self.raw(&number.to_be_bytes());
        } else {
            self.raw(&[0x81]);
            self.raw(&number.to_be_bytes());
        }
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        // The spare room keeps the version and the checksum from doubling a large buffer.
        self.0.reserve(bytes.len() + size_of::<u16>() + size_of::<u64>());
        self.0.extend_from_slice(bytes);
    }

    /// Appends the version and the checksum.
    pub(super) fn finish(self) -> Vec<u8> {
        self.finish_as(VERSION)
    }

    pub(super) fn finish_as(self, version: u16) -> Vec<u8> {
        let Self(mut payload) = self;
        payload.extend_from_slice(&version.to_le_bytes());
        payload.extend_from_slice(&CHECKSUM.checksum(&payload).to_le_bytes());
        payload
    }
}
