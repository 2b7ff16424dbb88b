//! Compiles the store's extensions to RocksDB, against the headers of the linked library.

use std::env;
use std::error::Error;
use std::path::Path;

const SOURCES: [&str; 6] = [
    "src/rocks/damage.cc",
    "src/rocks/foreign/rows.cc",
    "src/rocks/memtable.cc",
    "src/rocks/page_cache.cc",
    "src/rocks/resumable.cc",
    "src/rocks/verify.cc",
];

fn main() -> Result<(), Box<dyn Error>> {
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
    }
    // The public headers only declare the arena that a write buffer allocates from.
    let internal = Path::new(&env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?).join("rocksdb");
    cc::Build::new()
        .cpp(true)
        .std("c++20")
        // As RocksDB is compiled: a subclass must match its base class in both.
        .flag("-fno-rtti")
        .define("NDEBUG", "1")
        .flag("-isystem")
        .flag(env::var("DEP_ROCKSDB_INCLUDE")?)
        .flag("-isystem")
        .flag(internal)
        .opt_level(2)
        .debug(false)
        .files(SOURCES)
        .try_compile("breccia_rocksdb")?;
    Ok(())
}
