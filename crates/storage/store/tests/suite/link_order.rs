//! The order in which linked files and RocksDB's manifest become durable.

#![cfg(target_os = "linux")]

use std::mem::MaybeUninit;
use std::path::Path;

use breccia_store::{Durability, Engine, ShardBatch, SlotFilter, SlotRules};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use crate::bed::{OTHER, SHARD, open, raw, stored};

/// Whether the directory is opened after `action` adds a table file, and before the next write to
/// the manifest. The kernel has no event for the sync itself.
fn syncs_before_manifest(directory: &Path, action: impl FnOnce()) -> bool {
    let watcher = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).expect("a watcher");
    let watched = WatchFlags::CREATE | WatchFlags::OPEN | WatchFlags::MODIFY;
    inotify::add_watch(&watcher, directory, watched).expect("watches");
    action();
    let mut buffer = [MaybeUninit::uninit(); 4_096];
    let mut events = inotify::Reader::new(&watcher, &mut buffer);
    let (mut is_linked, mut is_synced) = (false, false);
    loop {
        let event = events.next().expect("a write to the manifest after a link");
        let name = event.file_name().unwrap_or_default().to_bytes();
        if event.events().contains(ReadFlags::CREATE) && name.ends_with(b".sst") {
            (is_linked, is_synced) = (true, false);
        } else if name.is_empty() {
            is_synced = true;
        } else if is_linked && name.starts_with(b"MANIFEST") {
            return is_synced;
        }
    }
}

#[test]
fn the_links_of_a_split_or_an_import_are_synced_before_the_manifest_names_them() {
    for is_split in [false, true] {
        let [directory, export] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let (engine, export) = (open(directory.path()), export.path().join("export"));
        let shard = engine.open_shard(SHARD).expect("a shard");
        let mut batch = ShardBatch::default();
        batch.put(raw("key"), stored("value"));
        engine.write(&[(SHARD, batch)], Durability::Volatile).expect("writes");
        shard.flush().expect("flushes");
        shard.export(&export, &mut || ()).expect("exports");
        let filter = SlotFilter::new(0..=99, SlotRules::of(&[]));
        let link = || match is_split {
            true => engine.derive_shard((SHARD, OTHER), filter, ShardBatch::default()),
            false => engine.import_shard(SHARD, &export).map(drop),
        };
        assert!(syncs_before_manifest(directory.path(), || link().expect("links")), "{is_split}");
    }
}
