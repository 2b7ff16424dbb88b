//! Compiles the one piece of C++ that the store needs, against the headers of the linked RocksDB.

use std::error::Error;

const SOURCE: &str = "src/rocks/resumable.cc";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={SOURCE}");
    cc::Build::new()
        .cpp(true)
        .std("c++20")
        // As RocksDB is compiled: a subclass must match its base class in both.
        .flag("-fno-rtti")
        .define("NDEBUG", "1")
        .flag("-isystem")
        .flag(std::env::var("DEP_ROCKSDB_INCLUDE")?)
        .opt_level(2)
        .debug(false)
        .file(SOURCE)
        .try_compile("breccia_resumable")?;
    Ok(())
}
