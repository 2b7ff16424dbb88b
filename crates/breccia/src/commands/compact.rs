//! The command `compact`.

use anyhow::Result;
use breccia_client::statistics::{CompactRequest, CompactResponse};
use breccia_command::client::ServerArgs;
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use breccia_command::payload::from_field;
use breccia_command::progress;
use breccia_command::units::show_size;
use clap::Args;

use super::stats::{WHOLE_TABLE_TIMEOUT, exit_for};

/// Arguments of `compact`.
#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    /// The table
    table: String,
    /// Compact only the files that hold keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    #[command(flatten)]
    server: ServerArgs,
}

/// Compacts one shard after another.
pub(crate) async fn run(args: CompactArgs) -> Result<Exit> {
    let (prefix, server) = (from_field(&args.prefix)?, args.server.connect().await?);
    let mut shards = server.ask(server.shards()).await?.shards;
    shards.retain(|shard| shard.name != "meta");
    let bar = progress::count(u64::try_from(shards.len())?, "compacting shards");
    let mut all = CompactResponse::default();
    for shard in shards {
        let (table, prefix) = (args.table.clone(), prefix.clone());
        let request = server.compact(CompactRequest { table, prefix, shard: Some(shard.name) });
        let request = request.deadline(args.server.timeout.unwrap_or(WHOLE_TABLE_TIMEOUT));
        let done = server.ask(request).await.inspect_err(|_| bar.finish_and_clear())?;
        all.replicas.extend(done.replicas);
        all.missing.extend(done.missing);
        bar.inc(1);
    }
    bar.finish_and_clear();
    match args.server.json {
        true => write_json(&all)?,
        false => write_line(&format!(
            "{} took {} and now takes {} on disk, in {} replicas of shards",
            args.table,
            show_estimate(all.replicas.iter().map(|replica| replica.before_bytes).sum()),
            show_estimate(all.replicas.iter().map(|replica| replica.after_bytes).sum()),
            all.replicas.len(),
        ))?,
    }
    Ok(exit_for(&all.missing))
}

/// RocksDB estimates sizes in whole blocks, so a few rows that share a block with others count as 0.
fn show_estimate(bytes: u64) -> String {
    if bytes == 0 { "almost no space".to_owned() } else { show_size(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_below_one_block_is_not_reported_as_empty() {
        assert_eq!([0, 4_096].map(show_estimate), ["almost no space".to_owned(), show_size(4_096)]);
    }
}
