//! The members of Redis collections, read and imported in JSON parts.

use breccia_redis::reply::Reply;
use breccia_redis::transfer::absent::{PartOutcome, import_if_absent_command};
use breccia_redis::transfer::{Continuity, PART_MEMBERS_MAX, export_command, import_command};
use breccia_types::access::Keys;
use breccia_types::redis::{CommandList, Database};
use breccia_types::strings::StringWrite;
use breccia_types::{RequestError, Right, Table, Timestamp};
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::base::member_page::{MemberPage, rejection};
use crate::base::outcome::no_reply;
use crate::handles::RedisHandle;
use crate::requests::check::check_key;

/// A part of a Redis collection that is to be imported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedPart {
    /// The key of the collection.
    pub key: Bytes,
    /// A [`MemberPage::part`], or the value of a small collection's row.
    pub part: Bytes,
    /// The version, which all parts of one collection must share.
    pub version: Timestamp,
    /// When the collection expires.
    pub expires_at: Option<Timestamp>,
}

/// Creates the command for a database, a key, a part, a version and an expiry time.
type PartCommand = fn(Database, &[u8], &[u8], Timestamp, Option<Timestamp>) -> CommandList;

impl RedisHandle {
    /// Reads about `limit` members of a collection in a Redis database, from a cursor on. The empty
    /// cursor is the start. A page has at most 1,000 members, which is also the limit if `limit` is
    /// 0, and about 1 MiB. Returns `None` if the key does not exist, or if its type has changed
    /// since the first page.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the table is not a Redis database or the key holds a
    /// string, [`RequestError::InvalidCursor`], or as [`Node::get`](crate::Node::get).
    pub fn collection_members<'a>(
        &'a self,
        table: &'a Table,
        key: &'a [u8],
        cursor: &'a [u8],
        limit: usize,
    ) -> BoxFuture<'a, Result<Option<MemberPage>, RequestError>> {
        Box::pin(async move {
            check_key(key)?;
            self.node.access().check_keys(Right::Read, table, Keys::One(key))?;
            let count = if limit == 0 { PART_MEMBERS_MAX } else { limit };
            let command = export_command(database_of(table)?, key, cursor, count);
            MemberPage::of(&self.read_commands(command).await?)
        })
    }

    /// Stores parts of collections in a Redis database, and returns the outcome of each. A part
    /// adds its members to a collection of the same type and version, and replaces any other value.
    /// The parts of a collection can therefore arrive in any order, and more than once.
    pub fn import_parts<'a>(
        &'a self,
        table: &'a Table,
        parts: &'a [ImportedPart],
    ) -> BoxFuture<'a, Vec<Result<(), RequestError>>> {
        Box::pin(async move { self.import_more_parts(table, parts, &Continuity::default()).await })
    }

    /// Like [`RedisHandle::import_parts`], but never replaces a value.
    #[doc(hidden)]
    pub async fn import_absent_parts(
        &self,
        table: &Table,
        parts: &[ImportedPart],
    ) -> Vec<Result<PartOutcome, RequestError>> {
        let replies = self.write_parts(table, parts, import_if_absent_command).await;
        let outcome = |reply| match reply {
            Reply::Integer(number) => PartOutcome::of(number).ok_or_else(no_reply),
            _ => Err(no_reply()),
        };
        replies.into_iter().map(|reply| reply.and_then(outcome)).collect()
    }

    /// Like [`RedisHandle::import_parts`], for one of several batches. A part fails if its
    /// collection has lost the parts that `continuity` has seen.
    #[doc(hidden)]
    pub async fn import_more_parts(
        &self,
        table: &Table,
        parts: &[ImportedPart],
        continuity: &Continuity,
    ) -> Vec<Result<(), RequestError>> {
        let replies = self.write_parts(table, parts, import_command).await;
        let outcomes = parts.iter().zip(replies).map(|(part, reply)| {
            match continuity.check(&part.key, part.version, reply?) {
                Reply::Error(text) => Err(rejection("row", &text)),
                _ => Ok(()),
            }
        });
        outcomes.collect()
    }

    pub(super) fn write_parts<'a>(
        &'a self,
        table: &'a Table,
        parts: &'a [ImportedPart],
        command_of: PartCommand,
    ) -> BoxFuture<'a, Vec<Result<Reply, RequestError>>> {
        Box::pin(async move {
            let mut writes = Vec::new();
            let add = |ImportedPart { key, part, version, expires_at }: &ImportedPart| {
                check_key(key)?;
                self.node.access().check_keys(Right::Write, table, Keys::One(key))?;
                let command = command_of(database_of(table)?, key, part, *version, *expires_at);
                writes.push(StringWrite::Commands(command));
                Ok(())
            };
            let checks: Vec<Result<(), RequestError>> = parts.iter().map(add).collect();
            let mut replies = self.write_strings(writes).await.into_iter();
            let mut outcome = || match Reply::of(&replies.next().ok_or_else(no_reply)??) {
                Some(reply @ (Reply::Text(_) | Reply::Integer(_) | Reply::Array(_))) => Ok(reply),
                Some(Reply::Error(text)) => Err(rejection("value", &text)),
                _ => Err(no_reply()),
            };
            checks.into_iter().map(|check| check.and_then(|()| outcome())).collect()
        })
    }
}

fn database_of(table: &Table) -> Result<Database, RequestError> {
    Database::of_table(table.id).ok_or_else(|| RequestError::InvalidArgument {
        argument: "table",
        reason: "only the tables redis and redis:0 to redis:15 have collections".to_owned(),
    })
}
