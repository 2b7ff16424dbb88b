//! Lets a thread that must not wait for the disk read blocks from the kernel's page cache.
//!
//! RocksDB can restrict a read to its own block cache, but most of a machine's memory is usually in
//! the page cache. Handing such a read to another thread takes longer than the read itself. The file
//! system in `page_cache.cc` therefore reads with `RWF_NOWAIT` on request. Where the kernel does not
//! support that flag, every block counts as missing.

use std::sync::Once;

use rocksdb::Options;

use super::pacing::on_flushed_part;
use crate::engine::Cursor;
use crate::error::StoreError;

unsafe extern "C" {
    safe fn breccia_register_page_cache();
    safe fn breccia_pace_flushes(pause: extern "C" fn());
    safe fn breccia_forbid_waiting();
    safe fn breccia_allow_waiting() -> bool;
}

/// Adds the file system to a database's options.
pub(super) fn with_file_system(mut options: Options) -> Result<Options, StoreError> {
    static REGISTER: Once = Once::new();
    REGISTER.call_once(|| {
        breccia_pace_flushes(on_flushed_part);
        breccia_register_page_cache();
    });
    let options = options.get_options_from_string("env=BrecciaPageCache");
    options.map_err(|error| StoreError::from_rocks_log(&error, "configure RocksDB"))
}

/// Runs a read of the database, and returns `None` if it would have had to wait for the disk.
pub(super) fn without_waiting<T>(read: impl FnOnce() -> T) -> Option<T> {
    breccia_forbid_waiting();
    let result = read();
    (!breccia_allow_waiting()).then_some(result)
}

/// A cursor that ends with an error where it would have to wait for the disk.
pub(super) struct WithoutWaiting<'c>(pub(super) Box<dyn Cursor + 'c>);

impl Cursor for WithoutWaiting<'_> {
    fn seek(&mut self, key: &[u8]) {
        without_waiting(|| self.0.seek(key));
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        without_waiting(|| self.0.seek_for_prev(key));
    }

    fn seek_to_first(&mut self) {
        without_waiting(|| self.0.seek_to_first());
    }

    fn seek_to_last(&mut self) {
        without_waiting(|| self.0.seek_to_last());
    }

    fn next(&mut self) {
        without_waiting(|| self.0.next());
    }

    fn prev(&mut self) {
        without_waiting(|| self.0.prev());
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.0.item()
    }

    fn status(&self) -> Result<(), StoreError> {
        self.0.status()
    }
}
