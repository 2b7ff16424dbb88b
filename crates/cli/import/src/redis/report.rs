//! The report of an import from Redis, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt;

use breccia_command::payload;
use serde::Serialize;

/// The maximum number of bytes of a key that a message shows.
const KEY_BYTES_SHOWN_MAX: usize = 200;

/// The report of `--json`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) table: String,
    /// The URL of the source, without its credentials.
    pub(super) source: String,
    #[serde(flatten)]
    pub(super) comparison: Comparison,
    pub(super) left_out: Vec<LeftOut>,
    /// Whether fields of hashes have lost their expiry times.
    pub(super) lost_field_expiries: bool,
    /// Whether the source is a replica that has lost its master.
    pub(super) disconnected_replica: bool,
    /// The number of keys in each other database of the source that has any.
    pub(super) other_databases: BTreeMap<u64, u64>,
    /// With `--follow`, whether the import waited for a signal to finish.
    pub(super) followed: Option<bool>,
    pub(super) seconds: f64,
}

/// The outcome of comparing the table with the source.
#[derive(Debug, Default, Serialize)]
pub(super) struct Comparison {
    pub(super) source_keys: u64,
    pub(super) table_keys: u64,
    /// Whether the counts differ only by keys that were left out or have expired.
    pub(super) counts_match: bool,
    pub(super) compared: u64,
    pub(super) different: u64,
    pub(super) first_different: Vec<String>,
}

/// The keys that were left out for one reason.
#[derive(Debug, Clone, Serialize)]
pub(super) struct LeftOut {
    /// Completes "12 keys …".
    pub(super) reason: String,
    pub(super) keys: u64,
    /// The first key that was left out.
    pub(super) example: String,
}

/// A key as text, which is cut short if it is long.
pub(super) fn shown(key: &[u8]) -> String {
    match key.get(..KEY_BYTES_SHOWN_MAX).filter(|start| start.len() < key.len()) {
        Some(start) => format!("{}…", payload::show(start)),
        None => payload::show(key).into_owned(),
    }
}

impl Comparison {
    pub(super) const fn is_equal(&self) -> bool {
        self.counts_match && self.different == 0
    }
}

impl Report {
    /// Whether the table has everything that the source has.
    pub(super) const fn is_complete(&self) -> bool {
        self.comparison.is_equal()
            && self.left_out.is_empty()
            && !self.lost_field_expiries
            && !self.disconnected_replica
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { table, source, comparison, left_out, .. } = self;
        let Comparison { source_keys, table_keys, compared, different, .. } = comparison;
        write!(
            out,
            "{source_keys} keys in {source}, {table_keys} in {table}; {compared} compared"
        )?;
        match different {
            0 => out.write_str(" and equal")?,
            _ => write!(out, ", of which {different} differ")?,
        }
        for LeftOut { reason, keys, example } in left_out {
            let noun = if *keys == 1 { "key" } else { "keys" };
            write!(out, "\nleft out: {keys} {noun} {reason}, such as {example}")?;
        }
        if self.lost_field_expiries {
            out.write_str(
                "\nleft out: the expiry times of hash fields, because the source had none at the \
                 start; import again",
            )?;
        }
        for key in &comparison.first_different {
            write!(out, "\ndiffers: {key}")?;
        }
        if !comparison.counts_match {
            out.write_str("\nthe numbers of keys do not match")?;
        }
        if self.disconnected_replica {
            out.write_str(
                "\nincomplete: the source is a replica that has lost its master, so it may lack \
                 recent writes; import from the master",
            )?;
        }
        if self.followed == Some(false) {
            out.write_str(
                "\ndid not follow: standard input had already ended, so later writes are not \
                 copied; run the import in a terminal, or keep its input open",
            )?;
        }
        for (database, keys) in &self.other_databases {
            let noun = if *keys == 1 { "key" } else { "keys" };
            write!(out, "\nnot imported: {keys} {noun} in database {database} of the source")?;
        }
        Ok(())
    }
}
