//! The statements that a node's connections have run, as `pg_stat_statements` shows them.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use breccia_postgres_dialect::catalog::StatementEntry;
use breccia_postgres_dialect::syntax::without_values;
use breccia_postgres_values::Timestamp;
use breccia_types::Right;
use parking_lot::Mutex;

use crate::limits::{COUNTED_STATEMENTS_MAX, EXCERPT_CHARS_MAX};
use crate::prepared::Prepared;
use crate::startup::Client;

/// The number of locks, so that different statements rarely wait for each other.
const PARTS: usize = 20;
/// The length at which a stored text is cut.
const TEXT_CHARS_MAX: usize = 1 << 10;

/// Totals by user, database and text without values.
#[derive(Default)]
pub(crate) struct Statistics([Mutex<HashMap<u64, Totals>>; PARTS]);

struct Totals {
    entry: StatementEntry,
    /// Whether the client had proved that it is the entry's user.
    is_authenticated: bool,
}

impl Statistics {
    /// Counts an execution that has succeeded.
    pub(crate) fn record(&self, client: &Client, prepared: &Prepared, rows: i64, time: Duration) {
        let known = prepared.script.fingerprint.get().copied();
        let Some(query_id) = known.or_else(|| text_of(prepared).map(|text| hash(&text))) else {
            return;
        };
        let (user, database) = (client.database.user(), client.stored_database());
        let is_authenticated = client.database.is_authenticated();
        let key = hash(&(query_id, user, database, is_authenticated));
        let part = usize::try_from(key % PARTS as u64).ok().and_then(|part| self.0.get(part));
        let Some(mut part) = part.map(Mutex::lock) else { return };

        if part.len() >= COUNTED_STATEMENTS_MAX / PARTS && !part.contains_key(&key) {
            evict(&mut part);
        }
        let Totals { entry, .. } = part.entry(key).or_insert_with(|| Totals {
            entry: StatementEntry {
                user: user.chars().take(TEXT_CHARS_MAX).collect(),
                database: database.to_owned(),
                query: Some((query_id.cast_signed(), text_of(prepared).unwrap_or_default())),
                min_millis: f64::INFINITY,
                since: Timestamp::now(),
                ..StatementEntry::default()
            },
            is_authenticated,
        });
        let millis = time.as_secs_f64() * 1e3;
        entry.calls += 1;
        entry.rows = entry.rows.saturating_add(rows);
        entry.total_millis += millis;
        entry.squared_millis += millis * millis;
        entry.min_millis = entry.min_millis.min(millis);
        entry.max_millis = entry.max_millis.max(millis);
    }

    /// Returns the client's own statements, or all with the permission `observe`. A text can name
    /// any table, so only an administrator sees those of others.
    pub(crate) fn visible_to(&self, client: &Client) -> Vec<StatementEntry> {
        let sees_others = client.database.has(Right::Observe);
        let sees_texts = client.database.has(Right::Admin);
        let show = |Totals { entry, is_authenticated }: &Totals| {
            if sees_texts || (*is_authenticated && entry.user == client.database.user()) {
                return Some(entry.clone());
            }
            sees_others.then(|| StatementEntry { query: None, ..entry.clone() })
        };
        self.0
            .iter()
            .flat_map(|part| Vec::from_iter(part.lock().values().filter_map(show)))
            .collect()
    }

    pub(crate) fn reset(&self) {
        self.0.iter().for_each(|part| part.lock().clear());
    }
}

/// Removes the tenth of the entries that has taken the least time.
fn evict(part: &mut HashMap<u64, Totals>) {
    let mut all = Vec::from_iter(part.iter().map(|(key, it)| (it.entry.total_millis, *key)));
    all.sort_unstable_by(|left, right| left.0.total_cmp(&right.0));
    for (_, key) in all.iter().take(all.len().div_ceil(10)) {
        part.remove(key);
    }
}

/// Returns `None` for the later statements of a long script.
fn text_of(prepared: &Prepared) -> Option<String> {
    if prepared.index > 0 && prepared.script.text.len() > EXCERPT_CHARS_MAX {
        return None;
    }
    let script = without_values(&prepared.script.excerpt());
    let mut statements = script.split(';').map(str::trim).filter(|text| !text.is_empty());
    Some(statements.nth(prepared.index)?.chars().take(TEXT_CHARS_MAX).collect())
}

/// Returns a hash that is equal on all nodes of one version.
pub(crate) fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
