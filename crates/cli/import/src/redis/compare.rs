//! Compares the table with the source: the numbers of keys, and a sample of each side.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use anyhow::Result;
use breccia_client::Row;
use breccia_command::client::Server;
use breccia_command::exit::{Exit, Failure};
use breccia_store::collection::{Kind, json};
use breccia_transfer::collection::Part;
use breccia_types::Timestamp;
use breccia_types::limits::KEY_BYTES_MAX;
use breccia_types::time::{Clock, SystemClock};
use bytes::Bytes;
use futures::TryStreamExt;
use serde_json::value::RawValue;

use super::Source;
use super::connection::Connection;
use super::copy::Copier;
use super::keys::{self, Content, Entry, KEYS_TOGETHER_MAX};
use super::report::{Comparison, shown};

/// The maximum number of keys in the sample of each side, and of keys that changed late.
const SAMPLE_KEYS_MAX: usize = 10_000;
/// The sample of a large table consists of ranges of this many adjacent keys.
const RANGE_KEYS: usize = 100;
/// The maximum number of differing keys that the report names.
const SHOWN_MAX: usize = 20;
/// How far two expiry times may be apart. Each includes the latency of reading a time to live.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(2);
/// How often the table is counted again while it may have hashes whose fields have all expired.
const RECOUNTS_MAX: usize = 5;

/// Compares a table with its source.
pub(super) struct Comparer<'a> {
    server: &'a Server,
    table: &'a str,
    copier: &'a Copier<'a>,
    hasher: RandomState,
    outcome: Comparison,
}

/// Summarizes a collection, regardless of the order of its members unless it is a list.
struct Digest {
    kind: Option<Kind>,
    members: u64,
    /// The sums of the members' hash values, by the second in which the members expire.
    sums: BTreeMap<i64, u64>,
}

impl<'a> Comparer<'a> {
    pub(super) fn new(server: &'a Server, table: &'a str, copier: &'a Copier<'a>) -> Self {
        Self { server, table, copier, hasher: RandomState::new(), outcome: Comparison::default() }
    }

    pub(super) async fn run(mut self, sources: &mut [Source]) -> Result<Comparison> {
        let before = self.count_table().await?;
        let has_field_expiries = sources.iter().any(|it| it.connection.reads_field_expiries);
        let mut recounts = 1;
        if has_field_expiries {
            // Redis and the table count a hash without fields until they get to remove it. The
            // source must have removed those that the first count has left out.
            tokio::time::sleep(EXPIRY_TOLERANCE).await;
            recounts = RECOUNTS_MAX;
        }
        let sample_max = SAMPLE_KEYS_MAX / sources.len().max(1);
        let mut compared = BTreeSet::new();
        for source in &mut *sources {
            let (count, sample) = count_and_sample(&mut source.connection, sample_max).await?;
            self.outcome.source_keys += count;
            self.compare_keys(&mut source.connection, &sample).await?;
            // A program that is still writing makes the copy stale, even if the sample is equal.
            source.collect_changes().await?;
            let late = source.changed.drain().filter(|key| sample.binary_search(key).is_err());
            let late: Vec<_> = late.take(sample_max).collect();
            self.compare_keys(&mut source.connection, &late).await?;
            compared.extend(sample);
            compared.extend(late);
        }
        // The counts allow for keys that expire, so they can hide keys that only the table has.
        let table_sample = self.sample_table(before, &compared).await?;
        self.compare_extra_keys(sources, table_sample).await?;

        let left_out: u64 = self.copier.left_out().iter().map(|reason| reason.keys).sum();
        let expected = self.outcome.source_keys.saturating_sub(left_out);
        // Keys keep expiring on both sides, so the source was counted between two counts of the
        // table, and a copy may expire a little later than its original.
        let mut after = self.count_table().await?;
        for _ in 0..recounts {
            if after > expected {
                tokio::time::sleep(EXPIRY_TOLERANCE).await;
                after = self.count_table().await?;
            }
        }
        let counts_match = (after..=before).contains(&expected);
        Ok(Comparison { table_keys: after, counts_match, ..self.outcome })
    }

    async fn count_table(&self) -> Result<u64> {
        Ok(self.server.ask(self.server.rows_of(self.table).count()).await?)
    }

    /// Returns keys of the table that have not been compared yet. A small table is read whole. A
    /// large one is read in ranges, from its first key and from some of the source's random keys.
    async fn sample_table(&self, rows: u64, compared: &BTreeSet<Bytes>) -> Result<Vec<Bytes>> {
        let table = self.server.rows_of(self.table);
        let mut scans = Vec::new();
        if rows <= SAMPLE_KEYS_MAX as u64 {
            scans.push(table.scan().limit(SAMPLE_KEYS_MAX as u64));
        } else {
            scans.push(table.scan().limit(RANGE_KEYS as u64));
            let ranges_left = SAMPLE_KEYS_MAX / RANGE_KEYS - 1;
            let step = compared.len().div_ceil(ranges_left).max(1);
            let starts = compared.iter().step_by(step).filter(|key| key.len() <= KEY_BYTES_MAX);
            scans.extend(starts.map(|key| table.scan().from(key).limit(RANGE_KEYS as u64)));
        }
        let mut sample = BTreeSet::new();
        for scan in scans {
            let mut stream = scan.rows();
            while let Some(row) = self.server.ask(stream.try_next()).await? {
                // The key may share its buffer with the values of a whole page.
                sample.insert(Bytes::copy_from_slice(&row.key));
            }
        }
        Ok(sample.difference(compared).cloned().collect())
    }

    /// Compares those of the table's keys that the source lacks. They differ unless they expire.
    async fn compare_extra_keys(
        &mut self,
        sources: &mut [Source],
        mut table_keys: Vec<Bytes>,
    ) -> Result<()> {
        for Source { connection, .. } in sources {
            let lookup = keys::look_up(connection, &table_keys).await?;
            self.compare_keys(connection, &lookup.missing).await?;
            table_keys = lookup.redirected;
        }
        if !table_keys.is_empty() {
            let message = "a slot of the source has moved: wait until its cluster is stable";
            return Err(Failure::new(Exit::Retry, message).into());
        }
        Ok(())
    }

    async fn compare_keys(&mut self, connection: &mut Connection, keys: &[Bytes]) -> Result<()> {
        for keys in keys.chunks(KEYS_TOGETHER_MAX) {
            let mut described = keys::describe(connection, keys).await?;
            described
                .retain(|it| it.key.len() <= KEY_BYTES_MAX && !self.copier.is_left_out(&it.key));
            while !described.is_empty() {
                let entries = keys::read_some(connection, &mut described).await?;
                let names = entries.iter().map(|entry| &entry.key);
                let rows =
                    self.server.ask(self.server.rows_of(self.table).multi_get(names)).await?;
                for (entry, row) in entries.into_iter().zip(rows) {
                    let key = entry.key.clone();
                    let is_equal = self.is_equal(connection, entry, row).await?;
                    self.outcome.compared += 1;
                    self.outcome.different += u64::from(!is_equal);
                    if !is_equal && self.outcome.first_different.len() < SHOWN_MAX {
                        self.outcome.first_different.push(shown(&key));
                    }
                }
            }
        }
        Ok(())
    }

    async fn is_equal(
        &self,
        connection: &mut Connection,
        entry: Entry,
        row: Option<Row>,
    ) -> Result<bool> {
        let expiries = [entry.expires_at, row.as_ref().and_then(|row| row.expires_at)];
        let has_same_content = match (entry.content, row) {
            (Content::String(value), Some(row)) => row.version.is_none() && row.value == value,
            (Content::String(_) | Content::LeftOut(_), _) => false,
            (_, Some(row)) if row.version.is_none() => false,
            (content, row) => {
                let mut original = Digest::of(None);
                if let Content::Collection(mut members) = content {
                    original.kind = Some(members.kind);
                    while let Some(page) = members.next(connection).await? {
                        page.iter().try_for_each(|member| original.add(&self.hasher, member))?;
                    }
                }
                let mut copy = match row {
                    Some(row) => self.digest_of(&row).await?,
                    None => Digest::of(None),
                };
                let now = SystemClock.wall();
                original.drop_expiring(now);
                copy.drop_expiring(now);
                // A hash disappears with its last field, whatever the expiry time of its key.
                if original.sums.is_empty() && copy.sums.is_empty() {
                    return Ok(true);
                }
                original.kind == copy.kind && original.sums == copy.sums
            }
        };
        Ok(is_match(has_same_content, expiries, SystemClock.wall()))
    }

    async fn digest_of(&self, row: &Row) -> Result<Digest> {
        let mut digest = Digest::of(json::kind_of(&row.value));
        if json::has_members(&row.value) {
            return digest.add_part(&self.hasher, &row.value).map(|()| digest);
        }
        let table = self.server.rows_of(self.table);
        let mut next = self.server.ask(table.members(&row.key)).await?;
        while let Some(page) = next {
            digest.add_part(&self.hasher, &page.part)?;
            let Some(cursor) = page.cursor else { break };
            next = self.server.ask(table.members(&row.key).after(cursor)).await?;
        }
        Ok(digest)
    }
}

impl Digest {
    const fn of(kind: Option<Kind>) -> Self {
        Self { kind, members: 0, sums: BTreeMap::new() }
    }

    /// Leaves out the fields that may have expired on either side by now.
    fn drop_expiring(&mut self, now: Timestamp) {
        let second = now.saturating_add(EXPIRY_TOLERANCE).as_millis() / 1_000;
        self.sums.retain(|expires_in, _| *expires_in > second);
    }

    fn add_part(&mut self, hasher: &RandomState, part: &[u8]) -> Result<()> {
        let members = Part::read(part)?.members;
        members.iter().try_for_each(|member| self.add(hasher, member.get().as_bytes()))
    }

    fn add(&mut self, hasher: &RandomState, member: &[u8]) -> Result<()> {
        // Both sides use the same encoder, so equal values have equal text.
        let mut fields: BTreeMap<&str, &RawValue> = serde_json::from_slice(member)?;
        // The source reports the two times as idle times, which differ with each reading.
        fields.retain(|name, _| !["index", "seen_at", "delivered_at"].contains(name));
        let millis = fields.get("expires_at").and_then(|at| at.get().parse::<i64>().ok());
        let second = millis.map_or(i64::MAX, |millis| millis / 1_000);
        let texts: Vec<_> = fields.into_iter().map(|(name, value)| (name, value.get())).collect();
        let position = (self.kind == Some(Kind::List)).then_some(self.members);
        let sum = self.sums.entry(second).or_default();
        *sum = sum.wrapping_add(hasher.hash_one((position, texts)));
        self.members += 1;
        Ok(())
    }
}

/// Counts the keys that have not expired, and returns up to `most` random ones, sorted.
async fn count_and_sample(connection: &mut Connection, most: usize) -> Result<(u64, Vec<Bytes>)> {
    let (mut cursor, mut count, mut sample) = (Some(Bytes::from_static(b"0")), 0, Vec::new());
    while let Some(keys) = scan_existing(connection, &mut cursor).await? {
        for key in keys {
            count += 1;
            if sample.len() < most {
                sample.push(key);
            } else if let Some(replaced) = sample.get_mut(rand::random_range(0..count)) {
                *replaced = key;
            }
        }
    }
    sample.sort_unstable();
    // DBSIZE is lower if SCAN has returned keys twice, or if the server only estimates it, as
    // Kvrocks does. It is higher if it includes keys that have expired.
    let size = connection.ask(&[b"DBSIZE"]).await?.parse().unwrap_or(usize::MAX);
    let count = if size < count { count_distinct(connection).await? } else { count };
    Ok((count as u64, sample))
}

/// Counts the keys by their hash values, which takes memory for each key.
async fn count_distinct(connection: &mut Connection) -> Result<usize> {
    let (mut cursor, mut seen) = (Some(Bytes::from_static(b"0")), HashSet::new());
    let hasher = RandomState::new();
    while let Some(keys) = scan_existing(connection, &mut cursor).await? {
        seen.extend(keys.iter().map(|key| hasher.hash_one(key)));
    }
    Ok(seen.len())
}

/// Returns one page of SCAN, without the hashes whose fields have all expired. A server lists those
/// until it removes them.
async fn scan_existing(
    connection: &mut Connection,
    cursor: &mut Option<Bytes>,
) -> Result<Option<Vec<Bytes>>> {
    let Some(listed) = connection.scan(cursor, None).await? else { return Ok(None) };
    if connection.reads_field_expiries {
        return Ok(Some(keys::existing(connection, listed).await?));
    }
    Ok(Some(listed))
}

/// Whether a key counts as equal. A key that is expiring may be gone on one side only.
fn is_match(has_same_content: bool, expiries: [Option<Timestamp>; 2], now: Timestamp) -> bool {
    let is_near =
        |a: Timestamp, b: Timestamp| a.max(b) <= a.min(b).saturating_add(EXPIRY_TOLERANCE);
    let is_expiring = |at: Timestamp| at <= now.saturating_add(EXPIRY_TOLERANCE);
    match expiries {
        [None, None] => has_same_content,
        [Some(a), Some(b)] => is_near(a, b) && (has_same_content || is_expiring(a)),
        [Some(at), None] | [None, Some(at)] => !has_same_content && is_expiring(at),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::super::address::Address;
    use super::*;

    #[tokio::test]
    async fn a_hash_that_only_awaits_its_sweep_is_not_counted() {
        let replies = [
            "+PONG\r\n",
            // SCAN, and the three types.
            "*2\r\n+0\r\n*3\r\n+in-breccia\r\n+in-valkey\r\n+live\r\n",
            "+none\r\n+hash\r\n+hash\r\n",
            // Two rounds of HSCAN. The first finds no field in either hash.
            "*2\r\n+5\r\n*0\r\n*2\r\n+5\r\n*0\r\n",
            "*2\r\n+0\r\n*0\r\n*2\r\n+9\r\n*2\r\n+field\r\n+value\r\n",
            // DBSIZE.
            ":3\r\n",
        ];
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("listens");
        let url = format!("redis://{}", listener.local_addr().expect("an address"));
        let address = Address::parse(&url).expect("a URL");
        let serving = async {
            let (mut socket, _) = listener.accept().await.expect("accepts");
            socket.write_all(replies.concat().as_bytes()).await.expect("writes");
            socket
        };
        let (connection, _socket) = tokio::join!(Connection::open(&address), serving);
        let mut connection = connection.expect("connects");
        connection.reads_field_expiries = true;

        let (count, sample) = count_and_sample(&mut connection, 10).await.expect("counts");
        assert_eq!(count, 1);
        assert_eq!(sample, ["live"]);
    }

    #[test]
    fn only_a_field_that_is_expiring_may_be_missing() {
        let hasher = RandomState::new();
        let sums = |expiries: &[i64]| {
            let mut digest = Digest::of(Some(Kind::Hash));
            for millis in expiries {
                let field = format!(r#"{{"member":"f","value":"v","expires_at":{millis}}}"#);
                digest.add(&hasher, field.as_bytes()).expect("JSON");
            }
            digest.drop_expiring(Timestamp::from_micros(10_000_000));
            digest.sums
        };
        assert_eq!(sums(&[9_000, 11_000, 60_000]), sums(&[60_000]));
        assert_ne!(sums(&[13_000, 60_000]), sums(&[60_000]));
        assert_ne!(sums(&[60_001]), sums(&[60_000]));
    }

    #[test]
    fn only_a_key_that_is_expiring_may_differ() {
        for (has_same_content, expiries, want) in [
            (true, [None, None], true),
            (false, [None, None], false),
            (true, [Some(60), Some(61)], true),
            (true, [Some(60), Some(70)], false),
            (false, [Some(60), Some(60)], false),
            (true, [Some(1), None], false),
            (false, [Some(1), None], true),
            (false, [None, Some(60)], false),
        ] {
            let at = |seconds: i64| Timestamp::from_micros(seconds * 1_000_000);
            let is_equal = is_match(has_same_content, expiries.map(|it| it.map(at)), at(0));
            assert_eq!(is_equal, want, "{has_same_content} {expiries:?}");
        }
    }
}
