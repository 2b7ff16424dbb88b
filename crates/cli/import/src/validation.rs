//! Finds the rows that a node would reject, as far as that does not depend on the stored rows.

use std::sync::Arc;

use breccia_client::{TableKind, Timestamp};
use breccia_command::payload;
use breccia_schema::{DefaultKind, Key, Schema, violation};
use breccia_shard::typed::{RowCodec, RowCompleter};
use breccia_transfer::collection::is_part;
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_types::RequestError;
use breccia_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use breccia_types::time::{Clock, SystemClock};
use breccia_types::version::too_far_ahead;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::check::Destination;
use super::send::Allowed;

/// Checks the rows for one table.
pub(super) struct Validator {
    destination: Arc<Destination>,
    allowed: Allowed,
    now: Timestamp,
    typed: Option<Typed>,
}

/// A row that has passed.
pub(super) struct ValidRow {
    pub(super) line: u64,
    /// The row, with the key under which it is stored; that is empty if the node generates it.
    pub(super) row: ExportedRow,
    /// A digest that is the same for rows that would replace each other.
    pub(super) digest: Option<u128>,
    /// A digest of each value that must be unique.
    pub(super) unique_digests: Vec<u128>,
}

/// The code with which a node completes and checks the rows of a typed table.
struct Typed {
    completer: RowCompleter,
    codec: RowCodec,
    /// Whether a column of the key has a default that differs between imports.
    has_volatile_key: bool,
}

impl Validator {
    pub(super) fn new(destination: Arc<Destination>, allowed: Allowed) -> Self {
        let typed = destination.schema.clone().map(Typed::new);
        Self { destination, allowed, now: SystemClock.wall(), typed }
    }

    /// Returns the row, or the reason why its line is invalid.
    pub(super) fn validate(&mut self, line: u64, row: ExportedRow) -> Result<ValidRow, String> {
        let mut valid = ValidRow { line, row, digest: None, unique_digests: Vec::new() };
        let is_key_generated = match &mut self.typed {
            Some(typed) => typed.admit(&mut valid, &self.destination.name, self.now)?,
            None => false,
        };
        if !is_key_generated || !valid.row.key.is_empty() {
            valid.digest = self.digest(&valid.row);
        }
        if is_key_generated {
            valid.row.key = Bytes::new();
        } else {
            self.check_key(&valid.row.key)?;
        }
        self.check_content(&valid.row)?;
        Ok(valid)
    }

    fn check_key(&self, key: &[u8]) -> Result<(), String> {
        check_size("key", key, KEY_BYTES_MAX)?;
        let writable = &self.destination.writable;
        if writable.iter().any(|prefix| key.starts_with(prefix.as_bytes())) {
            return Ok(());
        }
        Err(format!(
            "key {}: the user has the permission write only for keys that begin with {}",
            payload::show(key),
            writable.join(" or ")
        ))
    }

    fn check_content(&self, row: &ExportedRow) -> Result<(), String> {
        check_size("value", row.content.bytes(), VALUE_BYTES_MAX)?;
        let version = row.version.filter(|_| !self.destination.is_redis);
        if self.allowed.if_absent && (version.is_some() || row.content == Content::Deleted) {
            let reason = "--if-absent cannot delete a row, and writes one only without its version";
            return Err(reason.to_owned());
        }
        let version = version.filter(|_| !self.allowed.future_versions);
        match version.and_then(|version| too_far_ahead(version, self.now)) {
            Some(problem) => Err(format!("{problem}; to accept it, use --allow-future-versions")),
            None => Ok(()),
        }
    }

    fn digest(&self, row: &ExportedRow) -> Option<u128> {
        let of_key = xxh3_128(&row.key);
        let is_versioned = self.destination.kind == TableKind::Versioned;
        match row.version {
            Some(version) if is_versioned => Some(combine(of_key, version.as_micros())),
            // The parts of a Redis collection add to each other.
            Some(version) if is_part(row.content.bytes(), version) => None,
            // The node gives each such row a version of its own.
            None if is_versioned && !self.allowed.if_absent => None,
            _ => Some(of_key),
        }
    }
}

impl Typed {
    fn new(mut schema: Schema) -> Self {
        // Only the node knows the identities that it will generate.
        let columns = &schema.columns;
        let is_identity = |at: &usize| columns.get(*at).is_some_and(|it| it.identity.is_some());
        schema.checks.retain(|check| !check.program.columns().iter().any(is_identity));
        let identities = columns.iter().filter(|it| it.identity.is_some());
        let identities: Vec<_> = identities.map(|column| column.id).collect();
        schema.uniques.retain(|unique| !unique.columns.iter().any(|id| identities.contains(id)));
        let key = schema.key.columns();
        let mut defaults = key.iter().filter_map(|id| schema.column_with_id(*id)?.default.as_ref());
        let has_volatile_key = defaults.any(|it| !matches!(it.kind, DefaultKind::Constant(_)));
        let schema = Arc::new(schema);
        let completer = RowCompleter::new(Arc::clone(&schema), false);
        Self { completer, codec: RowCodec::new(schema), has_volatile_key }
    }

    /// Checks a row, and gives it its key unless that is random or has a new identity. Returns
    /// whether the node may arrive at another key.
    fn admit(&mut self, valid: &mut ValidRow, table: &str, now: Timestamp) -> Result<bool, String> {
        let ExportedRow { key, content: Content::Value(value), .. } = &mut valid.row else {
            return Ok(false);
        };
        let reason = |violation| RequestError::Violation(violation).in_table(table).to_string();
        let rejected = |error| reason(violation(&error, key));
        let mut identities = self.completer.identities(value).map_err(rejected)?;
        let is_new = identities.iter().any(|it| it.is_key && it.value.is_none())
            || key.is_empty() && self.codec.schema().key == Key::Generated;
        for identity in &mut identities {
            identity.value.get_or_insert(1);
        }
        let complete = self.completer.complete(key, value, &identities, now).map_err(rejected)?;
        let admitted = self.codec.admit_sent(&complete.key, &complete.value);
        let stored = admitted.map_err(|mut violation| {
            if is_new {
                violation.key.clear();
            }
            reason(violation)
        })?;
        if self.codec.schema().has_uniques() {
            let stored = stored.as_deref().unwrap_or(&complete.value);
            let values = self.codec.unique_values(stored).into_iter();
            let digests =
                values.map(|it| combine(u128::from_le_bytes(it.digest), it.constraint.into()));
            valid.unique_digests = digests.collect();
        }
        let is_generated = is_new || self.has_volatile_key && key.is_empty();
        *key = if is_new { Bytes::new() } else { complete.key };
        Ok(is_generated)
    }
}

fn check_size(part: &str, bytes: &[u8], max: usize) -> Result<(), String> {
    if bytes.len() <= max {
        return Ok(());
    }
    Err(format!("the {part} has {} bytes; at most {max} are allowed", bytes.len()))
}

fn combine(digest: u128, number: i64) -> u128 {
    xxh3_128([digest.to_le_bytes(), i128::from(number).to_le_bytes()].as_flattened())
}
