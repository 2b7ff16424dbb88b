//! The plans that all connections of a node share, by the shape of their text.

use std::sync::Arc;

use breccia_postgres_dialect::syntax::Shape;
use breccia_postgres_dialect::template::{Literals, Planned, Template};
use breccia_postgres_dialect::{Budget, Catalog, Scope, UNTYPED_LIST};
use breccia_postgres_values::{Context, Result, Type};
use breccia_resources::memory::{Account, MemoryPool};
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::prepared::{Namespace, Plan, Prepared, Script, WritePlan};
use crate::settings::Settings;
use crate::startup::Client;

/// The expected size of an entry, from which the cache derives its initial layout.
const USUAL_BYTES: usize = 16 << 10;
/// The memory of a column of a table, which a plan keeps after the catalog has replaced it.
const COLUMN_BYTES: usize = 256;

/// Plans by [`Key`]. The first plan for a key tells which literals are fixed, and plans for other
/// values of those have keys that end with the values.
///
/// A plan holds no permissions and no rows. Those for replaced catalogs are left to be evicted.
pub(crate) struct PlanCache {
    entries: Cache<Key, Arc<SharedPlan>, BySize>,
    /// Stands in for the account of the connection that creates a plan, which the plan outlives.
    account: Account,
}

/// The outline of a text, and everything else on which its analysis depends.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Key(Vec<u8>);

/// The plan for all texts that differ only in the literals that it has turned into parameters.
pub(crate) struct SharedPlan {
    plan: Option<Arc<Plan>>,
    write: Option<Arc<WritePlan>>,
    parameter_types: Vec<Type>,
    literals: Literals,
    size_bytes: usize,
}

/// A text whose plan was not found. Its analysis can move to a worker.
pub(crate) struct Miss {
    pub(crate) cache: Arc<PlanCache>,
    pub(crate) key: Key,
    pub(crate) script: Arc<Script>,
    pub(crate) declared: Vec<Option<Type>>,
    pub(crate) names: Namespace,
}

#[derive(Clone)]
struct BySize;

impl PlanCache {
    pub(crate) fn new(capacity_bytes: usize) -> Self {
        let entries =
            Cache::with_weighter(capacity_bytes / USUAL_BYTES, capacity_bytes as u64, BySize);
        Self { entries, account: Account::new(&MemoryPool::new(0), usize::MAX) }
    }

    pub(crate) fn get(&self, key: &Key, shape: &Shape<'_>) -> Option<Arc<SharedPlan>> {
        let first = self.entries.get(key)?;
        if first.literals.fit(shape) {
            return Some(first);
        }
        self.entries.get(&key.with_fixed(&first, shape)).filter(|it| it.literals.fit(shape))
    }

    fn insert(&self, key: &Key, shape: &Shape<'_>, plan: Arc<SharedPlan>) {
        let first = self.entries.peek(key);
        let is_variant = first.is_some_and(|first| {
            first.literals.are_placed_like(&plan.literals) && !first.literals.fit(shape)
        });
        let key = if is_variant { key.with_fixed(&plan, shape) } else { key.clone() };
        self.entries.insert(key, plan);
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.entries.weight()
    }
}

impl Key {
    /// Takes the outline from `shape`.
    pub(crate) fn new(
        shape: &mut Shape<'_>,
        declared: &[Option<Type>],
        catalog: &Arc<Catalog>,
        client: &Client,
        settings: &Settings,
    ) -> Self {
        let mut key = Self(std::mem::take(&mut shape.outline));
        let values = settings.values();
        key.push(client.database.user());
        key.push(&client.database_name);
        key.push(client.used_temporary_schema(catalog).unwrap_or_default());
        key.push(values.zone_name());
        key.push(values.search_path_text());
        key.0.push(0xff);
        // No other catalog can get this address while a plan's `Namespace` refers to it.
        key.0.extend(Arc::as_ptr(catalog).addr().to_le_bytes());
        key.0.extend(declared.len().to_le_bytes());
        for ty in declared {
            key.0.extend(ty.map_or(0, Type::oid).to_le_bytes());
            key.0.push(u8::from(*ty == Some(UNTYPED_LIST)));
        }
        key
    }

    fn with_fixed(&self, plan: &SharedPlan, shape: &Shape<'_>) -> Self {
        let mut key = self.clone();
        plan.literals.fixed_in(shape).for_each(|literal| key.push(literal));
        key
    }

    /// Neither UTF-8 nor an outline contains the separator.
    fn push(&mut self, text: &str) {
        self.0.push(0xff);
        self.0.extend_from_slice(text.as_bytes());
    }
}

impl Miss {
    /// Analyzes the text, and caches its plan. Returns `None` unless it is one query or write.
    pub(crate) fn analyze(
        &self,
        scope: &Scope<'_>,
        budget: &dyn Budget,
    ) -> Result<Option<Arc<SharedPlan>>> {
        budget.charge(self.script.syntax_bytes())?;
        let Some(shape) = Shape::scan(&self.script.text) else { return Ok(None) };
        let Some(template) = Template::new(&shape, &self.declared, scope)? else { return Ok(None) };
        let Template { plan, parameters, literals, reads_clock } = template;
        let size_bytes =
            size_of::<SharedPlan>() + size_of_val(&*parameters) + literals.size_bytes();
        let mut shared = SharedPlan {
            plan: None,
            write: None,
            parameter_types: parameters,
            literals,
            size_bytes,
        };
        let names = self.names.clone();
        let memory = self.cache.account.reservation();
        match plan {
            Planned::Query(analyzed) => {
                let columns: usize = analyzed.tables.iter().map(|it| it.columns.len()).sum();
                let plan = Plan::new(*analyzed, names, memory, budget)?;
                shared.size_bytes += plan.memory.bytes() + columns * COLUMN_BYTES;
                shared.plan = Some(Arc::new(plan));
            }
            Planned::Write(analyzed) => {
                let columns = analyzed.last_write().map_or(0, |it| it.table.columns.len());
                let write = WritePlan::new(*analyzed, names, memory, budget)?;
                shared.size_bytes += write.memory.bytes() + columns * COLUMN_BYTES;
                shared.write = Some(write);
            }
        }
        let shared = Arc::new(shared);
        if !reads_clock {
            self.cache.insert(&self.key, &shape, Arc::clone(&shared));
        }
        Ok(Some(shared))
    }
}

impl SharedPlan {
    /// Returns `None` if the statement must be analyzed by itself, for example to report a literal.
    pub(crate) fn prepare(
        &self,
        script: &Arc<Script>,
        shape: &Shape<'_>,
        context: &Context,
    ) -> Option<Prepared> {
        Some(Prepared {
            literals: self.literals.bind(shape, context)?.into(),
            shared_bytes: self.size_bytes,
            plan: self.plan.clone(),
            write: self.write.clone(),
            parameter_types: self.parameter_types.clone(),
            ..Prepared::empty(script, 0)
        })
    }
}

impl Weighter<Key, Arc<SharedPlan>> for BySize {
    fn weight(&self, key: &Key, plan: &Arc<SharedPlan>) -> u64 {
        (key.0.len() + plan.size_bytes) as u64
    }
}
