//! The commands on strings and keys that cover several slots.

use std::io;

use breccia_store::collection::Kind;
use breccia_types::Right;
use breccia_types::redis::Database;
use breccia_types::strings::{StringReply, StringWrite};
use bytes::Bytes;

use super::Pipeline;
use crate::batch::{ListBuilder, Mode};
use crate::bits::paged::TOO_LONG_TO_READ;
use crate::command::{ReadMany, kind_of};
use crate::encoder::Protocol;
use crate::front::metrics::Lookups;
use crate::front::read;
use crate::front::socket::Socket;
use crate::limits::VALUES_READ_TOGETHER_MAX;
use crate::{ReplyError, slots};

impl Pipeline {
    /// Gathers the deletions of keys in several slots, whose replies are summed.
    pub(super) async fn write_scattered(&mut self, mut writes: Vec<StringWrite>) {
        if self.front.keyspace_events().are_enabled() {
            self.writes.affect_all = true;
            for write in &mut writes {
                let slot = write.first_key().map(|key| slots::of(key)).unwrap_or_default();
                let words: Vec<_> =
                    [&b"del"[..]].into_iter().chain(write.keys().map(AsRef::as_ref)).collect();
                let mut list = ListBuilder::new(Mode::Single, Protocol::Resp2, &[], 0);
                list.push(words.into_iter(), false);
                *write = StringWrite::Commands(list.finish(Database::SPREAD, slot));
            }
        }
        let count = writes.len();
        self.gather(writes).await;
        if self.is_muted {
            self.replies.expect_nothing(count)
        } else {
            self.replies.expect_sum(count)
        }
    }

    /// Deletes the keys of the endpoint's databases, one database at a time.
    pub(super) async fn flush_all(&mut self) {
        self.settle().await;
        let result = self.flush_databases().await;
        self.reply(result.map(|()| b"+OK\r\n".as_slice()));
    }

    async fn flush_databases(&mut self) -> Result<(), ReplyError> {
        let endpoint = self.front.endpoint;
        let mut writes =
            Vec::from_iter(endpoint.has(Database::SPREAD).then_some(StringWrite::Flush));
        let databases = self.front.databases();
        databases.check_key(Right::Write, Database::SPREAD, None)?;
        let used = read::in_time(databases.used()).await?;
        for database in used.into_iter().filter(|database| endpoint.has(*database)) {
            let mut list = ListBuilder::new(Mode::Single, Protocol::Resp2, &[], 0);
            list.push([&b"flushdb"[..]].into_iter(), false);
            let slot = database.slot().unwrap_or_default();
            writes.push(StringWrite::Commands(list.finish(database, slot)));
        }
        let outcomes: Result<Vec<StringReply>, _> =
            self.front.node.write(writes).await.into_iter().collect();
        Ok(outcomes.map(drop)?)
    }

    pub(super) async fn read_many(
        &mut self,
        read: &ReadMany,
        socket: &mut Socket,
    ) -> io::Result<()> {
        if let ReadMany::Values { keys } = read {
            self.settle().await;
            return self.values(keys, socket).await;
        }
        self.before_read(read.keys().map(AsRef::as_ref)).await;
        let encoder = self.replies.place();
        let result = read::several(&self.front, &*self.reader, self.database, read, encoder).await;
        self.placed(result);
        Ok(())
    }

    /// Replies with many values, and sends them as they are read because together they may not fit
    /// in memory. No write may be in flight.
    async fn values(&mut self, keys: &[Bytes], socket: &mut Socket) -> io::Result<()> {
        let start = self.replies.ready().len();
        let mut sent = false;
        self.replies.encode(|encoder| encoder.array(keys.len()));
        let mut rest = keys;
        while !rest.is_empty() {
            let some = rest.get(..VALUES_READ_TOGETHER_MAX).unwrap_or(rest);
            match read::in_time(self.reader.multi_get(some)).await {
                Ok(rows) => {
                    for row in &rows {
                        self.lookups = self.lookups + Lookups::one(row.is_some());
                        self.replies.encode(|encoder| match row {
                            Some(row) if kind_of(row).is_none() => encoder.bulk(&row.value),
                            Some(row) if kind_of(row) == Some(Kind::Bitmap) => {
                                encoder.error(&TOO_LONG_TO_READ);
                            }
                            _ => encoder.null(),
                        });
                    }
                    rest = rest.get(rows.len()..).unwrap_or_default();
                }
                Err(error) if sent => return Err(io::Error::other(error)),
                Err(error) => {
                    self.replies.place().truncate(start);
                    self.replies.error(&ReplyError::from(error));
                    return Ok(());
                }
            }
            if self.must_send() {
                self.send(socket).await?;
                sent = true;
            }
        }
        Ok(())
    }
}
