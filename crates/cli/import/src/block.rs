//! Shares one allocation among the keys and values of consecutive rows.

use bytes::{Bytes, BytesMut};

/// The size of an allocation.
const BLOCK_BYTES: usize = 64 << 10;

/// The unused rest of the current allocation.
#[derive(Debug, Default)]
pub(super) struct Block(BytesMut);

impl Block {
    /// Copies bytes into the block, which is replaced if they do not fit.
    pub(super) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() > BLOCK_BYTES / 16 {
            return Bytes::copy_from_slice(bytes);
        }
        if self.0.capacity() < bytes.len() {
            self.0 = BytesMut::with_capacity(BLOCK_BYTES);
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}
