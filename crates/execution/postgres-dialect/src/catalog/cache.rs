//! The rows that were computed from a catalog.
//!
//! All catalogs share one store, so that its limit holds for any number of users.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use breccia_postgres_values::Result;

use super::rows::Rows;

static STORE: Mutex<Store> = Mutex::new(Store { by_catalog: BTreeMap::new(), bytes: 0 });

struct Store {
    by_catalog: BTreeMap<u64, BTreeMap<Key, Arc<Rows>>>,
    bytes: usize,
}

fn store() -> MutexGuard<'static, Store> {
    STORE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Everything besides the catalog on which cached rows depend.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    /// The OID of the system table.
    pub table: u32,
    /// The OID of the only relation that the rows describe.
    pub relation: Option<u32>,
    pub database: String,
    /// The fingerprint of the permissions.
    pub grants: Option<u64>,
    /// The schemas whose names the texts of expressions omit.
    pub search_path: Option<String>,
    pub user: Option<String>,
}

/// One catalog's part of the store, which is freed on drop.
pub(super) struct Cache {
    id: u64,
}

impl Cache {
    /// The store is emptied when it would exceed `store_bytes_max`.
    pub(super) fn get_or_build(
        &self,
        key: Key,
        store_bytes_max: usize,
        build: &dyn Fn() -> Result<Rows>,
    ) -> Result<Arc<Rows>> {
        if let Some(rows) = store().by_catalog.get(&self.id).and_then(|part| part.get(&key)) {
            return Ok(Arc::clone(rows));
        }
        let rows = Arc::new(build()?);
        // Declared before the guard, so that the rows are freed outside the lock.
        let _evicted;
        let mut store = store();
        if store.bytes + rows.size_bytes() > store_bytes_max {
            _evicted = std::mem::take(&mut store.by_catalog);
            store.bytes = 0;
        }
        if store.by_catalog.entry(self.id).or_default().insert(key, Arc::clone(&rows)).is_none() {
            store.bytes += rows.size_bytes();
        }
        Ok(rows)
    }
}

impl Default for Cache {
    fn default() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed) }
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        let mut store = store();
        let part = store.by_catalog.remove(&self.id).unwrap_or_default();
        store.bytes -= part.values().map(|rows| rows.size_bytes()).sum::<usize>();
        drop(store);
    }
}
