//! The complete contents of the meta shard, as a node reads them from its replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_ring::{Placement, Weight};
use breccia_schema::Schema;
use breccia_store::transaction::own_records;
use breccia_store::{Reader, ShardBatch, StoreError, key};
use breccia_types::access::TokenId;
use breccia_types::limits::SPLIT_ABOVE_BYTES_DEFAULT;
use breccia_types::redis::Libraries;
use breccia_types::wire::DecodeError;
use breccia_types::{
    AccessMode, Authorities, ClusterId, Function, Level, LogIndex, Member, NodeId, Table, TableId,
    Timestamp, User,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::backups::BackupRecord;
use super::maintenance::MaintenanceRecord;
use super::records::{self, ClusterRecord};
use super::restore::RestoreRecord;
use super::rules::{PreviousTable, RulesRecord};
use super::{DisabledMethod, NodePreferences, PlacementOf, StoredSchema, decode, encode};
use breccia_shard::machine::read_applied;
use breccia_shard::rules::TableRules;
use breccia_shard::schema_rules::SchemaRule;
use breccia_shard::service::WriteError;
use breccia_shard::upgrade;

/// The cluster's shared state at one point in time.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterState {
    /// The last entry of the meta shard's log that this state includes.
    pub applied: LogIndex,
    /// The feature level of the meta shard, which the other shards follow.
    pub level: Level,
    /// The cluster's identity.
    pub id: ClusterId,
    /// The cluster-wide settings.
    pub settings: Settings,
    /// When shards are split automatically.
    pub split_policy: SplitPolicy,
    /// Whether an operator has turned off balancing by load.
    pub ignores_load: bool,
    /// The nodes.
    pub members: BTreeMap<NodeId, Member>,
    /// The nodes that a recovery has banned. They remain members until they hold no replicas.
    pub banned: BTreeMap<NodeId, Member>,
    /// A digest of the members, which changes whenever a node joins, leaves or restarts.
    pub members_digest: [u8; 16],
    /// The tables, by name.
    pub tables: BTreeMap<String, Arc<Table>>,
    /// The owning service of each table that only that service's functions may write.
    pub owners: BTreeMap<TableId, String>,
    /// The stored schemas, by the name of their service.
    pub schemas: BTreeMap<String, Arc<StoredSchema>>,
    /// Tables that were dropped but whose rows may still be in some shards.
    pub dropping: Vec<Table>,
    /// The tables that were replaced and can be brought back, by their names with `:previous`.
    pub previous: BTreeMap<String, PreviousTable>,
    /// The change feeds, the indexes and the retired tables.
    pub rules: RulesRecord,
    /// The schemas of the typed tables.
    pub typed: BTreeMap<TableId, SchemaRule>,
    /// The functions, by name.
    pub functions: BTreeMap<String, Arc<Function>>,
    /// Whether users must sign in.
    pub access: AccessMode,
    /// The keyspace notifications that Redis commands send, one bit each.
    pub keyspace_events: u16,
    /// When the notifications of expired keys were last enabled, if that is recorded.
    pub expiry_events_since: Option<Timestamp>,
    /// The Lua libraries of Redis clients.
    pub libraries: Arc<Libraries>,
    /// The users, by name.
    pub users: BTreeMap<String, Arc<User>>,
    /// The CAs that authenticate nodes, if the cluster uses certificates.
    pub authorities: Option<Authorities>,
    /// The owner of each token.
    pub tokens: BTreeMap<TokenId, Arc<User>>,
    /// The placement of the shards.
    pub placement: Arc<Placement>,
    /// The placement of the meta shard, which is the only shard in it.
    pub meta_placement: Arc<Placement>,
    /// The schedule of backups, and the latest backups and drills.
    pub backups: BackupRecord,
    /// The placement settings of the nodes that have any.
    pub preferences: BTreeMap<NodeId, NodePreferences>,
    /// The maintenance periods of nodes and zones.
    pub maintenance: MaintenanceRecord,
    /// The source of a cluster that is or was restored on several nodes.
    pub restore: Option<RestoreRecord>,
    /// The methods of services that are disabled because they have crashed.
    pub disabled: Vec<DisabledMethod>,
}

/// The settings that an operator chooses for the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The target number of replicas per shard, provided that there are enough nodes.
    pub replicas: u8,
}

/// The conditions under which the placement driver splits shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitPolicy {
    /// The size on disk above which a shard is split, in bytes. With `None`, shards are split
    /// neither because of their size nor because of the number of nodes.
    pub above_bytes: Option<u64>,
    /// The number of shards that an operator has requested. Shards are split until it is reached.
    pub shards_min: u32,
}

impl Default for SplitPolicy {
    fn default() -> Self {
        Self { above_bytes: Some(SPLIT_ABOVE_BYTES_DEFAULT), shards_min: 0 }
    }
}

/// The initial state with which the first node bootstraps a cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct Founding {
    /// The cluster's identity.
    pub id: ClusterId,
    /// The cluster-wide settings.
    pub settings: Settings,
    /// The first node.
    pub member: Member,
    /// The CAs that authenticate nodes, if the cluster uses certificates from the start.
    pub authorities: Option<Authorities>,
    /// The initial tables: the system tables, and those of a previously standalone node.
    pub tables: Vec<Table>,
    /// Tables that were being dropped.
    pub dropping: Vec<Table>,
    /// The id of the next table.
    pub next_table: TableId,
    /// The placement of the shards.
    pub placement: Placement,
    /// The placement of the meta shard.
    pub meta_placement: Placement,
}

/// Why the meta shard's records cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum MetaError {
    /// The shard cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The meta shard has not been bootstrapped.
    #[error("the meta shard has not been bootstrapped")]
    NotFounded,
    /// A record or message is invalid.
    #[error("{what} is invalid: {reason}")]
    Malformed {
        /// A description of the invalid item.
        what: &'static str,
        /// The reason why it is invalid.
        reason: String,
    },
    /// A placement cannot be decoded.
    #[error("cannot decode a placement: {0}")]
    Placement(#[from] DecodeError),
    /// The records have a different format version.
    #[error("the meta shard has format {found}, but this version reads format {}", records::FORMAT)]
    Format {
        /// The format found.
        found: u32,
    },
}

impl Founding {
    /// The records that bootstrap the cluster, to be written to an empty meta shard.
    #[must_use]
    pub fn into_batch(self) -> ShardBatch {
        let cluster = ClusterRecord {
            format: records::FORMAT,
            id: self.id,
            settings: self.settings,
            next_table: self.next_table,
            tables: self.tables.len(),
        };
        let mut batch = ShardBatch::default();
        let mut put = |name: &[u8], value: Vec<u8>| batch.put(key::own(name), value);
        put(records::CLUSTER, encode(&cluster).to_vec());
        put(&records::member(self.member.node), encode(&self.member).to_vec());
        if let Some(authorities) = &self.authorities {
            put(records::AUTHORITIES, encode(authorities).to_vec());
        }
        for table in &self.tables {
            put(&records::table(&table.name), encode(table).to_vec());
        }
        for table in &self.dropping {
            put(&records::dropping(table.id), encode(table).to_vec());
        }
        put(records::placement(PlacementOf::Shards), self.placement.encode());
        put(records::placement(PlacementOf::Meta), self.meta_placement.encode());
        batch
    }
}

/// Reads the module of a function's version. Returns `None` if the module is no longer stored, or
/// not yet.
///
/// # Errors
/// Any error from reading the shard.
pub fn read_module(
    shard: &dyn Reader,
    name: &str,
    version: u64,
) -> Result<Option<Bytes>, StoreError> {
    shard.get(&key::own(&records::module(name, version)))
}

impl ClusterState {
    /// Reads the meta shard; `None` if it is empty, as it is on a node that has not yet
    /// received it.
    ///
    /// # Errors
    /// [`MetaError`].
    pub fn load(shard: &dyn Reader) -> Result<Option<Self>, MetaError> {
        Self::load_after(shard, None)
    }

    /// Like [`ClusterState::load`], and shares the unchanged schemas with an earlier state.
    ///
    /// # Errors
    /// [`MetaError`].
    pub fn load_after(
        shard: &dyn Reader,
        earlier: Option<&Self>,
    ) -> Result<Option<Self>, MetaError> {
        // Check the level before reading records that an older version might misinterpret.
        let level = upgrade::level_of(shard)?;
        let Some(stored) = shard.get(&key::own(records::CLUSTER))? else {
            return Ok(None);
        };
        let cluster: ClusterRecord = decode(&stored)?;
        if cluster.format != records::FORMAT {
            return Err(MetaError::Format { found: cluster.format });
        }
        let stored = own_records(shard, upgrade::MEMBERS, usize::MAX)?;
        let members = stored.iter().map(|(_, member)| decode::<Member>(member));
        let members = members.collect::<Result<Vec<_>, _>>()?;
        let banned = load_all::<Member>(shard, records::BANNED)?;
        let tables = load_all::<Table>(shard, records::TABLES)?;
        let functions = load_all::<Function>(shard, records::FUNCTIONS)?;
        let schemas = load_all::<StoredSchema>(shard, records::SCHEMAS)?;
        let mut users = load_all::<User>(shard, records::USERS)?;
        crate::users::inherit(&mut users);
        let users: Vec<_> = users.into_iter().map(Arc::new).collect();
        let of_user = |user: &Arc<User>| {
            let user = Arc::clone(user);
            let ids: Vec<_> = user.tokens.iter().map(|token| token.id).collect();
            ids.into_iter().map(move |id| (id, Arc::clone(&user)))
        };
        let access = shard.get(&key::own(records::ACCESS))?;
        let events = shard.get(&key::own(records::KEYSPACE_EVENTS))?;
        let policy = shard.get(&key::own(records::SPLIT_POLICY))?;
        let authorities = shard.get(&key::own(records::AUTHORITIES))?;
        let backups = shard.get(&key::own(records::BACKUPS))?;
        let restore = shard.get(&key::own(records::RESTORE))?;
        let preferences = load_all::<NodePreferences>(shard, records::PREFERENCES)?;
        let periods = shard.get(&key::own(records::MAINTENANCE))?;
        let disabled = shard.get(&key::own(records::DISABLED))?;
        let libraries = shard.get(&key::own(records::LIBRARIES))?;
        let rules = load_all::<RulesRecord>(shard, records::RULES)?.pop().unwrap_or_default();
        let previous = load_all::<PreviousTable>(shard, records::PREVIOUS)?;
        Ok(Some(Self {
            typed: load_typed(shard, &rules, earlier)?,
            rules,
            previous: previous.into_iter().map(|it| (it.table.name.clone(), it)).collect(),
            libraries: Arc::new(libraries.map(|it| decode(&it)).transpose()?.unwrap_or_default()),
            disabled: disabled.map(|stored| decode(&stored)).transpose()?.unwrap_or_default(),
            preferences: preferences.into_iter().map(|it| (it.node, it)).collect(),
            maintenance: periods.map(|stored| decode(&stored)).transpose()?.unwrap_or_default(),
            restore: restore.map(|stored| decode(&stored)).transpose()?,
            level,
            applied: read_applied(shard)?.index,
            id: cluster.id,
            settings: cluster.settings,
            split_policy: policy.map(|stored| decode(&stored)).transpose()?.unwrap_or_default(),
            ignores_load: load_all::<bool>(shard, records::IGNORES_LOAD)?.contains(&true),
            members_digest: upgrade::digest_of_members(&stored),
            members: members.into_iter().map(|member| (member.node, member)).collect(),
            banned: banned.into_iter().map(|member| (member.node, member)).collect(),
            tables: tables.into_iter().map(|t| (t.name.clone(), Arc::new(t))).collect(),
            functions: functions.into_iter().map(|f| (f.name.clone(), Arc::new(f))).collect(),
            owners: load_owners(shard)?,
            schemas: schemas.into_iter().map(|s| (s.service.clone(), Arc::new(s))).collect(),
            access: access.map(|stored| decode(&stored)).transpose()?.unwrap_or_default(),
            keyspace_events: events.map(|stored| decode(&stored)).transpose()?.unwrap_or_default(),
            expiry_events_since: load_all(shard, records::EXPIRY_EVENTS_SINCE)?.pop(),
            authorities: authorities.map(|stored| decode(&stored)).transpose()?,
            tokens: users.iter().flat_map(of_user).collect(),
            users: users.into_iter().map(|user| (user.name.clone(), user)).collect(),
            dropping: load_all(shard, records::DROPPING)?,
            placement: load_placement(shard, PlacementOf::Shards)?,
            meta_placement: load_placement(shard, PlacementOf::Meta)?,
            backups: backups.map(|stored| decode(&stored)).transpose()?.unwrap_or_default(),
        }))
    }

    /// Returns the schema of a table, if it is typed.
    #[must_use]
    pub fn schema(&self, table: TableId) -> Option<&Arc<Schema>> {
        self.typed.get(&table).map(|rule| &rule.schema)
    }

    /// Returns the rule by which shards check the writes to a table: its draft, if it has one.
    #[must_use]
    pub fn enforced_rule(&self, table: TableId) -> Option<&SchemaRule> {
        self.rules.wanted.drafts.get(&table).or_else(|| self.typed.get(&table))
    }

    /// Returns the wanted rules, with the schemas that have changed since a revision.
    #[must_use]
    pub fn rules_since(&self, revision: u64) -> TableRules {
        let wanted = &self.rules.wanted;
        let changed = wanted.typed.iter().filter(|(_, stamp)| **stamp > revision);
        let rule_of = |id: TableId| {
            if self.rules.migrations.reshapes(id) {
                self.enforced_rule(id)
            } else {
                self.typed.get(&id)
            }
        };
        let schemas = changed.filter_map(|(id, _)| Some((*id, rule_of(*id)?.clone())));
        TableRules { schemas: schemas.collect(), ..wanted.clone() }
    }

    /// Whether leaders are moved and shards are split because of load.
    #[must_use]
    pub fn balances_load(&self) -> bool {
        !self.ignores_load
    }

    /// The tables whose rows must be kept: the live and staged ones, and the previous copies.
    pub fn kept_tables(&self) -> impl Iterator<Item = &Table> {
        let previous = self.previous.values().map(|previous| &previous.table);
        self.tables.values().map(Arc::as_ref).chain(previous)
    }

    /// The weight that a node has reported, if it has.
    #[must_use]
    pub fn weight(&self, node: NodeId) -> Option<Weight> {
        Weight::new(self.preferences.get(&node)?.weight?)
    }

    /// Whether an operator has moved the leaders off a node.
    #[must_use]
    pub fn has_stepped_down(&self, node: NodeId) -> bool {
        self.preferences.get(&node).is_some_and(|it| it.has_stepped_down)
    }

    /// The restore that must finish before the cluster serves clients, if there is one.
    #[must_use]
    pub fn pending_restore(&self) -> Option<&RestoreRecord> {
        self.restore.as_ref().filter(|record| !record.shard_bytes.is_empty())
    }
}

fn load_all<T: for<'de> Deserialize<'de>>(
    shard: &dyn Reader,
    prefix: &[u8],
) -> Result<Vec<T>, MetaError> {
    let found: Vec<(Vec<u8>, Bytes)> = own_records(shard, prefix, usize::MAX)?;
    found.iter().map(|(_, stored)| decode(stored)).collect()
}

fn load_typed(
    shard: &dyn Reader,
    rules: &RulesRecord,
    earlier: Option<&ClusterState>,
) -> Result<BTreeMap<TableId, SchemaRule>, MetaError> {
    let mut typed = BTreeMap::new();
    for (table, stamp) in &rules.wanted.typed {
        let unchanged = earlier.filter(|state| state.rules.wanted.typed.get(table) == Some(stamp));
        if let Some(rule) = unchanged.and_then(|state| state.typed.get(table)) {
            typed.insert(*table, rule.clone());
        } else if let Some(stored) = shard.get(&key::own(&records::schema_rule(*table)))? {
            typed.insert(*table, decode(&stored)?);
        }
    }
    Ok(typed)
}

fn load_owners(shard: &dyn Reader) -> Result<BTreeMap<TableId, String>, MetaError> {
    let stored = own_records(shard, records::OWNERS, usize::MAX)?;
    let owners = stored.iter().filter_map(|(name, service)| Some((records::owned(name)?, service)));
    owners.map(|(table, service)| Ok((table, decode(service)?))).collect()
}

fn load_placement(shard: &dyn Reader, of: PlacementOf) -> Result<Arc<Placement>, MetaError> {
    let stored = shard.get(&key::own(records::placement(of)))?.ok_or(MetaError::NotFounded)?;
    Ok(Arc::new(Placement::decode(stored)?))
}

impl From<MetaError> for WriteError {
    fn from(error: MetaError) -> Self {
        match error {
            MetaError::Store(error) => Self::Store(error),
            error => Self::Malformed { reason: error.to_string() },
        }
    }
}
