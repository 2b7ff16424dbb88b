//! The records of the meta shard. All but the placements are a version byte and JSON.
//!
//! ```text
//! mc          -> cluster: format, cluster id, settings, next table id, number of tables
//! mm | node, u64 BE      -> a member
//! mb | node, u64 BE      -> a node that a recovery has banned
//! mn | node, u64 BE      -> a node's weight, and whether it has stepped down
//! mt | table name        -> a table
//! md | table id, u32 BE  -> a table that was dropped, with rows left in some shards
//! mo | table id, u32 BE  -> the service that owns the table
//! mi | table id, u32 BE  -> the columns whose types an import chose
//! mP | table name        -> the table that the last publish has replaced
//! mr          -> the table rules: change feeds and retired tables
//! mT | table id, u32 BE  -> the schema of a typed table
//! mI | table id, u32 BE  -> the counters of the identities of a table and its copies
//! mI | 0, u32 BE | table name  -> the counters of the dropped tables with this name
//! mH | expiry, i64 BE | table id, u32 BE  -> a recent schema of a table with a feed
//! mS | service name      -> the stored schema of a service
//! mf | function name                        -> a function
//! mw | function name | 0 | version, u64 BE  -> its module, as it was deployed
//! mu | user name                            -> a user
//! ms          -> whether users must sign in
//! me          -> the keyspace notifications that Redis commands send
//! mL          -> the Lua libraries of Redis clients
//! mg          -> when shards are split automatically
//! ml          -> whether balancing by load is turned off
//! mk          -> the CAs that authenticate nodes, without their private keys
//! mB          -> the schedule of backups, and the latest backups and drills
//! mR          -> the backup from which several nodes restore or restored the cluster
//! mM          -> the maintenance periods of nodes and zones
//! mx          -> the methods that are disabled because they have crashed
//! mp          -> the placement of the shards, as `breccia-ring` encodes it
//! mq          -> the placement of the meta shard
//! ```

mod typed;

use breccia_redis::messages::events::KeyspaceEvents;
use breccia_ring::Placement;
use breccia_shard::upgrade::MEMBERS;
use breccia_store::Transaction;
use breccia_types::limits::USERS_MAX;
use breccia_types::redis::Libraries;
use breccia_types::{
    AccessMode, Authorities, ClusterId, Function, Level, Member, NodeId, Table, TableId, User,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::typed::{counters, schema_rule};
use super::backups::BackupRecord;
use super::disabled::{self, DisabledMethod};
use super::maintenance::{MaintenanceRecord, MaintenanceScope};
use super::restore::RestoreRecord;
use super::rules::{PreviousTable, RulesRecord};
use super::state::{MetaError, Settings};
use super::{MetaRefusal, NodePreferences, PlacementOf, StoredSchema, decode, encode};

pub(crate) const CLUSTER: &[u8] = b"mc";
pub(crate) const BANNED: &[u8] = b"mb";
pub(crate) const PREFERENCES: &[u8] = b"mn";
pub(crate) const MAINTENANCE: &[u8] = b"mM";
pub(crate) const RESTORE: &[u8] = b"mR";
pub(crate) const TABLES: &[u8] = b"mt";
pub(crate) const DROPPING: &[u8] = b"md";
pub(crate) const OWNERS: &[u8] = b"mo";
pub(crate) const INFERRED: &[u8] = b"mi";
pub(crate) const PREVIOUS: &[u8] = b"mP";
pub(crate) const RULES: &[u8] = b"mr";
pub(crate) const TABLE_SCHEMAS: &[u8] = b"mT";
pub(crate) const COUNTERS: &[u8] = b"mI";
pub(crate) const SCHEMA_HISTORY: &[u8] = b"mH";
pub(crate) const SCHEMAS: &[u8] = b"mS";
pub(crate) const FUNCTIONS: &[u8] = b"mf";
pub(crate) const USERS: &[u8] = b"mu";
pub(crate) const ACCESS: &[u8] = b"ms";
pub(crate) const KEYSPACE_EVENTS: &[u8] = b"me";
pub(crate) const EXPIRY_EVENTS_SINCE: &[u8] = b"mE";
pub(crate) const LIBRARIES: &[u8] = b"mL";
pub(crate) const SPLIT_POLICY: &[u8] = b"mg";
pub(crate) const IGNORES_LOAD: &[u8] = b"ml";
pub(crate) const AUTHORITIES: &[u8] = b"mk";
pub(crate) const BACKUPS: &[u8] = b"mB";
pub(crate) const DISABLED: &[u8] = b"mx";
pub(crate) const MODULES: &[u8] = b"mw";
pub(crate) const FORMAT: u32 = 1;

/// The single record of cluster-wide values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterRecord {
    pub(crate) format: u32,
    pub(crate) id: ClusterId,
    pub(crate) settings: Settings,
    pub(crate) next_table: TableId,
    /// The number of tables, excluding dropped ones.
    pub(crate) tables: usize,
}

/// Access to the records within a change's transaction.
pub(crate) struct Records<'r, 't>(&'r mut Transaction<'t>);

impl<'r, 't> Records<'r, 't> {
    pub(crate) const fn new(transaction: &'r mut Transaction<'t>) -> Self {
        Self(transaction)
    }

    pub(crate) fn cluster(&self) -> Result<ClusterRecord, MetaError> {
        self.get(CLUSTER)?.ok_or(MetaError::NotFounded)
    }

    pub(crate) fn put_cluster(&mut self, cluster: &ClusterRecord) {
        self.put(CLUSTER, cluster);
    }

    pub(crate) fn take_table_id(&mut self) -> Result<TableId, MetaError> {
        let mut cluster = self.cluster()?;
        let id = cluster.next_table;
        cluster.next_table = TableId::new(id.get().saturating_add(1));
        self.put_cluster(&cluster);
        Ok(id)
    }

    pub(crate) fn configure(&mut self, settings: Settings) -> Result<(), MetaError> {
        let cluster = ClusterRecord { settings, ..self.cluster()? };
        self.put_cluster(&cluster);
        Ok(())
    }

    pub(crate) fn member(&self, node: NodeId) -> Result<Option<Member>, MetaError> {
        self.get(&member(node))
    }

    pub(crate) fn members(&self) -> Result<Vec<Member>, MetaError> {
        let stored = self.0.own_first(MEMBERS, usize::MAX)?;
        stored.iter().map(|(_, stored)| decode(stored)).collect()
    }

    pub(crate) fn put_member(&mut self, of: &Member) {
        self.put(&member(of.node), of);
    }

    pub(crate) fn delete_member(&mut self, node: NodeId) {
        self.0.delete_own(&member(node));
        self.0.delete_own(&preferences(node));
    }

    pub(crate) fn preferences(&self, node: NodeId) -> Result<Option<NodePreferences>, MetaError> {
        self.get(&preferences(node))
    }

    pub(crate) fn put_preferences(&mut self, of: &NodePreferences) {
        self.put(&preferences(of.node), of);
    }

    pub(crate) fn set_maintenance(
        &mut self,
        scope: MaintenanceScope,
        seconds: Option<u64>,
    ) -> Result<(), MetaError> {
        let mut record: MaintenanceRecord = self.get(MAINTENANCE)?.unwrap_or_default();
        record.set(scope, seconds, self.0.timestamp());
        self.put(MAINTENANCE, &record);
        Ok(())
    }

    pub(crate) fn disable(&mut self, record: DisabledMethod, undo: bool) -> Result<(), MetaError> {
        let mut all = self.get(DISABLED)?.unwrap_or_default();
        disabled::change(&mut all, record, undo);
        self.put(DISABLED, &all);
        Ok(())
    }

    pub(crate) fn finish_restore(&mut self) -> Result<(), MetaError> {
        if let Some(record) = self.get(RESTORE)? {
            self.put(RESTORE, &RestoreRecord { shard_bytes: Vec::new(), ..record });
        }
        Ok(())
    }

    pub(crate) fn is_banned(&self, node: NodeId) -> Result<bool, MetaError> {
        Ok(self.0.get_own(&banned(node))?.is_some())
    }

    pub(crate) fn put_banned(&mut self, member: &Member) {
        self.put(&banned(member.node), member);
    }

    pub(crate) fn table(&self, name: &str) -> Result<Option<Table>, MetaError> {
        self.get(&table(name))
    }

    pub(crate) fn put_table(&mut self, of: &Table) {
        self.put(&table(&of.name), of);
    }

    pub(crate) fn delete_table(&mut self, name: &str) {
        self.0.delete_own(&table(name));
    }

    pub(crate) fn put_dropping(&mut self, table: &Table) {
        self.put(&dropping(table.id), table);
    }

    pub(crate) fn delete_dropping(&mut self, table: TableId) {
        self.0.delete_own(&dropping(table));
    }

    pub(crate) fn put_owner(&mut self, table: TableId, service: &str) {
        self.put(&owner(table), &service);
    }

    pub(crate) fn has_owner(&self, table: TableId) -> Result<bool, MetaError> {
        Ok(self.0.get_own(&owner(table))?.is_some())
    }

    pub(crate) fn delete_owner(&mut self, table: TableId) {
        self.0.delete_own(&owner(table));
    }

    pub(crate) fn put_inferred(&mut self, table: TableId, record: &super::inferred::Record) {
        self.put(&inferred(table), record);
    }

    pub(crate) fn delete_inferred(&mut self, table: TableId) {
        self.0.delete_own(&inferred(table));
    }

    pub(crate) fn copy_inferred(&mut self, from: TableId, to: TableId) -> Result<(), MetaError> {
        if let Some(stored) = self.0.get_own(&inferred(from))? {
            self.0.put_own(&inferred(to), stored.to_vec());
        }
        Ok(())
    }

    pub(crate) fn rules(&self) -> Result<Option<RulesRecord>, MetaError> {
        self.get(RULES)
    }

    pub(crate) fn has_prepared_migration(&self) -> Result<bool, MetaError> {
        Ok(self.rules()?.is_some_and(|rules| rules.migrations.prepared.is_some()))
    }

    pub(crate) fn put_rules(&mut self, rules: &RulesRecord) {
        self.put(RULES, rules);
    }

    pub(crate) fn previous(&self, name: &str) -> Result<Option<PreviousTable>, MetaError> {
        self.get(&previous(name))
    }

    pub(crate) fn all_previous(&self) -> Result<Vec<PreviousTable>, MetaError> {
        let stored = self.0.own_first(PREVIOUS, usize::MAX)?;
        stored.iter().map(|(_, stored)| decode(stored)).collect()
    }

    pub(crate) fn put_previous(&mut self, name: &str, of: &PreviousTable) {
        self.put(&previous(name), of);
    }

    pub(crate) fn delete_previous(&mut self, name: &str) {
        self.0.delete_own(&previous(name));
    }

    pub(crate) fn schema(&self, service: &str) -> Result<Option<StoredSchema>, MetaError> {
        self.get(&schema(service))
    }

    pub(crate) fn put_schema(&mut self, of: &StoredSchema) {
        self.put(&schema(&of.service), of);
    }

    pub(crate) fn function(&self, name: &str) -> Result<Option<Function>, MetaError> {
        self.get(&function(name))
    }

    /// Counts the functions, stopping at `most`.
    pub(crate) fn functions_up_to(&self, most: usize) -> Result<usize, MetaError> {
        Ok(self.0.own_first(FUNCTIONS, most)?.len())
    }

    pub(crate) fn put_function(&mut self, of: &Function, module: &[u8]) {
        self.0.put_own(&self::module(&of.name, of.version), module.to_vec());
        self.put(&function(&of.name), of);
    }

    pub(crate) fn delete_module(&mut self, name: &str, version: u64) {
        self.0.delete_own(&module(name, version));
    }

    pub(crate) fn delete_function(&mut self, name: &str) {
        self.0.delete_own(&function(name));
    }

    pub(crate) fn user(&self, name: &str) -> Result<Option<User>, MetaError> {
        self.get(&user(name))
    }

    /// Returns all users.
    pub(crate) fn users(&self) -> Result<Vec<User>, MetaError> {
        let stored = self.0.own_first(USERS, USERS_MAX)?;
        stored.iter().map(|(_, stored)| decode(stored)).collect()
    }

    pub(crate) fn put_user(&mut self, of: &User) {
        self.put(&user(&of.name), of);
    }

    pub(crate) fn delete_user(&mut self, name: &str) {
        self.0.delete_own(&user(name));
    }

    pub(crate) fn access(&self) -> Result<AccessMode, MetaError> {
        Ok(self.get(ACCESS)?.unwrap_or_default())
    }

    pub(crate) fn put_access(&mut self, mode: AccessMode) {
        self.put(ACCESS, &mode);
    }

    pub(crate) fn put_ignores_load(&mut self, ignores_load: bool) {
        self.put(IGNORES_LOAD, &ignores_load);
    }

    pub(crate) fn put_split_policy(&mut self, policy: super::SplitPolicy) {
        self.put(SPLIT_POLICY, &policy);
    }

    /// Stores the setting, and the time if it enables the notifications of expired keys.
    pub(crate) fn put_keyspace_events(&mut self, events: u16) -> Result<(), MetaError> {
        let before = KeyspaceEvents(self.get(KEYSPACE_EVENTS)?.unwrap_or_default());
        if KeyspaceEvents(events).include_expiry()
            && !before.include_expiry()
            && self.level()? >= Level::SMALL_STATEMENTS
        {
            let now = self.0.timestamp();
            self.put(EXPIRY_EVENTS_SINCE, &now);
        }
        self.put(KEYSPACE_EVENTS, &events);
        Ok(())
    }

    /// Stores libraries, unless they are not the next version.
    pub(crate) fn replace_libraries(
        &mut self,
        libraries: &Libraries,
    ) -> Result<Option<MetaRefusal>, MetaError> {
        let present: Libraries = self.get(LIBRARIES)?.unwrap_or_default();
        if present.version.checked_add(1) != Some(libraries.version) {
            return Ok(Some(MetaRefusal::Superseded));
        }
        self.put(LIBRARIES, libraries);
        Ok(None)
    }

    pub(crate) fn authorities(&self) -> Result<Option<Authorities>, MetaError> {
        self.get(AUTHORITIES)
    }

    pub(crate) fn put_authorities(&mut self, authorities: &Authorities) {
        self.put(AUTHORITIES, authorities);
    }

    pub(crate) fn backups(&self) -> Result<BackupRecord, MetaError> {
        Ok(self.get(BACKUPS)?.unwrap_or_default())
    }

    pub(crate) fn put_backups(&mut self, record: &BackupRecord) {
        self.put(BACKUPS, record);
    }

    pub(crate) fn placement(&self, of: PlacementOf) -> Result<Placement, MetaError> {
        let encoded = self.0.get_own(placement(of))?.ok_or(MetaError::NotFounded)?;
        Ok(Placement::decode(encoded)?)
    }

    pub(crate) fn put_placement(&mut self, of: PlacementOf, new: &Placement) {
        self.0.put_own(placement(of), new.encode());
    }

    fn get<T: for<'de> Deserialize<'de>>(&self, name: &[u8]) -> Result<Option<T>, MetaError> {
        let stored: Option<Bytes> = self.0.get_own(name)?;
        stored.map(|stored| decode(&stored)).transpose()
    }

    fn put(&mut self, name: &[u8], value: &impl Serialize) {
        self.0.put_own(name, encode(value).to_vec());
    }
}

pub(crate) fn member(node: NodeId) -> Vec<u8> {
    [MEMBERS, &node.get().to_be_bytes()].concat()
}

fn preferences(node: NodeId) -> Vec<u8> {
    [PREFERENCES, &node.get().to_be_bytes()].concat()
}

fn banned(node: NodeId) -> Vec<u8> {
    [BANNED, &node.get().to_be_bytes()].concat()
}

pub(crate) fn table(name: &str) -> Vec<u8> {
    [TABLES, name.as_bytes()].concat()
}

fn previous(name: &str) -> Vec<u8> {
    [PREVIOUS, name.as_bytes()].concat()
}

pub(crate) fn dropping(table: TableId) -> Vec<u8> {
    [DROPPING, &table.get().to_be_bytes()].concat()
}

pub(crate) fn inferred(table: TableId) -> Vec<u8> {
    [INFERRED, &table.get().to_be_bytes()].concat()
}

fn owner(table: TableId) -> Vec<u8> {
    [OWNERS, &table.get().to_be_bytes()].concat()
}

/// Extracts the table id from the name of an owner record.
pub(crate) fn owned(name: &[u8]) -> Option<TableId> {
    let id = name.strip_prefix(OWNERS)?.try_into().ok()?;
    Some(TableId::new(u32::from_be_bytes(id)))
}

fn schema(service: &str) -> Vec<u8> {
    [SCHEMAS, service.as_bytes()].concat()
}

fn user(name: &str) -> Vec<u8> {
    [USERS, name.as_bytes()].concat()
}

pub(crate) fn function(name: &str) -> Vec<u8> {
    [FUNCTIONS, name.as_bytes()].concat()
}

/// The name of the record that holds a version's module.
pub(crate) fn module(name: &str, version: u64) -> Vec<u8> {
    [MODULES, name.as_bytes(), &[0], &version.to_be_bytes()].concat()
}

pub(crate) const fn placement(of: PlacementOf) -> &'static [u8] {
    match of {
        PlacementOf::Shards => b"mp",
        PlacementOf::Meta => b"mq",
    }
}
