//! Copies keys in rounds. Each round is one import, so all its rows are written before the next
//! round copies a key again.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;
use std::time::Duration;

use anyhow::Result;
use breccia_client::{Expiry, ImportRow};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_transfer::upload::{Upload, UploadOptions};
use breccia_types::Timestamp;
use breccia_types::limits::KEY_BYTES_MAX;
use breccia_types::time::{Clock, SystemClock};
use bytes::Bytes;
use futures::stream::poll_fn;
use indicatif::ProgressBar;
use tokio::sync::mpsc;

use super::Source;
use super::connection::Connection;
use super::keys::{self, Content, Entry, KEYS_TOGETHER_MAX};
use super::members::Members;
use super::parts::{MEMBER_BYTES_MAX, Parts};
use super::report::{LeftOut, shown};

/// Bytes of keys and values after which a message is sent.
const MESSAGE_BYTES: usize = 512 << 10;
/// Messages that wait to be sent.
const MESSAGES_WAITING_MAX: usize = 4;
/// A changed key whose estimated size exceeds this is copied again only in the last round.
const FOLLOWED_BYTES_MAX: usize = 4 << 20;
/// How long a round waits to learn why the node has stopped accepting rows.
const CAUSE_DEADLINE: Duration = Duration::from_secs(10);

/// The keys that a round copies.
pub(super) enum Selection {
    All,
    Streams,
    /// The keys that wait in [`Source::changed`], apart from the large ones.
    SmallChanged,
    Changed,
}

/// The state that lasts from round to round.
pub(super) struct Copier<'a> {
    upload: Upload<'a>,
    last_version: Timestamp,
    /// The index in `reasons` for each key that is left out, by the hash value of its name.
    left_out: HashMap<u64, usize>,
    reasons: Vec<LeftOut>,
}

/// One import.
struct Round<'r, 'a> {
    copier: &'r mut Copier<'a>,
    bar: &'r ProgressBar,
    sender: mpsc::Sender<Vec<ImportRow>>,
    rows: Vec<ImportRow>,
    bytes: usize,
}

impl<'a> Copier<'a> {
    pub(super) fn new(server: &'a Server, table: &'a str) -> Self {
        let (left_out, reasons) = Default::default();
        let upload = Upload::new(server, server.rows_of(table), UploadOptions::default());
        Self { upload, last_version: Timestamp::MIN, left_out, reasons }
    }

    /// Copies keys, and adds their number to the bar.
    pub(super) async fn copy(
        &mut self,
        source: &mut Source,
        selection: Selection,
        bar: &ProgressBar,
    ) -> Result<()> {
        let (sender, mut receiver) = mpsc::channel(MESSAGES_WAITING_MAX);
        let upload = self.upload.clone();
        let writing = upload.send(poll_fn(move |it| receiver.poll_recv(it)));
        let round = Round { copier: self, bar, sender, rows: Vec::new(), bytes: 0 };
        let (summary, ()) = tokio::try_join!(biased; writing, round.run(source, selection))?;
        let Some(first) = summary.failures.first() else {
            return Ok(upload.check_collections().await?);
        };
        let (count, key, reason) = (summary.rows_failed, shown(&first.key), &first.message);
        let message =
            format!("the node rejected {count} rows; the first has the key {key}: {reason}");
        Err(Failure::fix(message).into())
    }

    /// The keys that are left out at present, by reason.
    pub(super) fn left_out(&self) -> Vec<LeftOut> {
        self.reasons.iter().filter(|reason| reason.keys > 0).cloned().collect()
    }

    pub(super) fn is_left_out(&self, key: &[u8]) -> bool {
        self.left_out.contains_key(&self.left_out.hasher().hash_one(key))
    }

    /// Records why a key is left out, or that it no longer is.
    fn note(&mut self, key: &[u8], reason: Option<String>) {
        let digest = self.left_out.hasher().hash_one(key);
        if let Some(former) = self.left_out.remove(&digest).and_then(|at| self.reasons.get_mut(at))
        {
            former.keys -= 1;
        }
        let Some(reason) = reason else { return };
        let known = self.reasons.iter().position(|known| known.reason == reason);
        let at = known.unwrap_or(self.reasons.len());
        match self.reasons.get_mut(at) {
            Some(known) => known.keys += 1,
            None => self.reasons.push(LeftOut { reason, keys: 1, example: shown(key) }),
        }
        self.left_out.insert(digest, at);
    }
}

impl Round<'_, '_> {
    async fn run(mut self, source: &mut Source, selection: Selection) -> Result<(), Failure> {
        let only = match selection {
            Selection::All => None,
            Selection::Streams => Some("stream"),
            Selection::SmallChanged => return self.copy_changed(source, FOLLOWED_BYTES_MAX).await,
            Selection::Changed => return self.copy_changed(source, usize::MAX).await,
        };
        let mut cursor = Some(Bytes::from_static(b"0"));
        while let Some(keys) = source.connection.scan(&mut cursor, only).await? {
            source.check_tracker().await?;
            for keys in keys.chunks(KEYS_TOGETHER_MAX) {
                self.copy_keys(&mut source.connection, keys, usize::MAX).await?;
            }
        }
        Ok(())
    }

    async fn copy_changed(&mut self, source: &mut Source, bytes_max: usize) -> Result<(), Failure> {
        let changed: Vec<_> = std::mem::take(&mut source.changed).into_iter().collect();
        for keys in changed.chunks(KEYS_TOGETHER_MAX) {
            source.check_tracker().await?;
            source.deferred.extend(self.copy_keys(&mut source.connection, keys, bytes_max).await?);
        }
        Ok(())
    }

    /// Copies the keys whose estimated size is at most `bytes_max`, and returns the others.
    async fn copy_keys(
        &mut self,
        connection: &mut Connection,
        keys: &[Bytes],
        bytes_max: usize,
    ) -> Result<HashSet<Bytes>, Failure> {
        let mut described = keys::describe(connection, keys).await?;
        let large =
            described.extract_if(.., |it| it.bytes() > bytes_max).map(|it| it.key).collect();
        while !described.is_empty() {
            for entry in keys::read_some(connection, &mut described).await? {
                self.copy_entry(connection, entry).await?;
                self.bar.inc(1);
            }
        }
        self.send().await?;
        Ok(large)
    }

    async fn copy_entry(
        &mut self,
        connection: &mut Connection,
        entry: Entry,
    ) -> Result<(), Failure> {
        let Entry { key, content, expires_at } = entry;
        let expiry = expires_at.map_or(Expiry::Never, Expiry::At);
        self.copier.note(&key, None);
        let reason = match content {
            Content::String(value) => {
                let bytes = key.len() + value.len();
                return self.add(ImportRow::put(key, value).expiry(expiry), bytes).await;
            }
            Content::Collection(members) => {
                match self.copy_members(connection, &key, *members, expiry).await? {
                    Copied::Whole => return Ok(()),
                    Copied::Empty => None,
                    Copied::TooLong => Some(keys::too_long()),
                }
            }
            Content::Missing => None,
            Content::LeftOut(reason) => Some(reason),
        };
        self.copier.note(&key, reason);
        match key.len() {
            bytes @ ..=KEY_BYTES_MAX => self.add(ImportRow::delete(key), bytes).await,
            _ => Ok(()),
        }
    }

    async fn copy_members(
        &mut self,
        connection: &mut Connection,
        key: &Bytes,
        mut members: Members,
        expiry: Expiry,
    ) -> Result<Copied, Failure> {
        let version = SystemClock.wall().max(self.copier.last_version.next());
        self.copier.last_version = version;
        let row = |part: Vec<u8>| {
            let bytes = key.len() + part.len();
            (ImportRow::put(key.clone(), part).expiry(expiry).version(version), bytes)
        };
        let mut parts = Parts::new(members.kind, version);
        while let Some(page) = members.next(connection).await? {
            for member in page {
                if member.len() > MEMBER_BYTES_MAX {
                    return Ok(Copied::TooLong);
                }
                if let Some((row, bytes)) = parts.add(member).map(row) {
                    self.add(row, bytes).await?;
                }
            }
        }
        let Some((row, bytes)) = parts.finish().map(row) else { return Ok(Copied::Empty) };
        self.add(row, bytes).await.map(|()| Copied::Whole)
    }

    async fn add(&mut self, row: ImportRow, bytes: usize) -> Result<(), Failure> {
        self.rows.push(row);
        self.bytes += bytes;
        if self.bytes >= MESSAGE_BYTES { self.send().await } else { Ok(()) }
    }

    async fn send(&mut self) -> Result<(), Failure> {
        self.bytes = 0;
        if self.sender.send(std::mem::take(&mut self.rows)).await.is_err() {
            // The import has ended, and its future is about to return the cause.
            tokio::time::sleep(CAUSE_DEADLINE).await;
            return Err(Failure::fix("the node ended the import early"));
        }
        Ok(())
    }
}

/// The outcome of copying a collection.
enum Copied {
    Whole,
    /// The key was deleted before its members were read.
    Empty,
    /// A member does not fit in a row.
    TooLong,
}
