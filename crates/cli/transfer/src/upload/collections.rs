//! Checks that the Redis collections which were sent in several parts have kept all of them.
//!
//! A node detects a loss only within one import. A disturbed collection loses *all* earlier parts,
//! so it suffices to look for one *witness*: a member of the earliest part that has not wholly
//! expired. Counting would not work, because fields expire and a scan of Redis may repeat members.
//! Only lists, whose elements have no names, are counted.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::time::Duration;

use breccia_api::v1;
use breccia_api::v1::expiry::When;
use breccia_api::v1::import_row::Content;
use breccia_client::{Code, Error, Members, Request, Table, Timestamp};
use breccia_command::client::{Server, set};
use breccia_command::exit::{Exit, Failure};
use breccia_command::payload;
use breccia_store::collection::{Kind, json};
use breccia_types::time::{Clock, SystemClock};
use serde::Deserialize;
use serde_json::Value;

use crate::collection::is_part;

/// The number of collections with only one part so far that are remembered.
const BEGUN_MAX: usize = 1 << 16;
/// How far the cluster's clock may be ahead of this machine's.
const CLOCK_MARGIN: Duration = Duration::from_secs(5);

/// The collections whose parts have been sent.
#[derive(Default)]
pub(super) struct Collections {
    /// The collections with one part, which is written atomically.
    begun: HashMap<Vec<u8>, Sent>,
    continued: HashMap<Vec<u8>, Sent>,
}

/// A summary of the parts of one collection.
#[derive(Default)]
struct Sent {
    kind: Option<Kind>,
    version: Option<Timestamp>,
    expires_at: Option<Timestamp>,
    /// In the order of their parts. Each witness outlives those before it.
    witnesses: Vec<Witness>,
    /// The indexes of a list's elements.
    indexes: Vec<Range<u64>>,
}

struct Witness {
    identity: u64,
    expires_at: Timestamp,
}

/// A part, or the row of a collection.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Document {
    count: u64,
    members: Vec<Member>,
}

/// The fields that identify a member of any kind, and its expiry time in milliseconds.
#[derive(Deserialize)]
struct Member {
    member: Option<Value>,
    id: Option<String>,
    pending: Option<String>,
    offset: Option<u64>,
    index: Option<u64>,
    expires_at: Option<i64>,
}

impl Collections {
    /// Records a row that is being sent to a Redis database.
    pub(super) fn note(&mut self, row: &v1::ImportRow) {
        let key: &[u8] = &row.key;
        let earlier = self.begun.remove(key).or_else(|| self.continued.remove(key));
        let Some(part) = part_of(row) else { return };
        let kind = json::kind_of(part);
        let version = row.version_micros.map(Timestamp::from_micros);
        let earlier = earlier.filter(|sent| sent.kind == kind && sent.version == version);
        if self.begun.len() >= BEGUN_MAX {
            self.begun.clear();
        }
        let place = if earlier.is_some() { &mut self.continued } else { &mut self.begun };
        let mut sent = earlier.unwrap_or_else(|| Sent { kind, version, ..Sent::default() });
        sent.expires_at = match row.expiry.and_then(|expiry| expiry.when) {
            Some(When::AtMicros(micros)) => Some(Timestamp::from_micros(micros)),
            _ => None,
        };
        sent.add(part);
        place.insert(key.to_vec(), sent);
    }

    pub(super) async fn check(self, server: &Server, table: &Table) -> Result<(), Failure> {
        let mut disturbed = Vec::new();
        let mut unreadable = 0;
        for (key, mut sent) in self.continued {
            match sent.is_intact(table, &key).await {
                Ok(false) if !sent.has_expired() => disturbed.push(key),
                Ok(_) => {}
                Err(error) if error.code() == Some(Code::NotPermitted) => unreadable += 1,
                Err(error) => return Err(server.failed(error)),
            }
        }
        if unreadable > 0 {
            eprintln!("warning: cannot check {unreadable} collections without the permission read");
        }
        let Some(first) = disturbed.iter().min() else { return Ok(()) };
        let message = format!(
            "{} collections, such as {}, were changed while they were copied, and may be \
             incomplete: stop the clients that write to them, and copy them again",
            disturbed.len(),
            payload::show(first)
        );
        Err(Failure::new(Exit::Retry, message))
    }
}

impl Sent {
    fn add(&mut self, part: &[u8]) {
        let latest = self.witnesses.last().map(|witness| witness.expires_at);
        if latest == Some(Timestamp::MAX) {
            return;
        }
        let members = Document::read(part).members;
        for index in members.iter().filter_map(|member| member.index) {
            match self.indexes.last_mut() {
                Some(run) if run.end == index => run.end = index.saturating_add(1),
                _ => self.indexes.push(index..index.saturating_add(1)),
            }
        }
        let best = members.iter().filter_map(Member::witness).max_by_key(|it| it.expires_at);
        self.witnesses.extend(best.filter(|witness| Some(witness.expires_at) > latest));
    }

    async fn is_intact(&mut self, table: &Table, key: &[u8]) -> Result<bool, Error> {
        let Some(row) = table.get(key).await? else { return Ok(false) };
        if row.version != self.version {
            // A short bitmap is read as a string.
            return Ok(self.kind == Some(Kind::Bitmap) && row.version.is_none());
        }
        if self.kind == Some(Kind::List) {
            return Ok(Document::read(&row.value).count >= self.count_indexes());
        }
        for witness in &self.witnesses {
            if is_due(witness.expires_at) {
                continue;
            }
            let is_found = witness.is_in(table, key).await?;
            if is_found || !is_due(witness.expires_at) {
                return Ok(is_found);
            }
        }
        Ok(true)
    }

    /// Whether the key may rightly be missing.
    fn has_expired(&self) -> bool {
        let last = self.witnesses.last();
        let has_no_fields = last.is_none_or(|witness| is_due(witness.expires_at));
        self.expires_at.is_some_and(is_due) || self.kind == Some(Kind::Hash) && has_no_fields
    }

    fn count_indexes(&mut self) -> u64 {
        self.indexes.sort_unstable_by_key(|run| run.start);
        let mut count = 0;
        let mut end = 0;
        for run in &self.indexes {
            count += run.end.saturating_sub(run.start.max(end));
            end = run.end.max(end);
        }
        count
    }
}

impl Witness {
    async fn is_in(&self, table: &Table, key: &[u8]) -> Result<bool, Error> {
        let mut cursor = None;
        while let Some(page) = set(table.members(key), cursor, Request::<Members>::after).await? {
            let members = Document::read(&page.part).members;
            if members.iter().filter_map(Member::witness).any(|it| it.identity == self.identity) {
                return Ok(true);
            }
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        Ok(false)
    }
}

impl Document {
    /// A malformed part counts as empty. The node rejects it, and says why.
    fn read(text: &[u8]) -> Self {
        serde_json::from_slice(text).unwrap_or_default()
    }
}

impl Member {
    /// Returns `None` for a member without a name, or one that a later part could create again.
    fn witness(&self) -> Option<Witness> {
        let mut hasher = DefaultHasher::new();
        match (&self.member, self.id.as_ref().or(self.pending.as_ref())) {
            (Some(Value::String(name)), _) => hasher.write(name.as_bytes()),
            (Some(name), _) => {
                hasher.write(&payload::read(name.get("base64")?.as_str()?, true).ok()?)
            }
            (None, Some(id)) => (id.trim_end_matches("-0"), self.id.is_some()).hash(&mut hasher),
            (None, None) => hasher.write_u64(self.offset?),
        }
        let expires_at = self.expires_at.and_then(Timestamp::from_millis).unwrap_or(Timestamp::MAX);
        Some(Witness { identity: hasher.finish(), expires_at })
    }
}

fn is_due(expires_at: Timestamp) -> bool {
    expires_at <= SystemClock.wall().saturating_add(CLOCK_MARGIN)
}

/// The value of a row that is one of the parts of a Redis collection.
fn part_of(row: &v1::ImportRow) -> Option<&[u8]> {
    let Some(Content::Value(value)) = &row.content else { return None };
    let version = Timestamp::from_micros(row.version_micros?);
    is_part(value, version).then_some(value.as_ref())
}
