//! A handle to a table, with the operations on its rows.

use std::sync::Arc;

use breccia_api::v1;
use breccia_api::v1::{merge_request, put_request};
use breccia_ring::slot_of;
use breccia_types::table::live_name;
use breccia_types::{Partition, Slot};
use bytes::Bytes;
use futures::stream::Stream;

use crate::batch::{Batch, Command};
use crate::cluster::Cluster;
use crate::functions::CallFunction;
use crate::import::{Import, ImportRow};
use crate::members::Members;
use crate::multi_get::MultiGet;
use crate::read::{Count, Get, History};
use crate::reduce::Reduce;
use crate::request::Request;
use crate::scan::Scan;
use crate::tables::TableDescription;
use crate::write::{CompareAndSet, Delete, Merge, Put};

/// A handle to a table, returned by [`Client::table`](crate::Client::table). Clones refer to the
/// same table.
///
/// The handle remains valid if the table is dropped and created again under the same name, except
/// that an import fails if its staged copy has been discarded. Keys are
/// limited to 65,535 bytes, and values to 64 MiB.
///
/// # Errors
/// Every request can fail with an [`Error`](crate::Error). [`Code`](crate::Code) lists the reasons
/// for which a node rejects a request.
#[derive(Debug, Clone)]
pub struct Table {
    cluster: Arc<Cluster>,
    description: Arc<TableDescription>,
}

impl Table {
    pub(crate) fn new(cluster: Arc<Cluster>, description: TableDescription) -> Self {
        Self { cluster, description: Arc::new(description) }
    }

    /// Returns the table's description from the time when it was opened.
    #[must_use]
    pub fn description(&self) -> &TableDescription {
        &self.description
    }

    /// Reads one row. Returns `None` if the row does not exist.
    ///
    /// ```no_run
    /// # async fn example(table: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// use std::time::Duration;
    ///
    /// use breccia_client::Consistency;
    ///
    /// let row = table.get("alice").deadline(Duration::from_millis(200)).await?;
    /// // Read from any replica that is at most five seconds behind.
    /// let consistency = Consistency::Stale { max: Duration::from_secs(5) };
    /// let row = table.get("alice").consistency(consistency).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn get(&self, key: impl AsRef<[u8]>) -> Request<Get> {
        let (slot, key) = self.slot_and_key(key);
        let message = v1::GetRequest { table: self.name(), key, as_of_micros: None };
        self.request(Get { slot, message })
    }

    /// Reads up to 100,000 rows. Returns one entry per key, in the order of the keys. The rows
    /// are read from one snapshot, and may total 64 MiB.
    ///
    /// ```no_run
    /// # async fn example(table: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// let rows = table.multi_get(["alice", "bob"]).await?;
    /// let found = rows.iter().flatten().count();
    /// # Ok(())
    /// # }
    /// ```
    pub fn multi_get<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Request<MultiGet> {
        let keys = keys.into_iter().map(|key| self.slot_and_key(key)).collect();
        self.request(MultiGet { table: self.name(), keys })
    }

    /// Reads the versions of one row of a versioned table, newest first.
    ///
    /// ```no_run
    /// # async fn example(prices: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// let page = prices.history("shoe/berlin").limit(10).await?;
    /// for version in page.versions {
    ///     println!("{:?}: {:?}", version.version, version.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn history(&self, key: impl AsRef<[u8]>) -> Request<History> {
        let (slot, key) = self.slot_and_key(key);
        let message = v1::HistoryRequest { table: self.name(), key, ..Default::default() };
        self.request(History { slot, message })
    }

    /// Reads one page of the members of a collection in a Redis database. Returns `None` if the key
    /// does not exist, or if its type has changed since the first page.
    ///
    /// ```no_run
    /// # async fn example(redis: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// let mut next = redis.members("jobs").await?;
    /// while let Some(page) = next {
    ///     println!("{:?}", page.part);
    ///     let Some(cursor) = page.cursor else { break };
    ///     next = redis.members("jobs").after(cursor).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn members(&self, key: impl AsRef<[u8]>) -> Request<Members> {
        let (slot, key) = self.slot_and_key(key);
        let message = v1::MembersRequest { table: self.name(), key, ..Default::default() };
        self.request(Members { slot, message })
    }

    /// Reads rows in key order across all shards.
    ///
    /// ```no_run
    /// # async fn example(table: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// use futures::TryStreamExt;
    ///
    /// let mut rows = table.scan().prefix("B6/").reverse().limit(100).rows();
    /// while let Some(row) = rows.try_next().await? {
    ///     println!("{:?}: {:?}", row.key, row.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(&self) -> Request<Scan> {
        let message = v1::ScanRequest { table: self.name(), ..Default::default() };
        self.request(Scan {
            message,
            rows_max: None,
            exact: None,
            is_unordered: false,
            is_snapshot: false,
            part: None,
        })
    }

    /// Reduces all rows to one value, on the nodes that store them. The reduction is `count`,
    /// `merge` (for the states of a monoid table), a monoid such as `sum:f64`, `top:5` or
    /// `quantiles`, or `fn:` followed by the name of a reduce function.
    ///
    /// ```no_run
    /// # async fn example(flights: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// let delay = flights.reduce("mean:f64").field("dep_delay").prefix("UA/").await?;
    /// println!("{} over {} rows", delay.presented, delay.rows);
    /// # Ok(())
    /// # }
    /// ```
    pub fn reduce(&self, reduction: impl Into<String>) -> Request<Reduce> {
        let (table, reduction) = (self.name(), reduction.into());
        let message = v1::ReduceRequest { table, reduction, ..Default::default() };
        self.request(Reduce { message })
    }

    /// Calls a read or write function with at least one key. All keys must be in the same slot.
    /// Returns the function's result. If the function fails, nothing is written.
    ///
    /// ```no_run
    /// # async fn example(visitors: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// let reply = visitors.call("visits", ["alice"]).arg("berlin").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn call<K: AsRef<[u8]>>(
        &self,
        function: &str,
        keys: impl IntoIterator<Item = K>,
    ) -> Request<CallFunction> {
        let keys = keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref()));
        let keys: Vec<_> = keys.collect();
        let slot = keys.first().map(|key| self.slot(key));
        let (table, function) = (self.name(), function.to_owned());
        let message = v1::CallFunctionRequest { function, table, keys, ..Default::default() };
        self.request(CallFunction { slot, message })
    }

    /// Writes many rows, each separately, so that a rejected row does not stop the others. Stream
    /// items of 100 to 10,000 rows and up to 1 MiB give the best throughput. The stream is read no
    /// faster than its rows are written. Rows are sent only once, and after an error, some of them
    /// may have been written.
    ///
    /// ```no_run
    /// # async fn example(table: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// use breccia_client::ImportRow;
    /// use futures::{StreamExt, stream};
    ///
    /// let rows = (0..1_000_000).map(|n| ImportRow::put(n.to_string(), "{}"));
    /// let imported = table.import(stream::iter(rows).chunks(1_000)).await?;
    /// println!("{} written, {} rejected", imported.rows_written, imported.rows_failed);
    /// # Ok(())
    /// # }
    /// ```
    pub fn import<S: Stream<Item = Vec<ImportRow>>>(&self, rows: S) -> Request<Import<S>> {
        let TableDescription { id, name, .. } = self.description();
        self.request(Import {
            staged: live_name(name).map(|_| *id),
            table: self.name(),
            mode: v1::ImportMode::Put,
            may_overwrite: false,
            if_absent: false,
            progress: None,
            lease: None,
            rows,
        })
    }

    /// Counts the rows exactly, by reading their keys.
    pub fn count(&self) -> Request<Count> {
        self.request(Count { message: v1::CountRequest { table: self.name() } })
    }

    /// Writes a row, or a version of a row, and returns the timestamp of the write. For a monoid
    /// table, the value is an operand as text, which replaces the state.
    ///
    /// ```no_run
    /// # async fn example(table: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// use std::time::Duration;
    ///
    /// table.put("alice", "berlin").ttl(Duration::from_secs(1_800)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Request<Put> {
        self.put_content(key, put_request::Content::Value(value.into()))
    }

    /// Replaces the state of a row in a monoid table with an encoded state, as in
    /// [`Row::value`](crate::Row::value).
    pub fn put_state(&self, key: impl AsRef<[u8]>, state: impl Into<Bytes>) -> Request<Put> {
        self.put_content(key, put_request::Content::EncodedState(state.into()))
    }

    /// Deletes a row, and returns whether it existed. In a versioned table, its earlier history
    /// remains readable.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Request<Delete> {
        let (slot, key) = self.slot_and_key(key);
        let message = v1::DeleteRequest { table: self.name(), key, ..Default::default() };
        self.request(Delete { slot, message })
    }

    /// Writes `new` if the row's value is `expected`, and returns the outcome. If `expected` is
    /// `None`, the row must not exist. If `new` is `None`, the row is deleted.
    ///
    /// ```no_run
    /// # async fn example(table: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// use breccia_client::Swap;
    ///
    /// match table.compare_and_set("lock", None, Some("mine".into())).await? {
    ///     Swap::Done => println!("locked"),
    ///     Swap::Refused { actual } => println!("locked by {actual:?}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<Bytes>,
        new: Option<Bytes>,
    ) -> Request<CompareAndSet> {
        let (slot, key) = self.slot_and_key(key);
        let table = self.name();
        let message = v1::CompareAndSetRequest { table, key, expected, new, ..Default::default() };
        self.request(CompareAndSet { slot, message })
    }

    /// Merges an operand into a row of a monoid table, and returns the timestamp of the merge. The
    /// operand is text such as `1.5`; the table's monoid determines which operands are valid.
    ///
    /// ```no_run
    /// # async fn example(visits: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// visits.merge("page-1", "1").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn merge(&self, key: impl AsRef<[u8]>, operand: impl Into<Bytes>) -> Request<Merge> {
        self.merge_content(key, merge_request::Content::Operand(operand.into()))
    }

    /// Merges an encoded state, as in [`Row::value`](crate::Row::value), into a row of a monoid
    /// table.
    pub fn merge_state(&self, key: impl AsRef<[u8]>, state: impl Into<Bytes>) -> Request<Merge> {
        self.merge_content(key, merge_request::Content::EncodedOperand(state.into()))
    }

    /// Atomically applies up to 100,000 commands, with up to 64 MiB of keys and values. All keys
    /// must have the same partition key. Returns one [`Reply`](crate::Reply) per command, in order.
    ///
    /// ```no_run
    /// # async fn example(carts: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// use breccia_client::{Code, Command};
    ///
    /// // The table's partition rule is `before:/`.
    /// let paid = carts.batch([
    ///     Command::compare_and_set("7/state", Some("open".into()), Some("paid".into())),
    ///     Command::put("7/receipt", "a receipt"),
    /// ]);
    /// match paid.await {
    ///     Err(error) if error.code() == Some(Code::GuardFailed) => println!("cart not open"),
    ///     other => drop(other?),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn batch(&self, commands: impl IntoIterator<Item = Command>) -> Request<Batch> {
        let commands: Vec<_> = commands.into_iter().collect();
        let slot = commands.first().map(|command| self.slot(command.key()));
        let commands = commands.into_iter().map(Command::into_message).collect();
        let message = v1::BatchRequest { table: self.name(), commands, ..Default::default() };
        self.request(Batch { slot, message })
    }

    fn put_content(&self, key: impl AsRef<[u8]>, content: put_request::Content) -> Request<Put> {
        let (slot, key) = self.slot_and_key(key);
        let (table, content) = (self.name(), Some(content));
        let message = v1::PutRequest { table, key, content, ..Default::default() };
        self.request(Put { slot, message })
    }

    fn merge_content(
        &self,
        key: impl AsRef<[u8]>,
        content: merge_request::Content,
    ) -> Request<Merge> {
        let (slot, key) = self.slot_and_key(key);
        let (table, content) = (self.name(), Some(content));
        let message = v1::MergeRequest { table, key, content, ..Default::default() };
        self.request(Merge { slot, message })
    }

    pub(crate) fn request<O>(&self, operation: O) -> Request<O> {
        Request::new(Arc::clone(&self.cluster), operation)
    }

    pub(crate) fn name(&self) -> String {
        self.description.name.clone()
    }

    fn slot_and_key(&self, key: impl AsRef<[u8]>) -> (Slot, Bytes) {
        let key = Bytes::copy_from_slice(key.as_ref());
        (self.slot(&key), key)
    }

    pub(crate) fn slot(&self, key: &[u8]) -> Slot {
        let rule = self.description.options.partition;
        // A node pads a short integer, such as the `42` in `42/7`, before it finds the slot.
        let first = key.split(|byte| *byte == b'/').next().filter(|_| rule == Partition::Integer);
        match first.and_then(|digits| str::from_utf8(digits).ok()?.parse::<u64>().ok()) {
            Some(number) => slot_of(rule, format!("{number:019}").as_bytes()),
            None => slot_of(rule, key),
        }
    }
}
