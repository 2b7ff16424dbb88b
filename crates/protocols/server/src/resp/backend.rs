//! Implements the Redis front end's `Backend` trait for a node.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use breccia_activity::Activity;
use breccia_node::service::Reader;
use breccia_node::{Consistency, Credentials, Identity, Named, Node, Placement};
use breccia_redis::front::{
    Backend, Call, Databases, InFlight, KeysOf, Merge, Pending, Status, Topology,
};
use breccia_redis::messages::events::KeyspaceEvents;
use breccia_redis::messages::{Hub, Peers};
use breccia_resources::memory::MemoryPool;
use breccia_types::access::PasswordHash;
use breccia_types::kv::{Cursor, Page, Row, Scan, ScanPart};
use breccia_types::redis::{CommandList, Database, Expiring, KeyPrefixes, Libraries};
use breccia_types::strings::{StringReply, StringWrite};
use breccia_types::table::REDIS_TABLE_ID;
use breccia_types::{
    AccessMode, Function, NodeClock, RequestError, Right, Slot, Table, TableKind, Timestamp, User,
    UserChange,
};
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::Extensions;

#[cfg(feature = "functions")]
use breccia_functions::{Asked, Functions};

pub(super) struct NodeBackend {
    node: Node,
    /// The table of the selected database.
    table: Arc<Table>,
    #[cfg(feature = "functions")]
    functions: Functions,
}

impl NodeBackend {
    /// Returns the backend for clients that have not signed in.
    #[cfg_attr(not(feature = "functions"), expect(unused_variables))]
    pub(super) fn for_strangers(node: Node, extensions: &Extensions) -> Arc<dyn Backend> {
        let own = Self {
            #[cfg(feature = "functions")]
            functions: extensions.functions(node.clone()),
            table: Arc::clone(node.redis_table()),
            node,
        };
        own.signed_out()
    }

    fn at(&self, node: Node) -> Arc<dyn Backend> {
        self.with(node, Arc::clone(&self.table))
    }

    fn with(&self, node: Node, table: Arc<Table>) -> Arc<dyn Backend> {
        Arc::new(Self {
            #[cfg(feature = "functions")]
            functions: self.functions.at(node.clone()),
            table,
            node,
        })
    }

    const fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// A database that behaves as one server always reports all its keys.
    fn covered(&self, of: KeysOf) -> KeysOf {
        if self.table.id == REDIS_TABLE_ID { of } else { KeysOf::Cluster }
    }
}

impl Databases for NodeBackend {
    fn select(&self, database: Database) -> Pending<'_, Arc<dyn Backend>> {
        Box::pin(async move {
            Ok(self.with(self.node.clone(), self.node.redis().open_database(database).await?))
        })
    }

    fn peek(&self, database: Database) -> Arc<dyn Backend> {
        let table =
            self.node.redis().known_database(database).unwrap_or_else(|| database.table().into());
        self.with(self.node.clone(), table)
    }

    fn is_known(&self, database: Database) -> bool {
        self.node.redis().known_database(database).is_some()
    }

    fn count_expiring(&self, of: KeysOf, within: Duration) -> Pending<'_, Expiring> {
        let shards = match self.covered(of) {
            KeysOf::Cluster => vec![None],
            KeysOf::Node => self.node.cluster().led_shards().into_iter().map(Some).collect(),
        };
        Box::pin(async move {
            let mut total = Expiring::default();
            for shard in shards {
                let found = self.node.redis().count_expiring(self.table(), shard, within).await?;
                total.keys += found.keys;
                total.ttl_sum_ms = total.ttl_sum_ms.saturating_add(found.ttl_sum_ms);
            }
            Ok(total)
        })
    }

    fn used(&self) -> Pending<'_, Vec<Database>> {
        self.node.redis().used_databases()
    }

    fn read(&self, list: CommandList) -> Pending<'_, StringReply> {
        self.node.redis().read_commands(list)
    }

    fn read_at_once(
        &self,
        slot: Slot,
        read: &mut dyn FnMut(&dyn Reader, Timestamp) -> bool,
    ) -> bool {
        self.node.redis().read_at_once(slot, read)
    }

    fn check_key(
        &self,
        right: Right,
        database: Database,
        key: Option<&[u8]>,
    ) -> Result<(), RequestError> {
        self.node.access().check_redis_key(right, database, key)
    }

    fn reads_everything(&self) -> bool {
        let covers_all = |prefixes: KeyPrefixes| prefixes.read.iter().any(Bytes::is_empty);
        self.node
            .access()
            .key_prefixes(Database::SPREAD)
            .is_ok_and(|prefixes| prefixes.is_none_or(covers_all))
    }

    fn keyspace_events(&self) -> KeyspaceEvents {
        self.node.redis().keyspace_events()
    }

    fn set_keyspace_events(&self, events: KeyspaceEvents) -> Pending<'_, ()> {
        self.node.redis().set_keyspace_events(events)
    }

    fn libraries(&self) -> Arc<Libraries> {
        self.node.redis().redis_libraries()
    }

    fn set_libraries(&self, libraries: Libraries) -> Pending<'_, bool> {
        self.node.redis().set_redis_libraries(libraries)
    }

    fn hub(&self) -> Arc<Hub> {
        self.node.redis().redis_hub()
    }

    fn peers(&self) -> &dyn Peers {
        &self.node
    }
}

impl Backend for NodeBackend {
    fn clock(&self) -> &NodeClock {
        self.node.clock()
    }

    fn request_memory(&self) -> MemoryPool {
        self.node.request_memory().clone()
    }

    fn activity(&self) -> Arc<Activity> {
        Arc::clone(self.node.activity())
    }

    fn databases(&self) -> &dyn Databases {
        self
    }

    fn write(&self, writes: Vec<StringWrite>) -> Box<dyn InFlight> {
        Box::new(self.node.redis().write_strings(writes))
    }

    fn get_at_once(&self, key: &Bytes) -> Result<Option<Option<Row>>, RequestError> {
        self.node.get_at_once(self.table(), key)
    }

    fn prefetch(&self, keys: &[&[u8]]) {
        self.node.prefetch(self.table(), keys);
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> Pending<'a, Option<Row>> {
        Box::pin(self.node.get(self.table(), key))
    }

    fn multi_get<'a>(&'a self, keys: &'a [Bytes]) -> Pending<'a, Vec<Option<Row>>> {
        Box::pin(self.node.multi_get(self.table(), keys))
    }

    fn scan(&self, scan: Scan, of: KeysOf) -> Pending<'_, Page> {
        let (node, table) = (&self.node, self.table());
        match self.covered(of) {
            KeysOf::Cluster => Box::pin(async move {
                let after = scan.cursor.as_ref().map(|cursor| ScanPart::of_cursor(&cursor.after));
                let (part, cursor) = after.unzip();
                let cursor = cursor.map(Cursor::decode).transpose()?.map(|(_, cursor)| cursor);
                let (part, page) =
                    node.scans().scan_part(table, Scan { cursor, ..scan }, part).await?;
                let cursor =
                    page.cursor.map(|it| Cursor::behind(part.encode(table.id, &it).into()));
                Ok(Page { cursor, ..page })
            }),
            KeysOf::Node => Box::pin(async {
                node.scans().scan_in(table, scan, &node.cluster().led_shards()).await
            }),
        }
    }

    fn count(&self, of: KeysOf) -> Pending<'_, u64> {
        let (node, table) = (&self.node, self.table());
        match self.covered(of) {
            KeysOf::Cluster => node.count(table),
            KeysOf::Node => {
                Box::pin(async { node.scans().count_in(table, &node.cluster().led_shards()).await })
            }
        }
    }

    fn count_within(&self, within: Duration) -> Pending<'_, u64> {
        self.node.scans().count_within(self.table(), within)
    }

    fn count_slot(&self, slot: Slot) -> Pending<'_, u64> {
        self.node.scans().count_slot(self.table(), slot)
    }

    fn random_key(&self) -> Pending<'_, Option<Bytes>> {
        self.node.scans().random_key(self.table())
    }

    fn reading_stale(&self, max: Duration) -> Arc<dyn Backend> {
        self.at(self.node.reading(Consistency::Stale { max }))
    }

    fn value_of(&self, table: String, key: Bytes) -> Pending<'_, Option<Bytes>> {
        Box::pin(async move {
            let reading = self.node.on_table(&table, async |on: Named| {
                let Some(row) = self.node.get(&on.table, &key).await? else { return Ok(None) };
                let presented = on.table.options.kind.presented(&row.value)?;
                Ok(Some(presented.map_or(row.value, |value| value.to_string().into())))
            });
            reading.await
        })
    }

    fn merge(&self, Merge { table, key, operand, request_id }: Merge) -> Pending<'_, ()> {
        Box::pin(async move {
            let merging = self.node.on_table(&table, async |on: Named| {
                let TableKind::Monoid(monoid) = &on.table.options.kind else {
                    return Err(RequestError::WrongKind {
                        table: on.table.name.clone(),
                        kind: on.table.options.kind.name(),
                        operation: "merge",
                        needed: "monoid",
                    });
                };
                let operand = monoid
                    .parse_operand(&operand)
                    .map_err(|error| RequestError::InvalidOperand { reason: error.to_string() })?;
                let merge = on.table.merge(key.clone(), operand.into());
                self.node.write(&on.table, merge, on.request_id(request_id)).await
            });
            merging.await.map(drop)
        })
    }

    #[cfg(feature = "functions")]
    fn call(&self, Call { function, reads, keys, args }: Call) -> Option<Pending<'_, Bytes>> {
        // FCALL_RO must not write, so it may call only read functions.
        let kind = reads.then_some(breccia_types::FunctionKind::Read);
        let asked = Asked { function, kind, keys, args, request_id: None };
        Some(Box::pin(self.functions.call(self.table(), asked)))
    }

    #[cfg(not(feature = "functions"))]
    fn call(&self, _: Call) -> Option<Pending<'_, Bytes>> {
        None
    }

    fn functions(&self) -> Pending<'_, Vec<Arc<Function>>> {
        #[cfg(feature = "functions")]
        return Box::pin(self.functions.list());
        #[cfg(not(feature = "functions"))]
        Box::pin(async { Ok(Vec::new()) })
    }

    fn serves(&self, slot: Slot, or_replica: bool) -> bool {
        let (node, placement) = (&self.node, self.node.placement());
        let shard = placement.shard_of(slot);
        node.leads(shard) || (or_replica && placement.replica_on(shard, node.id()).is_some())
    }

    fn other_leader(&self, slot: Slot) -> BoxFuture<'_, Option<String>> {
        let (node, shard) = (&self.node, self.node.placement().shard_of(slot));
        Box::pin(async move {
            if node.cluster().certain_leader(shard).is_none() {
                node.cluster().find_leaders().await;
            }
            let leader =
                node.cluster().certain_leader(shard).filter(|leader| *leader != node.id())?;
            Some(node.member(leader)?.resp).filter(|address| !address.is_empty())
        })
    }

    fn placement(&self) -> Arc<Placement> {
        self.node.placement()
    }

    fn topology(&self) -> BoxFuture<'_, Topology> {
        let node = &self.node;
        Box::pin(async move {
            node.cluster().find_leaders().await;
            let (placement, members) = (node.placement(), node.members());
            let led = |(shard, _)| Some((shard, node.cluster().certain_leader(shard)?));
            let leaders = placement.shards().filter_map(led).collect();
            Topology {
                own: node.id(),
                placement,
                members,
                leaders,
                answers: node.cluster().answers(),
            }
        })
    }

    fn status(&self) -> Pending<'_, Status> {
        let (node, may_observe) = (self.node.clone(), self.node.access().may_observe());
        Box::pin(async move {
            let status = tokio::task::spawn_blocking(move || node.reports().status()).await;
            let status = status.map_err(RequestError::internal)?;
            let shards = status.shards.iter().filter(|_| may_observe);
            Ok(Status {
                id: status.id,
                version: status.version,
                uptime_seconds: status.uptime_seconds,
                budget_bytes: status.memory.budget_bytes,
                cache_bytes: status.memory.cache_bytes,
                write_buffer_bytes: status.memory.write_buffer_bytes,
                disk_bytes: shards.map(|shard| shard.disk_bytes).sum(),
                is_read_only: status.read_only.is_some(),
            })
        })
    }

    fn user(&self) -> Option<&str> {
        self.node.identity().user()
    }

    fn caller(&self) -> Result<Option<Arc<User>>, RequestError> {
        self.node.redis().caller()
    }

    fn record_refusal(&self, action: String) {
        self.node.redis().record_refusal(action);
    }

    fn is_open(&self) -> bool {
        self.node.access().access_mode() == AccessMode::Open
    }

    fn sign_in(
        &self,
        user: Option<String>,
        secret: String,
        from: IpAddr,
    ) -> Pending<'_, Arc<dyn Backend>> {
        let identity = self.node.access().sign_in(Credentials { user, secret, from: Some(from) });
        Box::pin(async { Ok(self.at(self.node.asked_by(identity.await?))) })
    }

    fn signed_out(&self) -> Arc<dyn Backend> {
        self.at(self.node.asked_by(Identity::Anonymous))
    }

    fn check(&self, right: Option<Right>) -> Result<(), RequestError> {
        right.map_or_else(
            || self.node.access().check_signed_in(),
            |right| self.node.access().check_right(right),
        )
    }

    fn check_read(&self, key: &[u8]) -> Result<(), RequestError> {
        self.node.access().check_string(key)
    }

    fn check_write(&self, write: &StringWrite) -> Result<(), RequestError> {
        self.node.access().check_strings(write)
    }

    fn may_read_all(&self) -> bool {
        self.node.access().check_right_on(Right::Read, &self.table().name).is_ok()
    }

    fn users(&self) -> Pending<'_, Vec<Arc<User>>> {
        self.node.access().users()
    }

    fn has_user<'a>(&'a self, name: &'a [u8]) -> Pending<'a, bool> {
        let node = self.node.asked_by(Identity::Internal);
        Box::pin(async move {
            Ok(node.access().users().await?.iter().any(|user| user.name.as_bytes() == name))
        })
    }

    fn set_user<'a>(&'a self, name: &'a str, changes: Vec<UserChange>) -> Pending<'a, ()> {
        Box::pin(self.node.redis().set_user(name, changes))
    }

    fn remove_user<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        self.node.access().remove_user(name)
    }

    fn hash_password<'a>(&'a self, name: &'a str, password: String) -> Pending<'a, PasswordHash> {
        self.node.access().hash_password(name, password)
    }
}
