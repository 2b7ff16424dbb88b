//! Chooses how much a connection reads at once.
//!
//! The commands of one read share a sync of the log, so a client that loads data needs large reads.
//! They take memory from the node's pool, and are therefore granted only while most of it is free.

use breccia_resources::memory::PoolUsage;

use crate::limits::BULK_READ_BYTES_MAX;

/// The size of one read from a client that sends little, in bytes.
pub(super) const READ_BYTES_MIN: usize = 8 << 10;

/// The size of a connection's next read.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadSize(usize);

impl Default for ReadSize {
    fn default() -> Self {
        Self(READ_BYTES_MIN)
    }
}

impl ReadSize {
    pub(super) const fn bytes(self) -> usize {
        self.0
    }

    /// Doubles the size after a read that has filled the buffer, and halves it after a short one.
    pub(super) fn adapt(&mut self, received: usize, is_full: bool, pool: &PoolUsage) {
        if pool.reserved_bytes > pool.capacity_bytes / 4 || received < self.0 / 4 {
            self.0 = (self.0 / 2).max(READ_BYTES_MIN);
        } else if is_full {
            self.0 = (self.0 * 2).min(BULK_READ_BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use breccia_resources::memory::{Account, MemoryPool};

    use super::*;

    #[test]
    fn reads_grow_while_they_fill_the_buffer_and_memory_is_plentiful() {
        let (pool, mut size) = (MemoryPool::new(64 << 20), ReadSize::default());
        let fill = |size: &mut ReadSize| size.adapt(size.bytes(), true, &pool.usage());
        (0..20).for_each(|_| fill(&mut size));
        assert_eq!(size.bytes(), BULK_READ_BYTES_MAX);
        size.adapt(BULK_READ_BYTES_MAX / 2, false, &pool.usage());
        assert_eq!(size.bytes(), BULK_READ_BYTES_MAX);
        size.adapt(READ_BYTES_MIN, false, &pool.usage());
        assert_eq!(size.bytes(), BULK_READ_BYTES_MAX / 2);

        let others = Account::new(&pool, 0).reservation();
        others.set(20 << 20);
        (0..20).for_each(|_| fill(&mut size));
        assert_eq!(size.bytes(), READ_BYTES_MIN);
    }
}
