//! `cargo run --release --bin rawscan -- DIRECTORY [PASSES]` measures how long RocksDB's own
//! iterator takes to read a node's rows, one column family at a time on one thread. The node may be
//! running, but its new writes are not seen. Prints the rows and bytes of a pass, and the fastest
//! and median times in milliseconds.

use std::error::Error;
use std::path::PathBuf;
use std::time::Instant;

use breccia_bench::{MEMORY_BYTES, table_options};
use rocksdb::{ColumnFamilyDescriptor, DB, Options};

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let directory = PathBuf::from(arguments.next().ok_or("usage: rawscan DIRECTORY [PASSES]")?);
    let passes: usize = arguments.next().map_or(Ok(9), |passes| passes.parse())?;
    let mut options = Options::default();
    options.set_block_based_table_factory(&table_options(MEMORY_BYTES));
    let names: Vec<String> = DB::list_cf(&options, &directory)?;
    let families = names.iter().map(|name| ColumnFamilyDescriptor::new(name, options.clone()));
    let database = DB::open_cf_descriptors_read_only(
        &options,
        &directory,
        families.collect::<Vec<_>>(),
        false,
    )?;
    // `s3.g1`, and the meta shard's is the last number.
    let is_of_rows = |name: &&String| {
        let shard = name.strip_prefix('s').and_then(|name| name.split_once(".g"));
        shard.is_some_and(|(shard, _)| shard.parse().is_ok_and(|shard: u32| shard != u32::MAX))
    };
    let (mut took, mut read) = (Vec::new(), (0_u64, 0_usize));
    for _ in 0..=passes {
        let began = Instant::now();
        read = (0, 0);
        for name in names.iter().filter(is_of_rows) {
            let family = database.cf_handle(name).ok_or("a column family is missing")?;
            let mut cursor = database.raw_iterator_cf(&family);
            cursor.seek_to_first();
            while let Some((key, value)) = cursor.item() {
                read.0 += 1;
                read.1 += key.len() + value.len();
                cursor.next();
            }
            cursor.status()?;
        }
        took.push(began.elapsed());
    }
    // The first one fills the cache.
    took.remove(0);
    took.sort();
    let millis = |at: usize| took.get(at).map_or(0.0, |took| took.as_secs_f64() * 1e3);
    println!(
        "{} rows, {} bytes, {:.1} ms, median {:.1} ms",
        read.0,
        read.1,
        millis(0),
        millis(took.len() / 2)
    );
    Ok(())
}
