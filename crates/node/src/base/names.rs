//! The tables as a transaction block has defined them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use breccia_meta::MetaWrite;
use breccia_meta::rules::typed::migrations::MigrationStep;
use breccia_meta::rules::typed::{TypedChange, mirrored, private_name};
use breccia_meta::rules::{ListedIndex, RulesChange};
use breccia_schema::Schema;
use breccia_types::access::RoleChange;
use breccia_types::{IndexId, RequestError, Table, TableId, UserChange};

use super::catalog::Catalog;
use super::meta::MetaLog;
use super::view::ClusterView;

/// The pause after a failed attempt to end a draft.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The names and tables that differ between a transaction block and its outside.
#[derive(Debug, Clone, Default)]
pub struct TableNames {
    pub(crate) bindings: BTreeMap<String, Binding>,
    /// A live table keeps its draft after it has lost its name, because that keeps it frozen.
    pub(crate) drafts: BTreeMap<TableId, Arc<Draft>>,
    /// The changes to users, whose grants name the tables as the block does now.
    pub roles: Vec<RoleChange>,
}

/// What a block has done with one name. A name without a table may have been dropped or renamed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Binding {
    /// The live table that has this name for other clients, and that the block has dropped.
    pub(crate) dropped: Option<TableId>,
    pub(crate) holder: Option<Holder>,
}

/// The table that has a name within a block.
#[derive(Debug, Clone)]
pub(crate) struct Holder {
    /// The name under which the catalog has the table and its copy.
    pub(crate) stored_name: String,
    /// The live table, unless the block has created the table.
    pub(crate) live: Option<TableId>,
    /// The private copy that the block sees instead. It is kept for as long as this has a clone.
    pub(crate) copy: Option<Arc<TableId>>,
    /// Whether the copy only adds rows, so that the live table must still be empty at the commit.
    pub(crate) must_be_empty: bool,
}

/// The schema and the indexes that a block has given a live table or a private copy.
#[derive(Debug, Clone)]
pub(crate) struct Draft {
    /// The name that the table has, or last had, in the block.
    pub(crate) name: String,
    /// The revision of the committed schema, if the table is typed.
    pub(crate) revision: Option<u64>,
    pub(crate) former_indexes: Vec<IndexId>,
    /// `None` while only the indexes have changed.
    pub(crate) schema: Option<(Arc<Schema>, Arc<Lease>)>,
    pub(crate) indexes: Vec<ListedIndex>,
}

/// Ends the freeze of a drafted table when it is dropped.
pub(crate) struct Lease {
    pub(crate) id: u64,
    /// The revision that the shards enforce, [`Lease::UNSENT`] or [`Lease::UNKNOWN`].
    pub(crate) installed: AtomicU64,
    pub(crate) meta: MetaLog,
    pub(crate) catalog: Arc<dyn Catalog>,
}

impl TableNames {
    /// Returns the names that the block has given or taken, in alphabetical order.
    pub fn all(&self) -> impl ExactSizeIterator<Item = &str> {
        self.bindings.keys().map(String::as_str)
    }

    /// Whether the block has changed the meaning of a name.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.bindings.contains_key(name)
    }

    /// Returns the private copies that have names.
    #[must_use]
    pub fn copies(&self) -> Vec<TableId> {
        self.all().filter_map(|name| self.copy(name)).collect()
    }

    /// Returns the private copy that has this name.
    #[must_use]
    pub fn copy(&self, name: &str) -> Option<TableId> {
        self.holder(name)?.copy.as_deref().copied()
    }

    /// Returns the live tables that the commit drops or replaces, with their names.
    pub fn discarded(&self) -> impl Iterator<Item = (TableId, &str)> {
        self.bindings.iter().flat_map(|(name, Binding { dropped, holder })| {
            let replaced = holder.as_ref().filter(|it| it.copy.is_some()).and_then(|it| it.live);
            dropped.iter().copied().chain(replaced).map(|table| (table, name.as_str()))
        })
    }

    /// Whether a name that the block has changed refers to a table.
    #[must_use]
    pub fn is_held(&self, name: &str) -> bool {
        self.holder(name).is_some()
    }

    /// Returns the tables that the block has altered and still sees, with their names.
    pub fn altered(&self) -> impl Iterator<Item = (TableId, &str)> {
        let discarded = BTreeSet::from_iter(self.discarded().map(|(table, _)| table));
        let all = self.drafts.iter().map(|(id, draft)| (*id, draft.name.as_str()));
        all.filter(move |(id, _)| !discarded.contains(id))
    }

    pub(crate) fn holder(&self, name: &str) -> Option<&Holder> {
        self.bindings.get(name)?.holder.as_ref()
    }

    /// Returns the name that the table with this name had before the block renamed it.
    #[must_use]
    pub fn stored_name<'n>(&'n self, name: &'n str) -> &'n str {
        self.holder(name).map_or(name, |holder| &holder.stored_name)
    }

    /// Takes its name from a table that the block sees.
    pub(crate) fn take(&mut self, table: &Table) -> Holder {
        let taken = self.bindings.entry(table.name.clone()).or_default().holder.take();
        taken.unwrap_or_else(|| Holder {
            stored_name: table.name.clone(),
            live: Some(table.id),
            copy: None,
            must_be_empty: false,
        })
    }

    /// Gives a free name to a table.
    pub(crate) fn give(&mut self, name: &str, holder: Holder) {
        if holder.stored_name == name && holder.copy.is_none() {
            self.bindings.remove(name);
        } else {
            self.bindings.entry(name.to_owned()).or_default().holder = Some(holder);
        }
    }

    /// Forgets a name whose table was taken, unless other clients see one of ours under it.
    pub(crate) fn release(&mut self, name: &str) {
        let mut holders = self.bindings.values().filter_map(|binding| binding.holder.as_ref());
        if self.bindings.get(name).is_some_and(|it| it.dropped.is_none() && it.holder.is_none())
            && !holders.any(|holder| holder.live.is_some() && holder.stored_name == name)
        {
            self.bindings.remove(name);
        }
    }

    /// Returns the schema that the block has drafted for a table.
    #[must_use]
    pub fn schema(&self, table: TableId) -> Option<&Arc<Schema>> {
        self.drafts.get(&table)?.schema.as_ref().map(|(schema, _)| schema)
    }

    /// Makes the block's grants on a name follow its table to another, or end with it.
    pub(crate) fn move_grants(&mut self, from: &str, to: Option<&str>) {
        self.roles.retain_mut(|change| {
            let RoleChange::Change(_, UserChange::Grant { grant } | UserChange::Revoke { grant }) =
                change
            else {
                return true;
            };
            if grant.on.as_deref() == Some(from) {
                grant.on = to.map(str::to_owned);
                return to.is_some();
            }
            true
        });
    }

    /// Returns the number of names, drafts and changes to users.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.bindings.len() + self.drafts.len() + self.roles.len()
    }

    /// Returns the table with this name. A private copy is described under that name, so that
    /// permissions and errors refer to it.
    pub(crate) fn table(&self, view: &ClusterView, name: &str) -> Result<Arc<Table>, RequestError> {
        if !self.contains(name) {
            return view.table(name).map(|table| self.drafted(table));
        }
        let unknown = || RequestError::UnknownTable { name: name.to_owned() };
        let holder = self.holder(name).ok_or_else(unknown)?;
        let state = view.known_state()?;
        // A cursor can outlive the commit.
        let stored = holder.catalog_name();
        let mut found = [stored.as_str(), name].into_iter().filter_map(|it| state.tables.get(it));
        let table =
            found.find(|table| Some(table.id) == holder.visible()).cloned().ok_or_else(unknown)?;
        Ok(self.drafted(Arc::new(Table { name: name.to_owned(), ..Table::clone(&table) })))
    }

    /// Returns all tables, sorted by name.
    pub(crate) fn tables(&self, view: &ClusterView) -> Vec<Arc<Table>> {
        let shared = view.tables().into_iter().filter(|table| !self.contains(&table.name));
        let mut tables = Vec::from_iter(shared.map(|table| self.drafted(table)));
        tables.extend(self.all().filter_map(|name| self.table(view, name).ok()));
        tables.sort_by(|left, right| left.name.cmp(&right.name));
        tables
    }

    fn drafted(&self, table: Arc<Table>) -> Arc<Table> {
        let Some(schema) = self.schema(table.id) else { return table };
        let options = mirrored(table.options.clone(), schema);
        Arc::new(Table { options, ..Table::clone(&table) })
    }
}

impl Holder {
    /// Returns the table that the block sees.
    pub(crate) fn visible(&self) -> Option<TableId> {
        self.copy.as_deref().copied().or(self.live)
    }

    /// Returns the catalog's name for that table.
    pub(crate) fn catalog_name(&self) -> String {
        let name = &self.stored_name;
        self.copy.as_deref().map_or_else(|| name.clone(), |copy| private_name(name, *copy))
    }
}

impl Lease {
    /// The meta shard has never received a draft with this lease, or has published it.
    pub(crate) const UNSENT: u64 = 0;
    /// The last attempt to install a draft has failed.
    pub(crate) const UNKNOWN: u64 = 1;

    pub(crate) fn is_sent(&self) -> bool {
        self.installed.load(Ordering::Relaxed) != Self::UNSENT
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if !self.is_sent() || self.catalog.check_open().is_err() {
            return;
        }
        let write = write_of_step(MigrationStep::EndDraft(self.id));
        let meta = self.meta.clone();
        let catalog = Arc::clone(&self.catalog);
        runtime.spawn(async move {
            while catalog.check_open().is_ok() {
                if meta.change(&write).await.is_ok() {
                    return catalog.try_install_rules().await;
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        });
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease").field("id", &self.id).finish_non_exhaustive()
    }
}

pub(crate) const fn write_of_step(step: MigrationStep) -> MetaWrite {
    MetaWrite::Rules { change: RulesChange::Typed { typed: TypedChange::Migrate(step) } }
}
