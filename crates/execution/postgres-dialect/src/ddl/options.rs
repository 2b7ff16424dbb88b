//! The options of a table, in `with (…)` and `set (…)`.

use std::collections::BTreeSet;
use std::time::Duration;

use breccia_postgres_values::{Context, Error, Result, Type, text};
use breccia_schema::Schema;
use breccia_types::limits::{FEED_RETENTION_MIN, KEPT_FOR_MAX};
use breccia_types::{Partition, TableKind, TableOptions};

use crate::syntax::ddl::tree::TableOption;
use crate::syntax::{Parser, tokenize};

/// The beginnings of the names of PostgreSQL's hints for its storage and its planner.
const HINT_PREFIXES: &[&str] =
    &["autovacuum_", "fillfactor", "log_autovacuum_", "parallel_", "toast", "vacuum_"];

const DAY_MICROS: i64 = 86_400_000_000;

#[derive(Default)]
pub(super) struct Options {
    pub table: TableOptions,
    pub feed: Option<Duration>,
    partition: Option<Partition>,
    shard_key: Option<Vec<String>>,
}

impl Options {
    pub(super) fn read(list: &[TableOption]) -> Result<Self> {
        let mut options = Self::default();
        let mut seen = BTreeSet::new();
        for TableOption { name, value } in list {
            if !seen.insert(name) {
                return Err(Error::invalid_parameter(format!("option \"{name}\" is given twice")));
            }
            if let Some(value) = value.as_deref().or((name == "typed").then_some("false")) {
                options.set(name, value)?;
            }
        }
        Ok(options)
    }

    /// Whether no result depends on an option.
    pub(super) fn is_hint(name: &str) -> bool {
        HINT_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Returns the partition rule that the options select for a table with this schema.
    pub(super) fn partition(&self, schema: &Schema) -> Result<Partition> {
        match (self.partition, &self.shard_key) {
            (None, None) => Ok(schema.default_partition()),
            (None, Some(columns)) => schema.partition_by(columns),
            (Some(rule), None) => Ok(rule),
            (Some(_), Some(_)) => {
                let message = "the options \"partition\" and \"shard_key\" exclude each other";
                Err(Error::invalid_parameter(message).with_hint("Use only shard_key."))
            }
        }
    }

    fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let invalid = |expected: &str| {
            Error::invalid_parameter(format!(
                "option \"{name}\" must be {expected}, not \"{value:.200}\""
            ))
        };
        let flag = || text::parse_bool(value).ok_or_else(|| invalid("true or false"));
        let period = || duration(value).ok_or_else(|| invalid("a duration such as '30d' or '12h'"));
        match name {
            "versioned" => {
                self.table.kind = if flag()? { TableKind::Versioned } else { TableKind::Plain }
            }
            "keep_versions" => {
                self.table.retention.keep_versions =
                    Some(value.parse().map_err(|_| invalid("a positive integer"))?);
            }
            "keep_for" => self.table.retention.keep_for = Some(period()?),
            "ttl" => self.table.ttl = Some(period()?),
            "partition" => {
                self.partition = Some(
                    value.parse().map_err(|_| invalid("key, before:BYTE, first:BYTES or tag"))?,
                );
            }
            "shard_key" => {
                self.shard_key = Some(columns(value).map_err(|_| invalid("a list of columns"))?);
            }
            "changes" if value == "never" => self.feed = None,
            "changes" if (FEED_RETENTION_MIN..=KEPT_FOR_MAX).contains(&period()?) => {
                self.feed = Some(period()?)
            }
            "changes" => return Err(invalid("between one second and ten years")),
            "typed" if flag()? => {}
            "typed" => return Err(Error::unsupported("typed = false")),
            "fillfactor" if matches!(value.parse::<u8>(), Ok(10..=100)) => {}
            "fillfactor" => return Err(invalid("between 10 and 100")),
            _ if Self::is_hint(name) => {}
            "oids" if !flag()? => {}
            "oids" | "user_catalog_table" => {
                return Err(Error::unsupported(format_args!("the option \"{name}\"")));
            }
            _ => {
                let hint = "Use versioned, keep_versions, keep_for, ttl, changes or shard_key.";
                return Err(
                    Error::invalid_parameter(format!("unknown option \"{name}\"")).with_hint(hint)
                );
            }
        }
        Ok(())
    }
}

fn columns(list: &str) -> Result<Vec<String>> {
    let tokens = tokenize(list)?;
    let mut parser = Parser::new(&tokens)?;
    let names = parser.list(Parser::label)?;
    parser.finish()?;
    Ok(names)
}

/// Reads an interval without months, whose length varies. A bare number is rejected, because rows
/// would expire after seconds if the user meant days.
fn duration(value: &str) -> Option<Duration> {
    let interval = text::parse(value, Type::INTERVAL, &Context::default()).ok()?.interval().ok()?;
    if interval.months != 0 || value.trim().parse::<f64>().is_ok() {
        return None;
    }
    let micros = i64::from(interval.days).checked_mul(DAY_MICROS)?.checked_add(interval.micros)?;
    u64::try_from(micros).ok().map(Duration::from_micros)
}
