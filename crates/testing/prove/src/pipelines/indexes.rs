//! Clients that look up their own writes by value, while an index is created and dropped.
//!
//! Each row has a number, its *tag*, in two columns. The index on one of them exists throughout.
//! Each client owns a range of tags and the rows that have them, so it knows every result exactly.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use breccia_client::{Client, Code, Column, ColumnType, Error, ImportRow, Table, TableOptions};
use futures::{TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{DEADLINE, Shared, Tasks};
use crate::retry::retry;

const TABLE: &str = "indexed";
/// The column whose index is never dropped.
const KEPT: &str = "kept";
/// The column whose index is created and dropped in turn.
const REBUILT: &str = "rebuilt";
const OWNERS: u32 = 2;
/// The number of rows of each owner, which is enough for shards to build in the background.
const ROWS: usize = 900;
/// The number of tags of each owner.
const TAGS: u32 = 300;
const PAGE_ROWS: usize = 40;
/// One in this many lookups runs in the analytical engine.
const ANALYTICAL_EVERY: u32 = 10;
/// Sends the query that follows to the analytical engine, because only that has `median`.
const ANALYTICAL: &str = "with unused as (select median(1))";
const REBUILD_PAUSE_MAX: Duration = Duration::from_secs(3);

/// A row. Rows sort as the queries do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Tagged {
    tag: u32,
    key: String,
}

/// The rows of one owner.
#[derive(Debug, Default)]
struct Model {
    tags: BTreeMap<String, u32>,
    /// Keys with a write that may take effect at any time. They are never written again.
    doubtful: BTreeSet<String>,
}

/// A query for the first rows in a range of tags.
#[derive(Debug)]
struct Lookup {
    column: &'static str,
    tags: Range<u32>,
    limit: usize,
    is_analytical: bool,
}

struct Owner {
    client: Client,
    table: Table,
    tags: Range<u32>,
    model: Model,
    keys_used: u64,
    random: StdRng,
}

pub(super) async fn start(tasks: &mut Tasks, client: &Client, seed: u64) -> Result<()> {
    let column = |name: &str| Column {
        name: name.to_owned(),
        column_type: ColumnType::Integer,
        nullable: false,
    };
    let columns = vec![column(KEPT), column(REBUILT)];
    let options = TableOptions { columns, ..TableOptions::default() };
    let table = retry(tasks.shared.patience, || async {
        // An earlier attempt may have created the table.
        let _ = client.create_table(TABLE, options.clone()).await;
        client.create_index(TABLE, &[KEPT]).await?;
        Ok(client.table(TABLE).await?)
    });
    let table = table.await?;
    for number in 0..OWNERS {
        let mut owner = Owner {
            client: client.clone(),
            table: table.clone(),
            tags: number * TAGS..(number + 1) * TAGS,
            model: Model::default(),
            keys_used: 0,
            random: StdRng::seed_from_u64(seed ^ u64::from(number + 31)),
        };
        owner.load(tasks.shared.patience).await?;
        tasks.spawn(|shared| owner.run(shared));
    }
    client.create_index(TABLE, &[REBUILT]).deadline(tasks.shared.patience).await?;
    tasks.spawn(|shared| rebuild(shared, client.clone(), StdRng::seed_from_u64(seed ^ 30)));
    Ok(())
}

/// Failures are ignored, because no result may depend on the state of the index.
async fn rebuild(
    shared: Arc<Shared>,
    client: Client,
    mut random: StdRng,
) -> Result<Option<String>> {
    let mut created = 1;
    let mut dropped = 0;
    while shared.continues_after(REBUILD_PAUSE_MAX, &mut random).await {
        if random.random_ratio(1, 2) {
            let outcome = client.drop_index(TABLE, REBUILT).deadline(DEADLINE).await;
            dropped += u64::from(outcome.unwrap_or(false));
        }
        let outcome = client.create_index(TABLE, &[REBUILT]).deadline(DEADLINE).await;
        created += u64::from(outcome.is_ok_and(|it| it.created));
    }
    Ok(Some(format!("an index was created {created} times and dropped {dropped} times")))
}

impl Owner {
    async fn load(&mut self, within: Duration) -> Result<()> {
        let mut rows = Vec::new();
        for tag in self.tags.clone().cycle().take(ROWS) {
            let key = self.new_key();
            rows.push(ImportRow::put(key.clone(), document(tag)));
            self.model.tags.insert(key, tag);
        }
        let summary = self.table.import(stream::iter([rows])).deadline(within).await?;
        ensure!(summary.rows_written == ROWS as u64, "some rows were rejected");
        Ok(())
    }

    fn new_key(&mut self) -> String {
        self.keys_used += 1;
        format!("{}-{}", self.tags.start, self.keys_used)
    }

    async fn run(mut self, shared: Arc<Shared>) -> Result<Option<String>> {
        let mut checked = 0_u64;
        while shared.continues_after(2 * shared.pause_max, &mut self.random).await {
            let touched = self.write().await;
            if !shared.uses_sql {
                continue;
            }
            for tag in touched {
                let lookup = self.lookup_from(tag);
                match lookup.send(&self.client, "").await {
                    Ok(rows) => self.model.check(&lookup, &parse(&rows)?)?,
                    Err(error) if is_unexplained(&error) => bail!("{lookup:?} failed: {error}"),
                    Err(_) => continue,
                }
                checked += 1;
            }
        }
        ensure!(checked > 0 || !shared.uses_sql, "no lookup by an indexed column succeeded");
        for column in [KEPT, REBUILT] {
            let limit = ROWS + self.model.doubtful.len() + 1;
            let lookup = Lookup { column, tags: self.tags.clone(), limit, is_analytical: true };
            let found = retry(shared.patience, || self.read_index(&lookup)).await?;
            self.model.check(&lookup, &found)?;
        }
        Ok(Some(format!("a client found its writes by value in {checked} lookups")))
    }

    /// Inserts, changes or deletes a row, and returns its new and its previous tag.
    async fn write(&mut self) -> Vec<u32> {
        let is_full = self.model.tags.len() >= ROWS;
        let existing = self.model.tags.keys().choose(&mut self.random).filter(|_| is_full).cloned();
        let key = existing.unwrap_or_else(|| self.new_key());
        let deletes = is_full && self.random.random_ratio(1, 5);
        let tag = (!deletes).then(|| self.random.random_range(self.tags.clone()));
        let outcome = match tag {
            Some(tag) => self.table.put(&key, document(tag)).deadline(DEADLINE).await.map(drop),
            None => self.table.delete(&key).deadline(DEADLINE).await.map(drop),
        };
        let previous = self.model.tags.remove(&key);
        let current = match outcome {
            Ok(()) => tag,
            Err(Error::Refused { .. }) => previous,
            Err(_) => {
                self.model.doubtful.insert(key.clone());
                None
            }
        };
        self.model.tags.extend(current.map(|tag| (key, tag)));
        tag.into_iter().chain(previous).collect()
    }

    fn lookup_from(&mut self, tag: u32) -> Lookup {
        let end = if self.random.random() { tag + 1 } else { self.tags.end };
        Lookup {
            column: if self.random.random() { KEPT } else { REBUILT },
            tags: tag..end,
            limit: PAGE_ROWS,
            is_analytical: self.random.random_ratio(1, ANALYTICAL_EVERY),
        }
    }

    /// Returns the rows of a lookup if every shard uses the index for it, and a scan agrees. Only
    /// this comparison covers the doubtful keys.
    async fn read_index(&self, lookup: &Lookup) -> Result<Vec<Tagged>> {
        self.client.create_index(TABLE, &[lookup.column]).deadline(DEADLINE).await?;
        let plan = Value::from(lookup.send(&self.client, "explain analyze").await?).to_string();
        let is_used = plan.contains("used the index on") && !plan.contains("scanned because");
        ensure!(is_used, "not every shard uses the index on {}: {plan}", lookup.column);
        let found = parse(&lookup.send(&self.client, "").await?)?;
        let mut differing: BTreeSet<Tagged> = found.iter().cloned().collect();
        let prefix = format!("{}-", self.tags.start);
        let mut rows = self.table.scan().prefix(prefix).deadline(DEADLINE).rows();
        while let Some(row) = rows.try_next().await? {
            let tag = tag_in(&serde_json::from_slice::<Value>(&row.value)?)?;
            let row = Tagged { tag, key: String::from_utf8(row.key.to_vec())? };
            if !differing.remove(&row) {
                differing.insert(row);
            }
        }
        ensure!(differing.is_empty(), "{lookup:?} and a scan differ in {differing:?}");
        Ok(found)
    }
}

impl Lookup {
    /// Runs the query with `prefix` before its text.
    async fn send(&self, client: &Client, prefix: &str) -> Result<Vec<Value>, Error> {
        let Self { column, limit, .. } = self;
        let engine = if self.is_analytical { ANALYTICAL } else { "" };
        let sql = format!(
            "{prefix} {engine} select _key, {KEPT} from {TABLE} \
             where {column} >= $1 and {column} < $2 order by {column}, _key limit {limit}"
        );
        let query = client.sql(sql).bind(self.tags.start).bind(self.tags.end);
        query.deadline(DEADLINE).rows::<Value>().try_collect().await
    }
}

impl Model {
    fn check(&self, lookup: &Lookup, found: &[Tagged]) -> Result<()> {
        let known = self.tags.iter().filter(|(_, tag)| lookup.tags.contains(*tag));
        let known = known.map(|(key, tag)| Tagged { tag: *tag, key: key.clone() });
        let doubtful = found.iter().filter(|row| self.doubtful.contains(&row.key)).cloned();
        let sorted: BTreeSet<Tagged> = known.chain(doubtful).collect();
        let expected: Vec<Tagged> = sorted.into_iter().take(lookup.limit).collect();
        let equal = found.iter().zip(&expected).take_while(|(left, right)| left == right).count();
        ensure!(
            found == expected,
            "row {equal} of {lookup:?} is {:?}, but should be {:?}",
            found.get(equal),
            expected.get(equal)
        );
        Ok(())
    }
}

/// Whether no fault can cause this error of a query.
fn is_unexplained(error: &Error) -> bool {
    use Code::{Internal, InvalidArgument, InvalidQuery, UnfitRow};
    matches!(error.code(), Some(Internal | InvalidArgument | InvalidQuery | UnfitRow))
}

fn document(tag: u32) -> String {
    json!({ KEPT: tag, REBUILT: tag }).to_string()
}

fn parse(rows: &[Value]) -> Result<Vec<Tagged>> {
    let tagged = |row: &Value| -> Result<Tagged> {
        let key = row.get("_key").and_then(Value::as_str).context("a row has no key")?;
        Ok(Tagged { tag: tag_in(row)?, key: key.to_owned() })
    };
    rows.iter().map(tagged).collect()
}

fn tag_in(row: &Value) -> Result<u32> {
    let tag = row.get(KEPT).and_then(Value::as_u64).with_context(|| format!("{row} has no tag"))?;
    Ok(u32::try_from(tag)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_a_stale_a_deleted_and_a_repeated_row_are_reported() {
        let tags = [("a", 1), ("b", 2), ("c", 3)].map(|(key, tag)| (key.to_owned(), tag));
        let model = Model { tags: tags.into(), doubtful: ["doubtful".to_owned()].into() };
        let lookup = Lookup { column: KEPT, tags: 1..9, limit: 2, is_analytical: false };
        for (rows, is_right) in [
            (&[("a", 1), ("b", 2)][..], true),
            (&[("a", 1), ("doubtful", 1)], true),
            (&[("a", 1), ("doubtful", 3)], false),
            (&[("a", 1)], false),
            (&[("a", 1), ("c", 3)], false),
            (&[("a", 1), ("b", 1)], false),
            (&[("a", 1), ("deleted", 1)], false),
            (&[("a", 1), ("a", 1)], false),
        ] {
            let found = rows.iter().map(|&(key, tag)| Tagged { tag, key: key.to_owned() });
            let found: Vec<_> = found.collect();
            assert_eq!(model.check(&lookup, &found).is_ok(), is_right, "{rows:?}");
        }
    }
}
